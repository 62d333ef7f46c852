//! The auditor reads every copy again, page by page, and compares it with the checksum of its position.
//!
//! Each transaction is verified against that checksum, but with page hashes that are kept in memory. A page that changes on disk
//! later is noticed only when something reads it. So one task visits all copies, the least recently audited first, and computes
//! the checksum from the files.
//!
//! Comparing sampled reads with the primary would prove less, because a sample sees only the pages that it touches. It would also
//! load the primary and the link, while the audit needs no source. The audit reads at most `audit_rate` bytes and
//! [`COPIES_PER_SECOND_MAX`] copies a second, and frees its thread between slices. It does not test the way from pages to answers,
//! which is the same SQLite everywhere. Nor does it see a damaged disk block while the operating system caches the good one.
//!
//! An open copy is read through a snapshot, which keeps its WAL from starting over. That lasts at most [`SNAPSHOT_MAX`], so a
//! large copy is read faster than the rate. The files of a closed copy are read directly. If a copy is replaced or closed
//! meanwhile, its audit ends at the next slice.
//!
//! A copy that differs stops serving at once and is resynchronised. Until then its reads are forwarded or refused.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tidemark_engine::{EngineError, PageError, Snapshot, genesis_position, page_hash};
use tidemark_protocol::{DatabaseId, PAGE_SIZE, PageNo, Position, StateChecksum};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::copy::{Command, DatabaseCopy, OpenCopy, old_pages};
use crate::copy_status::Condition;
use crate::metrics::Age;
use crate::state::ReplicaState;

/// The pages that are read in one job.
const SLICE_PAGES: u32 = 256;
/// Longest that one snapshot is held for the sake of the rate.
const SNAPSHOT_MAX: Duration = Duration::from_secs(30);
/// Most copies that are looked at in a second, however small.
const COPIES_PER_SECOND_MAX: u32 = 50;
/// Longest pause before the copies are listed again.
const LIST_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug)]
enum Finding {
    /// The content is what its position says.
    Intact,
    ChecksumMismatch {
        position: Position,
        computed: StateChecksum,
    },
    /// The copy cannot be read now, or was replaced meanwhile.
    None,
}

/// Audits the copies until the node stops.
pub(crate) async fn audit(state: Arc<ReplicaState>, age: Arc<Age>, stop: CancellationToken) {
    let mut auditor = Auditor::default();
    while let Some(()) = stop
        .run_until_cancelled(auditor.run_round(&state, &age))
        .await
    {}
}

/// When each copy was last found intact, or else when it was first seen.
#[derive(Debug, Default)]
struct Auditor(HashMap<DatabaseId, Instant>);

impl Auditor {
    /// Audits every copy that is due, the oldest first, and then pauses.
    async fn run_round(&mut self, state: &ReplicaState, age: &Age) {
        let now = Instant::now();
        let copies = state.copies();
        let known = std::mem::take(&mut self.0);
        let since = |copy: &Arc<DatabaseCopy>| *known.get(&copy.id()).unwrap_or(&now);
        self.0 = copies.iter().map(|copy| (copy.id(), since(copy))).collect();
        self.report_age(age);
        let every = state.config.audit_every;
        // A new copy is not due at once, because opening it has read all its pages.
        let mut due: Vec<_> = copies
            .into_iter()
            .map(|copy| (self.0[&copy.id()], copy))
            .collect();
        due.retain(|(last, _)| now.duration_since(*last) >= every);
        due.sort_by_key(|(last, _)| *last);
        for (_, copy) in due {
            self.audit_copy(state, &copy).await;
            self.report_age(age);
            tokio::time::sleep(Duration::from_secs(1) / COPIES_PER_SECOND_MAX).await;
        }
        tokio::time::sleep(LIST_EVERY.min(every / 4)).await;
    }

    async fn audit_copy(&mut self, state: &ReplicaState, copy: &Arc<DatabaseCopy>) {
        let begun = Instant::now();
        let finding = match copy.status().condition {
            Condition::Asleep { .. } => audit_closed(state, copy).await,
            Condition::Following | Condition::Detached | Condition::Resyncing => {
                audit_open(state, copy).await
            }
            Condition::Opening | Condition::Damaged(_) | Condition::Dropped | Condition::Closed => {
                Ok(Finding::None)
            }
        };
        match finding {
            Ok(Finding::Intact) => {
                state.metrics().audits.inc();
                self.0.insert(copy.id(), begun);
            }
            Ok(Finding::ChecksumMismatch { position, computed }) => {
                state.metrics().audit_violations.inc();
                let db = copy.id();
                tracing::error!(%db, %position, %computed, "pages of a copy are not what its position says");
            }
            Ok(Finding::None) => {}
            // The engine has logged the page.
            Err(AuditError::Engine(EngineError::Damaged { .. })) => {
                state.metrics().audit_violations.inc();
                copy.send(Command::Verify);
            }
            Err(error) => {
                tracing::warn!(db = %copy.id(), %error, "a copy cannot be audited");
                copy.send(Command::Verify);
            }
        }
    }

    fn report_age(&self, age: &Age) {
        age.set(self.0.values().min().copied().unwrap_or_else(Instant::now));
    }
}

