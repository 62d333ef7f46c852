//! The messages of the stream, by which committed transactions reach a replica.
//!
//! A replica has one connection to its source (the leader or a parent replica), for all databases of a cell. Every message is one
//! binary WebSocket message: an envelope with magic, version, kind, length and CRC-32, then the payload. Numbers are little-endian.
//! The byte tables are in `docs/internals/formats/stream.md`.
//!
//! 1. The replica sends [`ReplicaMessage::Hello`], and the source answers [`SourceMessage::Welcome`].
//! 2. The replica names its position in each database ([`ReplicaMessage::Follow`]). The source continues from there
//!    ([`SourceMessage::Transaction`]). If the copy is too old, unknown or of another history, the source asks for its page hashes
//!    ([`SourceMessage::NeedHashes`]).
//! 3. After the hashes the source sends an image: `ImageBegin`, the pages that differ, and `ImageEnd`. Then transactions follow
//!    again. Most pages come before `ImageBegin` if both sides allow that (`Feature::ResumableImages`).
//! 4. Heartbeats and their echoes show each side that the other is alive.
//! 5. The replica sends freshness probes ([`ReplicaMessage::Ask`]). The source confirms that it leads, sends what was committed by
//!    then, and answers last ([`SourceMessage::Current`]).
//! 6. The source names the voters ([`SourceMessage::Voters`]), so that the replica finds the cell even after all voters of its
//!    configuration were replaced.
//! 7. The source compresses large messages if the replica wants that ([`SourceMessage::Packed`]).
//! 8. The replica's catalogue may lag behind its other copies. So before the source sends a state, it sends the revocations and
//!    restrictions that it knows ([`SourceMessage::Revoked`], [`SourceMessage::Restricted`]).
//!
//! ```text
//! confirmed <= applied <= sent <= acknowledged        (per database and replica)
//! ```

pub mod ancestry;
mod children;
mod error;
mod handshake;
pub mod lease;
mod pages;

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidemark_protocol::attributes::Restrictions;
use tidemark_protocol::node::{ReplicaStatus, Revocations};
use tidemark_protocol::transaction::{
    POSITION_BYTES, TRANSACTION_BYTES_MAX, Transaction, get_position, put_position,
};
use tidemark_protocol::{LocalId, NodeId, PageNo, Position, Region, Term};

use self::pages::ENTRY_BYTES;

pub use self::children::CHILDREN_MAX;
pub use self::error::StreamError;
pub use self::handshake::{
    CLOSE_LACKS, CLOSE_UNRECORDED, HeldState, Introduction, Lineage, Parent,
};
pub use self::pages::{Pages, PagesBuilder};

/// The path at which replicas connect.
pub const STREAM_PATH: &str = "/tidemark/v1/stream";
const MAGIC: [u8; 4] = *b"TMST";
/// Version of the stream protocol spoken by this build.
pub const STREAM_VERSION: u8 = 1;
/// Most voters in one [`SourceMessage::Voters`].
pub const VOTERS_PER_MESSAGE_MAX: usize = 64;
/// The longest URL of a voter, in bytes.
pub const VOTER_URL_BYTES_MAX: usize = 1024;
/// Bytes before the payload.
pub const ENVELOPE_BYTES: usize = 16;
/// The byte range of the CRC in the envelope.
const CRC_AT: Range<usize> = 12..ENVELOPE_BYTES;
/// The largest transaction that is sent as one message. For a larger one the replica gets a database image, whose messages need
/// little memory and interleave with those of other databases.
pub const TRANSACTION_SENT_BYTES_MAX: usize = 64 << 20;
/// Largest payload: a transaction and its term, compressed without getting smaller. zstd adds 3 bytes to each 128 KiB that it cannot
/// compress.
pub const PAYLOAD_BYTES_MAX: usize = TRANSACTION_SENT_BYTES_MAX + (64 << 10);
const _: () = assert!(TRANSACTION_SENT_BYTES_MAX <= TRANSACTION_BYTES_MAX);
/// Most page hashes in one [`ReplicaMessage::Hashes`].
pub const HASHES_PER_MESSAGE_MAX: usize = 128 * 1024;
/// Most pages in one [`SourceMessage::Pages`].
pub const PAGES_PER_MESSAGE_MAX: usize = 64;
/// Most confirmations in one [`ReplicaMessage::Applied`].
pub const CONFIRMATIONS_PER_MESSAGE_MAX: usize = 4096;

