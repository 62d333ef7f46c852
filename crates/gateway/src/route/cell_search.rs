//! Runs a request where this node's catalogue does not list every database.
//!
//! The node that the client asked does all the searching, under one request id and one deadline:
//!
//! 1. It takes the cell from its catalogue or its copy, else from the cache, else from a look-up. All three are hints.
//! 2. It tries its own copy, and then that cell's leader.
//! 3. A node that gets a forwarded request and cannot run it answers 503. `tidemark-leader` names the leader of its cell.
//!    `tidemark-cell` names the other cell of a move, or is `unknown`. The first few pointers are followed without a pause.
//! 4. After `unknown` it asks the home. The database does not exist only if the home's answer leads to no cell that has it.
//! 5. If the cell has no leader, or pointers lead in a circle, it waits. Meanwhile it asks the home once a second, because
//!    the hint may be old.
//! 6. If the database does not exist, the request may be the retry of its deletion or of another operation. The home has the
//!    first answer.
//!
//! A request that may have run takes the same steps once more. The table of requests moves with its database, so the owner
//! repeats the first answer. Only a success ends the doubt.

use std::time::Duration;

use axum::http::HeaderValue;
use axum::http::header::RETRY_AFTER;
use axum::response::Response;
use futures_util::future::BoxFuture;
use tidemark_directory::HOPS_UNPAUSED;
use tidemark_host::Deadline;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Failure, FailureKind, Node, RequestId, Why, headers};
use tokio::time::{Instant, sleep};

use super::forwarder::{Forwarded, InDoubt, Sent, ends_doubt, is_outage, unavailable};
use super::leader_search::LeaderSearch;
use super::{Attempt, DatabaseRoute, Routable};

use crate::http::envelope;
use crate::http::options::RequestOptions;
use crate::http::paths::no_database;
use crate::trace;

/// The pause before each pointer beyond the first few.
const HOP_PAUSE: Duration = Duration::from_millis(40);
/// Bounds the look-up of step 5, which must not delay the wait for an election much.
const RECHECK_MAX: Duration = Duration::from_secs(1);
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A database may arrive between a try at this node and the question where it is.
const TRIES_HERE_MAX: usize = 3;

/// What came of trying a request in one cell. Unless it is done, nothing happened.
enum Tried<T> {
    Done(T),
    /// The request belongs in this cell. It is the same cell if another of its voters leads.
    Next(CellId),
    /// The cell knows nothing of the database.
    Absent,
    /// This is the answer if no leader is found.
    NoLeader(Result<Response, Failure>),
}

/// One request's search for its cell.
pub(super) struct CellSearch<'r, R> {
    route: DatabaseRoute<'r>,
    request: &'r mut R,
    options: &'r RequestOptions,
    begun: Instant,
    id: Option<RequestId>,
    why: Option<Why>,
    doubt: Option<InDoubt>,
}

