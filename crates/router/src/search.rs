//! The retry loop for a request that was not completed locally. A [`LeaderSearch`] paces the waits for an election.
//!
//! The node that received the client's request searches for the database, with one request id and one deadline. A cluster of one
//! cell takes the same steps, but knows the cell without a lookup, and sends no redirect.
//!
//! 1. Take the database's cell from the local catalogue or copy, else from the cache, else from a lookup. Each may be stale.
//! 2. Try the local copy, and then that cell's leader.
//! 3. Follow redirects, the first few without a pause. A redirect is a 503 with a header: `tidemark-leader` names the cell's leader,
//!    and `tidemark-cell` names the other cell of a move, or is `unknown`.
//! 4. After `unknown`, query the home cell, which lists all databases. If that leads to no owning cell, the database does not exist.
//! 5. If the cell has no leader, or the redirects loop, wait. Query the home cell once a second, in case the database has moved.
//! 6. If the database does not exist, the request may be a retry, such as of its deletion. Get the stored response from the home cell.
//!
//! A request that may have run is *in doubt*. It is retried by these steps, so even a client that never retries survives the loss of
//! the leader. That is safe because the request table, which deduplicates retries, moves with its database.
//!
//! - Only a success settles the outcome. An error proves nothing about the first try, which may still be in flight.
//! - There is only one retry, so that a request which crashes its node does not crash all nodes.

use std::time::Duration;

use axum::http::HeaderValue;
use axum::http::header::{CONTENT_LENGTH, RETRY_AFTER};
use axum::response::Response;
use futures_util::future::BoxFuture;
use tidemark_directory::HOPS_UNPAUSED;
use tidemark_host::Deadline;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Failure, FailureKind, Node, RequestId, Why, headers};
use tokio::time::{Instant, sleep};

use super::forwarder::{InDoubt, SendOutcome, is_outage, mark_outage, unavailable};
use super::leader_search::LeaderSearch;
use super::{Attempt, DatabaseRoute, Routable};
use crate::http::options::RequestOptions;
use crate::http::{envelope, header, no_database};
use crate::trace;

/// The pause before following each redirect beyond the first few.
const HOP_PAUSE: Duration = Duration::from_millis(40);
/// Timeout for re-checking a database's cell at the home cell (step 5), which must not prolong an election wait much.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(1);
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The most local tries. A database may move here between a failed try and the lookup of its cell.
const TRIES_HERE_MAX: usize = 3;
/// A replayed SQL response shorter than this is a placeholder for an original that was too large to store.
const ANSWER_BYTES_MIN: u64 = 60;

/// The outcome of trying a request in one cell. Except with `Done`, the request had no effect.
enum TryOutcome<T> {
    Done(T),
    /// Retry in the given cell, which is the cell just tried if another of its voters leads.
    Next(CellId),
    /// The cell knows nothing of the database.
    Absent,
    /// The cell has no reachable leader. Holds the response to return if none is found in time.
    NoLeader(Result<Response, Failure>),
}

type Attempted<R> = Result<Attempt<<R as Routable>::Output>, Failure>;

/// One request's search for a node that runs it.
pub(crate) struct Search<'r, R: Routable> {
    route: DatabaseRoute<'r>,
    request: &'r mut R,
    options: RequestOptions,
    begun: Instant,
    /// The result of the first local try. The request may have run, so the loop must consume this before it retries.
    first: Option<Attempted<R>>,
    id: Option<RequestId>,
    why: Option<Why>,
    doubt: Option<InDoubt>,
}

