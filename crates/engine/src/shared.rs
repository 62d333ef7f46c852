//! What owner and readers of one database share: the acknowledged position, and which snapshot of the
//! WAL is which position.
//!
//! A reader learns its position from the pair (WAL generation, last frame) of the snapshot it got. The
//! owner records that pair with the position it stands for, after each injection. Between the moment a
//! snapshot becomes visible and the moment it is recorded there is a gap; the owner says so across both
//! ([`Shared::inject`]), and a reader whose pair may be newer than the list waits for the next record. A pair that
//! is not in the list then has dropped out at its old end: the reader was asleep for longer
//! than [`SNAPSHOTS_KEPT`] injections, and takes a new snapshot. So an answer's position is always exact.
//!
//! Readers run on threads that others need, those of consensus too. So they wait for a record, never for the owner to
//! be done: it may go on at once with a checkpoint, which syncs the whole database.
//!
//! The pair stays valid after a full backfill (a reader of the database file keeps the last header) and
//! changes inside the next injection when the WAL starts over, or in a truncating checkpoint, which the
//! owner brackets like an injection. A reader may see the new generation while it is empty, long before a
//! large injection ends, and must not wait for that, least of all on a thread that others need: what it sees
//! is the last state of the generation before.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tidemark_protocol::{DatabaseId, Position, Seq};

use crate::branch_view::BranchView;
use crate::ffi::WalKey;
use crate::idle::Counted;
use crate::known_hashes::{KnownHashes, Version};
use crate::open_directory::OpenDirectory;
use crate::options::Options;

/// Snapshots whose positions are remembered.
const SNAPSHOTS_KEPT: usize = 64;

/// What owner and readers of one database share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) id: DatabaseId,
    pub(crate) path: PathBuf,
    pub(crate) options: Options,
    pub(crate) known: Arc<KnownHashes>,
    visible: Mutex<Visible>,
    /// A snapshot was recorded, or none will be for now.
    recorded: Condvar,
    _counted: Counted,
    /// Keeps the directory marked as open until the last user of the files is gone.
    _directory: OpenDirectory,
}

/// What is known of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Located {
    pub(crate) position: Position,
    pub(crate) pages: u32,
    /// Selects the known hashes of its pages.
    pub(crate) version: Version,
}

/// What readers can see.
#[derive(Debug)]
struct Visible {
    /// The acknowledged position; `None` while unidentified.
    position: Option<Position>,
    /// Pages of the acknowledged state.
    pages: u32,
    /// Newest last.
    snapshots: VecDeque<(WalKey, Located)>,
    /// The WAL's newest snapshot may not be among them.
    injecting: bool,
    /// How often one was recorded.
    records: u64,
    /// Readers that wait for the next.
    waiting: usize,
    /// What readers see in place of the empty state.
    branch_view: Option<BranchView>,
}

/// The owner changes the WAL, until this is dropped.
#[derive(Debug)]
pub(crate) struct Injecting<'s>(&'s Shared);

impl Shared {
    pub(crate) fn new(
        id: DatabaseId,
        path: PathBuf,
        options: Options,
        directory: OpenDirectory,
    ) -> Self {
        Self {
            id,
            known: Arc::new(KnownHashes::new(id, path.clone())),
            path,
            options,
            visible: Mutex::new(Visible {
                position: None,
                pages: 0,
                snapshots: VecDeque::new(),
                injecting: false,
                records: 0,
                waiting: 0,
                branch_view: None,
            }),
            recorded: Condvar::new(),
            _counted: Counted::new(),
            _directory: directory,
        }
    }

    /// The acknowledged position.
    pub(crate) fn position(&self) -> Option<Position> {
        self.visible().position
    }

    /// The acknowledged position, or that of the stand-in while the files are empty.
    pub(crate) fn read_position(&self) -> Option<Position> {
        let visible = self.visible();
        match (visible.position, &visible.branch_view) {
            (Some(at), Some(branch_view)) if at.seq == Seq::ZERO => Some(branch_view.position),
            (position, _) => position,
        }
    }

    /// Whether a page was found that does not have its known hash.
    pub(crate) fn is_damaged(&self) -> bool {
        self.known.damage().is_some()
    }

    /// What readers see in place of the empty state.
    pub(crate) fn branch_view(&self) -> Option<BranchView> {
        self.visible().branch_view.clone()
    }

    /// Sets the stand-in. Returns the one before, to be dropped without the lock.
    pub(crate) fn show(&self, branch_view: BranchView) -> Option<BranchView> {
        self.visible().branch_view.replace(branch_view)
    }

    /// Pages of the acknowledged state.
    pub(crate) fn pages(&self) -> u32 {
        self.visible().pages
    }

    /// Announces that the WAL is about to change. Keep what it returns until [`Shared::record`]. There is one owner,
    /// and so one change at a time.
    pub(crate) fn inject(&self) -> Injecting<'_> {
        self.visible().injecting = true;
        Injecting(self)
    }

    /// Records which position the snapshot `key` is. `None`: an unidentified state.
    pub(crate) fn record(&self, key: WalKey, position: Option<Position>, pages: u32) {
        let version = self.known.version();
        let mut visible = self.visible();
        visible.record(key, position, pages, version);
        self.wake(&visible);
    }

    /// Which state a snapshot is; `None` if it is too old to be remembered.
    pub(crate) fn locate(&self, key: WalKey) -> Option<Located> {
        let mut visible = self.visible();
        let found = visible.find(key);
        if found.is_some() || !visible.injecting || !visible.is_news(key) {
            return found;
        }
        let before = visible.records;
        visible.waiting += 1;
        self.recorded.wait_while(&mut visible, |visible| {
            visible.injecting && visible.records == before
        });
        visible.waiting -= 1;
        visible.find(key)
    }

    /// Wakes the readers that wait. That is a system call, so it is skipped if there are none.
    fn wake(&self, visible: &Visible) {
        if visible.waiting > 0 {
            self.recorded.notify_all();
        }
    }

    fn visible(&self) -> MutexGuard<'_, Visible> {
        self.visible.lock()
    }
}

