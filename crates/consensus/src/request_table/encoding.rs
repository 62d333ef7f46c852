//! The encoding of a request table. It is streamed, because a table can have 80 MB.

use std::borrow::Cow;
use std::io::{self, ErrorKind, Read, Write};

use bytes::{Buf, BufMut, Bytes};
use tidemark_host::DiskPath;
use tidemark_protocol::RequestId;
use tidemark_protocol::transaction::{ANSWER_BYTES_MAX, get_position, put_position};

use super::{ANSWERS_BYTES_MAX, COUNT_MAX, CommittedRequest, MAGIC, Request};

/// Bytes of a record before its answer.
pub(super) const RECORD_BYTES: usize = 16 + 20 + 8 + 4;

/// Returns the size of a request's record, with its answer.
pub(super) fn record_bytes(request: &Request) -> usize {
    RECORD_BYTES + request.1.answer.as_ref().map_or(0, Bytes::len)
}

/// The bytes of a table that another node has sent. Decoded as a whole, they would take three times the memory.
#[derive(Debug)]
pub struct EncodedTable(Bytes);

impl EncodedTable {
    /// The file that [`Self::write_unsynced`] writes.
    pub const FILE: &str = super::FILE;

    /// Returns `None` if the bytes are not a table.
    pub fn check(bytes: Bytes) -> Option<Self> {
        decode(&bytes[..], |_, _| ()).ok()?;
        Some(Self(bytes))
    }

    /// Writes a whole table into the directory of a database that is not in use yet. The caller syncs it.
    pub fn write_unsynced(&self, directory: &DiskPath) -> io::Result<()> {
        directory.join(Self::FILE).write(&self.0)
    }

    /// Passes the table's requests to `add`, oldest first.
    pub(super) fn for_each(&self, add: impl FnMut(RequestId, CommittedRequest)) {
        decode(&self.0[..], add).expect("the bytes were checked");
    }
}

/// Writes the newest [`COUNT_MAX`] of these requests as a table. It goes through them twice.
pub(super) fn encode<'a, I>(mut to: impl Write, requests: impl Fn() -> I) -> io::Result<()>
where
    I: Iterator<Item = io::Result<Cow<'a, Request>>>,
{
    let all = requests().try_fold(0, |count: usize, it| it.map(|_| count + 1))?;
    let count = all.min(COUNT_MAX);
    let mut crc = crc32fast::Hasher::new();
    let mut put = |bytes: &[u8]| {
        crc.update(bytes);
        to.write_all(bytes)
    };
    put(MAGIC)?;
    put(&u32::try_from(count)
        .expect("bounded by COUNT_MAX")
        .to_le_bytes())?;
    let mut record = Vec::new();
    for (index, request) in requests().enumerate() {
        let (request, outcome) = &*request?;
        if index < all - count {
            continue;
        }
        let answer = outcome.answer.as_deref().unwrap_or_default();
        record.clear();
        record.put_slice(&request.to_bytes());
        put_position(&mut record, &outcome.position);
        record.put_u64_le(outcome.at_ms);
        record.put_u32_le(u32::try_from(answer.len()).expect("bounded by ANSWER_BYTES_MAX"));
        record.put_slice(answer);
        put(&record)?;
    }
    to.write_all(&crc.finalize().to_le_bytes())?;
    to.flush()
}

/// Passes each request of an encoded table to `add`. The CRC is checked last, so discard the requests if this fails.
pub(super) fn decode(
    mut from: impl Read,
    mut add: impl FnMut(RequestId, CommittedRequest),
) -> io::Result<()> {
    let demand = |holds: bool| holds.then_some(()).ok_or(ErrorKind::InvalidData);
    let mut crc = crc32fast::Hasher::new();
    let mut get = |into: &mut [u8]| from.read_exact(into).map(|()| crc.update(into));
    let mut head = [0; MAGIC.len() + 4];
    get(&mut head)?;
    let count = (&head[MAGIC.len()..]).get_u32_le() as usize;
    demand(head.starts_with(MAGIC) && count <= COUNT_MAX)?;
    for _ in 0..count {
        let (mut record, mut request) = ([0; RECORD_BYTES], [0; 16]);
        get(&mut record)?;
        let mut record = &record[..];
        record.copy_to_slice(&mut request);
        let (position, at_ms) = (get_position(&mut record), record.get_u64_le());
        let length = record.get_u32_le() as usize;
        demand(length <= ANSWERS_BYTES_MAX)?;
        // Read in steps, so that a corrupt length cannot allocate more memory than the input has bytes.
        let mut answer = Vec::new();
        for start in (0..length).step_by(ANSWER_BYTES_MAX) {
            answer.reserve_exact(ANSWER_BYTES_MAX.min(length - start));
            answer.resize(length.min(start + ANSWER_BYTES_MAX), 0);
            get(&mut answer[start..])?;
        }
        let outcome = CommittedRequest {
            position,
            answer: (length > 0).then(|| answer.into()),
            at_ms,
        };
        add(RequestId::from_bytes(request), outcome);
    }
    let mut rest = Vec::new();
    from.take(5).read_to_end(&mut rest)?;
    Ok(demand(rest == crc.finalize().to_le_bytes())?)
}

/// Whether an error of [`decode`] means that the bytes are not a table.
pub(super) fn is_damage(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof
    )
}
