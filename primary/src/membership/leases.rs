//! Spares the next leader the wait for this one's read leases: rule 5 of `docs/internals/decisions/0015-read-leases.md`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tidemark_host::poll_until;
use tidemark_protocol::{Reads, Term};
use tidemark_replication::Revocation;
use tidemark_replication::stream::lease::HONOURED_FOR;
use tokio::time::{sleep, timeout};

use super::Membership;

pub(super) const LEASES_ENDED_PATH: &str = "/tidemark/v1/cell/leases-ended";
/// How long a handover waits for the holders. One that is farther away takes no lease.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(1250);
/// How long a former leader looks for its successor, and waits for the end of its leases.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const ASK_EVERY: Duration = Duration::from_millis(50);

/// No replica reads under a lease of this term or an earlier one.
#[derive(Serialize, Deserialize)]
pub(super) struct LeasesEnded {
    pub(super) term: Term,
}

impl Membership {
    /// Takes all leases back before a handover. Writes go on meanwhile. Keep the result until the handover has ended.
    pub(super) async fn revoke_leases(&self) -> Revocation {
        let leases = &self.catalogue.shipper.leases;
        let revocation = leases.revoke_all();
        poll_until(RELEASE_TIMEOUT, || leases.have_ended()).await;
        revocation
    }

    /// Reports the end of its leases whenever this voter has stopped serving. Never returns.
    pub(crate) async fn report_after_each_term(self: Arc<Self>) {
        let mut serving = self.tracker.serving.subscribe();
        loop {
            let term = (serving.wait_for(Option::is_some).await).map_or(None, |it| *it);
            drop(serving.wait_for(|now| *now != term).await);
            self.report_end_of_leases(term, REPORT_TIMEOUT).await;
        }
    }

    /// Tells the leader of the next term once no lease of `term` is in use. If that fails, the next leader only waits for longer.
    pub(super) async fn report_end_of_leases(&self, term: Option<Term>, limit: Duration) {
        let has_global = self.catalogue.get().is_some_and(|catalogue| {
            (catalogue.entries()).any(|it| it.attributes.reads == Some(Reads::Global))
        });
        let Some(term) = term.filter(|_| has_global) else {
            return;
        };
        let report = async {
            // The successor comes first. Until there is one, this voter could restart and grant leases in the same term.
            let url = self.find_successor(term).await?;
            let leases = &self.catalogue.shipper.leases;
            (poll_until(HONOURED_FOR, || leases.have_ended()).await).then_some(())?;
            let ended = LeasesEnded { term };
            self.peers.report_end_of_leases(&url, &ended).await.ok()
        };
        let is_reported = matches!(timeout(limit, report).await, Ok(Some(())));
        tracing::debug!(%term, is_reported, "the read leases of a term have ended");
    }

    /// Waits for the leader of a later term, and returns its URL if it leads the very next. This node asks the others, because it
    /// may have resigned for the reason that none of them can connect to it.
    async fn find_successor(&self, term: Term) -> Option<String> {
        let members = self.consensus.members().members;
        let others = members.iter().filter(|it| it.node != self.config.node);
        let mut answers = FuturesUnordered::from_iter(others.map(|member| async move {
            let url = self.peers.url_of(member.node, &member.address);
            loop {
                if let Ok(Ok(Some(answer))) = self.peers.probe(url, false).await
                    && answer.incarnation == member.incarnation
                    && answer.leading
                    && answer.term > term
                {
                    return (answer.term.0 == term.0 + 1).then(|| url.to_owned());
                }
                sleep(ASK_EVERY).await;
            }
        }));
        answers.next().await?
    }
}