/// A message from a replica to its source.
#[derive(Clone, PartialEq, Debug)]
pub enum ReplicaMessage {
    /// The replica introduces itself. This is the first message of a connection.
    Hello {
        node: NodeId,
        /// The newest term that the replica has seen. A source of an older term must refuse the connection.
        term: Term,
        region: Region,
    },
    /// The replica asks for the transactions of a database.
    Follow {
        database: LocalId,
        /// The position of the replica's copy. `None` requests a database image.
        position: Option<Position>,
    },
    /// The replica unsubscribes from this database.
    Unfollow { database: LocalId },
    /// The replica sends the hashes of its pages, in order. A large database takes several messages.
    Hashes {
        database: LocalId,
        /// Page number of the first hash.
        first: PageNo,
        /// Whether this is the database's last `Hashes` message.
        last: bool,
        /// The XXH3-64 of each page, keyed by the page number.
        hashes: Vec<u64>,
    },
    /// The replica reports the states that its readers see.
    Applied {
        /// The new position of each database that has changed.
        confirmations: Vec<(LocalId, Position)>,
    },
    /// The replica answers a heartbeat.
    Echo { stamp: u64 },
    /// A freshness probe, which checks that the replica is up to date. The source must first send all transactions committed so far
    /// to the subscribed databases, and then reply with [`SourceMessage::Current`].
    Ask {
        /// Identifies the probe, and increases with each one. A child replica makes it odd if a read waits for the reply.
        stamp: u64,
    },
    /// A parent lists its children, for the map of the cluster.
    Children { children: Vec<ReplicaStatus> },
}

/// A message from a source to a replica.
#[derive(Clone, PartialEq, Debug)]
pub enum SourceMessage {
    /// The source accepts the replica.
    Welcome {
        node: NodeId,
        term: Term,
        region: Region,
        /// Milliseconds between heartbeats.
        heartbeat_ms: u32,
    },
    /// The source sends the next committed transaction of a database.
    Transaction {
        term: Term,
        transaction: Transaction,
    },
    /// The source cannot catch the replica's copy up with transactions, and requests its page hashes to send an image.
    NeedHashes { database: LocalId },
    /// An image begins.
    ImageBegin {
        database: LocalId,
        term: Term,
        position: Position,
        /// The number of pages that the state has.
        page_count: u32,
    },
    /// The source sends pages of the image that differ from the replica's hashes, in ascending order.
    Pages { database: LocalId, pages: Pages },
    /// The image is complete. The pages that were not sent are those of the replica's copy.
    ImageEnd { database: LocalId },
    /// The source sends no more of the database: it was deleted or moved, or this replica may not have it.
    Dropped { database: LocalId },
    /// A parent sends nothing of the database until the child asks again: its own copy is incomplete, or behind the child's.
    NotYet { database: LocalId },
    /// The source is alive.
    Heartbeat {
        /// A timestamp of the source's clock, opaque to the replica.
        stamp: u64,
        term: Term,
    },
    /// The reply to a freshness probe: the source was still leader after the probe was sent, and has sent all transactions committed
    /// by then.
    ///
    /// This excludes databases for which the source sent `NeedHashes`, `Dropped` or `NotYet` instead. Transactions that commit during
    /// an image transfer are sent only after [`SourceMessage::ImageEnd`].
    Current {
        /// The stamp of the probe. This also answers all earlier probes.
        stamp: u64,
        term: Term,
    },
    /// The source names the voters of its cell. Any of them may lead next.
    Voters {
        /// Each voter's id, and the base URL at which the other voters reach it.
        voters: Vec<(NodeId, String)>,
    },
    /// The source lists all revoked tokens of its cell.
    Revoked { tokens: Revocations },
    /// The source names the restrictions of a database that has any.
    Restricted {
        database: LocalId,
        restricted: Restricted,
    },
    /// Another message, compressed. All `Packed` messages of a connection form one endless zstd frame, flushed after each.
    Packed {
        /// The size of the message before compression.
        message_bytes: u32,
        /// The next bytes of the frame.
        packed: Bytes,
    },
}

/// A database's restrictions. They count at a replica until what it knows of the catalogue has reached `catalogue`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct Restricted {
    pub catalogue: Position,
    pub restrictions: Restrictions,
}

impl ReplicaMessage {
    const HELLO: u8 = 1;
    const FOLLOW: u8 = 2;
    const UNFOLLOW: u8 = 3;
    const HASHES: u8 = 4;
    const APPLIED: u8 = 5;
    const ECHO: u8 = 6;
    const ASK: u8 = 7;
    const CHILDREN: u8 = 8;

