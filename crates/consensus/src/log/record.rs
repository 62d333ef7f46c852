//! One record in the Raft log's files (an entry, a vote, a commit mark, and so on), and the log's state after it.
//!
//! Decoding must report a truncated record as `UnexpectedEof`, and a corrupt one as any other error kind. Without the file
//! `log.synced`, startup relies on that to distinguish a torn write from corruption.

use std::io::{self, Write};

use codeq::{Decode, Encode};

use crate::codec::{LogIdentity, StoredLogId, StoredPayload, StoredVote, damaged, take};
use crate::delta::Delta;

const STATE_VERSION: u8 = 1;
/// Salt and CRC.
const TRAILER_BYTES: usize = 8;
/// Bytes of an entry's record around the body of its payload: type, log id, kind, length, and the trailer.
pub(crate) const ENTRY_FRAME_BYTES: usize = 4 + 16 + 5 + TRAILER_BYTES;

/// A number that all records of a segment share. It distinguishes them from the records that the file held before it
/// was reused.
///
/// It is zero in a new file. Otherwise it is random, so no client can store bytes that would pass for a later record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Salt(pub(crate) u32);

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Record {
    Vote(StoredVote),
    Entry(StoredLogId, StoredPayload),
    /// An entry whose payload needs the deltas before it in the segment.
    Delta(StoredLogId, Delta),
    Committed(StoredLogId),
    /// Entries after this one are gone.
    Truncated(Option<StoredLogId>),
    /// Entries up to this one are gone.
    Purged(StoredLogId),
    /// The log's full state. Each segment begins with one, so that earlier segments can be deleted.
    State(LogState),
}

/// The state of a log after some record.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct LogState {
    pub(crate) vote: Option<StoredVote>,
    pub(crate) last: Option<StoredLogId>,
    pub(crate) committed: Option<StoredLogId>,
    pub(crate) purged: Option<StoredLogId>,
    pub(crate) identity: Option<LogIdentity>,
}

/// A record that cannot follow the ones before it.
#[derive(Debug, thiserror::Error)]
#[error("{found}, expected {expected}")]
pub(crate) struct InvalidRecord {
    pub(crate) found: String,
    pub(crate) expected: String,
}

impl Salt {
    pub(crate) fn crc(self, bytes: &[u8]) -> u32 {
        let mut crc = crc32fast::Hasher::new_with_initial(self.0);
        crc.update(bytes);
        crc.finalize()
    }
}

impl Record {
    /// Returns the record's encoded size, without copying it.
    pub(crate) fn bytes(&self) -> io::Result<u64> {
        Ok((self.put(io::sink())? + TRAILER_BYTES) as u64)
    }

    pub(crate) fn encode(&self, salt: Salt, out: &mut Vec<u8>) -> io::Result<()> {
        let begins = out.len();
        self.put(&mut *out)?;
        let crc = salt.crc(&out[begins..]);
        out.extend(salt.0.to_be_bytes());
        out.extend(crc.to_be_bytes());
        Ok(())
    }

    /// Writes the type and the content.
    fn put(&self, mut w: impl Write) -> io::Result<usize> {
        let w = &mut w;
        Ok(match self {
            Self::Vote(vote) => put_type(w, 0)? + vote.encode(w)?,
            Self::Entry(id, payload) => {
                put_type(w, 1)? + id.encode(&mut *w)? + payload.encode(w)?
            }
            Self::Delta(id, delta) => put_type(w, 1)? + id.encode(&mut *w)? + delta.put(w)?,
            Self::Committed(id) => put_type(w, 2)? + id.encode(w)?,
            Self::Truncated(kept) => put_type(w, 3)? + kept.encode(w)?,
            Self::Purged(id) => put_type(w, 4)? + id.encode(w)?,
            Self::State(LogState {
                vote,
                last,
                committed,
                purged,
                identity,
            }) => {
                put_type(w, 5)?
                    + STATE_VERSION.encode(&mut *w)?
                    + vote.encode(&mut *w)?
                    + last.encode(&mut *w)?
                    + committed.encode(&mut *w)?
                    + purged.encode(&mut *w)?
                    + identity.encode(w)?
            }
        })
    }

