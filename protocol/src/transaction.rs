//! The transaction record: the pages that one SQLite commit changed, with the database's position before and after.
//!
//! A record is encoded once, and the same bytes go into the Raft log, to replicas and into the archive. Numbers are little-endian,
//! and `docs/internals/formats/common.md` has the layout.
//!
//! Large records are kept in memory-mapped files, so that the kernel can page them out.

mod buffer;
mod builder;
mod reassembly;
mod record_bytes;

use bytes::{Buf, BufMut, Bytes};

pub use self::buffer::Backing;
pub use self::builder::TransactionBuilder;
pub use self::reassembly::RecordAssembler;
pub use self::record_bytes::RecordBytes;

use crate::id::{LocalId, RequestId};
use crate::position::{Epoch, PAGE_SIZE, PageNo, Position, Seq, StateChecksum};

const MAGIC: [u8; 4] = *b"TMTX";
const VERSION: u16 = 1;
/// Bytes before the first page.
const HEADER_BYTES: usize = 112;
/// The offset just past the CRC field. The CRC covers all bytes from here on.
const CRC_FROM: usize = 16;
/// The offset of the page count.
const PAGE_COUNT_AT: usize = 100;
/// Bytes of one page with its number.
const ENTRY_BYTES: usize = 4 + PAGE_SIZE;

/// The size limit of a request's transaction record. It fits 100 MB of SQL with its indexes.
pub const TRANSACTION_BYTES_MAX: usize = 256 << 20;
/// The size limit of any record, such as that of a file of SQL or a restore. Its length must fit 32 bits, with room for the
/// message around it.
pub const RECORD_BYTES_MAX: usize = (4 << 30) - (64 << 20);
/// The size limit of the response stored in a record. A longer one is omitted, so a retry gets only the position at which the first
/// attempt committed.
pub const ANSWER_BYTES_MAX: usize = 16 << 10;

/// The metadata of a transaction record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransactionHeader {
    /// The database that the transaction changes.
    pub database: LocalId,
    /// The state before the transaction. The record applies only to this state.
    pub base: Position,
    /// The state after the transaction.
    pub next: Position,
    /// The client's request id, if it sent one.
    pub request: Option<RequestId>,
    /// The leader's time at execution, in milliseconds since 1970. It is 0 in a record that merges many transactions for catch-up,
    /// which never goes through Raft.
    pub proposed_at_ms: u64,
    /// The database's page count after the transaction.
    pub pages_after: u32,
}

/// An encoded, checked transaction. Cheap to clone: all clones share the bytes.
#[derive(Clone, derive_more::Debug)]
#[debug("Transaction {{ header: {header:?}, page_count: {page_count}, bytes: {} }}", encoded.len())]
pub struct Transaction {
    header: TransactionHeader,
    page_count: usize,
    encoded: RecordBytes,
}

/// Compares only the encoded bytes, which determine all other fields that matter.
impl PartialEq for Transaction {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

impl Eq for Transaction {}

/// The reason why bytes are not a transaction record.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// Fewer bytes than a header, or than the header says.
    #[error("transaction record has {got} bytes, expected {expected}")]
    Length {
        /// The actual length in bytes.
        got: usize,
        /// The expected length in bytes.
        expected: usize,
    },
    /// The bytes do not begin like a record.
    #[error("transaction record starts with {got:02x?}, expected {want:02x?}", want = MAGIC)]
    Magic {
        /// The first four bytes.
        got: [u8; 4],
    },
    /// A version this build does not know.
    #[error("transaction record has version {got}, this build reads {want}", want = VERSION)]
    Version {
        /// The version given.
        got: u16,
    },
    /// The record has flags that this build does not support.
    #[error("transaction record has flags {got:04x}, this build knows none")]
    Flags {
        /// The flags given.
        got: u16,
    },
    /// The CRC does not match, so the record is corrupt.
    #[error("transaction record has CRC {got:08x}, its bytes give {expected:08x}")]
    Crc {
        /// The CRC stored in the record.
        got: u32,
        /// The CRC computed from the bytes.
        expected: u32,
    },
    /// The record exceeds the size limit.
    #[error("transaction of {got} bytes exceeds the limit of {max}", max = RECORD_BYTES_MAX)]
    TooLarge {
        /// The record's size in bytes.
        got: usize,
    },
    /// The file that backs the record cannot grow.
    #[error("no room for the transaction: {reason}")]
    Room {
        /// The I/O error's message.
        reason: String,
    },
    /// The sequence number does not grow.
    #[error("transaction goes from {base} to {next}, which is not later")]
    Order {
        /// Position before.
        base: Position,
        /// Position after.
        next: Position,
    },
    /// A page number is zero, repeated, out of order or beyond the end.
    #[error("transaction lists page {page} after page {previous} of {pages_after}")]
    Page {
        /// The page number given.
        page: u32,
        /// The preceding page number, or 0 for the first page.
        previous: u32,
        /// The database's page count after the transaction.
        pages_after: u32,
    },
}

