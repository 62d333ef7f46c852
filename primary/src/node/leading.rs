//! Requests on the node that leads.

use std::sync::Arc;
use std::time::Duration;

use tidemark_consensus::ConfirmError;
use tidemark_host::Deadline;
use tidemark_protocol::catalogue::lost_bookmark;
use tidemark_protocol::node::Answer;
use tidemark_protocol::{
    Bookmark, Catalogue, Delivered, Execute, Failure, FailureKind, Freshness, Position,
    ReadContract, Right, Rules, Seq, Term,
};
use tidemark_replication::Shipper;
use tidemark_replication::read::{Comparison, compare};
use tidemark_replication::stream::Lineage;
use tokio::time::{Instant, timeout_at};

use super::reading::{Read, read_outcome};
use super::unfilled::{is_empty, is_unfilled};
use crate::cell::Primary;
use crate::failures::{deadline, no_database, not_leading, shut_down};
use crate::pipeline::{Line, Written};

/// A request, and what was found out about it.
struct Task {
    request: Execute,
    /// Whether it is known to be nothing for the readers.
    to_writer: bool,
    /// Whether the database was a branch without its content when the request came.
    unfilled: bool,
    /// What its bookmark names.
    seen: Seq,
    term: Term,
    expires: Instant,
}

impl Primary {
    /// Runs a request as the leader of `term`, until `expires`. `None`: this node may lead no more, and nothing
    /// happened.
    pub(super) async fn lead(
        &self,
        request: Execute,
        term: Term,
        expires: Instant,
    ) -> Result<Option<Answer>, Failure> {
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        if catalogue.get(request.database).is_none() {
            return Err(no_database(&request.database.to_string()));
        }
        let line = self.line(request.database).await?;
        let unfilled = is_unfilled(&catalogue, &line);
        if unfilled {
            match Box::pin(self.readable(&line, expires)).await {
                Err(_) if !self.serves() => return Ok(None),
                readable => readable?,
            }
        }
        let until = Deadline {
            expires,
            limit: request.deadline,
        };
        let seen = self.seen(&catalogue, &line, request.read, term, until);
        let Some(seen) = seen.await? else {
            return Ok(None);
        };
        // A write finds out by itself: without a quorum it does not commit. Unless it writes nothing.
        let mut delivered = Delivered::default();
        let to_writer = goes_to_writer(&line, &request);
        if !to_writer {
            match self.may_answer(&line, &request, term, expires).await {
                Some(met) => delivered = met,
                None => return Ok(None),
            }
        }
        let task = Task {
            request,
            to_writer,
            unfilled,
            seen,
            term,
            expires,
        };
        let Some(written) = self.run(&line, task).await? else {
            return Ok(None);
        };
        if written.wrote || written.repeated {
            delivered.staleness = None;
        }
        let bookmark = Bookmark::issue(catalogue.bookmark_key(), line.id(), written.position);
        Ok(Some(Answer {
            results: written.rendered.results,
            bookmark,
            repeated: written.repeated,
            tally: written.rendered.tally,
            connection: written.rendered.connection,
            delivered,
        }))
    }

    /// As [`check_bookmark`], but calls a bookmark lost only with everything applied that was committed. `None`: this node
    /// may lead no more.
    pub(super) async fn seen(
        &self,
        catalogue: &Catalogue,
        line: &Line,
        read: ReadContract,
        term: Term,
        until: Deadline,
    ) -> Result<Option<Seq>, Failure> {
        match check_bookmark(&self.shipper, catalogue, line, read, until).await {
            // It may be of a follower that applied the log sooner, or of a new leader that this one has not heard of.
            Err(failure) if failure.kind == FailureKind::LostBookmark => {
                if !in_time(self.leads(term, until.expires).await, until)? {
                    return Ok(None);
                }
                let again = Box::pin(check_bookmark(&self.shipper, catalogue, line, read, until));
                again.await.map(Some)
            }
            seen => seen.map(Some),
        }
    }

    /// Whether another voter could have been elected without this one.
    pub(super) fn has_peers(&self) -> bool {
        self.consensus.has_other_voters()
    }

    /// What a read gets that this node, which serves under `term`, answers as the leader. `None`: it may not.
    async fn may_answer(
        &self,
        line: &Line,
        request: &Execute,
        term: Term,
        expires: Instant,
    ) -> Option<Delivered> {
        let first_primary = request.read == ReadContract::FirstPrimary;
        let bounded = request.freshness != Freshness::Any;
        let plain = request.read == ReadContract::Primary;
        let (leads, proved) = if first_primary || request.freshness == Freshness::Linearizable {
            (self.leads(term, expires).await, true)
        } else if !self.has_peers() {
            (true, true)
        } else if plain || bounded {
            (self.leads_by_lease(term, expires).await, true)
        } else {
            (true, false)
        };
        if !leads {
            return None;
        }
        // A replica may have shown what the readers here do not see yet.
        let (sees_all, waited) = if first_primary || bounded {
            let begun = Instant::now();
            let caught_up = timeout_at(expires, line.caught_up()).await;
            caught_up.ok()?;
            (true, begun.elapsed())
        } else {
            (line.is_caught_up(), Duration::ZERO)
        };
        Some(Delivered {
            waited,
            staleness: (proved && sees_all).then_some(Duration::ZERO),
            forwarded: None,
        })
    }

