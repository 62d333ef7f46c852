//! A replica's part of a read by bookmark. [`tidemark_replication::read`] lists the steps.
//!
//! A replica also answers reads with a bound on staleness: it waits until its copy is proved to be that fresh. It waits only as long
//! as that is expected to be faster than forwarding. [`judge`] decides both.
//!
//! SQLite may refuse a write before it knows that the statement writes. So a replica forwards what SQLite cannot compile while
//! there is a primary to ask. It also forwards every refused request that has an id, which may be the retry of a write.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_engine::ReadError;
use tidemark_protocol::node::Answer;
use tidemark_protocol::{
    Bookmark, BookmarkError, Catalogue, DatabaseId, Delivered, Execute, Executed, Failure,
    FailureKind, Freshness, OnMiss, Position, Seq, Why,
};
use tidemark_replication::read::{self, Declined, LocalCopy, Readers, Ready, Target};
use tokio::time::{sleep_until, timeout_at};
use tracing::Instrument;

use crate::config::SUCCESSOR_WAIT;
use crate::copy::{Copy, Item, Open};
use crate::core::Core;
use crate::sabotage;
use crate::wait::{Miss, Outlook, Verdict, Wish, judge, shortfall};

/// How often a waiting read checks whether waiting is still worth it.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// A replica's copy of a database, during one read.
struct Read<'a> {
    core: &'a Core,
    copy: Arc<Copy>,
    /// The oldest state that the read accepts.
    wanted: Option<Position>,
    begun: Instant,
    /// How much the copy could lack when it was last looked at.
    staleness: Option<Duration>,
}

/// Answers a request, or says that the primary should.
pub(crate) async fn execute(core: &Core, mut request: Execute) -> Result<Executed, Failure> {
    match answer(core, &mut request).await {
        Ok(answer) => {
            core.metrics().reads.inc();
            Ok(Executed::Answer(answer))
        }
        Err(Declined::Forward(why)) => {
            core.metrics().forward(why.name());
            Ok(Executed::Forward(why))
        }
        Err(Declined::Fail(failure)) => Err(failure),
    }
}

async fn answer(core: &Core, request: &mut Execute) -> Result<Answer, Declined> {
    let begun = Instant::now();
    if let Some(why) = read::needs_leader(request) {
        return Err(Declined::Forward(why));
    }
    let copy = core
        .copy(request.database)
        .filter(|copy| copy.id() != DatabaseId::CATALOGUE);
    let (Some(copy), Some(catalogue)) = (copy, core.catalogue()) else {
        return Err(Declined::Forward(Why::UnknownDatabase));
    };
    let mut copy = Read {
        core,
        copy,
        wanted: None,
        begun,
        staleness: None,
    };
    let readers = Readers {
        threads: &*core.site.threads,
        inline_steps_max: core.config.inline_steps_max,
        bounds: core.config.answer,
        served_by: &core.served_by,
    };
    read::by_bookmark(&mut copy, &catalogue, readers, request).await
}

