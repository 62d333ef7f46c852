//! Continuous proof: every history is restored again and again, and what comes out is compared with the checksum of its
//! position.
//!
//! 1. The newest state must be the database's own, and is made again out of the files.
//! 2. So is all else of the window: from each image to the next one, the oldest state on the way; and any one in between.
//! 3. What was there when the history was proved last must still be there.
//!
//! One database at a time, the one that waited longest first. The way is that of a restore, but for the file at its end: a
//! proof takes a part of one core, eight bytes of memory for each page of the database, and no room on the disk. Between
//! pieces it holds nothing that others wait for.
//!
//! Where a proof fails, nothing of that history is removed until it succeeds: file `unproved`. If the newest state was lost,
//! the history begins anew with an image of the present one. What is damaged leaves the window in the end.

use std::collections::{HashMap, HashSet};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tidemark_archive::{ArchiveError, Goal, History, Proof};
use tidemark_host::timestamp;
use tidemark_protocol::{DatabaseId, Position, Seq};
use tokio::time::{Instant, sleep};

use super::files::folders;
use super::idle::standing;
use super::{Archive, HistoryError, PAGES};
use crate::Databases;

/// File in the folder of a history that cannot be proved. It says why.
const UNPROVED: &str = "unproved";
/// A start has enough to do without proofs.
const FIRST_WAIT: Duration = Duration::from_secs(600);
/// Time between two proofs of a history, in milliseconds.
const EVERY_MS: u64 = 6 * 3600 * 1000;
/// The same for one that failed, or could not be looked at.
const AGAIN_MS: u64 = 3600 * 1000;
/// How often it is looked which are due.
const LOOK_EVERY: Duration = Duration::from_secs(60);
/// Pause between two of them at least.
const PAUSE: Duration = Duration::from_millis(20);
/// Pieces that are read before the thread is given back.
const SLICE: usize = 8;
/// A pause is so many times as long as the work before it.
const REST: u32 = 4;

/// What proofs come to.
#[derive(Debug, Default)]
pub(super) struct Proofs {
    done: Counter,
    failures: Counter,
    unproved: Gauge,
    oldest: Gauge,
}

impl Proofs {
    pub(super) fn register(&self, registry: &mut Registry) {
        let Self {
            done,
            failures,
            unproved,
            oldest,
        } = self;
        registry.register(
            "proofs",
            "Histories of databases that were restored and found to be as they were",
            done.clone(),
        );
        registry.register(
            "proof_failures",
            "Histories of databases that were restored and found to be something else",
            failures.clone(),
        );
        registry.register(
            "unproved_databases",
            "Databases whose history failed its last proof",
            unproved.clone(),
        );
        registry.register(
            "proved_timestamp_seconds",
            "When the history was proved that was proved longest ago, in seconds since 1970",
            oldest.clone(),
        );
    }
}

/// A history is not what it should be.
#[derive(Debug)]
struct Finding {
    /// Which state does not come back, and when it was the newest. `None`: that is not known.
    state: Option<(Position, u64)>,
    /// The newest state is lost.
    is_newest: bool,
    error: ArchiveError,
}

impl Finding {
    fn of(goal: &Goal, is_newest: bool) -> impl FnOnce(ArchiveError) -> Self + use<> {
        let state = Some((goal.position(), goal.clock_ms()));
        move |error| Self {
            state,
            is_newest,
            error,
        }
    }
}

/// Why there is no proof.
#[derive(Debug)]
enum Unproved {
    Found(Finding),
    /// It could not be looked at.
    Unknown(HistoryError),
}

impl From<HistoryError> for Unproved {
    fn from(error: HistoryError) -> Self {
        Self::Unknown(error)
    }
}

impl From<Finding> for Unproved {
    fn from(finding: Finding) -> Self {
        // Of what the system refuses, only these say something of the files.
        let broken = Some(rustix::io::Errno::IO.raw_os_error());
        if let ArchiveError::Io { source, .. } = &finding.error
            && source.kind() != ErrorKind::NotFound
            && source.raw_os_error() != broken
        {
            return Self::Unknown(finding.error.into());
        }
        Self::Found(finding)
    }
}

/// When a history was proved, or was first there, and when it is its turn again: in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
struct Turn {
    proved_ms: u64,
    due_ms: u64,
    failed: bool,
}