impl Transaction {
    /// Returns the record's metadata.
    pub fn header(&self) -> &TransactionHeader {
        &self.header
    }

    /// The record's bytes.
    pub fn encoded(&self) -> &RecordBytes {
        &self.encoded
    }

    /// Number of pages in the record.
    pub fn page_count(&self) -> usize {
        self.page_count
    }

    /// The pages, by ascending number, each once. Copy a page before a system call reads it: see [`RecordBytes`].
    pub fn pages(&self) -> impl ExactSizeIterator<Item = (PageNo, &[u8; PAGE_SIZE])> {
        (0..self.page_count).map(|index| self.page(index))
    }

    /// The page at `index` of [`Transaction::pages`]. Panics beyond [`Transaction::page_count`].
    pub fn page(&self, index: usize) -> (PageNo, &[u8; PAGE_SIZE]) {
        assert!(
            index < self.page_count,
            "page {index} of {}",
            self.page_count
        );
        entry(&self.encoded.bytes[HEADER_BYTES..], index)
    }

    /// The answer the client got, if it was short enough to be recorded. Empty otherwise.
    ///
    /// The answer is a slice of the record. Copy it before a system call reads it: see [`RecordBytes`].
    pub fn answer(&self) -> Bytes {
        self.encoded
            .bytes
            .slice(HEADER_BYTES + self.page_count * ENTRY_BYTES..)
    }

    /// Returns the bytes that the record takes on the heap. A record in a file counts as zero.
    pub fn memory_bytes(&self) -> usize {
        if self.encoded.is_mapped {
            0
        } else {
            self.encoded.len()
        }
    }

    /// Reads a record that must fill `encoded` exactly.
    pub fn decode(encoded: Bytes) -> Result<Self, TransactionError> {
        let envelope = Envelope::read(&encoded)?;
        envelope.check_crc(crc32fast::hash(&encoded[CRC_FROM..]))?;
        let mut order = PageOrder::default();
        order.scan_pages(&encoded);
        Self::read(encoded, &order, true)
    }

    /// Parses a record whose length and CRC were checked, and whose page numbers `order` has scanned.
    fn read(
        encoded: Bytes,
        order: &PageOrder,
        is_in_memory: bool,
    ) -> Result<Self, TransactionError> {
        let got = encoded.len();
        let mut fields = &encoded[CRC_FROM..HEADER_BYTES];
        let mut header = get_header(&mut fields);
        let page_count = fields.get_u32_le() as usize;
        let answer_bytes = fields.get_u32_le() as usize;
        header.request = header.request.map(|it| it.with_digest(fields.get_u32_le()));
        // Both are at most u32, so the sum cannot overflow a u64-sized usize.
        let want = HEADER_BYTES + page_count * ENTRY_BYTES + answer_bytes;
        if want != got {
            return Err(TransactionError::Length {
                got,
                expected: want,
            });
        }
        let (base, next) = (header.base, header.next);
        if (next.epoch, next.seq) <= (base.epoch, base.seq) {
            return Err(TransactionError::Order { base, next });
        }
        order.check(header.pages_after)?;
        Ok(Self {
            header,
            page_count,
            encoded: RecordBytes {
                bytes: encoded,
                is_mapped: !is_in_memory,
            },
        })
    }
}

/// The fields that frame a record: magic, version, flags, length and CRC.
struct Envelope {
    crc: u32,
}