    pub fn encode(&self) -> Bytes {
        let mut to = start();
        let kind = match self {
            Self::Hello { node, term, region } => {
                to.put_u64_le(node.0);
                to.put_u64_le(term.0);
                put_region(&mut to, region);
                Self::HELLO
            }
            Self::Follow { database, position } => {
                to.put_slice(&database.to_bytes());
                to.put_u8(u8::from(position.is_some()));
                if let Some(position) = position {
                    put_position(&mut to, position);
                }
                Self::FOLLOW
            }
            Self::Unfollow { database } => {
                to.put_slice(&database.to_bytes());
                Self::UNFOLLOW
            }
            Self::Hashes {
                database,
                first,
                last,
                hashes,
            } => {
                to.reserve(hashes.len() * 8 + 32);
                to.put_slice(&database.to_bytes());
                to.put_u32_le(first.0);
                to.put_u8(u8::from(*last));
                hashes.iter().for_each(|hash| to.put_u64_le(*hash));
                Self::HASHES
            }
            Self::Applied { confirmations } => {
                for (database, position) in confirmations {
                    to.put_slice(&database.to_bytes());
                    put_position(&mut to, position);
                }
                Self::APPLIED
            }
            Self::Echo { stamp } => {
                to.put_u64_le(*stamp);
                Self::ECHO
            }
            Self::Ask { stamp } => {
                to.put_u64_le(*stamp);
                Self::ASK
            }
            Self::Children { children } => {
                children::put(&mut to, children);
                Self::CHILDREN
            }
        };
        seal(to, kind)
    }

    /// Reads a message that must fill `bytes` exactly.
    pub fn decode(bytes: &Bytes) -> Result<Self, StreamError> {
        let (kind, mut from) = parse_envelope(bytes)?;
        let message = match kind {
            Self::HELLO => {
                require_bytes(&from, 16)?;
                Self::Hello {
                    node: NodeId(from.get_u64_le()),
                    term: Term(from.get_u64_le()),
                    region: get_region(&mut from)?,
                }
            }
            Self::FOLLOW => {
                let database = get_database(&mut from)?;
                require_bytes(&from, 1)?;
                let position = if from.get_u8() == 0 {
                    None
                } else {
                    require_bytes(&from, POSITION_BYTES)?;
                    Some(get_position(&mut from))
                };
                Self::Follow { database, position }
            }
            Self::UNFOLLOW => Self::Unfollow {
                database: get_database(&mut from)?,
            },
            Self::HASHES => {
                let database = get_database(&mut from)?;
                require_bytes(&from, 5)?;
                let first = PageNo(from.get_u32_le());
                let last = from.get_u8() != 0;
                let count = count_elements(&from, 8, HASHES_PER_MESSAGE_MAX)?;
                let beyond = u64::from(first.0) + count as u64;
                if count > 0 && (first.0 == 0 || beyond > u64::from(u32::MAX)) {
                    return Err(StreamError::Page {
                        page: first.0,
                        previous: 0,
                    });
                }
                let hashes = (0..count).map(|_| from.get_u64_le()).collect();
                Self::Hashes {
                    database,
                    first,
                    last,
                    hashes,
                }
            }
            Self::APPLIED => {
                let count =
                    count_elements(&from, 16 + POSITION_BYTES, CONFIRMATIONS_PER_MESSAGE_MAX)?;
                let confirmations = (0..count)
                    .map(|_| Ok((get_database(&mut from)?, get_position(&mut from))))
                    .collect::<Result<_, StreamError>>()?;
                Self::Applied { confirmations }
            }
            Self::ECHO => {
                require_bytes(&from, 8)?;
                Self::Echo {
                    stamp: from.get_u64_le(),
                }
            }
            Self::ASK => {
                require_bytes(&from, 8)?;
                Self::Ask {
                    stamp: from.get_u64_le(),
                }
            }
            Self::CHILDREN => Self::Children {
                children: children::get(&mut from)?,
            },
            got => return Err(StreamError::Kind { got }),
        };
        check_consumed(&from, bytes)?;
        Ok(message)
    }
}

impl SourceMessage {
    const WELCOME: u8 = 65;
    const TRANSACTION: u8 = 66;
    const NEED_HASHES: u8 = 67;
    const IMAGE_BEGIN: u8 = 68;
    const PAGES: u8 = 69;
    const IMAGE_END: u8 = 70;
    const DROPPED: u8 = 71;
    const HEARTBEAT: u8 = 72;
    const CURRENT: u8 = 73;
    const VOTERS: u8 = 74;
    const PACKED: u8 = 75;
    const NOT_YET: u8 = 76;
    const REVOKED: u8 = 77;
    const RESTRICTED: u8 = 78;

