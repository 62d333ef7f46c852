//! A block holds consecutive transactions of one database, compressed together.
//!
//! Pages are sorted by number, then by age. A later version of a page is stored as its difference (XOR) to the version before. A diff
//! omits the unchanged parts of the page. A block can be read without any other block. Reading and writing both stream: they keep
//! only one page and the page list in memory.
//!
//! A large block is compressed in several zstd frames, which its [`BlockIndex`] lists. The byte layout is in
//! `docs/internals/formats/history.md`.

mod index;
mod lookup;

use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};

use bytes::{Buf, BufMut};
use tidemark_protocol::transaction::{
    POSITION_BYTES, RECORD_BYTES_MAX, TransactionHeader, get_position, put_position,
};
use tidemark_protocol::{PAGE_SIZE, PageNo, Position, RequestId, Transaction};

pub use self::index::BlockIndex;
pub(crate) use self::lookup::BlockLookup;

const MAGIC: [u8; 4] = *b"TMHC";
/// The magic of the old block format, whose page diffs include the unchanged parts. It is read, but no longer written.
const LEGACY_MAGIC: [u8; 4] = *b"TMHB";
/// The size of a block's header.
pub const HEADER_BYTES: usize = 72;
/// A block has at most this many transactions.
pub const TRANSACTIONS_MAX: usize = 1 << 16;
/// The page limit of a block: enough for the largest transaction and for the transactions buffered before it.
pub const PAGES_MAX: usize = 2 * (RECORD_BYTES_MAX / PAGE_SIZE);
/// The zstd compression level. Page diffs are mostly zeros, so a higher level gains little.
const LEVEL: i32 = 1;

/// The state after a recorded transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Point {
    /// The position of the state.
    pub position: Position,
    /// The commit time, in milliseconds since 1970. It never decreases within a database.
    pub clock_ms: u64,
    /// The number of pages in the database.
    pub pages: u32,
    /// The client's id for the request that made the transaction.
    pub request: Option<RequestId>,
}

/// The header before a block's compressed bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockHeader {
    /// The number of compressed bytes.
    pub packed: u32,
    /// The CRC of the compressed bytes.
    pub packed_crc: u32,
    /// The state before the block's first transaction.
    pub base: Position,
    /// The state after the block's last transaction.
    pub last: Position,
    /// The commit time of the last transaction.
    pub clock_ms: u64,
    /// The number of pages in the database at `last`.
    pub pages: u32,
    /// How many transactions there are.
    pub count: u32,
    /// Whether the block has the old format, whose page diffs include the unchanged parts and have no mask.
    pub has_all_parts: bool,
}

/// The bytes are not a valid block.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BlockError {
    /// The header is invalid.
    #[error("no header of a block")]
    Header,
    /// The compressed bytes do not match their CRC.
    #[error("CRC {got:08x}, expected {expected:08x}")]
    Crc {
        /// The CRC of the bytes.
        got: u32,
        /// The CRC in the header.
        expected: u32,
    },
    /// The content contradicts the header, or itself.
    #[error("{0}")]
    Content(&'static str),
    /// The bytes cannot be decompressed.
    #[error("cannot unpack: {0}")]
    Packing(io::Error),
}

impl From<io::Error> for BlockError {
    fn from(error: io::Error) -> Self {
        Self::Packing(error)
    }
}

impl BlockError {
    /// Returns the disk's error if the disk failed, and `self` if the content is at fault.
    pub(crate) fn into_disk_error(self) -> Result<io::Error, Self> {
        if let Self::Packing(error) = self {
            let is_os_error = error.raw_os_error().is_some();
            return if is_os_error {
                Ok(error)
            } else {
                Err(Self::Packing(error))
            };
        }
        Err(self)
    }
}

/// Returns the timestamp to record for a transaction. It is never earlier than `before`, the previous timestamp.
pub fn clock_after(before: u64, header: &TransactionHeader) -> u64 {
    before.max(header.proposed_at_ms)
}

