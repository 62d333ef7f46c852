//! One iteration of the router's retry loop, in a cluster of one cell.
//!
//! 1. Try the request here, unless only the leader can run it and another node leads. An answer ends the request.
//! 2. If this node does not know the database, a leader elsewhere may: go to step 4. If there is none and this node is
//!    not ready, wait and start over.
//! 3. If this node did nothing because it has lost the lead, wait and start over. If the database is gone and another one has its
//!    name, start over once. Any other failure ends the request.
//! 4. Forward the request to the leader.
//! 5. If the request certainly did not run there, wait and start over: this node may win the election.
//! 6. Otherwise return the other node's answer, or the failure. An unknown outcome stays unknown.
//!
//! Some requests start over in one more case ([`ExtraRetry`]). Unlike with several cells, a forwarded request is never redirected,
//! and the forwarder itself retries a request that may have run.

use tidemark_protocol::{Failure, FailureKind, Why};

use super::{Search, TryOutcome};
use crate::forwarder::{Forwarded, is_outage};
use crate::{Attempt, DatabaseRoute, ExtraRetry, Routable, trace};

impl<R: Routable> Search<'_, R> {
    pub(super) async fn try_one_cell(
        &mut self,
        route: DatabaseRoute<'_>,
    ) -> Result<TryOutcome<R::Output>, Failure> {
        let (node, directory) = (route.node(), route.directory());
        // The cluster has got its second cell since the request came, and the database may have moved there.
        if self.first.is_none() && directory.is_needed() {
            let searched = Box::pin(self.route.run(self.request, &self.options));
            return searched.await.map(TryOutcome::Done);
        }
        let retry = self.request.extra_retry();
        if self.first.is_some() || !(R::NEEDS_LEADER && route.upstream().is_some()) {
            let why = match self.attempt().await {
                Ok(Attempt::Done(output)) => return Ok(TryOutcome::Done(output)),
                Ok(Attempt::Forward(why)) => why,
                Ok(Attempt::InCell(_)) => return Ok(TryOutcome::Again),
                Ok(Attempt::UnknownDatabase)
                | Err(Failure {
                    kind: FailureKind::NoDatabase,
                    ..
                }) if directory.is_needed() => return Ok(TryOutcome::Again),
                // An election has ended during the try. As a follower this node is ready, but may not know the database yet.
                Err(failure)
                    if failure.kind == FailureKind::NoDatabase
                        && R::NEEDS_LEADER
                        && route.upstream().is_some() =>
                {
                    return Ok(TryOutcome::Again);
                }
                // The name was looked up in an old catalogue, by a voter that has since been elected and has caught up.
                Err(failure)
                    if failure.kind == FailureKind::NoDatabase
                        && !self.has_followed_name
                        && route
                            .database
                            .is_some_and(|it| route.caller.is_name_reassigned(it)) =>
                {
                    self.has_followed_name = true;
                    return Ok(TryOutcome::Again);
                }
                // A database that was created a moment ago may not have reached this node.
                Ok(Attempt::UnknownDatabase) if route.upstream().is_some() => Why::UnknownDatabase,
                Ok(Attempt::UnknownDatabase) => {
                    let database = route.database.unwrap_or_default();
                    return match node.ready() {
                        Err(not_ready) => Ok(TryOutcome::Failed(not_ready)),
                        Ok(()) => Err(route.caller.missing(database, &self.options)),
                    };
                }
                Err(failure) => {
                    let lost_lead =
                        failure.kind == FailureKind::Unavailable && !is_outage(&failure);
                    let may_wait =
                        !self.options.forwarded || retry == Some(ExtraRetry::EvenIfForwarded);
                    return match lost_lead && may_wait {
                        true => Ok(TryOutcome::Failed(failure)),
                        false => Err(failure),
                    };
                }
            };
            trace::forwarded(*self.why.get_or_insert(why));
        }
        let waited = self.prepare_to_forward();
        let outgoing = self.request.outgoing(self.id, &self.options);
        let forwarded = route
            .forwarder
            .forward(route, outgoing, &self.options)
            .await;
        match forwarded {
            Ok(Forwarded::NotRun(outcome)) => Ok(TryOutcome::NoLeader(outcome)),
            Ok(Forwarded::Answered(response)) => Ok(self.finish_with(response, waited)),
            Err(failure) if retry == Some(ExtraRetry::AnyForwardingFailure) => {
                Ok(TryOutcome::Failed(failure))
            }
            Err(failure)
                if retry == Some(ExtraRetry::HereIfElected)
                    && failure.kind == FailureKind::Unknown
                    && route.upstream().is_none()
                    && node.ready().is_ok()
                    && self.options.request != self.id =>
            {
                self.options.request = self.id;
                Ok(TryOutcome::Again)
            }
            Err(failure) => Err(failure),
        }
    }
}