impl LocalCopy for Read<'_> {
    type Open = Open;

    fn bad_bookmark(request: &Execute, bookmark: Bookmark, error: BookmarkError) -> Declined {
        // It may be of a newer database with the same name, which this catalogue lacks.
        let is_foreign = matches!(error, BookmarkError::ForeignDatabase { .. });
        if is_foreign && request.on_miss == OnMiss::Forward {
            return Declined::Forward(Why::Bookmark);
        }
        let message = format!("bookmark {bookmark}: {error}");
        Failure::new(FailureKind::BadBookmark, message).into()
    }

    fn has_leader(&self) -> bool {
        self.core.alone_for() < SUCCESSOR_WAIT
    }

    fn is_empty(&self) -> bool {
        let position = self.copy.stands_so(|standing| standing.position);
        position.is_some_and(|at| at.seq == Seq::ZERO)
    }

    fn lacks_first_state(&self, catalogue: &Catalogue) -> Option<Position> {
        self.copy.lacks_first_state(catalogue)
    }

    async fn wait(
        &mut self,
        request: &mut Execute,
        target: Target,
    ) -> Result<Ready<Open>, Declined> {
        if target.is_pending_branch {
            request.on_miss = OnMiss::Error;
        }
        self.wanted = target.wanted.filter(|_| !sabotage::loses_bookmark());
        let expires = self.begun + request.deadline;
        let mut verdict = self.judge(request, true);
        let open = loop {
            verdict = match verdict {
                Verdict::Read => match self.copy.open() {
                    Some(open) => break open,
                    // The copy is being closed right now, and will publish a new status.
                    None => {
                        tokio::task::yield_now().await;
                        Verdict::Wait
                    }
                },
                Verdict::Miss(miss) => {
                    if miss != Miss::Gone
                        && request.on_miss == OnMiss::Stale
                        && let Some(open) = self.copy.awake(expires.into()).await
                    {
                        self.wanted = None;
                        break open;
                    }
                    return Err(self.refused(request, miss));
                }
                Verdict::Hopeless(_) => {
                    self.core.metrics().wait("hopeless", self.begun.elapsed());
                    return Err(Declined::Forward(Why::Predicted));
                }
                Verdict::Wait | Verdict::Wake => {
                    let span = read::wait_span(request, self.wanted);
                    let verdict = self.wait_for_copy(request).instrument(span.clone()).await;
                    span.record("met", verdict == Verdict::Read);
                    verdict
                }
            };
        };
        let delivered = Delivered {
            waited: self.begun.elapsed(),
            staleness: self.staleness,
            forwarded: None,
        };
        Ok(Ready {
            open,
            expires,
            delivered,
        })
    }

    fn failed(&self, request: &Execute, error: Option<ReadError>) -> Declined {
        let Some(error) = error else {
            return Failure::new(FailureKind::Internal, "the read panicked").into();
        };
        let kind = match &error {
            ReadError::NotReadOnly { .. } => return Declined::Forward(Why::Write),
            ReadError::Sql(error) => {
                if error.blames_the_file() {
                    self.copy.feed(Item::Suspect);
                    return self.damaged(request, &error.message);
                }
                // Only the primary knows whether an earlier try took effect. The on-miss rule is about reads, and does not count.
                let may_be_a_retry = request.request.is_some();
                if may_be_a_retry || self.may_be_too_old_for(request, error.code) {
                    return Declined::Forward(Why::Sql);
                }
                return Declined::Fail(error.clone().into());
            }
            ReadError::Answer(limit) => return Declined::Fail((*limit).into()),
            ReadError::Deadline | ReadError::Budget { .. } => {
                let limit = request.time_max();
                let message = format!("the read did not end within the deadline of {limit:?}");
                return Failure::new(FailureKind::Deadline, message).into();
            }
            ReadError::Busy { .. } => FailureKind::Overloaded,
            ReadError::Damaged { .. } => {
                self.copy.feed(Item::Suspect);
                let open = self.copy.peek();
                let cause = open.as_ref().and_then(|open| open.database.damage());
                let cause = cause.unwrap_or("its content is not what its position says");
                return self.damaged(request, cause);
            }
            ReadError::Storage(cause) => {
                self.copy.feed(Item::Suspect);
                return self.damaged(request, &cause.to_string());
            }
            _ => FailureKind::Internal,
        };
        Failure::new(kind, error.to_string()).into()
    }

    async fn check(&self, request: &Execute, position: Position) -> Result<(), Declined> {
        if let Some(miss) = shortfall(position, self.wanted, request.on_miss) {
            // The copy was replaced between the wait and the read.
            tracing::warn!(db = %request.database, %position, wanted = ?self.wanted, "read went back");
            return Err(self.refused(request, miss));
        }
        if let Some(wanted) = self.wanted.filter(|wanted| wanted.epoch < position.epoch) {
            let Some(catalogue) = Box::pin(self.catalogue_for(request, position)).await else {
                return Err(self.refused(request, Miss::Behind { reached: position }));
            };
            if read::needs_history(self, &catalogue, request, wanted)? {
                return Err(Declined::Forward(Why::Bookmark));
            }
        }
        Ok(())
    }
}