impl Archive {
    /// Proves every history in turn, for ever.
    pub(super) async fn prove_regularly(&self, databases: &dyn Databases) {
        let mut turns = HashMap::new();
        self.list(databases, &mut turns).await;
        sleep(FIRST_WAIT).await;
        loop {
            self.list(databases, &mut turns).await;
            let now_ms = self.now_ms();
            let mut due: Vec<_> = turns.iter().map(|(id, turn)| (turn.due_ms, *id)).collect();
            due.retain(|(due_ms, _)| *due_ms <= now_ms);
            due.sort_unstable_by_key(|(due_ms, database)| (*due_ms, database.to_bytes()));
            for (_, database) in due {
                let proved = self.restore_test(databases, database).await;
                let now_ms = self.now_ms();
                if let Some(turn) = turns.get_mut(&database) {
                    *turn = match proved {
                        Some(true) => Turn {
                            proved_ms: now_ms,
                            due_ms: now_ms + EVERY_MS,
                            failed: false,
                        },
                        proved => Turn {
                            due_ms: now_ms + AGAIN_MS,
                            failed: proved.is_some() || turn.failed,
                            ..*turn
                        },
                    };
                }
                self.tell(&turns);
                sleep(PAUSE).await;
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Takes in new histories, and lets go of those that are gone.
    async fn list(&self, databases: &dyn Databases, turns: &mut HashMap<DatabaseId, Turn>) {
        let root = self.root.clone();
        let known: HashSet<_> = turns.keys().copied().collect();
        // Those too whose whole folder is lost.
        let standing = if self.common.reach().is_whole {
            standing(databases)
        } else {
            Vec::new()
        };
        let found = self.on_thread(move || {
            let standing = standing.into_iter().map(|(database, _)| database);
            let all = folders(&root)?.into_iter().chain(standing);
            let failed = |id: &DatabaseId| is_unproved(&root.join(id.to_string()));
            let found = all.map(|id| Ok((id, !known.contains(&id) && failed(&id)?)));
            found.collect::<io::Result<HashMap<_, _>>>()
        });
        match found.await {
            Ok(Ok(found)) => {
                let now_ms = self.now_ms();
                turns.retain(|database, _| found.contains_key(database));
                for (database, failed) in found {
                    turns.entry(database).or_insert(Turn {
                        proved_ms: now_ms,
                        due_ms: now_ms,
                        failed,
                    });
                }
            }
            Ok(Err(error)) => tracing::warn!(%error, "cannot look through the history"),
            // The node ends.
            Err(_) => {}
        }
        self.tell(turns);
    }

    fn tell(&self, turns: &HashMap<DatabaseId, Turn>) {
        let oldest_ms = turns.values().map(|turn| turn.proved_ms).min();
        let oldest_ms = oldest_ms.unwrap_or_else(|| self.now_ms());
        let seconds = i64::try_from(oldest_ms / 1000).unwrap_or(i64::MAX);
        self.proofs.oldest.set(seconds);
        let failed = turns.values().filter(|turn| turn.failed).count();
        self.proofs
            .unproved
            .set(i64::try_from(failed).unwrap_or(i64::MAX));
    }

    /// Whether the history of a database is what it says. `None`: nobody knows.
    pub async fn restore_test(
        &self,
        databases: &dyn Databases,
        database: DatabaseId,
    ) -> Option<bool> {
        let removals = self.common.removals.load(Ordering::Acquire);
        let directory = self.directory(database);
        let noted = match self.look_at(databases, database).await {
            Ok(()) => {
                self.proofs.done.inc();
                let noted = self.on_thread(move || note(&directory, None)).await;
                noted.map(|noted| noted.map(|()| true))
            }
            // What was looked for may have been removed since.
            Err(_) if self.common.removals.load(Ordering::Acquire) != removals => return None,
            Err(Unproved::Unknown(error)) => {
                tracing::warn!(%database, %error, "the history of a database cannot be proved now");
                return None;
            }
            Err(Unproved::Found(finding)) => {
                self.proofs.failures.inc();
                tell_of(database, &finding);
                let why = finding.error.to_string();
                let noted = self.on_thread(move || note(&directory, Some(&why))).await;
                if let Some((at, _)) = finding.state
                    && finding.is_newest
                    && databases.has(database)
                    && let Err(error) = self.begin_anew(database, at).await
                {
                    tracing::warn!(%database, %error, "the history of a database cannot begin anew");
                }
                noted.map(|noted| noted.map(|()| false))
            }
        };
        match noted {
            Ok(Ok(proved)) => Some(proved),
            Ok(Err(error)) => {
                tracing::warn!(%database, %error, "cannot note whether a history was proved");
                None
            }
            // The node ends.
            Err(_) => None,
        }
    }

    async fn look_at(
        &self,
        databases: &dyn Databases,
        database: DatabaseId,
    ) -> Result<(), Unproved> {
        let removals = self.common.removals.load(Ordering::Acquire);
        let gaps = self.common.gaps.load(Ordering::Acquire);
        let is_whole = self.common.reach().is_whole && !self.common.paused.load(Ordering::Acquire);
        // Whatever a database holds was handed over before.
        let present = databases.position(database);
        let present = present.filter(|present| is_whole && present.seq != Seq::ZERO);
        let history = self.read(database, |history| Ok(Arc::new(history.clone())));
        let history = history.await?;
        let kept_ms = u64::try_from(self.kept_for.as_millis()).unwrap_or(u64::MAX);
        let horizon_ms = self.now_ms().saturating_sub(kept_ms);
        if let Some(present) = present
            && let Err(error) = history.check_newest(present)
            && self.common.gaps.load(Ordering::Acquire) == gaps
        {
            let state = Some((present, self.now_ms()));
            let is_newest = true;
            return Err(Unproved::from(Finding {
                state,
                is_newest,
                error,
            }));
        }
        let unknown = |error| Finding {
            state: None,
            is_newest: false,
            error,
        };
        let goals = history.goals(horizon_ms);
        for (index, goal) in goals.iter().enumerate() {
            let made = self.make_again(Arc::clone(&history), goal.clone());
            made.await?.map_err(Finding::of(goal, index == 0))?;
        }
        let number = self.environment.random.bytes16();
        let number = number
            .iter()
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let picked = Arc::clone(&history);
        let any = self.piece(move || picked.any_goal(&goals, number)).await?;
        if let Some(goal) = any.map_err(unknown)? {
            let made = self.make_again(Arc::clone(&history), goal.clone());
            made.await?.map_err(Finding::of(&goal, false))?;
        }
        let common = Arc::clone(&self.common);
        let noted = self.piece(move || {
            history.check_files(horizon_ms)?;
            if common.removals.load(Ordering::Acquire) == removals {
                history.note_proved()?;
            }
            Ok::<_, ArchiveError>(())
        });
        Ok(noted.await?.map_err(unknown)?)
    }

    /// Makes a state again, piece by piece.
    pub(crate) async fn make_again(
        &self,
        history: Arc<History>,
        goal: Goal,
    ) -> Result<Result<(), ArchiveError>, HistoryError> {
        let mut proof = match self.piece(|| Proof::begin(history, goal, PAGES)).await? {
            Ok(proof) => proof,
            Err(error) => return Ok(Err(error)),
        };
        loop {
            let begun = Instant::now();
            let read = self.piece(move || {
                for _ in 0..SLICE {
                    if !proof.go_on()? {
                        return Ok(None);
                    }
                }
                Ok::<_, ArchiveError>(Some(proof))
            });
            proof = match read.await? {
                Ok(Some(proof)) => proof,
                Ok(None) => return Ok(Ok(())),
                Err(error) => return Ok(Err(error)),
            };
            sleep(begun.elapsed() * REST).await;
        }
    }

    /// Reads files that stay meanwhile.
    pub(super) async fn piece<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, HistoryError> {
        let reading = Arc::clone(&self.reading).read_owned().await;
        let read = self.on_thread(move || {
            let _reading = reading;
            read()
        });
        read.await
    }
}

fn tell_of(database: DatabaseId, finding: &Finding) {
    let Finding { state, error, .. } = finding;
    let moment = state.map(|(_, clock_ms)| timestamp(clock_ms));
    let expected = state.map(|(position, _)| tracing::field::display(position.checksum));
    let computed = if let ArchiveError::Checksum { computed, .. } = error {
        Some(tracing::field::display(computed))
    } else {
        None
    };
    tracing::error!(
        %database, moment, expected, computed, %error,
        "a past state cannot be made again: nothing of this history is removed until it can"
    );
}

/// Whether the history in this folder failed its last proof.
pub(super) fn is_unproved(directory: &Path) -> io::Result<bool> {
    directory.join(UNPROVED).try_exists()
}

/// Notes what the last proof said.
fn note(directory: &Path, why_not: Option<&str>) -> io::Result<()> {
    let path = directory.join(UNPROVED);
    match why_not {
        Some(why) => {
            std::fs::create_dir_all(directory)?;
            tidemark_host::replace_file(&path, format!("{why}\n").as_bytes())
        }
        None => match std::fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        },
    }
}