/// Writes a block of consecutive transactions at the current offset of `to`, and returns its length. `clock_ms` is the previous
/// transaction's timestamp. The header is written last, so a torn block is invalid. Panics if there is no transaction.
pub fn write(
    transactions: &[Transaction],
    mut clock_ms: u64,
    to: &mut (impl Write + Seek),
) -> io::Result<u64> {
    let first = transactions.first().expect("a block is of something");
    let mut points = Vec::with_capacity(transactions.len());
    let mut order = Vec::new();
    for (index, transaction) in (0_u32..).zip(transactions) {
        let header = transaction.header();
        clock_ms = clock_after(clock_ms, header);
        points.push(Point {
            position: header.next,
            clock_ms,
            pages: header.pages_after,
            request: header.request,
        });
        let pages = (0..).zip(transaction.pages());
        order.extend(pages.map(|(place, (page, _))| (page, index, place)));
    }
    order.sort_unstable();
    let pages = order.iter().map(|(page, index, _)| (*page, *index));
    let pages: Vec<_> = pages.collect();
    let mut before: Option<(PageNo, &[u8; PAGE_SIZE])> = None;
    let mut changed = Vec::new();
    pack(first.header().base, &points, &pages, to, |next, packer| {
        let (page, index, place) = order[next];
        let (_, image) = transactions[index as usize].page(place);
        match before.replace((page, image)).filter(|(of, _)| *of == page) {
            Some((_, older)) => packer.write_all(encode_diff(image, older, &mut changed)),
            None => packer.write_all(image),
        }
    })
}

/// Writes a new block with the transactions of `block` between the states `base` and `last`.
pub(crate) fn write_part(
    mut block: Block<impl Read + Seek>,
    (base, last): (Position, Position),
    to: &mut (impl Write + Seek),
) -> io::Result<u64> {
    let up_to = |at: Position| {
        let points = block.points();
        points.partition_point(|point| at.reached(&point.position))
    };
    let kept = up_to(base)..up_to(last);
    let points = block.points()[kept.clone()].to_vec();
    let renumbered =
        |index| u32::try_from(index - kept.start).expect("bounded by TRANSACTIONS_MAX");
    let pages = block.pages().filter(|(_, index)| kept.contains(index));
    let pages: Vec<_> = pages
        .map(|(page, index)| (page, renumbered(index)))
        .collect();
    let (mut before, mut older) = (None, [0; PAGE_SIZE]);
    let mut changed = Vec::new();
    pack(base, &points, &pages, to, |_, packer| {
        while let Some((page, index, image)) = block.next_page().map_err(io::Error::other)? {
            if !kept.contains(&index) {
                continue;
            }
            if before.replace(page) == Some(page) {
                packer.write_all(encode_diff(image, &older, &mut changed))?;
            } else {
                packer.write_all(image)?;
            }
            older = *image;
            break;
        }
        Ok(())
    })
}

/// Writes a block. `content` is called for each index of `pages`, in order, and writes that page.
fn pack(
    base: Position,
    points: &[Point],
    pages: &[(PageNo, u32)],
    to: &mut (impl Write + Seek),
    mut content: impl FnMut(usize, &mut dyn Write) -> io::Result<()>,
) -> io::Result<u64> {
    let last = points.last().expect("a block is of something");
    let mut front = Vec::with_capacity(points.len() * POINT_BYTES);
    for point in points {
        put_position(&mut front, &point.position);
        front.put_u64_le(point.clock_ms);
        front.put_u32_le(point.pages);
        front.put_slice(&point.request.map_or([0; 16], RequestId::to_bytes));
    }
    let begin = to.stream_position()?;
    let mut index = BlockIndex::plan(pages);
    let planned = index.encode();
    let index_bytes = planned.len();
    let mut buffered = BufWriter::with_capacity(BUFFER_BYTES, &mut *to);
    buffered.write_all(&[0; HEADER_BYTES])?;
    buffered.write_all(&planned)?;
    let packed = CrcWriter::new(buffered);
    let mut packer = zstd::stream::write::Encoder::new(packed, LEVEL)?;
    packer.write_all(&front)?;
    let count = u32::try_from(pages.len()).expect("bounded by PAGES_MAX");
    packer.write_all(&count.to_le_bytes())?;
    for &(page, index) in pages {
        packer.write_all([page.0, index].map(u32::to_le_bytes).as_flattened())?;
    }
    let with_index = |bytes| u32::try_from(index_bytes as u64 + bytes).map_err(io::Error::other);
    let mut frames = index.frames.iter_mut().peekable();
    for place in 0..pages.len() {
        if let Some(frame) = frames.next_if(|frame| frame.first as usize == place) {
            let packed = packer.finish()?;
            frame.offset = with_index(packed.bytes)?;
            packer = zstd::stream::write::Encoder::new(packed, LEVEL)?;
        }
        content(place, &mut packer)?;
    }
    let CrcWriter { mut of, crc, bytes } = packer.finish()?;
    of.flush()?;
    drop(of);
    let index = index.encode();
    let mut packed_crc = crc32fast::Hasher::new();
    packed_crc.update(&index);
    packed_crc.combine(&crc);
    let header = BlockHeader {
        packed: with_index(bytes)?,
        packed_crc: packed_crc.finalize(),
        base,
        last: last.position,
        clock_ms: last.clock_ms,
        pages: last.pages,
        count: u32::try_from(points.len()).expect("bounded by TRANSACTIONS_MAX"),
        has_all_parts: false,
    };
    // Only a large block has frames, whose offsets were not known in advance.
    if index != planned {
        to.seek(SeekFrom::Start(begin + HEADER_BYTES as u64))?;
        to.write_all(&index)?;
    }
    to.seek(SeekFrom::Start(begin))?;
    to.write_all(&header.encode())?;
    Ok(HEADER_BYTES as u64 + u64::from(header.packed))
}

