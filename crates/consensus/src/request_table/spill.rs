//! Spills a table's older requests to a temporary file, without their answers, when memory is short.
//!
//! Nearly every lookup is for a new request. A Bloom filter of three bytes a request answers those without reading the file.
//! Nothing here is durable: after a restart, the file `requests` and the log fill the table again.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};

use tidemark_host::budget::{Holder, Pool, Reservation};
use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::{Position, RequestId};
use xxhash_rust::xxh3::xxh3_64;

use super::encoding::{RECORD_BYTES, decode, encode};
use super::{CommittedRequest, Request};

/// The Bloom filter's bytes and probes per request. They give one false positive in 70,000 lookups.
const FILTER_BYTES: usize = 3;
const FILTER_PROBES: u64 = 12;

/// Writes the spilled parts of one request table to temporary files.
#[derive(Debug)]
pub(super) struct Spill {
    directory: DiskPath,
    handles: Pool,
    holder: Holder,
    /// The newest file, and its length. A file is deleted when its last part is dropped.
    file: Weak<File>,
    bytes: u64,
}

#[derive(Debug)]
struct File {
    content: DiskFile,
    _handle: Reservation,
}

/// Requests that were spilled together, encoded as a table of their own.
#[derive(Debug)]
pub(super) struct SpilledBatch {
    pub(super) numbers: Range<usize>,
    /// The table's `elapsed_ms` minus this value is a lower bound on the age of these requests.
    pub(super) before_ms: u64,
    pub(super) newest: (RequestId, Position),
    filter: Box<[u8]>,
    file: Arc<File>,
    offset: u64,
    bytes: usize,
}

impl Spill {
    pub(super) fn new(directory: DiskPath, handles: Pool, holder: Holder) -> Self {
        Self {
            directory,
            handles,
            holder,
            file: Weak::new(),
            bytes: 0,
        }
    }

    /// Writes some of a table's `total` requests, from the number `first` on.
    pub(super) fn write<'a>(
        &mut self,
        requests: impl Iterator<Item = &'a Request>,
        first: usize,
        total: usize,
    ) -> io::Result<SpilledBatch> {
        let requests = Vec::from_iter(requests.map(|(request, outcome)| {
            (
                *request,
                CommittedRequest {
                    answer: None,
                    ..*outcome
                },
            )
        }));
        let mut bytes = Vec::new();
        encode(&mut bytes, || requests.iter().map(Cow::Borrowed).map(Ok))?;
        let file = self.file_for(total)?;
        let offset = self.bytes;
        file.content.write_all_at(&bytes, offset)?;
        self.bytes += bytes.len() as u64;

        let mut filter = vec![0; requests.len() * FILTER_BYTES].into_boxed_slice();
        for (request, _) in &requests {
            for (index, bit) in probes(hash(request), filter.len()) {
                filter[index] |= bit;
            }
        }
        let (newest, outcome) = requests.last().expect("a part is not empty");
        Ok(SpilledBatch {
            numbers: first..first + requests.len(),
            before_ms: 0,
            newest: (*newest, outcome.position),
            filter,
            file,
            offset,
            bytes: bytes.len(),
        })
    }

    /// Returns the file to write to. Starts a new one at twice the table's size, so that evicted parts free their space.
    fn file_for(&mut self, total: usize) -> io::Result<Arc<File>> {
        let has_room = self.bytes < (2 * total * RECORD_BYTES) as u64;
        if let Some(file) = self.file.upgrade().filter(|_| has_room) {
            return Ok(file);
        }
        let file = Arc::new(File {
            content: self.directory.temporary_file()?,
            _handle: self.handles.reserve_anyway(self.holder, 1),
        });
        (self.file, self.bytes) = (Arc::downgrade(&file), 0);
        Ok(file)
    }
}

impl SpilledBatch {
    pub(super) fn read(&self) -> io::Result<Vec<Request>> {
        let (mut bytes, mut requests) = (vec![0; self.bytes], Vec::new());
        self.file.content.read_exact_at(&mut bytes, self.offset)?;
        decode(&bytes[..], |request, outcome| {
            requests.push((request, outcome))
        })?;
        Ok(requests)
    }

    fn may_have(&self, hash: u64) -> bool {
        probes(hash, self.filter.len()).all(|(index, bit)| self.filter[index] & bit != 0)
    }
}

pub(super) fn find(
    parts: &VecDeque<Arc<SpilledBatch>>,
    request: &RequestId,
) -> io::Result<Option<Request>> {
    let hash = hash(request);
    for part in parts.iter().filter(|part| part.may_have(hash)) {
        if let Some(found) = part.read()?.into_iter().find(|(it, _)| it == request) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Whether a request replayed from the Raft log is already in a spill file. Checking the Bloom filter is enough: an older request was
/// added before, so a false positive only skips one that has expired since.
pub(super) fn is_replayed(
    parts: &VecDeque<Arc<SpilledBatch>>,
    request: &RequestId,
    at: Position,
) -> bool {
    parts.back().is_some_and(|last| {
        let (newest, newest_at) = &last.newest;
        let is_older = !at.reached(newest_at);
        request == newest || is_older && parts.iter().any(|part| part.may_have(hash(request)))
    })
}

fn hash(request: &RequestId) -> u64 {
    xxh3_64(&request.to_bytes())
}

/// Returns the bits of a hash in a Bloom filter of `bytes` bytes, each as a byte index and a mask.
fn probes(hash: u64, bytes: usize) -> impl Iterator<Item = (usize, u8)> {
    let step = hash.rotate_left(32);
    (0..FILTER_PROBES).map(move |probe| {
        let fraction = hash.wrapping_add(probe.wrapping_mul(step)) >> 32;
        let bit = ((fraction * 8 * bytes as u64) >> 32) as usize;
        (bit / 8, 1 << (bit % 8))
    })
}