impl Read<'_> {
    /// What to do now, and how old what could be read now is at most. `patient`: there is time to wait.
    fn judge(&mut self, request: &Execute, patient: bool) -> Verdict {
        let soundings = &self.core.site.soundings;
        let sight = self.copy.sight();
        self.staleness = sight.complete.map(|at| at.elapsed());
        let wish = Wish {
            wanted: self.wanted,
            bound: match request.freshness {
                Freshness::MaxStaleness(bound) => Some(bound),
                Freshness::Any | Freshness::Linearizable | Freshness::At(_) => None,
            },
            staleness: self.staleness,
            on_miss: request.on_miss,
        };
        // Most reads need none.
        let verdict = |outlook: Option<&Outlook>| {
            self.copy
                .stands_so(|standing| judge(standing, &wish, outlook))
        };
        let at_once = verdict(patient.then(Outlook::default).as_ref());
        if !patient || matches!(at_once, Verdict::Read) {
            return at_once;
        }
        let outlook = Outlook {
            pace: sight.pace,
            work: sight.work,
            backlog: sight.backlog,
            ..soundings.outlook()
        };
        verdict(Some(&outlook))
    }

    /// Waits until the copy meets the contract, or time is up, or what it lacks is not about to come.
    async fn wait_for_copy(&mut self, request: &Execute) -> Verdict {
        let on_miss = request.on_miss;
        let until = self.begun + on_miss.patience(request.deadline);
        let bounded = request.freshness != Freshness::Any;
        let soundings = &self.core.site.soundings;
        let mut answers = soundings.answers();
        let mut standing = self.copy.standing();
        loop {
            let is_asleep = standing.borrow_and_update().asleep();
            answers.borrow_and_update();
            // It will be read whatever comes, and at the end there is little time to open it.
            if on_miss == OnMiss::Stale {
                self.copy.touch();
                if is_asleep {
                    self.copy.feed(Item::Wake);
                }
            }
            let verdict = self.judge(request, true);
            match verdict {
                Verdict::Wait => {}
                Verdict::Wake => self.copy.feed(Item::Wake),
                Verdict::Hopeless(_) => return verdict,
                Verdict::Read | Verdict::Miss(_) => {
                    let met = verdict == Verdict::Read;
                    let outcome = if met { "met" } else { "hopeless" };
                    self.core.metrics().wait(outcome, self.begun.elapsed());
                    return verdict;
                }
            }
            if bounded {
                soundings.ask_if_none_is_due();
            }
            let now = Instant::now();
            if now >= until {
                break;
            }
            // While nothing happens the outlook gets worse.
            let look = until.min(now + LOOK_AGAIN);
            tokio::select! {
                changed = standing.changed() => if changed.is_err() { break },
                _ = answers.changed() => {}
                () = sleep_until(look.into()) => {}
            }
        }
        let verdict = self.judge(request, false);
        let met = verdict == Verdict::Read;
        let outcome = if met { "met" } else { "missed" };
        self.core.metrics().wait(outcome, self.begun.elapsed());
        verdict
    }

    /// The contract is missed, and nothing else can be read instead.
    fn refused(&self, request: &Execute, miss: Miss) -> Declined {
        let database = request.database;
        if miss == Miss::Gone {
            return Declined::Forward(Why::UnknownDatabase);
        }
        if request.on_miss == OnMiss::Forward {
            let why = match miss {
                Miss::Behind { .. } | Miss::Old { .. } => Why::Behind,
                Miss::Lost { .. } => Why::Bookmark,
                Miss::Unreadable { .. } | Miss::Gone => Why::Unreadable,
            };
            return Declined::Forward(why);
        }
        let wanted = self
            .wanted
            .map_or_else(|| "any state".to_owned(), |wanted| wanted.to_string());
        Declined::Fail(match miss {
            Miss::Behind { reached } => Failure::new(
                FailureKind::Stale,
                format!("database {database} is at {reached} on this replica, wanted {wanted}"),
            ),
            Miss::Old { staleness } => {
                let known = staleness.map_or_else(
                    || "for an unknown time".to_owned(),
                    |staleness| format!("in the last {staleness:?}"),
                );
                let wanted = request.freshness;
                let text = format!(
                    "database {database} on this replica may lack what was committed {known}; the request wants {wanted}"
                );
                Failure::new(FailureKind::Stale, text)
            }
            Miss::Lost { reached } => Failure::new(
                FailureKind::LostBookmark,
                format!("database {database} is at {reached}; {wanted} is not in its history"),
            ),
            Miss::Unreadable { reason } => Failure::new(
                FailureKind::Damaged,
                format!("the copy of database {database} cannot be read: {reason}"),
            ),
            Miss::Gone => Failure::new(
                FailureKind::NoDatabase,
                format!("database {database} is not on this replica"),
            ),
        })
    }

    /// Waits for a catalogue that records the restore which led to `read`. It may arrive later than this copy did.
    async fn catalogue_for(&self, request: &Execute, read: Position) -> Option<Arc<Catalogue>> {
        let patience = request.on_miss.patience(request.deadline);
        let mut read_at = self.core.catalogue_read_at.subscribe();
        let is_new = |at: &Option<Position>| at.is_some_and(|at| at.epoch >= read.epoch);
        let came = async { read_at.wait_for(is_new).await.is_ok() };
        let came = timeout_at((self.begun + patience).into(), came).await;
        self.core.catalogue().filter(|_| came == Ok(true))
    }

    /// Whether a newer state might accept the statement, for example because it has a new table. SQLite's code for that is generic.
    ///
    /// A session that asked for this state gets the refusal only while there is no leader. The statement may be a write, and a
    /// write runs on the newest state, whatever the session has seen.
    fn may_be_too_old_for(&self, request: &Execute, code: &str) -> bool {
        let is_any_state = self.wanted.is_none() && request.on_miss == OnMiss::Forward;
        code == "SQLITE_ERROR" && (is_any_state || self.has_leader())
    }

    fn damaged(&self, request: &Execute, reason: &str) -> Declined {
        let reason = reason.to_owned();
        self.refused(request, Miss::Unreadable { reason })
    }
}