impl<'r, R: Routable> CellSearch<'r, R> {
    /// Begins the search out of line, so that a cluster of one cell carries neither its future nor its stack frame.
    #[inline(never)]
    pub(super) fn boxed(
        route: DatabaseRoute<'r>,
        request: &'r mut R,
        options: &'r RequestOptions,
    ) -> BoxFuture<'r, Result<R::Output, Failure>> {
        Box::pin(Self::run(route, request, options))
    }

    async fn run(
        route: DatabaseRoute<'r>,
        request: &'r mut R,
        options: &'r RequestOptions,
    ) -> Result<R::Output, Failure> {
        let mut search = Self {
            route,
            request,
            options,
            begun: Instant::now(),
            id: options.request,
            why: None,
            doubt: None,
        };
        let held = route.held_in();
        if options.forwarded {
            return search.answer_node().await;
        }
        let mut outcome = search.answer_client(held).await;
        let may_be_a_retry = options.request.is_some() || search.doubt.is_some();
        if matches!(&outcome, Err(failure) if failure.kind == FailureKind::NoDatabase)
            && may_be_a_retry
            && route.database.is_some()
            && search.request.outlasts_database()
        {
            outcome = Box::pin(search.answer_at_home()).await;
        }
        match search.doubt {
            Some(doubt) => doubt.outcome.map(|it| search.request.forwarded(it)),
            None => outcome,
        }
    }

    /// Step 3.
    async fn answer_node(&mut self) -> Result<R::Output, Failure> {
        let node = self.route.node();
        let tried = match self.route.far() {
            Some(cell) => Some(Tried::Next(cell)),
            None if node.upstream().is_some() => None,
            None => self.try_here().await?,
        };
        let (header, value) = match tried {
            Some(Tried::Done(output)) => return Ok(output),
            Some(Tried::NoLeader(outcome)) => return outcome.map(|it| self.request.forwarded(it)),
            Some(Tried::Next(cell)) => (headers::CELL, Some(cell.to_string())),
            Some(Tried::Absent) => (headers::CELL, Some("unknown".to_owned())),
            None => (headers::LEADER, advertised_leader(node).await),
        };
        let failure = unavailable("this node does not lead the cell that the request needs");
        let Some(value) = value.and_then(|value| HeaderValue::try_from(value).ok()) else {
            return Err(failure);
        };
        let mut response = envelope::failure(&failure);
        response.headers_mut().insert(header, value);
        Ok(self.request.forwarded(response))
    }

    async fn answer_client(&mut self, held: Option<CellId>) -> Result<R::Output, Failure> {
        let (directory, deadline) = (self.route.directory(), self.options.deadline);
        let hint = match (held, self.route.database) {
            (Some(cell), _) => {
                // A refusal by the leader would show that the database exists.
                if R::NEEDS_LEADER {
                    self.route.authorize(deadline).await?;
                }
                Some(cell)
            }
            (None, Some(database)) => Box::pin(self.hint(database)).await?,
            (None, None) => Some(self.route.cell.unwrap_or_else(|| directory.own())),
        };
        let mut cell = match hint {
            Some(cell) => cell,
            None => Box::pin(self.look_up(deadline)).await?,
        };
        let mut named_by_home = hint.is_none().then_some(cell);
        let mut recheck_at = self.begun;
        let mut tries_copy = held.is_some() && !R::NEEDS_LEADER;
        let may_recheck = self.route.database.is_some() && directory.has_cells();
        let mut election = LeaderSearch::new(deadline);
        let mut hops = 0;
        loop {
            let route = self.route.in_cell(cell);
            let tried = self.try_in(route, std::mem::take(&mut tries_copy)).await?;
            let is_stuck = match tried {
                Tried::NoLeader(_) => true,
                Tried::Next(_) => hops >= HOPS_UNPAUSED,
                Tried::Done(_) | Tried::Absent => false,
            };
            if is_stuck && may_recheck && Instant::now() >= recheck_at {
                let soon = Deadline::after(RECHECK_MAX.min(deadline.remaining() / 2));
                let named = Box::pin(self.look_up(soon)).await;
                recheck_at = Instant::now() + RECHECK_INTERVAL;
                match named {
                    Ok(other) if other != cell && named_by_home != Some(other) => {
                        (cell, named_by_home) = (other, Some(other));
                        election = LeaderSearch::new(deadline);
                        continue;
                    }
                    Err(failure) if held.is_none() && !failure.kind.retryable() => {
                        return Err(failure);
                    }
                    Ok(_) | Err(_) => {}
                }
            }
            match tried {
                Tried::Done(output) => return Ok(output),
                Tried::Next(next) => {
                    hops += 1;
                    if hops > HOPS_UNPAUSED {
                        if deadline.remaining() < 2 * HOP_PAUSE {
                            return Err(unavailable(format!(
                                "the database is between cells {cell} and {next}; nothing happened, try again"
                            )));
                        }
                        sleep(HOP_PAUSE).await;
                    }
                    if next != cell {
                        (cell, election) = (next, LeaderSearch::new(deadline));
                    }
                }
                Tried::Absent if route.database.is_none() => {
                    return Err(unavailable(format!(
                        "cell {cell} was removed from the cluster"
                    )));
                }
                Tried::Absent if named_by_home.is_some() => return Err(self.missing()),
                Tried::Absent => {
                    cell = Box::pin(self.look_up(deadline)).await?;
                    named_by_home = Some(cell);
                }
                Tried::NoLeader(outcome) => {
                    let has_wait = |it: &Response| it.headers().contains_key(RETRY_AFTER);
                    if outcome.as_ref().map_or_else(is_outage, has_wait)
                        || !election.wait(route).await
                    {
                        let response = Forwarded::NotRun(outcome).into_answer(route)?;
                        return Ok(self.request.forwarded(response));
                    }
                }
            }
        }
    }

    /// Step 6.
    async fn answer_at_home(&mut self) -> Result<R::Output, Failure> {
        let route = self.route.in_cell(CellId::HOME);
        let mut election = LeaderSearch::new(self.options.deadline);
        loop {
            match self.try_in(route, false).await? {
                Tried::Done(output) => return Ok(output),
                Tried::Next(CellId::HOME) | Tried::NoLeader(_) => {
                    if !election.wait(route).await {
                        let text = "the home cell has no leader; nothing happened, try again";
                        return Err(unavailable(text));
                    }
                }
                Tried::Next(_) | Tried::Absent => return Err(self.missing()),
            }
        }
    }

    /// Step 1, for a database that this node does not hold.
    async fn hint(&mut self, database: &str) -> Result<Option<CellId>, Failure> {
        let (node, directory) = (self.route.node(), self.route.directory());
        self.route.authorize(self.options.deadline).await?;
        self.note_why(Why::UnknownDatabase);
        if node.is_replica() && self.request.suits_a_copy(self.options) {
            node.missed(database);
        }
        Ok(match directory.has_cells() {
            true => directory.cached(database),
            false => Some(CellId::HOME),
        })
    }

    /// Asks the home, and fails if there is no such database.
    async fn look_up(&mut self, deadline: Deadline) -> Result<CellId, Failure> {
        let directory = self.route.directory();
        let database = self.route.database.unwrap_or_default();
        let cell = directory.locate(database, deadline).await?;
        cell.ok_or_else(|| self.missing())
    }

    fn missing(&self) -> Failure {
        let database = self.route.database.unwrap_or_default();
        self.route.directory().forget(database);
        match self.route.caller.may_name(&[database]) {
            true => no_database(database),
            false => self.route.caller.refuse_name(database),
        }
    }

    fn note_why(&mut self, why: Why) {
        if R::HAS_CONTRACT {
            trace::forwarded(*self.why.get_or_insert(why));
        }
    }

    /// Step 2.
    async fn try_in(
        &mut self,
        route: DatabaseRoute<'_>,
        tries_copy: bool,
    ) -> Result<Tried<R::Output>, Failure> {
        if (tries_copy || (route.far().is_none() && route.upstream().is_none()))
            && let Some(tried) = self.try_here().await?
        {
            return Ok(tried);
        }
        Box::pin(self.forward(route)).await
    }

    /// Returns `None` if the request must go to a leader.
    async fn try_here(&mut self) -> Result<Option<Tried<R::Output>>, Failure> {
        let node = self.route.node();
        let no_leader = |failure| Ok(Some(Tried::NoLeader(Err(failure))));
        let mut options = *self.options;
        options.is_searching = self.route.database.is_some();
        if self.doubt.is_some() {
            options.request = self.id;
        }
        if R::NEEDS_LEADER
            && let Err(failure) = node.ready()
        {
            return no_leader(failure);
        }
        for tries in 1..=TRIES_HERE_MAX {
            self.route.caller.forget_rights();
            match self.request.run_here(&options).await {
                Ok(Attempt::Done(output)) => {
                    self.doubt.take_if(|_| R::ends_doubt(&output, self.options));
                    return Ok(Some(Tried::Done(output)));
                }
                Ok(Attempt::Forward(why)) => {
                    self.note_why(why);
                    return Ok(None);
                }
                Ok(Attempt::InCell(cell)) => return Ok(Some(Tried::Next(cell))),
                Ok(Attempt::UnknownDatabase) => {}
                Err(failure) if failure.kind == FailureKind::Unavailable => {
                    return no_leader(failure);
                }
                Err(failure)
                    if failure.kind == FailureKind::NoDatabase
                        && self.route.database.is_some()
                        && tries < TRIES_HERE_MAX => {}
                Err(failure) => return Err(failure),
            }
            self.route.caller.check_not_refused()?;
            if node.upstream().is_some() {
                self.note_why(Why::UnknownDatabase);
                return Ok(None);
            }
            match Box::pin(self.point_on()).await {
                Ok(None) => {}
                Err(failure) if failure.kind == FailureKind::Unavailable => {
                    return no_leader(failure);
                }
                pointer => return pointer,
            }
        }
        no_leader(unavailable(
            "the database is moving; nothing happened, try again",
        ))
    }

    /// Says what this leader knows of a database that it did not have. Returns `None` if it has it now.
    async fn point_on(&mut self) -> Result<Option<Tried<R::Output>>, Failure> {
        let (route, node) = (self.route, self.route.node());
        let database = route.database.unwrap_or_default();
        node.ready()?;
        let cell = node.locate(database, self.options.remaining()?).await;
        if route.held_in().is_some()
            || matches!(cell, Ok(Some(it)) if it == route.directory().own())
        {
            return Ok(None);
        }
        // The failure to locate a database names it too.
        route.authorize(self.options.deadline).await?;
        self.note_why(Why::UnknownDatabase);
        Ok(Some(cell?.map_or(Tried::Absent, Tried::Next)))
    }

    async fn forward(&mut self, route: DatabaseRoute<'_>) -> Result<Tried<R::Output>, Failure> {
        let (forwarder, options) = (route.forwarder, self.options);
        let cell = route.cell.unwrap_or(CellId::HOME);
        if self.request.needs_id() {
            self.id.get_or_insert_with(|| forwarder.new_request_id());
        }
        let waited = self.begun.elapsed();
        let outgoing = self.request.outgoing(self.id, options);
        let retry = self.doubt.as_ref().map(|doubt| doubt.silent.as_deref());
        let sent = forwarder.send_to_cell(route, &outgoing, options, retry);
        Ok(match sent.await? {
            Sent::Answered(mut response) => {
                self.doubt.take_if(|_| ends_doubt(&response, options));
                if let Some(database) = route.database {
                    route.directory().remember(database, cell, None);
                }
                if let Some(why) = self.why {
                    envelope::note_forwarded(&mut response, why, waited);
                }
                Tried::Done(self.request.forwarded(response))
            }
            Sent::Pointer(next) => next.map_or(Tried::Absent, Tried::Next),
            Sent::NotRun(outcome) => Tried::NoLeader(outcome),
            Sent::InDoubt(doubt) if self.doubt.is_none() && outgoing.id.is_some() => {
                self.doubt = Some(doubt);
                Tried::Next(cell)
            }
            Sent::InDoubt(doubt) => Tried::Done(self.request.forwarded(doubt.outcome?)),
        })
    }
}

/// Returns the leader's URL as other nodes know it. The node's upstream may be one that only this node can use.
async fn advertised_leader(node: &dyn Node) -> Option<String> {
    node.upstream()?;
    node.summary().await.primary_url
}