impl Visible {
    fn record(&mut self, key: WalKey, position: Option<Position>, pages: u32, version: Version) {
        self.records += 1;
        self.position = position;
        self.pages = pages;
        let Some(position) = position else {
            self.snapshots.clear();
            return;
        };
        let located = Located {
            position,
            pages,
            version,
        };
        if self.snapshots.back() == Some(&(key, located)) {
            return;
        }
        if self.snapshots.len() == SNAPSHOTS_KEPT {
            self.snapshots.pop_front();
        }
        self.snapshots.push_back((key, located));
    }

    fn find(&self, key: WalKey) -> Option<Located> {
        // From the newest: a reset WAL never repeats a generation, but a pair may be recorded twice
        // when a checkpoint did not change it.
        let find = |is_it: &dyn Fn(WalKey) -> bool| {
            let mut newest_first = self.snapshots.iter().rev();
            newest_first
                .find(|(known, _)| is_it(*known))
                .map(|(_, at)| *at)
        };
        find(&|known| known == key).or_else(|| find(&|known| key.begins_after(known)))
    }

    /// Whether the snapshot may be one that is not recorded yet.
    fn is_news(&self, key: WalKey) -> bool {
        let mut known = self.snapshots.iter();
        !known.any(|(known, _)| key.is_within(*known))
    }
}

impl Drop for Injecting<'_> {
    fn drop(&mut self) {
        let mut visible = self.0.visible();
        visible.injecting = false;
        self.0.wake(&visible);
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{Epoch, Seq, StateChecksum};

    use super::*;

    fn at(seq: u64) -> Position {
        Position {
            epoch: Epoch::FIRST,
            seq: Seq(seq),
            checksum: StateChecksum(seq),
        }
    }

    fn shared(directory: &std::path::Path) -> Shared {
        let claim = OpenDirectory::claim(directory).expect("not open");
        let path = directory.to_owned();
        Shared::new(DatabaseId::CATALOGUE, path, Options::default(), claim)
    }

    /// At stake: readers run on the threads of consensus, and the owner may hold the files for as long as a slow disk
    /// takes to sync them.
    #[test]
    fn a_reader_waits_for_a_record_and_not_for_the_checkpoint_behind_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let shared = shared(directory.path());
        shared.record(WalKey::at(7, 3), Some(at(1)), 10);
        let injecting = shared.inject();
        std::thread::scope(|threads| {
            let reader = threads.spawn(|| shared.locate(WalKey::at(7, 9)));
            while shared.visible().waiting == 0 {
                std::thread::yield_now();
            }
            shared.record(WalKey::at(7, 9), Some(at(2)), 11);
            drop(injecting);
            let checkpoint = shared.inject();
            let seen = reader.join().expect("a reader").expect("recorded");
            assert_eq!((seen.position, seen.pages), (at(2), 11));
            assert_eq!(shared.locate(WalKey::at(7, 2)), None, "too old to wait for");
            drop(checkpoint);
        });
        // What is never recorded is waited for until the owner is done.
        let injecting = shared.inject();
        std::thread::scope(|threads| {
            let reader = threads.spawn(|| shared.locate(WalKey::at(7, 12)));
            while shared.visible().waiting == 0 {
                std::thread::yield_now();
            }
            drop(injecting);
            assert_eq!(reader.join().expect("a reader"), None);
        });
    }

    /// Nobody may wait here: the same thread holds what a reader would wait for.
    #[test]
    fn an_empty_generation_is_the_state_that_the_one_before_ended_in() {
        let directory = tempfile::tempdir().expect("a directory");
        let shared = shared(directory.path());
        shared.record(WalKey::at(7, 3), Some(at(1)), 10);
        shared.record(WalKey::at(7, 8), Some(at(2)), 11);

        let injecting = shared.inject();
        let seen = shared.locate(WalKey::at(8, 0)).expect("known");
        assert_eq!(
            (seen.position, seen.pages),
            (at(2), 11),
            "while one is written"
        );
        shared.record(WalKey::at(8, 5), Some(at(3)), 12);
        let seen = shared.locate(WalKey::at(8, 0)).expect("known");
        assert_eq!((seen.position, seen.pages), (at(2), 11), "and when it is");
        let seen = shared.locate(WalKey::at(9, 0)).expect("known");
        assert_eq!(seen.position, at(3));
        drop(injecting);

        // Frames of a generation say nothing of another, nor does one two before.
        assert_eq!(shared.locate(WalKey::at(9, 1)), None);
        assert_eq!(shared.locate(WalKey::at(10, 0)), None);
        // One that was cut is recorded as it is.
        shared.record(WalKey::at(9, 0), Some(at(3)), 12);
        let seen = shared.locate(WalKey::at(9, 0)).expect("known");
        assert_eq!(seen.position, at(3));
    }
}