const BUFFER_BYTES: usize = 64 << 10;

/// Counts the bytes that pass through it, and computes their CRC.
struct CrcWriter<W> {
    of: W,
    crc: crc32fast::Hasher,
    bytes: u64,
}

impl<W> CrcWriter<W> {
    fn new(of: W) -> Self {
        let crc = crc32fast::Hasher::new();
        Self { of, crc, bytes: 0 }
    }
}

impl<W: Write> Write for CrcWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.of.write(bytes)?;
        self.crc.update(&bytes[..written]);
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.of.flush()
    }
}

/// Pages are compared in parts of this size, one for each bit of a mask.
const DIFF_PART_BYTES: usize = PAGE_SIZE / u32::BITS as usize;

/// Writes the difference between two versions of a page to `to`: the mask of the parts that differ, then the XOR of each.
fn encode_diff<'t>(new: &[u8; PAGE_SIZE], old: &[u8; PAGE_SIZE], to: &'t mut Vec<u8>) -> &'t [u8] {
    let mut mask = 0_u32;
    to.clear();
    to.put_u32_le(mask);
    let parts = new
        .as_chunks::<DIFF_PART_BYTES>()
        .0
        .iter()
        .zip(old.as_chunks::<DIFF_PART_BYTES>().0);
    for (bit, (new, old)) in parts.enumerate().filter(|(_, (new, old))| new != old) {
        mask |= 1 << bit;
        to.extend(new.iter().zip(old).map(|(new, old)| new ^ old));
    }
    to[..4].copy_from_slice(&mask.to_le_bytes());
    to
}

/// Applies a diff to `image`, which gives the page's next version. `mask` has a bit for each part that is in the diff.
fn apply_diff(image: &mut [u8; PAGE_SIZE], mask: u32, from: &mut impl Read) -> io::Result<()> {
    let mut changed = [0; PAGE_SIZE];
    let changed = &mut changed[..mask.count_ones() as usize * DIFF_PART_BYTES];
    from.read_exact(changed)?;
    let (parts, _) = image.as_chunks_mut::<DIFF_PART_BYTES>();
    let named = parts
        .iter_mut()
        .enumerate()
        .filter(|(bit, _)| mask >> bit & 1 == 1);
    for ((_, part), changed) in named.zip(changed.as_chunks::<DIFF_PART_BYTES>().0) {
        part.iter_mut()
            .zip(changed)
            .for_each(|(byte, changed)| *byte ^= changed);
    }
    Ok(())
}

/// The uncompressed size of a [`Point`].
const POINT_BYTES: usize = POSITION_BYTES + 8 + 4 + 16;

