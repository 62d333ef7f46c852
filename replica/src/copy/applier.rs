//! The applier writes the replication stream to one local copy of a database. It runs on one thread at a time.
//!
//! The applier makes every decision about a copy, in the order of its inbox:
//!
//! - When a connection comes up, it sends the copy's position to the source.
//! - It verifies and applies transactions in batches, publishes the new position, acknowledges it to the source, and checkpoints when
//!   that is due.
//! - When the source asks for hashes and sends an image, [`Resync`] collects its pages, over as many connections as it takes. A small
//!   image is applied as one transaction. Otherwise a new file replaces the old one once its last reader has finished.
//! - If a transaction does not follow the copy's position, or fails its checksum, the applier asks for an image. Diverged content is
//!   never read again. Content that is only old may still be read.
//! - It closes the files of an idle copy ([`Condition::Asleep`]), and opens them for the next read or transaction.
//! - If the files fail, it closes them and opens them again after a pause.
//!
//! ```text
//! Idle -> Following <-> Asked -> Resync -> (Releasing) -> Following
//! ```

mod files;
mod following;
mod images;
mod invariants;
mod sleep;

use std::sync::Arc;
use std::time::Duration;

use tidemark_engine::{Database, Owner, Prepared};
use tidemark_host::Backoff;
use tidemark_protocol::{LocalId, Position};
use tokio::sync::oneshot;

use crate::copy::resync::{PausedResync, Resync};
use crate::copy::{Command, DatabaseCopy, Released, Work};
use crate::copy_status::Condition;
use crate::outbox::Outbox;
use crate::resources::Resources;

/// The number of new WAL frames that triggers a passive checkpoint.
const CHECKPOINT_FRAMES: u32 = 2000;
/// Bytes of WAL after which the checkpoint waits for readers, so that the WAL can start over.
const WAL_BYTES_MAX: u64 = 32 << 20;
/// The number of new WAL frames between two attempts at a restart checkpoint.
const RESTART_FRAMES: u32 = 1000;
/// The initial backoff after a storage failure. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// The longest backoff after a storage failure.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The pause before subscribing again to a database that the source reported as dropped.
const DROPPED_PAUSE: Duration = Duration::from_secs(1);
/// The initial backoff for resubscribing at a parent. It doubles up to [`DROPPED_PAUSE`], or after `Dropped` to [`PAUSE_MAX`].
const PARENT_PAUSE_MIN: Duration = Duration::from_millis(20);
/// After this many `NotYet` replies in a row (half a minute), reads are forwarded. The parent's disk may have failed.
const NOT_YET_REPLIES_MAX: u8 = 35;

/// The part of a copy that changes its files.
#[derive(Debug)]
pub(crate) struct Applier {
    id: LocalId,
    resources: Arc<Resources>,
    files: Option<(Owner, Arc<Database>)>,
    released: Option<Released>,
    outbox: Option<Arc<Outbox>>,
    phase: Phase,
    /// An interrupted image transfer, kept for resuming until the files are closed.
    paused: Option<Box<PausedResync>>,
    /// Frames of the WAL when it was last checkpointed.
    frames_checkpointed: u32,
    /// The number of consecutive failed resyncs. After a failure the replica sends no page hashes, so it gets all pages.
    resyncs_failed: u32,
    /// The backoff for retries after storage failures.
    backoff: Backoff,
    /// The number of consecutive times that a parent replica has refused to send the database.
    withheld: u8,
    /// The reason why the copy must not be read, if it is damaged.
    damaged: Option<Arc<str>>,
    /// The copy's position while it is closed as idle.
    asleep: Option<Position>,
    /// Whether the files failed and were not opened again yet.
    failed: bool,
    /// Whether a transaction or an image from the current connection has been applied.
    has_applied: bool,
    /// Whether the copy was deleted or finally closed.
    ended: bool,
}

/// Which commands an applier takes from its inbox.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Intake {
    /// All commands, in order.
    All,
    /// Only [`Command::Released`]. The others stay queued.
    Holding,
    /// Only [`Command::Released`]. Transactions and pages are discarded, and the others stay queued.
    Discarding,
}

/// What the applier expects next.
#[derive(Debug)]
enum Phase {
    Idle,
    Following,
    /// The applier has requested an image, and awaits `NeedHashes`. Earlier messages predate that request, and are ignored.
    ImageRequested,
    Resync(Box<Resync>),
    /// The applier waits until the reads of the closed files have ended.
    Releasing(AfterRelease),
}

#[derive(Debug)]
enum AfterRelease {
    Install(Prepared),
    Open,
    /// `following` says whether the source sends transactions.
    Sleep {
        following: bool,
    },
    Delete,
    Close(oneshot::Sender<()>),
}

