//! The encoding of a request table. It is streamed, because a table can have 80 MB.
//!
//! The digests of all requests are the answer of a second copy of the first request. A reader that
//! knows no digests skips that, like any id that it has already.

use std::borrow::Cow;
use std::io::{self, ErrorKind, Read, Write};
use std::iter::once;

use bytes::{Buf, BufMut, Bytes};
use tidemark_host::DiskPath;
use tidemark_protocol::RequestId;
use tidemark_protocol::transaction::{ANSWER_BYTES_MAX, get_position, put_position};

use super::{ANSWERS_AND_DIGESTS_BYTES_MAX, COUNT_MAX, CommittedRequest, MAGIC, Request};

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

/// Writes the newest of these requests as a table of up to [`COUNT_MAX`] records. It goes through them twice.
pub(super) fn encode<'a, I>(mut to: impl Write, requests: impl Fn() -> I) -> io::Result<()>
where
    I: Iterator<Item = io::Result<Cow<'a, Request>>>,
{
    let digests = requests().map(|it| Ok(it?.0.digest().to_le_bytes()));
    let digests = digests.collect::<io::Result<Vec<_>>>()?;
    let lists = usize::from(digests.iter().any(|it| *it != [0; 4]));
    let skipped = digests.len().saturating_sub(COUNT_MAX - lists);
    let count = digests.len() - skipped + lists;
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
        if index < skipped {
            continue;
        }
        let list = (index == skipped && lists > 0).then(|| digests[skipped..].as_flattened());
        for answer in once(outcome.answer.as_deref().unwrap_or_default()).chain(list) {
            record.clear();
            record.put_slice(&request.to_bytes());
            put_position(&mut record, &outcome.position);
            record.put_u64_le(outcome.at_ms);
            record.put_u32_le(u32::try_from(answer.len()).expect("answers have a limit"));
            put(&record)?;
            put(answer)?;
        }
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
    let mut records = (0..count).map(|_| -> io::Result<Request> {
        let (mut record, mut request) = ([0; RECORD_BYTES], [0; 16]);
        get(&mut record)?;
        let mut record = &record[..];
        record.copy_to_slice(&mut request);
        let (position, at_ms) = (get_position(&mut record), record.get_u64_le());
        let length = record.get_u32_le() as usize;
        demand(length <= ANSWERS_AND_DIGESTS_BYTES_MAX)?;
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
        Ok((RequestId::from_bytes(request), outcome))
    });
    let (first, mut second) = (records.next().transpose()?, records.next().transpose()?);
    let list = second.take_if(|second| first.as_ref().is_some_and(|first| first.0 == second.0));
    let mut digests = list.and_then(|it| it.1.answer).unwrap_or_default();
    for record in first.into_iter().chain(second).map(Ok).chain(records) {
        let (request, outcome) = record?;
        add(
            request.with_digest(digests.try_get_u32_le().unwrap_or(0)),
            outcome,
        );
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