    pub fn encode(&self) -> Bytes {
        let mut to = start();
        let kind = match self {
            Self::Welcome {
                node,
                term,
                region,
                heartbeat_ms,
            } => {
                to.put_u64_le(node.0);
                to.put_u64_le(term.0);
                to.put_u32_le(*heartbeat_ms);
                put_region(&mut to, region);
                Self::WELCOME
            }
            Self::Transaction { term, transaction } => {
                to.reserve(8 + transaction.encoded().len());
                to.put_u64_le(term.0);
                transaction.encoded().append_to(&mut to);
                Self::TRANSACTION
            }
            Self::NeedHashes { database } => {
                to.put_slice(&database.to_bytes());
                Self::NEED_HASHES
            }
            Self::ImageBegin {
                database,
                term,
                position,
                page_count,
            } => {
                to.put_slice(&database.to_bytes());
                to.put_u64_le(term.0);
                put_position(&mut to, position);
                to.put_u32_le(*page_count);
                Self::IMAGE_BEGIN
            }
            Self::Pages { database, pages } => {
                to.reserve(16 + pages.0.len());
                to.put_slice(&database.to_bytes());
                to.put_slice(&pages.0);
                Self::PAGES
            }
            Self::ImageEnd { database } => {
                to.put_slice(&database.to_bytes());
                Self::IMAGE_END
            }
            Self::Dropped { database } => {
                to.put_slice(&database.to_bytes());
                Self::DROPPED
            }
            Self::NotYet { database } => {
                to.put_slice(&database.to_bytes());
                Self::NOT_YET
            }
            Self::Heartbeat { stamp, term } => {
                to.put_u64_le(*stamp);
                to.put_u64_le(term.0);
                Self::HEARTBEAT
            }
            Self::Current { stamp, term } => {
                to.put_u64_le(*stamp);
                to.put_u64_le(term.0);
                Self::CURRENT
            }
            Self::Voters { voters } => {
                for (node, url) in voters {
                    to.put_u64_le(node.0);
                    put_url(&mut to, url);
                }
                Self::VOTERS
            }
            Self::Revoked { tokens } => {
                put_json(&mut to, &**tokens);
                Self::REVOKED
            }
            Self::Restricted {
                database,
                restricted,
            } => {
                to.put_slice(&database.to_bytes());
                put_position(&mut to, &restricted.catalogue);
                put_json(&mut to, &restricted.restrictions);
                Self::RESTRICTED
            }
            Self::Packed {
                message_bytes,
                packed,
            } => {
                to.reserve(4 + packed.len());
                to.put_u32_le(*message_bytes);
                to.put_slice(packed);
                Self::PACKED
            }
        };
        seal(to, kind)
    }