impl BlockHeader {
    /// Encodes the header.
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut to = Vec::with_capacity(HEADER_BYTES);
        to.put_slice(if self.has_all_parts {
            &LEGACY_MAGIC
        } else {
            &MAGIC
        });
        to.put_u32_le(self.packed);
        to.put_u32_le(self.packed_crc);
        put_position(&mut to, &self.base);
        put_position(&mut to, &self.last);
        to.put_u64_le(self.clock_ms);
        to.put_u32_le(self.pages);
        to.put_u32_le(self.count);
        let crc = crc32fast::hash(&to);
        to.put_u32_le(crc);
        to.try_into().expect("the sum of its fields")
    }

    /// Reads what [`BlockHeader::encode`] made.
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, BlockError> {
        let (fields, mut crc) = bytes.split_at(HEADER_BYTES - 4);
        let (magic, mut from) = fields.split_at(MAGIC.len());
        let has_all_parts = magic == LEGACY_MAGIC;
        if (magic != MAGIC && !has_all_parts) || crc.get_u32_le() != crc32fast::hash(fields) {
            return Err(BlockError::Header);
        }
        let header = Self {
            packed: from.get_u32_le(),
            packed_crc: from.get_u32_le(),
            base: get_position(&mut from),
            last: get_position(&mut from),
            clock_ms: from.get_u64_le(),
            pages: from.get_u32_le(),
            count: from.get_u32_le(),
            has_all_parts,
        };
        let bounded = (1..=TRANSACTIONS_MAX).contains(&(header.count as usize));
        let grows = header.last.age(&header.base).is_gt();
        if bounded && grows {
            Ok(header)
        } else {
            Err(BlockError::Header)
        }
    }
}

/// A page: its number, which transaction of the block wrote it, and its content.
pub type PageVersion<'b> = (PageNo, usize, &'b [u8; PAGE_SIZE]);

type Unpacker<R> = zstd::stream::read::Decoder<'static, BufReader<io::Take<R>>>;

/// Returns a decoder for the zstd frames in the next `length` bytes.
fn unpacker<R: Read>(packed: R, length: u32) -> io::Result<Unpacker<R>> {
    let packed = BufReader::with_capacity(BUFFER_BYTES, packed.take(length.into()));
    Unpacker::with_buffer(packed)
}

/// A block that is being read, from a file or from memory.
#[derive(derive_more::Debug)]
#[debug("Block {{ points: {}, pages_left: {}, .. }}", points.len(), pages.len())]
pub struct Block<R> {
    points: Vec<Point>,
    /// The page number and transaction index of each unread page, in stored order.
    pages: std::vec::IntoIter<(PageNo, u32)>,
    from: Unpacker<R>,
    before: PageNo,
    image: Box<[u8; PAGE_SIZE]>,
    has_all_parts: bool,
}

impl<R: Read + Seek> Block<R> {
    /// Opens a block whose compressed bytes begin at the current offset of `packed`. It checks their CRC, and then reads up to the
    /// first page.
    pub fn open(header: &BlockHeader, mut packed: R) -> Result<Self, BlockError> {
        let begin = packed.stream_position()?;
        let length = u64::from(header.packed);
        let mut read = CrcWriter::new(io::sink());
        let mut all = BufReader::with_capacity(BUFFER_BYTES, (&mut packed).take(length));
        io::copy(&mut all, &mut read)?;
        let (got, expected) = (read.crc.finalize(), header.packed_crc);
        if got != expected || read.bytes != length {
            return Err(BlockError::Crc { got, expected });
        }
        packed.seek(SeekFrom::Start(begin))?;
        Self::open_unchecked(header, packed)
    }

    /// Like [`Block::open`], but skips the CRC, which reads all bytes. The caller must verify the pages in another way.
    pub(crate) fn open_unchecked(header: &BlockHeader, packed: R) -> Result<Self, BlockError> {
        let mut from = unpacker(packed, header.packed)?;
        let count = (header.count as usize).min(TRANSACTIONS_MAX);
        // Do not allocate in advance, because the count may be wrong.
        let mut points = Vec::new();
        let mut previous = header.base;
        for _ in 0..count {
            let mut bytes = [0; POINT_BYTES];
            from.read_exact(&mut bytes)?;
            let point = get_point(&bytes);
            if !point.position.age(&previous).is_gt() {
                return Err(BlockError::Content("positions do not grow"));
            }
            previous = point.position;
            points.push(point);
        }
        let last = points.last();
        let fits = last.is_some_and(|last| {
            (last.position, last.clock_ms, last.pages)
                == (header.last, header.clock_ms, header.pages)
        });
        if !fits {
            return Err(BlockError::Content(
                "it ends elsewhere than its header says",
            ));
        }
        let mut length = [0; 4];
        from.read_exact(&mut length)?;
        let length = u32::from_le_bytes(length) as usize;
        if length > PAGES_MAX {
            return Err(BlockError::Content("more pages than a block may have"));
        }
        let mut pages = Vec::new();
        let mut previous = None;
        for _ in 0..length {
            let mut bytes = [0; 8];
            from.read_exact(&mut bytes)?;
            let mut bytes = &bytes[..];
            let next = (PageNo(bytes.get_u32_le()), bytes.get_u32_le());
            let known = next.0.0 > 0 && (next.1 as usize) < count;
            if !known || previous.is_some_and(|previous| previous >= next) {
                return Err(BlockError::Content("pages out of order"));
            }
            previous = Some(next);
            pages.push(next);
        }
        Ok(Self::new(header, points, pages, from))
    }

