//! A request table as it was at one moment, for another thread to read. Its methods block if the table has spilled.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::{self, BufWriter};
use std::sync::Arc;

use tidemark_host::DiskPath;
use tidemark_protocol::{Failure, Position, RequestId};

use super::encoding::{encode, record_bytes};
use super::shared_queue::SharedQueue;
use super::spill::SpilledBatch;
use super::{FETCHED_FILE, FILE, Request, Saved};

/// The file is written in pieces of this size.
const WRITE_BYTES: usize = 64 << 10;
/// Only a table larger than this checks the free disk space before it is written.
const SPACE_CHECK_THRESHOLD: usize = 1 << 20;

/// Returns the failure of an operation that could not read a [`TableSnapshot`].
pub fn unreadable_requests(error: impl std::fmt::Display) -> Failure {
    Failure::internal(format!("cannot read the table of requests: {error}"))
}

/// A snapshot of a [`RequestTable`](super::RequestTable).
#[derive(Debug)]
pub struct TableSnapshot {
    pub(super) spilled: VecDeque<Arc<SpilledBatch>>,
    pub(super) order: SharedQueue<Request>,
    /// Whether the requests are sorted by position.
    pub(super) is_sorted: bool,
}

impl TableSnapshot {
    /// Returns the requests, oldest first. Spilled parts are read lazily.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = io::Result<Cow<'_, Request>>> {
        self.iter_without(0, 0)
    }

    /// Like [`Self::iter`], but skips the oldest `parts` spilled parts and the oldest `requests` requests in memory.
    pub(super) fn iter_without(
        &self,
        parts: usize,
        requests: usize,
    ) -> impl DoubleEndedIterator<Item = io::Result<Cow<'_, Request>>> {
        let spilled = self
            .spilled
            .range(parts..)
            .flat_map(|part| match part.read() {
                Ok(requests) => Vec::from_iter(requests.into_iter().map(Cow::Owned).map(Ok)),
                Err(error) => vec![Err(error)],
            });
        spilled.chain(self.order.iter().skip(requests).map(Cow::Borrowed).map(Ok))
    }

    /// Returns the requests with the timestamps of their records, newest first.
    pub fn newest_first(&self) -> impl Iterator<Item = io::Result<(RequestId, u64)>> {
        self.iter().rev().map(|it| it.map(|it| (it.0, it.1.at_ms)))
    }

    /// Writes the snapshot durably. If that fails, as on a full disk, the Raft log must not be purged of these requests.
    pub fn save(self, directory: &DiskPath) -> io::Result<Saved> {
        self.check_room(directory)?;
        let path = directory.join(FILE);
        path.try_replace_with(|file| self.write(file))?;
        Ok(Saved(self.order.numbers().end))
    }

    /// Fails early if a large table does not fit on disk. A write that hits a full disk would release the node's emergency reserve.
    fn check_room(&self, directory: &DiskPath) -> io::Result<()> {
        let bytes = self.iter().map(|it| Ok(record_bytes(&*it?)));
        let bytes = bytes.sum::<io::Result<usize>>()?;
        if bytes > SPACE_CHECK_THRESHOLD && bytes as u64 > directory.space()?.free_for_writes() {
            let text = format!("the disk has no room for the table's {bytes} bytes");
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        Ok(())
    }

    /// Stores the snapshot durably beside the table in a database's directory, until [`adopt_fetched`](super::adopt_fetched).
    pub fn keep_fetched(&self, directory: &DiskPath) -> io::Result<()> {
        let path = directory.join(FETCHED_FILE);
        path.replace_with(|file| self.write(file))
    }

    fn write(&self, file: &mut dyn io::Write) -> io::Result<()> {
        encode(BufWriter::with_capacity(WRITE_BYTES, file), || self.iter())
    }

    /// Encodes the requests after `known`, the position of the [newest](super::RequestTable::newest) request in a peer's table.
    /// Encodes all if no request here has that position.
    pub fn encode_after(&self, known: Option<Position>) -> io::Result<Vec<u8>> {
        let led_to = |at: &Position| {
            self.iter()
                .rev()
                .any(|it| it.is_ok_and(|it| it.1.position == *at))
        };
        let known = known.filter(led_to);
        let is_wanted =
            |it: &io::Result<Cow<'_, Request>>| it.as_ref().map_or(true, |it| it.1.is_after(known));
        let mut bytes = Vec::new();
        encode(&mut bytes, || self.iter().filter(is_wanted))?;
        Ok(bytes)
    }
}