    /// Decodes the record at the start of `bytes`, and returns it with its size. Checks `salt`, or sets it if it is `None`.
    pub(crate) fn decode(bytes: &[u8], salt: &mut Option<Salt>) -> io::Result<(Self, usize)> {
        let mut rest = bytes;
        let record = Self::get(&mut rest)?;
        let covered = &bytes[..bytes.len() - rest.len()];
        let own = Salt(u32::from_be_bytes(take(&mut rest)?));
        let (got, expected) = (u32::from_be_bytes(take(&mut rest)?), own.crc(covered));
        if got != expected {
            return Err(damaged(format!("CRC {got:08x}, expected {expected:08x}")));
        }
        if *salt.get_or_insert(own) != own {
            return Err(damaged("a record of another segment"));
        }
        Ok((record, covered.len() + TRAILER_BYTES))
    }

    fn get(r: &mut &[u8]) -> io::Result<Self> {
        Ok(match u32::from_be_bytes(take(r)?) {
            0 => Self::Vote(Decode::decode(r)?),
            1 => {
                let id = Decode::decode(&mut *r)?;
                match Delta::get(r)? {
                    Some(delta) => Self::Delta(id, delta),
                    None => Self::Entry(id, Decode::decode(r)?),
                }
            }
            2 => Self::Committed(Decode::decode(r)?),
            3 => Self::Truncated(Decode::decode(r)?),
            4 => Self::Purged(Decode::decode(r)?),
            5 => match take(r)? {
                [STATE_VERSION] => Self::State(LogState {
                    vote: Decode::decode(&mut *r)?,
                    last: Decode::decode(&mut *r)?,
                    committed: Decode::decode(&mut *r)?,
                    purged: Decode::decode(&mut *r)?,
                    identity: Decode::decode(r)?,
                }),
                [got] => {
                    let text = format!("state of version {got}, this build reads {STATE_VERSION}");
                    return Err(damaged(text));
                }
            },
            got => return Err(damaged(format!("record of type {got} is not known"))),
        })
    }
}

fn put_type(w: &mut impl Write, number: u32) -> io::Result<usize> {
    w.write_all(&number.to_be_bytes()).map(|()| 4)
}

impl LogState {
    /// Whether transactions are written as deltas.
    pub(crate) fn has_deltas(&self) -> bool {
        self.identity.as_ref().is_some_and(|it| it.has_deltas)
    }

    /// Whether `record` may come next.
    pub(crate) fn check(&self, record: &Record) -> Result<(), InvalidRecord> {
        let Self {
            vote,
            last,
            committed,
            ..
        } = self;
        let follows = |id: &StoredLogId, last: StoredLogId| {
            Some(id.index) == last.index.checked_add(1) && id.term >= last.term
        };
        let is_as_new = |next: &StoredVote| vote.as_ref().is_none_or(|vote| next >= vote);
        let (found, expected) = match record {
            Record::Vote(next) if !is_as_new(next) => {
                (format!("{next:?}"), format!("one not before {vote:?}"))
            }
            Record::Entry(id, _) | Record::Delta(id, _)
                if last.is_some_and(|last| !follows(id, last)) =>
            {
                (format!("entry {id:?}"), format!("the one after {last:?}"))
            }
            Record::Committed(id) if !(*committed..=*last).contains(&Some(*id)) => {
                let expected = format!("between {committed:?} and {last:?}");
                (format!("committed {id:?}"), expected)
            }
            Record::Truncated(kept) if kept < committed => {
                let expected = format!("at least {committed:?}");
                (format!("truncated to {kept:?}"), expected)
            }
            Record::Vote(_)
            | Record::Entry(..)
            | Record::Delta(..)
            | Record::Committed(_)
            | Record::Truncated(_)
            | Record::Purged(_)
            | Record::State(_) => return Ok(()),
        };
        Err(InvalidRecord { found, expected })
    }

    /// Advances the state by `record`.
    pub(crate) fn apply(&mut self, record: &Record) {
        match record {
            Record::Vote(vote) => self.vote = Some(vote.clone()),
            Record::Entry(id, _) | Record::Delta(id, _) => self.last = Some(*id),
            Record::Committed(id) => self.committed = Some(*id),
            Record::Truncated(kept) => self.last = self.last.min(*kept),
            Record::Purged(id) => {
                self.purged = self.purged.max(Some(*id));
                self.drop_purged_tail();
            }
            Record::State(state) => {
                *self = state.clone();
                // Releases up to 0.5.0 may have stored such a tail as the log's end.
                self.drop_purged_tail();
            }
        }
    }

    /// Ends the log at the last purged entry, unless it has later ones. Indexes decide that: when
    /// openraft installs a snapshot, it keeps a shorter uncommitted tail, whose term may be higher.
    pub(crate) fn drop_purged_tail(&mut self) {
        let is_left = |last: &StoredLogId| self.purged.is_none_or(|it| last.index > it.index);
        self.last = self.last.filter(is_left).max(self.purged);
    }
}