    fn new(
        header: &BlockHeader,
        points: Vec<Point>,
        pages: Vec<(PageNo, u32)>,
        from: Unpacker<R>,
    ) -> Self {
        Self {
            points,
            pages: pages.into_iter(),
            from,
            before: PageNo(0),
            image: Box::new([0; PAGE_SIZE]),
            has_all_parts: header.has_all_parts,
        }
    }

    /// The state after each transaction of the block, oldest first.
    pub fn points(&self) -> &[Point] {
        &self.points
    }

    /// The pages that are still to come, and which transaction wrote each, without their content.
    pub fn pages(&self) -> impl Iterator<Item = (PageNo, usize)> {
        let pages = self.pages.as_slice().iter();
        pages.map(|(page, index)| (*page, *index as usize))
    }

    /// Reads the next page. Pages are sorted by number, and the versions of a page from oldest to newest.
    pub fn next_page(&mut self) -> Result<Option<PageVersion<'_>>, BlockError> {
        let Some((page, index)) = self.pages.next() else {
            return Ok(None);
        };
        if page == self.before {
            let mut mask = [0xff; 4];
            if !self.has_all_parts {
                self.from.read_exact(&mut mask)?;
            }
            apply_diff(&mut self.image, u32::from_le_bytes(mask), &mut self.from)?;
        } else {
            self.from.read_exact(&mut *self.image)?;
        }
        self.before = page;
        Ok(Some((page, index as usize, &self.image)))
    }
}

/// Rebuilds a block's header from its compressed bytes at `body` and its first state `base`. `None`: the block is invalid.
pub(crate) fn rebuild(
    base: Position,
    mut file: impl Read + Seek,
    body: std::ops::Range<u64>,
) -> Option<BlockHeader> {
    // The number of points was in the lost header, so read points until one has an implausible position or time.
    const BLOCK_MS_MAX: u64 = 365 * 24 * 3600 * 1000;
    let length = body.end.checked_sub(body.start)?;
    file.seek(SeekFrom::Start(body.start)).ok()?;
    let mut from = zstd::stream::read::Decoder::new((&mut file).take(length)).ok()?;
    let mut points = std::iter::from_fn(|| {
        let mut bytes = [0; POINT_BYTES];
        from.read_exact(&mut bytes).ok().map(|()| get_point(&bytes))
    });
    let (mut last, mut count) = (points.next()?, 1);
    for next in points.take(TRANSACTIONS_MAX - 1) {
        let later_ms = next.clock_ms.checked_sub(last.clock_ms);
        // Compare with the previous point, not with `base`: after a database move, `base` may have an earlier epoch.
        let follows =
            next.position.epoch == last.position.epoch && next.position.seq > last.position.seq;
        if !follows || later_ms.is_none_or(|later_ms| later_ms > BLOCK_MS_MAX) {
            break;
        }
        (last, count) = (next, count + 1);
    }
    drop(from);
    file.seek(SeekFrom::Start(body.start)).ok()?;
    let mut read = CrcWriter::new(io::sink());
    io::copy(&mut (&mut file).take(length), &mut read).ok()?;
    let header = BlockHeader {
        packed: length.try_into().ok()?,
        packed_crc: read.crc.finalize(),
        base,
        last: last.position,
        clock_ms: last.clock_ms,
        pages: last.pages,
        count,
        has_all_parts: false,
    };
    file.seek(SeekFrom::Start(body.start)).ok()?;
    let mut block = Block::open_unchecked(&header, file).ok()?;
    while block.next_page().ok()?.is_some() {}
    Some(header)
}

fn get_point(mut from: &[u8]) -> Point {
    let position = get_position(&mut from);
    let clock_ms = from.get_u64_le();
    let pages = from.get_u32_le();
    let mut request = [0; 16];
    from.copy_to_slice(&mut request);
    Point {
        position,
        clock_ms,
        pages,
        request: (request != [0; 16]).then(|| RequestId::from_bytes(request)),
    }
}