    /// Whether this node certainly still leads: nothing newer can have been acknowledged elsewhere.
    pub(super) async fn leads(&self, term: Term, expires: Instant) -> bool {
        let confirmed = Box::pin(self.consensus.confirm(left_until(expires))).await;
        self.still_leads(term, confirmed)
    }

    /// The same for a request that may have little time left.
    pub(super) async fn leads_in_time(&self, term: Term, until: Deadline) -> Result<bool, Failure> {
        let leads = !self.has_peers() || self.leads(term, until.expires).await;
        in_time(leads, until)
    }

    /// The same by the lease, without asking anybody.
    pub(super) async fn leads_by_lease(&self, term: Term, expires: Instant) -> bool {
        let confirmed = self.consensus.confirm_by_lease(left_until(expires));
        let confirmed = Box::pin(confirmed).await;
        self.still_leads(term, confirmed)
    }

    fn still_leads(&self, term: Term, confirmed: Result<(), ConfirmError>) -> bool {
        if let Err(error) = confirmed {
            tracing::debug!(%error, "leadership is not confirmed");
            return false;
        }
        // Deposed and elected again, it has yet to wait for its writers.
        self.consensus.fence().holds(term)
    }

    /// Reads where the readers are; writes where the writer is. SQLite says which it is. `None`: it wrote
    /// nothing, and this node may lead no more.
    async fn run(&self, line: &Arc<Line>, task: Task) -> Result<Option<Written>, Failure> {
        let Task {
            mut request,
            to_writer,
            unfilled,
            seen,
            term,
            expires,
        } = task;
        if !to_writer {
            let readers = self.readers(&self.context.served_by);
            let read = readers.run(line.database(), &mut request, expires.into_std());
            let read = read.await;
            match read_outcome(read.ok_or_else(shut_down)?, request.time_max()) {
                Ok(Read::Done(rendered, position)) => {
                    return Ok(Some(Written {
                        rendered,
                        position,
                        wrote: false,
                        repeated: false,
                    }));
                }
                Ok(Read::Writes) => line.note_write(&request.statements),
                // Nothing was committed in it yet, so this is no retry. Or its pages were withdrawn during the read.
                Err(failure) if unfilled && is_empty(line) => {
                    return Err(match line.database().shown() {
                        Some(_) => failure,
                        None => Failure::unfilled(line.id()),
                    });
                }
                // Perhaps the retry of a write that committed, such as `CREATE TABLE`: its writer knows.
                Err(failure)
                    if failure.kind == FailureKind::Sql
                        && request.request.is_some()
                        && request.rights.has(Right::Write) => {}
                Err(failure) => return Err(failure),
            }
        }
        if unfilled {
            match Box::pin(self.filled(line, expires)).await {
                Err(_) if !self.serves() => return Ok(None),
                filled => filled?,
            }
        }
        let limit = request.deadline;
        let written = Box::pin(line.write(request, seen, term, expires)).await?;
        if !written.wrote
            && !self
                .leads_in_time(term, Deadline { expires, limit })
                .await?
        {
            return Ok(None);
        }
        Ok(Some(written))
    }
}

/// A request's deadline is no sign that another node leads.
fn in_time(leads: bool, until: Deadline) -> Result<bool, Failure> {
    if !leads && Instant::now() >= until.expires {
        return Err(deadline(until.limit));
    }
    Ok(leads)
}

fn left_until(expires: Instant) -> Duration {
    expires.saturating_duration_since(Instant::now())
}

/// Whether not to try the readers: SQLite said before that it writes, or it is a file, which they do not take.
fn goes_to_writer(line: &Line, request: &Execute) -> bool {
    request.rules == Rules::Script || line.known_to_write(&request.statements)
}

/// What a bookmark asks of the primary: nothing, for it has everything; but it must be one of this
/// history. Gives the sequence number it names, which the next write must exceed (Lamport's rule).
async fn check_bookmark(
    shipper: &Shipper,
    catalogue: &Catalogue,
    line: &Line,
    read: ReadContract,
    Deadline { expires, limit }: Deadline,
) -> Result<Seq, Failure> {
    let ReadContract::Bookmark(bookmark) = read else {
        return Ok(Seq::ZERO);
    };
    let wanted = bookmark
        .verify(catalogue.bookmark_key(), line.id())
        .map_err(|error| Failure::new(FailureKind::BadBookmark, error.to_string()))?;
    if let Some(question) = catalogue.check_kept(line.id(), wanted)? {
        // Where the history has a gap nothing can be known, and most such bookmarks are sound.
        let found = Box::pin(timeout_at(expires, shipper.ancestry(question))).await;
        if found.map_err(|_| deadline(limit))? == Lineage::Lacks {
            return Err(lost_bookmark(wanted, question.end));
        }
    }
    let behind = |current: Option<Position>| current.is_some_and(|at| !at.reached(&wanted));
    if behind(line.database().read_position()) {
        // A replica may have a committed transaction before the readers here do, and hand out its
        // bookmark. Its writer here has been told all the same.
        timeout_at(expires, line.drained())
            .await
            .map_err(|_| deadline(limit))?;
    }
    let Some(current) = line.database().read_position() else {
        return Ok(wanted.seq);
    };
    if compare(current, wanted) != Comparison::Reached {
        return Err(Failure::new(
            FailureKind::LostBookmark,
            format!(
                "bookmark names position {wanted}, which the history of this database does not \
                 contain: it is at {current}; begin a new session"
            ),
        ));
    }
    Ok(wanted.seq)
}