    /// Decodes a message that must fill `bytes` exactly. Pages, transactions and compressed payloads are not copied.
    pub fn decode(bytes: &Bytes) -> Result<Self, StreamError> {
        let (kind, mut from) = parse_envelope(bytes)?;
        let message = match kind {
            Self::WELCOME => {
                require_bytes(&from, 20)?;
                Self::Welcome {
                    node: NodeId(from.get_u64_le()),
                    term: Term(from.get_u64_le()),
                    heartbeat_ms: from.get_u32_le(),
                    region: get_region(&mut from)?,
                }
            }
            Self::TRANSACTION => {
                require_bytes(&from, 8)?;
                let term = Term(from.get_u64_le());
                let transaction = Transaction::decode(from.split_off(0))?;
                Self::Transaction { term, transaction }
            }
            Self::NEED_HASHES => Self::NeedHashes {
                database: get_database(&mut from)?,
            },
            Self::IMAGE_BEGIN => {
                let database = get_database(&mut from)?;
                require_bytes(&from, 8 + POSITION_BYTES + 4)?;
                Self::ImageBegin {
                    database,
                    term: Term(from.get_u64_le()),
                    position: get_position(&mut from),
                    page_count: from.get_u32_le(),
                }
            }
            Self::PAGES => {
                let database = get_database(&mut from)?;
                count_elements(&from, ENTRY_BYTES, PAGES_PER_MESSAGE_MAX)?;
                let pages = Pages(from.split_off(0));
                pages.validate()?;
                Self::Pages { database, pages }
            }
            Self::IMAGE_END => Self::ImageEnd {
                database: get_database(&mut from)?,
            },
            Self::DROPPED => Self::Dropped {
                database: get_database(&mut from)?,
            },
            Self::NOT_YET => Self::NotYet {
                database: get_database(&mut from)?,
            },
            Self::HEARTBEAT => {
                require_bytes(&from, 16)?;
                Self::Heartbeat {
                    stamp: from.get_u64_le(),
                    term: Term(from.get_u64_le()),
                }
            }
            Self::CURRENT => {
                require_bytes(&from, 16)?;
                Self::Current {
                    stamp: from.get_u64_le(),
                    term: Term(from.get_u64_le()),
                }
            }
            Self::VOTERS => Self::Voters {
                voters: get_voters(&mut from)?,
            },
            Self::REVOKED => Self::Revoked {
                tokens: Revocations::new(get_json(&mut from)?),
            },
            Self::RESTRICTED => {
                let database = get_database(&mut from)?;
                require_bytes(&from, POSITION_BYTES)?;
                let restricted = Restricted {
                    catalogue: get_position(&mut from),
                    restrictions: get_json(&mut from)?,
                };
                Self::Restricted {
                    database,
                    restricted,
                }
            }
            Self::PACKED => {
                require_bytes(&from, 4)?;
                let message_bytes = from.get_u32_le();
                check_at_most(message_bytes as usize, ENVELOPE_BYTES + PAYLOAD_BYTES_MAX)?;
                Self::Packed {
                    message_bytes,
                    packed: from.split_off(0),
                }
            }
            got => return Err(StreamError::Kind { got }),
        };
        check_consumed(&from, bytes)?;
        Ok(message)
    }
}

/// Whether `bytes` start with the magic number. This distinguishes a proxy's ping from a message with a corrupt frame type.
pub fn begins_message(bytes: &[u8]) -> bool {
    bytes.starts_with(&MAGIC)
}

/// Returns the size of the message that begins with `start`, including its envelope, or `None` if more bytes are needed to tell.
/// It is for transports that do not delimit messages.
pub fn message_bytes(start: &[u8]) -> Result<Option<usize>, StreamError> {
    let Some(mut envelope) = start.get(..ENVELOPE_BYTES) else {
        return Ok(None);
    };
    check_magic(&mut envelope)?;
    envelope.advance(4); // version, kind, flags: looked at with the whole
    let length = envelope.get_u32_le() as usize;
    check_at_most(length, PAYLOAD_BYTES_MAX)?;
    Ok(Some(ENVELOPE_BYTES + length))
}

/// Begins a message, with room for the envelope and a small payload.
fn start() -> BytesMut {
    let mut to = BytesMut::with_capacity(ENVELOPE_BYTES + 64);
    to.put_bytes(0, ENVELOPE_BYTES);
    to
}

fn seal(mut message: BytesMut, kind: u8) -> Bytes {
    let payload_bytes = message.len() - ENVELOPE_BYTES;
    assert!(
        payload_bytes <= PAYLOAD_BYTES_MAX,
        "payload of {payload_bytes} bytes"
    );
    let length = u32::try_from(payload_bytes).expect("bounded by PAYLOAD_BYTES_MAX");
    let mut envelope = &mut message[..ENVELOPE_BYTES];
    envelope.put_slice(&MAGIC);
    envelope.put_u8(STREAM_VERSION);
    envelope.put_u8(kind);
    envelope.put_u16_le(0); // flags
    envelope.put_u32_le(length);
    let crc = crc(&message);
    message[CRC_AT].copy_from_slice(&crc.to_le_bytes());
    message.freeze()
}

fn parse_envelope(message: &Bytes) -> Result<(u8, Bytes), StreamError> {
    require_bytes(message, ENVELOPE_BYTES)?;
    let mut envelope = message.slice(..ENVELOPE_BYTES);
    let payload = message.slice(ENVELOPE_BYTES..);
    check_magic(&mut envelope)?;
    let version = envelope.get_u8();
    if version != STREAM_VERSION {
        return Err(StreamError::Version { got: version });
    }
    let kind = envelope.get_u8();
    let flags = envelope.get_u16_le();
    if flags != 0 {
        return Err(StreamError::Flags { got: flags });
    }
    let length = envelope.get_u32_le() as usize;
    if length != payload.len() || length > PAYLOAD_BYTES_MAX {
        return Err(StreamError::Length {
            got: message.len(),
            expected: ENVELOPE_BYTES + length.min(PAYLOAD_BYTES_MAX),
        });
    }
    let got = envelope.get_u32_le();
    let expected = crc(message);
    if got != expected {
        return Err(StreamError::Crc { got, expected });
    }
    Ok((kind, payload))
}