/// A page could not be read.
#[derive(Debug, thiserror::Error)]
enum AuditError {
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    Pages(#[from] PageError),
}

/// Reads a snapshot of an open copy at the rate that is allowed.
async fn audit_open(state: &ReplicaState, copy: &Arc<DatabaseCopy>) -> Result<Finding, AuditError> {
    let Some(open) = copy.peek() else {
        return Ok(Finding::None);
    };
    let database = Arc::clone(&open.database);
    let taken = state.on_thread(move || database.snapshot()).await;
    let Some(snapshot) = taken else {
        return Ok(Finding::None);
    };
    let mut scan = Scan::of(snapshot?, open);
    let slice_wait = slice_wait(scan.snapshot.page_count(), state.config.audit_rate);
    loop {
        let read = state.on_thread(move || {
            let read = scan.slice();
            (scan, read)
        });
        let Some((returned, read)) = read.await else {
            return Ok(Finding::None);
        };
        scan = returned;
        let pages = u64::from(read?);
        state
            .metrics()
            .audited_bytes
            .inc_by(pages * PAGE_SIZE as u64);
        let is_there = copy
            .peek()
            .is_some_and(|open| Arc::ptr_eq(&open, &scan.open));
        if !is_there {
            return Ok(Finding::None);
        }
        if pages == 0 {
            break;
        }
        tokio::time::sleep(slice_wait).await;
    }
    let (position, computed) = (scan.snapshot.position(), scan.sum);
    if computed == position.checksum {
        return Ok(Finding::Intact);
    }
    copy.send(Command::ChecksumMismatch(Arc::downgrade(
        &scan.open.database,
    )));
    Ok(Finding::ChecksumMismatch { position, computed })
}

/// The pause after each slice of a copy of so many pages.
fn slice_wait(pages: u32, bytes_per_second: u64) -> Duration {
    let slices = pages.div_ceil(SLICE_PAGES).max(1);
    let slice_bytes = u64::from(SLICE_PAGES) * PAGE_SIZE as u64;
    let of_rate = Duration::from_millis(slice_bytes * 1000 / bytes_per_second.max(1));
    of_rate.min(SNAPSHOT_MAX / slices)
}

/// A snapshot that is read little by little.
struct Scan {
    snapshot: Box<Snapshot>,
    open: Arc<OpenCopy>,
    sum: StateChecksum,
    /// The number of pages read so far.
    done: u32,
}

impl Scan {
    fn of(snapshot: Snapshot, open: Arc<OpenCopy>) -> Self {
        Self {
            snapshot: Box::new(snapshot),
            open,
            sum: StateChecksum::default(),
            done: 0,
        }
    }

    /// Reads the next slice, and returns its number of pages, which is zero at the end. It blocks.
    fn slice(&mut self) -> Result<u32, EngineError> {
        let end = self.snapshot.page_count().min(self.done + SLICE_PAGES);
        let mut image = [0; PAGE_SIZE];
        for page in (self.done + 1..=end).map(PageNo) {
            self.snapshot.page(page, &mut image)?;
            self.sum.0 ^= page_hash(page, &image);
        }
        Ok(end - std::mem::replace(&mut self.done, end))
    }
}

/// Reads the file of a copy that sleeps: it is small, and has no WAL.
async fn audit_closed(
    state: &ReplicaState,
    copy: &Arc<DatabaseCopy>,
) -> Result<Finding, AuditError> {
    let before = copy.status();
    let Some(position) = before.position else {
        return Ok(Finding::None);
    };
    let directory = copy.directory();
    let pages = state.on_thread(move || old_pages::of_file(&directory));
    let Some(pages) = pages.await else {
        return Ok(Finding::None);
    };
    // If it was opened meanwhile, that has read all its pages. If it was deleted, it has no file.
    if copy.status() != before {
        return Ok(Finding::None);
    }
    let hashes = Arc::clone(pages?.hashes());
    let bytes = hashes.len() as u64 * PAGE_SIZE as u64;
    state.metrics().audited_bytes.inc_by(bytes);
    let rate = state.config.audit_rate.max(1);
    tokio::time::sleep(Duration::from_millis(bytes * 1000 / rate)).await;
    let computed = StateChecksum(hashes.iter().fold(0, |sum, hash| sum ^ hash));
    // A database that was never written or read has no file yet.
    let is_unwritten = hashes.is_empty() && position == genesis_position();
    if computed == position.checksum || is_unwritten {
        return Ok(Finding::Intact);
    }
    // Opening the copy finds the same damage, and starts the repair.
    copy.send(Command::Wake);
    Ok(Finding::ChecksumMismatch { position, computed })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_copies_keep_to_the_rate_and_large_ones_to_the_longest_snapshot() {
        let mib = 1 << 20;
        assert_eq!(slice_wait(10, 16 * mib), Duration::from_micros(62_000));
        assert_eq!(slice_wait(0, 16 * mib), Duration::from_micros(62_000));
        let pages = 1 << 20; // 4 GiB
        let all = slice_wait(pages, mib) * (pages / SLICE_PAGES);
        assert!(all <= SNAPSHOT_MAX, "{all:?}");
    }
}
