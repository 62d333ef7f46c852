//! A replica's part of a read by bookmark. [`tidemark_replication::read`] lists the steps.
//!
//! A replica also answers reads with a bound on staleness: it waits until its copy is proved to be that fresh. It waits only as long
//! as that is expected to be faster than forwarding. [`decide`] decides both.
//!
//! A statement that fails to compile may be a write that needs a newer schema, so it is forwarded if a leader is reachable. A request
//! with an id is forwarded after any SQL error, because it may be the retry of a write that already committed.

mod decision;
pub(crate) mod global;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_catalogue::Catalogue;
use tidemark_engine::ReadError;
use tidemark_host::budget::Holder;
use tidemark_protocol::node::Answer;
use tidemark_protocol::{
    Bookmark, BookmarkError, Delivered, Epoch, Execute, Executed, Failure, FailureKind, Freshness,
    LocalId, OnMiss, Position, Seq, Why, rounded_limit,
};
use tidemark_replication::read::{self, Declined, LocalCopy, Readers, Ready, Target};
use tokio::time::{sleep_until, timeout_at};
use tracing::Instrument;

use self::decision::{Decision, Miss, Requirement, check_position, decide};
use crate::config::{FAILOVER_TIMEOUT, INLINE_STEPS_MAX};
use crate::copy::{Command, DatabaseCopy, OpenCopy};
use crate::copy_status::Status;
use crate::demand::ReadableCopy;
use crate::freshness::Forecast;
use crate::sabotage;
use crate::state::ReplicaState;

/// How often a waiting read checks whether waiting is still worth it.
const RECHECK_EVERY: Duration = Duration::from_millis(10);

/// A replica's copy of a database, during one read.
struct ReplicaCopy<'a> {
    state: &'a ReplicaState,
    copy: Arc<DatabaseCopy>,
    /// See [`ReadableCopy::listed_in`].
    listed_in: Option<Epoch>,
    /// The oldest state that the read accepts.
    wanted: Option<Position>,
    begun: Instant,
    /// The bound on the copy's staleness at the last check.
    staleness: Option<Duration>,
}

/// Answers a request, or returns that it must be forwarded to the leader.
pub(crate) async fn execute(
    state: &ReplicaState,
    mut request: Execute,
) -> Result<Executed, Failure> {
    match answer(state, &mut request).await {
        Ok(answer) => {
            state.metrics().reads.inc();
            Ok(Executed::Answer(answer))
        }
        Err(Declined::Forward(why)) => {
            state.metrics().forward(why.name());
            Ok(Executed::Forward(why))
        }
        Err(Declined::Fail(failure)) => Err(failure),
    }
}

async fn answer(state: &ReplicaState, request: &mut Execute) -> Result<Answer, Declined> {
    let begun = Instant::now();
    if let Some(why) = read::needs_leader(request) {
        return Err(Declined::Forward(why));
    }
    let Some(ReadableCopy {
        copy,
        catalogue,
        listed_in,
    }) = state.serving(request.database)
    else {
        return Err(Declined::Forward(Why::UnknownDatabase));
    };
    let mut copy = ReplicaCopy {
        state,
        copy,
        listed_in,
        wanted: None,
        begun,
        staleness: None,
    };
    let readers = Readers {
        threads: &*state.resources.threads,
        inline_steps_max: INLINE_STEPS_MAX,
        bounds: state.config.databases.answer,
        served_by: &state.served_by,
    };
    read::by_bookmark(&mut copy, &catalogue, readers, request).await
}