impl Applier {
    /// Creates an applier. It opens the files on [`Command::Open`], or with `has_former_copy` once the previous copy of this database has
    /// released them.
    pub(crate) fn new(id: LocalId, resources: Arc<Resources>, has_former_copy: bool) -> Self {
        Self {
            id,
            resources,
            files: None,
            released: None,
            outbox: None,
            phase: if has_former_copy {
                Phase::Releasing(AfterRelease::Open)
            } else {
                Phase::Idle
            },
            paused: None,
            frames_checkpointed: 0,
            resyncs_failed: 0,
            backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
            withheld: 0,
            damaged: None,
            asleep: None,
            failed: false,
            has_applied: false,
            ended: false,
        }
    }

    /// Returns which commands the applier accepts now.
    pub(crate) fn intake(&self) -> Intake {
        match self.phase {
            Phase::Releasing(AfterRelease::Install(_) | AfterRelease::Sleep { .. }) => {
                Intake::Holding
            }
            Phase::Releasing(_) => Intake::Discarding,
            Phase::Idle | Phase::Following | Phase::ImageRequested | Phase::Resync(_) => {
                Intake::All
            }
        }
    }

    pub(crate) fn handle(&mut self, copy: &Arc<DatabaseCopy>, work: Work) {
        if self.ended {
            return;
        }
        let command = match work {
            Work::Command(command) => command,
            Work::Transactions(transactions, permits) => {
                self.on_transactions(copy, &transactions);
                return drop(permits); // only now may as much be received again
            }
        };
        match command {
            Command::Open => self.on_begin(copy),
            Command::Connected(outbox) => self.on_connected(copy, outbox),
            Command::Disconnected(number) => self.on_disconnected(copy, number),
            Command::Transaction(transaction, permit) => {
                self.on_transactions(copy, &[transaction]);
                drop(permit);
            }
            Command::NeedHashes(number, permit) => {
                self.on_need_hashes(copy, number, permit);
            }
            Command::ImageBegin(position, page_count) => {
                self.on_image_begin(copy, position, page_count);
            }
            Command::Pages(pages, permit) => {
                let large = &copy.resources.budget().large_resyncs;
                self.on_resync(copy, "pages", |resync| resync.pages(&pages, large));
                drop(permit);
            }
            Command::ImageEnd => self.on_image_end(copy),
            Command::Dropped => self.on_dropped(copy),
            Command::NotYet => self.on_not_yet(copy),
            Command::Retry(number) => self.on_retry(copy, number),
            Command::Sleep => self.on_sleep(copy),
            Command::CloseConnection => {
                if let Some((owner, _)) = &mut self.files {
                    owner.disconnect();
                }
            }
            Command::Wake => {
                self.wake(copy);
            }
            Command::Verify => self.on_verify(copy),
            Command::SetAside(job) => job.run(self.readable_position()),
            Command::Delete => self.on_delete(copy),
            Command::Close(done) => self.on_close(copy, done),
            Command::Released => self.on_released(copy),
        }
    }

    /// Runs when the inbox has no more work.
    pub(crate) fn pause(&mut self) {
        if let Some((owner, _)) = &mut self.files {
            owner.release_idle_memory();
        }
    }

    fn position(&self) -> Option<Position> {
        match &self.files {
            Some((owner, _)) => owner.position(),
            None => self.asleep,
        }
    }

    /// Returns the copy's position, or `None` if the copy is damaged.
    fn readable_position(&self) -> Option<Position> {
        if self.damaged.is_some() {
            None
        } else {
            self.position()
        }
    }

    fn set_damaged(&mut self, copy: &Arc<DatabaseCopy>, reason: &str) {
        let reason: Arc<str> = reason.into();
        copy.publish(None, Condition::Damaged(Arc::clone(&reason)));
        copy.empty();
        self.damaged = Some(reason);
    }

    /// Publishes whether the source sends transactions.
    fn publish_phase(&self, copy: &DatabaseCopy) {
        match self.phase {
            Phase::Following => self.publish(copy, Condition::Following),
            Phase::Idle | Phase::ImageRequested | Phase::Resync(_) | Phase::Releasing(_) => {
                self.publish(copy, Condition::Detached)
            }
        }
    }

    /// Whether the current connection has this number.
    fn is_on_connection(&self, number: u64) -> bool {
        self.outbox.as_ref().map(|outbox| outbox.number()) == Some(number)
    }

    /// Publishes a condition. Damage and sleep take precedence over it.
    fn publish(&self, copy: &DatabaseCopy, condition: Condition) {
        match &self.damaged {
            Some(reason) => copy.publish(None, Condition::Damaged(Arc::clone(reason))),
            None if self.asleep.is_some() => {
                let following = condition == Condition::Following;
                copy.publish(self.asleep, Condition::Asleep { following });
            }
            None => copy.publish(self.position(), condition),
        }
    }
}
