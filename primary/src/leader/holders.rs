//! Makes answers wait for the replicas that read a `global` database under a lease.
//!
//! Every answer of a database's writer passes [`Leader::await_holders`] on its way out ([`super::exit`]).
//! `docs/internals/decisions/0015-read-leases.md` has the rules.

use std::time::Duration;

use tidemark_catalogue::statement;
use tidemark_host::Deadline;
use tidemark_protocol::lease::LeaseNote;
use tidemark_protocol::{Call, Failure, FailureKind, LocalId, Position, Reads};
use tidemark_replication::Revocation;
use tokio::time::{Instant, sleep};

use super::{Leader, LeaderResources};
use crate::failures::unknown;
use crate::sabotage;

const RETRY_DELAY: Duration = Duration::from_millis(500);

impl LeaderResources {
    /// Finds out how the changes have ended whose revocations are in doubt, so that replicas get their leases again. Never returns.
    pub(crate) async fn end_lease_doubts(&self) {
        let mut serving = self.tracker.serving.subscribe();
        loop {
            let count = self.shipper.leases.doubts().await;
            drop(serving.wait_for(Option::is_some).await);
            // The writer answers only when all that it has run before is committed. A write that it has not begun is withdrawn.
            if let Some(leader) = self.leader()
                && leader
                    .write_catalogue(vec![statement("SELECT 1", [])], None)
                    .await
                    .is_ok()
                && self.catalogue.refresh().await.is_ok()
            {
                self.shipper.leases.end_doubts(count);
            } else {
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

impl Leader<'_> {
    /// Waits until no read can miss the state that an answer is based on. Without a position, that is the newest committed state.
    pub(super) async fn await_holders(
        &self,
        database: LocalId,
        position: Option<Position>,
        call: &Call,
    ) -> Result<Option<LeaseNote>, Failure> {
        // The state may be the commit of a later leader, whose holders this node does not know.
        if !self.consensus.fence().holds(self.term) && self.is_global(database) {
            return Err(unknown(call.request, "this node lost its lead"));
        }
        let leases = &self.shipper.leases;
        if !leases.is_used() || sabotage::answers_before_holders() {
            return Ok(None);
        }
        let wait = match position {
            Some(_) => leases.announce(database, position, call.ticket),
            // The answer has no bookmark, so the forwarding replica must confirm too.
            None => leases.announce(database, self.databases.newest_committed(database), None),
        };
        let Some(wait) = wait else { return Ok(None) };
        let waited = Box::pin(Deadline::of(call).timeout(wait.finish())).await;
        waited.map_err(|_| unknown(call.request, "the wait for read leases passed the deadline"))
    }

    fn is_global(&self, database: LocalId) -> bool {
        let catalogue = self.catalogue.get();
        catalogue.and_then(|it| it.owned(database)?.attributes.reads) == Some(Reads::Global)
    }

    /// Starts the wait for the leases of earlier leaders. The catalogue must have all that they committed.
    pub(super) fn inherit_leases(&self, elected: Instant) {
        let catalogue = self.catalogue.get();
        let catalogue = catalogue.filter(|_| !sabotage::ignores_earlier_leases());
        let entries = catalogue.iter().flat_map(|it| it.entries());
        let global = entries.filter(|it| it.attributes.reads == Some(Reads::Global));
        self.shipper
            .leases
            .begin_term(self.term, elected, global.map(|it| it.id).collect());
    }

    /// Awaits a write to the catalogue, and then reads the catalogue. After an unknown outcome, the revocation lasts until that is known.
    pub(super) async fn change_catalogue<T>(
        &self,
        revocation: Option<Revocation>,
        write: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        if let Some(revocation) = &revocation {
            revocation.set_in_doubt(true);
        }
        let written = write.await;
        if written.is_ok() {
            self.catalogue.refresh_after_write().await?;
        }
        if let Some(revocation) = &revocation {
            revocation.set_in_doubt(
                written
                    .as_ref()
                    .is_err_and(|it| it.kind == FailureKind::Unknown),
            );
        }
        written
    }
}

/// Whether a failure may depend on a database's content, or report an earlier commit.
pub(super) fn depends_on_content(failure: &Failure) -> bool {
    matches!(failure.kind, FailureKind::Sql | FailureKind::BadRequest)
}

#[cfg(test)]
mod tests;