impl<'r, R: Routable> Search<'r, R> {
    /// Starts the search. Boxed and not inlined, to keep the future and the stack frame of the caller's fast path small.
    #[inline(never)]
    pub(crate) fn boxed(
        route: DatabaseRoute<'r>,
        request: &'r mut R,
        options: RequestOptions,
        begun: Instant,
        first: Option<Attempted<R>>,
    ) -> BoxFuture<'r, Result<R::Output, Failure>> {
        let search = Self {
            route,
            request,
            options,
            begun,
            first,
            id: options.request,
            why: None,
            doubt: None,
        };
        Box::pin(search.run())
    }

    async fn run(mut self) -> Result<R::Output, Failure> {
        if self.options.forwarded {
            return self.run_forwarded().await;
        }
        let mut outcome = self.retry_loop().await;
        let may_be_a_retry = self.options.request.is_some() || self.doubt.is_some();
        if matches!(&outcome, Err(failure) if failure.kind == FailureKind::NoDatabase)
            && may_be_a_retry
            && self.route.is_searching()
            && self.request.replays_after_deletion()
        {
            outcome = Box::pin(self.answer_at_home()).await;
        }
        match self.doubt {
            Some(doubt) => doubt.outcome.map(|it| self.request.forwarded(it)),
            None => outcome,
        }
    }

    /// Runs a request that another node forwarded, or redirects it (step 3 in the module's documentation).
    async fn run_forwarded(&mut self) -> Result<R::Output, Failure> {
        let node = self.route.node();
        let tried = match self.route.remote_cell() {
            Some(cell) => Some(TryOutcome::Next(cell)),
            None if self.first.is_none() && node.upstream().is_some() => None,
            None => self.try_here().await?,
        };
        let (header, value) = match tried {
            Some(TryOutcome::Done(output)) => return Ok(output),
            Some(TryOutcome::NoLeader(outcome)) => {
                return outcome.map(|it| self.request.forwarded(it));
            }
            _ if !self.route.directory().is_needed() => {
                let text =
                    "the request was forwarded once already, and this node cannot serve it either";
                return Err(unavailable(text));
            }
            Some(TryOutcome::Next(cell)) => (headers::CELL, Some(cell.to_string())),
            Some(TryOutcome::Absent) => (headers::CELL, Some("unknown".to_owned())),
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

    async fn retry_loop(&mut self) -> Result<R::Output, Failure> {
        let (directory, deadline) = (self.route.directory(), self.options.deadline);
        let (is_searching, has_copy) = (self.options.is_searching, self.first.is_some());
        let held = is_searching.then(|| self.route.cell_if_held()).flatten();
        let hint = match held {
            Some(cell) => {
                // Authorize here: a rejection by the leader would reveal that the database exists.
                if R::NEEDS_LEADER {
                    self.route.authorize(deadline).await?;
                }
                Some(cell)
            }
            None if is_searching && !has_copy => Box::pin(self.hint()).await?,
            None => Some(self.route.cell.unwrap_or_else(|| directory.own())),
        };
        let mut cell = match hint {
            Some(cell) => cell,
            None => Box::pin(self.look_up(deadline)).await?,
        };
        let mut named_by_home = hint.is_none().then_some(cell);
        let mut recheck_at = self.begun;
        let (cell_of_copy, mut tries_copy) = (has_copy.then_some(cell), has_copy);
        let mut election = LeaderSearch::new(deadline);
        let mut hops = 0;
        loop {
            let route = self.route.in_cell(cell);
            let tried = self.try_in(route, std::mem::take(&mut tries_copy)).await?;
            let is_stuck = match tried {
                TryOutcome::NoLeader(_) => true,
                TryOutcome::Next(_) => hops >= HOPS_UNPAUSED,
                TryOutcome::Done(_) | TryOutcome::Absent => false,
            };
            let may_recheck = route.database.is_some() && directory.has_cells();
            if is_stuck && may_recheck && Instant::now() >= recheck_at {
                let soon = Deadline::after(RECHECK_TIMEOUT.min(deadline.remaining() / 2));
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
                TryOutcome::Done(output) => return Ok(output),
                TryOutcome::Next(next) => {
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
                TryOutcome::Absent if route.database.is_none() => {
                    return Err(unavailable(format!(
                        "cell {cell} was removed from the cluster"
                    )));
                }
                TryOutcome::Absent if named_by_home.is_some() => return Err(self.missing()),
                TryOutcome::Absent => {
                    cell = Box::pin(self.look_up(deadline)).await?;
                    named_by_home = Some(cell);
                }
                TryOutcome::NoLeader(outcome) => {
                    let has_wait = |it: &Response| it.headers().contains_key(RETRY_AFTER);
                    if outcome.as_ref().map_or_else(is_outage, has_wait)
                        || !election.wait(route).await
                    {
                        return outcome.map(|it| self.request.forwarded(it));
                    }
                    // The copy may have caught up meanwhile. But only a leader knows what has become of a request in doubt.
                    tries_copy = cell_of_copy == Some(cell) && self.doubt.is_none();
                }
            }
        }
    }

    /// Tries the request at the home cell, which stores responses to operations on deleted databases (step 6).
    async fn answer_at_home(&mut self) -> Result<R::Output, Failure> {
        let route = self.route.in_cell(CellId::HOME);
        let mut election = LeaderSearch::new(self.options.deadline);
        loop {
            match self.try_in(route, false).await? {
                TryOutcome::Done(output) => return Ok(output),
                TryOutcome::Next(CellId::HOME) | TryOutcome::NoLeader(_) => {
                    if !election.wait(route).await {
                        let text = "the home cell has no leader; nothing happened, try again";
                        return Err(unavailable(text));
                    }
                }
                TryOutcome::Next(_) | TryOutcome::Absent => return Err(self.missing()),
            }
        }
    }

    /// Authorizes the request, and returns the cached cell of a database that this node does not hold (step 1).
    async fn hint(&mut self) -> Result<Option<CellId>, Failure> {
        let database = self.route.database.unwrap_or_default();
        let (node, directory) = (self.route.node(), self.route.directory());
        self.route.authorize(self.options.deadline).await?;
        self.note_why(Why::UnknownDatabase);
        if node.is_replica() && self.request.replica_can_answer(&self.options) {
            node.missed(database);
        }
        Ok(match directory.has_cells() {
            true => directory.cached(database),
            false => Some(CellId::HOME),
        })
    }

    /// Looks up the database's cell at the home cell. Fails if the database does not exist.
    async fn look_up(&mut self, deadline: Deadline) -> Result<CellId, Failure> {
        let directory = self.route.directory();
        let database = self.route.database.unwrap_or_default();
        let cell = directory.locate(database, deadline).await?;
        cell.ok_or_else(|| self.missing())
    }

    fn missing(&self) -> Failure {
        let database = self.route.database.unwrap_or_default();
        self.route.directory().forget(database);
        match self.route.caller.may_access_named(&[database]) {
            true => no_database(database),
            false => self.route.caller.refuse_name(database),
        }
    }

    fn note_why(&mut self, why: Why) {
        if R::HAS_CONTRACT {
            trace::forwarded(*self.why.get_or_insert(why));
        }
    }

    /// Tries the request locally if possible, and then at the leader of the route's cell (step 2).
    async fn try_in(
        &mut self,
        route: DatabaseRoute<'_>,
        tries_copy: bool,
    ) -> Result<TryOutcome<R::Output>, Failure> {
        if (tries_copy || (route.remote_cell().is_none() && route.upstream().is_none()))
            && let Some(tried) = self.try_here().await?
        {
            return Ok(tried);
        }
        Box::pin(self.forward(route)).await
    }

    /// Returns the result of the first try if it is not yet consumed. Otherwise runs the request at this node.
    async fn run_here(&mut self) -> Attempted<R> {
        if let Some(first) = self.first.take() {
            return first;
        }
        let mut options = self.options;
        options.check_age()?;
        if self.doubt.is_some() {
            options.request = self.id;
        }
        // The cluster may have got its second cell since the request came.
        options.is_searching = self.route.is_searching();
        if options.is_searching {
            self.route.caller.clear_cached_rights();
        }
        self.request.run_here(&options).await
    }

    /// Whether to retry the request if its outcome at this node is unknown. The node that has forwarded a request does that itself.
    fn may_retry_unknown(&self) -> bool {
        self.options.request.is_some()
            && !self.options.forwarded
            && self.doubt.is_none()
            && self.request.is_sent_on_in_doubt()
    }

    /// Tries the request at this node. Returns `None` if it must be forwarded to a leader.
    async fn try_here(&mut self) -> Result<Option<TryOutcome<R::Output>>, Failure> {
        let node = self.route.node();
        let no_leader = |failure| Ok(Some(TryOutcome::NoLeader(Err(failure))));
        // A node without a leader cannot know whether the database has gone to another cell.
        if R::NEEDS_LEADER
            && self.route.directory().is_needed()
            && let Err(failure) = node.ready()
        {
            return no_leader(failure);
        }
        for tries in 1..=TRIES_HERE_MAX {
            let missing = match self.run_here().await {
                Ok(Attempt::Done(output)) => {
                    self.doubt
                        .take_if(|_| R::settles_outcome(&output, &self.options));
                    return Ok(Some(TryOutcome::Done(output)));
                }
                Ok(Attempt::Forward(why)) => {
                    self.note_why(why);
                    return Ok(None);
                }
                Ok(Attempt::InCell(cell)) => return Ok(Some(TryOutcome::Next(cell))),
                Ok(Attempt::UnknownDatabase) => None,
                Err(failure) if failure.kind == FailureKind::Unavailable => {
                    return no_leader(failure);
                }
                Err(failure)
                    if failure.kind == FailureKind::NoDatabase && tries < TRIES_HERE_MAX =>
                {
                    Some(failure)
                }
                Err(failure)
                    if failure.kind == FailureKind::Unknown && self.may_retry_unknown() =>
                {
                    let (outcome, silent) = (Err(failure), None);
                    self.doubt = Some(InDoubt { outcome, silent });
                    return no_leader(unavailable("the leader has changed"));
                }
                Err(failure) => return Err(failure),
            };
            self.route.caller.check_not_refused()?;
            // A database that was created a moment ago may not have reached this node.
            if node.upstream().is_some() {
                self.note_why(Why::UnknownDatabase);
                return Ok(None);
            }
            match Box::pin(self.redirect(missing, tries == 1)).await {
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

    /// Returns a redirect or `Absent` for a database that this leader lacked, or `None` if the database has since arrived. `missing`
    /// is the request's own failure, if it has one.
    async fn redirect(
        &mut self,
        missing: Option<Failure>,
        is_first_try: bool,
    ) -> Result<Option<TryOutcome<R::Output>>, Failure> {
        let (route, node) = (self.route, self.route.node());
        let database = route.database.unwrap_or_default();
        if !route.is_searching() {
            return match missing {
                // The name was looked up in an old catalogue, by a voter that has since been elected and has caught up.
                Some(_) if is_first_try && route.caller.is_name_reassigned(database) => Ok(None),
                Some(failure) => Err(failure),
                None => Err(route.caller.missing(database, &self.options)),
            };
        }
        node.ready()?;
        let cell = node.locate(database, self.options.remaining()?).await;
        if route.cell_if_held().is_some()
            || matches!(cell, Ok(Some(it)) if it == route.directory().own())
        {
            return Ok(None);
        }
        // Authorize before checking `cell`: even a lookup error would reveal the database.
        route.authorize(self.options.deadline).await?;
        self.note_why(Why::UnknownDatabase);
        Ok(Some(cell?.map_or(TryOutcome::Absent, TryOutcome::Next)))
    }

    async fn forward(
        &mut self,
        route: DatabaseRoute<'_>,
    ) -> Result<TryOutcome<R::Output>, Failure> {
        let (forwarder, options) = (route.forwarder, self.options);
        let cell = route.cell.unwrap_or(CellId::HOME);
        assert!(self.first.is_none(), "the first try may have run");
        if self.request.needs_id() {
            self.id.get_or_insert_with(|| forwarder.new_request_id());
        }
        let waited = self.begun.elapsed();
        let outgoing = self.request.outgoing(self.id, &options);
        let retry = self.doubt.as_ref().map(|doubt| doubt.silent.as_deref());
        let sent = forwarder.send_to_cell(route, &outgoing, &options, retry);
        Ok(match sent.await? {
            SendOutcome::Answered(mut response) => {
                self.doubt.take_if(|_| settles_outcome(&response, &options));
                if let Some(database) = route.database.filter(|_| route.is_searching()) {
                    // In a cluster of one cell, the leader returns "no such database" instead of a redirect.
                    let failure = header::text(response.headers(), headers::FAILURE);
                    match failure == Some(FailureKind::NoDatabase.name()) {
                        true => route.directory().forget(database),
                        false => route.directory().remember(database, cell, None),
                    }
                }
                if let Some(why) = self.why {
                    envelope::note_forwarded(&mut response, why, waited);
                }
                TryOutcome::Done(self.request.forwarded(response))
            }
            SendOutcome::Redirect(next) => next.map_or(TryOutcome::Absent, TryOutcome::Next),
            SendOutcome::NotRun(outcome) => TryOutcome::NoLeader(mark_outage(outcome, route)),
            SendOutcome::InDoubt(doubt) if self.doubt.is_none() && outgoing.id.is_some() => {
                self.doubt = Some(doubt);
                TryOutcome::Next(cell)
            }
            SendOutcome::InDoubt(doubt) => TryOutcome::Done(self.request.forwarded(doubt.outcome?)),
        })
    }
}

/// Whether the response to a retry can replace the lost response to a request in doubt.
fn settles_outcome(answer: &Response, options: &RequestOptions) -> bool {
    let head = answer.headers();
    let length = header::parsed::<u64>(head, CONTENT_LENGTH);
    let is_short = length.is_some_and(|bytes| bytes < ANSWER_BYTES_MIN);
    // A client that sent its own id expects that a replayed response may lack its rows. Other clients do not.
    let is_forgotten =
        head.contains_key(headers::REPEATED) && is_short && options.request.is_none();
    answer.status().is_success() && !is_forgotten
}

/// Returns the leader's URL as other nodes know it. The node's upstream may be one that only this node can use.
async fn advertised_leader(node: &dyn Node) -> Option<String> {
    node.upstream()?;
    node.summary().await.primary_url
}