impl Envelope {
    /// Checks all fields but the CRC. The record must fill `encoded` exactly.
    fn read(encoded: &[u8]) -> Result<Self, TransactionError> {
        let got = encoded.len();
        if got < HEADER_BYTES {
            return Err(TransactionError::Length {
                got,
                expected: HEADER_BYTES,
            });
        }
        let mut fields = encoded;
        let mut magic = [0; 4];
        fields.copy_to_slice(&mut magic);
        if magic != MAGIC {
            return Err(TransactionError::Magic { got: magic });
        }
        let version = fields.get_u16_le();
        if version != VERSION {
            return Err(TransactionError::Version { got: version });
        }
        let flags = fields.get_u16_le();
        if flags != 0 {
            return Err(TransactionError::Flags { got: flags });
        }
        let length = fields.get_u32_le() as usize;
        if length != got {
            return Err(TransactionError::Length {
                got,
                expected: length,
            });
        }
        let crc = fields.get_u32_le();
        Ok(Self { crc })
    }

    fn check_crc(&self, expected: u32) -> Result<(), TransactionError> {
        let got = self.crc;
        if got == expected {
            Ok(())
        } else {
            Err(TransactionError::Crc { got, expected })
        }
    }
}

/// Checks that a record's page numbers ascend, while its bytes arrive.
#[derive(Debug, Default)]
struct PageOrder {
    /// The number of pages seen so far.
    count: usize,
    last: u32,
    /// The page number before `last`.
    before: u32,
    /// The first number that does not ascend, and the one before it.
    fault: Option<(u32, u32)>,
}

impl PageOrder {
    /// Checks the pages that have arrived since the last call.
    fn scan_pages(&mut self, record: &[u8]) {
        let Some(mut page_count) = record.get(PAGE_COUNT_AT..HEADER_BYTES) else {
            return;
        };
        let arrived = (record.len() - HEADER_BYTES) / ENTRY_BYTES;
        // The page count is not verified yet. If it is corrupt, the CRC check fails.
        let arrived = arrived.min(page_count.get_u32_le() as usize);
        for index in self.count..arrived {
            let (PageNo(page), _) = entry(&record[HEADER_BYTES..], index);
            if page <= self.last {
                self.fault.get_or_insert((page, self.last));
            }
            self.before = std::mem::replace(&mut self.last, page);
        }
        self.count = self.count.max(arrived);
    }

    fn check(&self, pages_after: u32) -> Result<(), TransactionError> {
        // If the numbers ascend, only the last can be too high.
        let beyond = (self.last > pages_after).then_some((self.last, self.before));
        match self.fault.or(beyond) {
            None => Ok(()),
            Some((page, previous)) => Err(TransactionError::Page {
                page,
                previous,
                pages_after,
            }),
        }
    }
}

fn entry(entries: &[u8], index: usize) -> (PageNo, &[u8; PAGE_SIZE]) {
    let entry = &entries[index * ENTRY_BYTES..(index + 1) * ENTRY_BYTES];
    let (number, image) = entry.split_at(4);
    (
        PageNo(u32::from_le_bytes(number.try_into().expect("four bytes"))),
        image.try_into().expect("PAGE_SIZE bytes"),
    )
}

fn put_header(to: &mut impl BufMut, header: &TransactionHeader) {
    to.put_slice(&header.database.to_bytes());
    put_position(to, &header.base);
    put_position(to, &header.next);
    to.put_slice(&header.request.map_or([0; 16], RequestId::to_bytes));
    to.put_u64_le(header.proposed_at_ms);
    to.put_u32_le(header.pages_after);
}

fn get_header(from: &mut impl Buf) -> TransactionHeader {
    let mut database = [0; 16];
    from.copy_to_slice(&mut database);
    let base = get_position(from);
    let next = get_position(from);
    let mut request = [0; 16];
    from.copy_to_slice(&mut request);
    TransactionHeader {
        database: LocalId::from_bytes(database),
        base,
        next,
        request: (request != [0; 16]).then(|| RequestId::from_bytes(request)),
        proposed_at_ms: from.get_u64_le(),
        pages_after: from.get_u32_le(),
    }
}

/// Bytes of a position in records, messages and files.
pub const POSITION_BYTES: usize = 20;

/// Writes a position: epoch, seq, checksum.
pub fn put_position(to: &mut impl BufMut, position: &Position) {
    to.put_u32_le(position.epoch.0);
    to.put_u64_le(position.seq.0);
    to.put_u64_le(position.checksum.0);
}

/// Reads a position. The caller has checked that [`POSITION_BYTES`] are there.
pub fn get_position(from: &mut impl Buf) -> Position {
    Position {
        epoch: Epoch(from.get_u32_le()),
        seq: Seq(from.get_u64_le()),
        checksum: StateChecksum(from.get_u64_le()),
    }
}