/// Returns the CRC of the message without its magic and CRC fields. The kind byte is included, because one flipped bit would turn
/// `ImageEnd` into `Dropped`.
fn crc(message: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&message[MAGIC.len()..CRC_AT.start]);
    hasher.update(&message[CRC_AT.end..]);
    hasher.finalize()
}

fn check_consumed(rest: &Bytes, message: &Bytes) -> Result<(), StreamError> {
    if rest.is_empty() {
        Ok(())
    } else {
        Err(StreamError::Length {
            got: message.len(),
            expected: message.len() - rest.len(),
        })
    }
}

fn check_magic(envelope: &mut impl Buf) -> Result<(), StreamError> {
    let mut got = [0; 4];
    envelope.copy_to_slice(&mut got);
    if got != MAGIC {
        return Err(StreamError::Magic { got });
    }
    Ok(())
}

fn check_at_most(got: usize, max: usize) -> Result<(), StreamError> {
    if got > max {
        return Err(StreamError::TooMany { got, max });
    }
    Ok(())
}

fn require_bytes(from: &Bytes, bytes: usize) -> Result<(), StreamError> {
    if from.len() < bytes {
        return Err(StreamError::Length {
            got: from.len(),
            expected: bytes,
        });
    }
    Ok(())
}

/// Returns the number of elements of size `bytes_each` in `from`. Fails on a remainder, or above `max`.
fn count_elements(from: &Bytes, bytes_each: usize, max: usize) -> Result<usize, StreamError> {
    let got = from.len() / bytes_each;
    check_at_most(got, max)?;
    if !from.len().is_multiple_of(bytes_each) {
        return Err(StreamError::Length {
            got: from.len(),
            expected: got * bytes_each,
        });
    }
    Ok(got)
}

fn get_database(from: &mut Bytes) -> Result<LocalId, StreamError> {
    require_bytes(from, 16)?;
    let mut database = [0; 16];
    from.copy_to_slice(&mut database);
    Ok(LocalId::from_bytes(database))
}

/// The voters fill the rest of the message.
fn get_voters(from: &mut Bytes) -> Result<Vec<(NodeId, String)>, StreamError> {
    let mut voters = Vec::new();
    while !from.is_empty() {
        check_at_most(voters.len() + 1, VOTERS_PER_MESSAGE_MAX)?;
        require_bytes(from, 10)?;
        voters.push((NodeId(from.get_u64_le()), get_url(from)?));
    }
    Ok(voters)
}

fn put_json(to: &mut BytesMut, value: &impl serde::Serialize) {
    to.put_slice(&serde_json::to_vec(value).expect("plain data"));
}

/// The JSON fills the rest of the message.
fn get_json<T: serde::de::DeserializeOwned>(from: &mut Bytes) -> Result<T, StreamError> {
    serde_json::from_slice(&from.split_off(0)).map_err(|error| StreamError::Json {
        reason: error.to_string(),
    })
}

fn put_url(to: &mut BytesMut, url: &str) {
    to.put_u16_le(u16::try_from(url.len()).expect("a URL is bounded"));
    to.put_slice(url.as_bytes());
}

fn get_url(from: &mut Bytes) -> Result<String, StreamError> {
    require_bytes(from, 2)?;
    let length = usize::from(from.get_u16_le());
    if length > VOTER_URL_BYTES_MAX {
        let reason = format!("it has {length} bytes, at most {VOTER_URL_BYTES_MAX}");
        return Err(StreamError::Url { reason });
    }
    require_bytes(from, length)?;
    String::from_utf8(from.split_to(length).into()).map_err(|error| StreamError::Url {
        reason: error.to_string(),
    })
}

fn put_region(to: &mut BytesMut, region: &Region) {
    to.put_slice(region.as_str().as_bytes());
}

/// The region fills the rest of the message.
fn get_region(from: &mut Bytes) -> Result<Region, StreamError> {
    let text = from.split_off(0);
    check_at_most(text.len(), Region::LENGTH_MAX)?;
    let region = String::from_utf8_lossy(&text).parse::<Region>();
    region.map_err(|error| StreamError::Region {
        reason: error.to_string(),
    })
}