impl LocalCopy for ReplicaCopy<'_> {
    type Open = OpenCopy;

    fn id(&self) -> LocalId {
        self.copy.id()
    }

    fn bad_bookmark(request: &Execute, bookmark: Bookmark, error: BookmarkError) -> Declined {
        // The bookmark may be of a newer database with the same name, which the local catalogue lacks.
        let is_foreign = matches!(error, BookmarkError::ForeignDatabase { .. });
        if is_foreign && request.on_miss == OnMiss::Forward {
            return Declined::Forward(Why::Bookmark);
        }
        let message = format!("bookmark {bookmark}: {error}");
        Failure::new(FailureKind::BadBookmark, message).into()
    }

    fn has_leader(&self) -> bool {
        self.copy.stream().disconnected_for() < FAILOVER_TIMEOUT
    }

    fn is_empty(&self) -> bool {
        let position = self.copy.with_status(|status| status.position);
        position.is_some_and(|at| at.seq == Seq::ZERO)
    }

    fn lacks_first_state(&self, catalogue: &Catalogue) -> Option<Position> {
        self.copy.lacks_first_state(catalogue)
    }

    async fn wait(
        &mut self,
        request: &mut Execute,
        target: Target,
    ) -> Result<Ready<OpenCopy>, Declined> {
        if target.is_pending_branch {
            request.on_miss = OnMiss::Error;
        }
        self.wanted = target.wanted.filter(|_| !sabotage::loses_bookmark());
        let expires = request.call.expires;
        let mut decision = self.decide(request, true);
        let open = loop {
            decision = match decision {
                Decision::Read => match self.copy.open() {
                    Some(open) => break open,
                    // The copy is being closed right now, and will publish a new status.
                    None => {
                        tokio::task::yield_now().await;
                        Decision::Wait
                    }
                },
                Decision::Miss(miss) => {
                    if miss != Miss::Gone
                        && request.on_miss == OnMiss::Stale
                        && let Some(open) = self.copy.ensure_open(expires.into()).await
                    {
                        self.wanted = None;
                        break open;
                    }
                    return Err(self.forward_or_fail(request, miss));
                }
                Decision::Forward(_) => {
                    self.state.metrics().wait("hopeless", self.begun.elapsed());
                    return Err(Declined::Forward(Why::Predicted));
                }
                Decision::Wait | Decision::Wake => {
                    let span = read::wait_span(self.id(), request, self.wanted);
                    let decision = self.wait_for_copy(request).instrument(span.clone()).await;
                    span.record("met", decision == Decision::Read);
                    decision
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
            return Failure::internal("the read panicked").into();
        };
        let kind = match &error {
            ReadError::NotReadOnly { .. } => return Declined::Forward(Why::Write),
            ReadError::Sql(error) => {
                if error.is_file_error() {
                    self.copy.send(Command::Verify);
                    return self.decline_as_damaged(request, &error.message);
                }
                // Only the leader can check whether an earlier attempt took effect, so forward a possible retry regardless of `on_miss`.
                let may_be_a_retry = request.call.request.is_some();
                if may_be_a_retry || self.may_be_too_old_for(request, error.code) {
                    return Declined::Forward(Why::Sql);
                }
                return Declined::Fail(error.clone().into());
            }
            ReadError::Answer(limit) => return Declined::Fail((*limit).into()),
            ReadError::Deadline | ReadError::Budget { .. } => {
                let limit = rounded_limit(request.time_max());
                let message = format!("the read did not end within the deadline of {limit:?}");
                return Failure::new(FailureKind::Deadline, message).into();
            }
            ReadError::Deleted => return Failure::no_database(request.database).into(),
            ReadError::Busy { .. } => FailureKind::Overloaded,
            ReadError::Damaged { .. } => {
                self.copy.send(Command::Verify);
                let open = self.copy.peek();
                let cause = open.as_ref().and_then(|open| open.database.damage());
                let cause = cause.unwrap_or("its content is not what its position says");
                return self.decline_as_damaged(request, cause);
            }
            ReadError::Storage(cause) => {
                self.copy.send(Command::Verify);
                return self.decline_as_damaged(request, &cause.to_string());
            }
            _ => FailureKind::Internal,
        };
        Failure::new(kind, error.to_string()).into()
    }

    async fn check(&self, request: &Execute, position: Position) -> Result<(), Declined> {
        if let Some(miss) = check_position(position, self.wanted, request.on_miss) {
            // The copy was replaced between the wait and the read.
            tracing::warn!(db = %self.id(), %position, wanted = ?self.wanted, "read went back");
            return Err(self.forward_or_fail(request, miss));
        }
        // The recovery of a lost cell begins a new epoch, and may have lost the bookmark's state.
        if let Some(wanted) = self.wanted.filter(|wanted| wanted.epoch < position.epoch) {
            match self.listed_in {
                // The listing covers all recoveries up to this epoch, and the bookmark was checked against them before the read.
                Some(epoch) if epoch >= position.epoch => return Ok(()),
                Some(_) => {
                    self.state.demand.refresh(self.copy.id());
                    return Err(Declined::Forward(Why::Bookmark));
                }
                None => {}
            }
            let Some(catalogue) = Box::pin(self.wait_for_catalogue(request, position)).await else {
                return Err(self.forward_or_fail(request, Miss::Behind { reached: position }));
            };
            if read::needs_history(self, &catalogue, request, wanted)? {
                return Err(Declined::Forward(Why::Bookmark));
            }
        }
        Ok(())
    }
}

impl ReplicaCopy<'_> {
    /// Decides what the read does now, and records the copy's staleness.
    fn decide(&mut self, request: &Execute, may_wait: bool) -> Decision {
        let probes = &self.copy.stream().probes;
        let freshness = self.copy.freshness();
        if freshness.is_refused_by_parent {
            return Decision::Miss(Miss::Gone);
        }
        self.staleness = freshness.complete.map(|at| at.elapsed());
        let requirement = Requirement {
            wanted: self.wanted,
            bound: match request.freshness {
                Freshness::MaxStaleness(bound) => Some(bound),
                Freshness::Any | Freshness::Linearizable | Freshness::At(_) => None,
            },
            staleness: self.staleness,
            on_miss: request.on_miss,
        };
        // Most reads need no forecast.
        let decision = |forecast: Option<&Forecast>| {
            self.copy
                .with_status(|status| decide(status, &requirement, forecast))
        };
        let at_once = decision(may_wait.then(Forecast::default).as_ref());
        if !may_wait || matches!(at_once, Decision::Read) {
            return at_once;
        }
        let forecast = Forecast {
            pace: freshness.pace,
            work: freshness.work,
            backlog: freshness.backlog,
            ..probes.forecast()
        };
        decision(Some(&forecast))
    }

    /// Waits until the copy meets the contract, or time is up, or forwarding looks faster.
    async fn wait_for_copy(&mut self, request: &Execute) -> Decision {
        let on_miss = request.on_miss;
        let until = self.begun + on_miss.patience(request.call.limit);
        let bounded = request.freshness != Freshness::Any;
        let stream = Arc::clone(self.copy.stream());
        let probes = &stream.probes;
        let mut answers = probes.answers();
        let mut status = self.copy.watch_status();
        let budget = Arc::clone(&self.state.environment.budget);
        let holder = Holder::of(self.copy.id());
        let (mut files, mut lacks_handles) = (None, false);
        loop {
            let is_asleep = status.borrow_and_update().asleep();
            answers.borrow_and_update();
            // With `OnMiss::Stale` the copy is read in any case, so open it now: little time is left after the wait.
            if on_miss == OnMiss::Stale {
                self.copy.touch();
                if is_asleep {
                    files = files.or_else(|| budget.try_reserve_last_handles(holder));
                    lacks_handles = files.is_none();
                    if files.is_some() {
                        self.copy.send(Command::Wake);
                    }
                }
            }
            let decision = self.decide(request, true);
            match decision {
                Decision::Wait => {}
                Decision::Wake => {
                    // While file handles or memory are short, a read that the leader may answer opens no further copy.
                    files = files.or_else(|| match on_miss == OnMiss::Forward {
                        true => budget.try_reserve_to_open(holder),
                        false => budget.try_reserve_last_handles(holder),
                    });
                    lacks_handles = files.is_none();
                    if files.is_some() {
                        self.copy.send(Command::Wake);
                    }
                }
                Decision::Forward(_) => return decision,
                Decision::Read | Decision::Miss(_) => {
                    let met = decision == Decision::Read;
                    let outcome = if met { "met" } else { "hopeless" };
                    self.state.metrics().wait(outcome, self.begun.elapsed());
                    return decision;
                }
            }
            if bounded {
                probes.probe_if_needed();
            }
            let now = Instant::now();
            if now >= until {
                break;
            }
            // Wake up periodically even without events, because the expected wait grows while nothing arrives.
            let recheck = until.min(now + RECHECK_EVERY);
            tokio::select! {
                changed = status.changed() => if changed.is_err() { break },
                _ = answers.changed() => {}
                () = sleep_until(recheck.into()) => {}
            }
        }
        let decision = match lacks_handles && self.copy.with_status(Status::asleep) {
            true => Decision::Miss(Miss::NoHandles),
            false => self.decide(request, false),
        };
        let met = decision == Decision::Read;
        let outcome = if met { "met" } else { "missed" };
        self.state.metrics().wait(outcome, self.begun.elapsed());
        decision
    }

    /// Forwards or fails a read whose consistency requirements the local copy does not meet.
    fn forward_or_fail(&self, request: &Execute, miss: Miss) -> Declined {
        let database = request.database;
        if miss == Miss::Gone {
            return Declined::Forward(Why::UnknownDatabase);
        }
        if request.on_miss == OnMiss::Forward {
            let why = match miss {
                Miss::Behind { .. } | Miss::Old { .. } => Why::Behind,
                Miss::Lost { .. } => Why::Bookmark,
                Miss::Unreadable { .. } | Miss::NoHandles | Miss::Gone => Why::Unreadable,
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
            Miss::NoHandles => Failure::overloaded(
                "this replica lacks the file handles or the memory to open the database: try again, or give it more",
            ),
            Miss::Gone => Failure::new(
                FailureKind::NoDatabase,
                format!("database {database} is not on this replica"),
            ),
        })
    }

    /// Waits for a catalogue that records the restore which led to `read`. It may arrive later than this copy did.
    async fn wait_for_catalogue(
        &self,
        request: &Execute,
        read: Position,
    ) -> Option<Arc<Catalogue>> {
        let patience = request.on_miss.patience(request.call.limit);
        let mut read_at = self.state.catalogue_read_at.subscribe();
        let is_new = |at: &Option<Position>| at.is_some_and(|at| at.epoch >= read.epoch);
        let came = async { read_at.wait_for(is_new).await.is_ok() };
        let came = timeout_at((self.begun + patience).into(), came).await;
        self.state.catalogue().filter(|_| came == Ok(true))
    }

    /// Whether a SQL error may be due to a stale schema, such as a missing table, so that the request should be forwarded.
    ///
    /// SQLite reports these errors only as the generic `SQLITE_ERROR`, so all such errors are forwarded while there is a leader.
    fn may_be_too_old_for(&self, request: &Execute, code: &str) -> bool {
        let is_any_state = self.wanted.is_none() && request.on_miss == OnMiss::Forward;
        code == "SQLITE_ERROR" && (is_any_state || self.has_leader())
    }

    fn decline_as_damaged(&self, request: &Execute, reason: &str) -> Declined {
        let reason = reason.to_owned();
        self.forward_or_fail(request, Miss::Unreadable { reason })
    }
}
