//! Polls the other cells for [`Evidence`] that this cell was removed or replaced, or has stale data.
//!
//! The first round queries all cells. Later rounds query only the home cell and the cells that have not responded yet. Voters of the
//! home cell, and voters that cannot reach it, keep querying all cells.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tidemark_directory::VoterError;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Epoch, Failure};
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::evidence::{COLLECTED_PATH, EVIDENCE_PATH, Evidence, Inquiry};
use crate::waits::{PAUSE_MAX, ROUND_TIMEOUT};

/// How long to wait for a cell's last known leader before trying its other voters.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The time between retries at a voter that is not the leader.
const ELECTION_PAUSE: Duration = Duration::from_millis(100);

impl Cluster {
    /// Polls the other cells for evidence, for ever.
    pub(super) async fn poll_cells(&self) {
        // The URL of the voter that last answered as the leader of each cell.
        let mut leaders: BTreeMap<CellId, String> = BTreeMap::new();
        let mut asks_all = true;
        loop {
            let cells = self.directory.cells();
            let living = cells.iter().flat_map(|cells| cells.living());
            let others = living.map(|it| it.id).filter(|cell| *cell != self.own());
            let asked: Vec<_> = others
                .filter(|cell| asks_all || *cell == CellId::HOME || !leaders.contains_key(cell))
                .collect();
            let ask =
                |cell: &CellId| timeout(ROUND_TIMEOUT, self.ask_cell(*cell, leaders.get(cell)));
            let found = join_all(asked.iter().map(ask)).await;
            if !asked.is_empty() && !found.iter().any(|it| matches!(it, Ok(Some(_)))) {
                let own = self.directory.urls(self.own());
                join_all(own.iter().map(|url| self.ask_own_voter(url))).await;
            }
            asks_all = true;
            for (cell, leader) in asked.into_iter().zip(found) {
                if let Ok(Some(url)) = leader {
                    asks_all &= cell != CellId::HOME;
                    leaders.insert(cell, url);
                }
            }
            self.collected
                .send_if_modified(|it| !std::mem::replace(&mut it.is_first_round_over, true));
            sleep(PAUSE_MAX).await;
        }
    }

    /// Retries until the leader of a cell has answered, and returns its URL. Returns `None` if all its voters fail.
    async fn ask_cell(&self, cell: CellId, last_leader: Option<&String>) -> Option<String> {
        let wants_arrivals = last_leader.is_none();
        if let Some(url) = last_leader {
            let asked = self.ask_voter(cell, url, wants_arrivals);
            if matches!(timeout(LEADER_TIMEOUT, asked).await, Ok(Ok(()))) {
                return Some(url.clone());
            }
        }
        let until_it_leads = |url: String| async move {
            loop {
                match self.ask_voter(cell, &url, wants_arrivals).await {
                    Ok(()) => return Some(url),
                    Err(VoterError::NotLeader) => sleep(ELECTION_PAUSE).await,
                    Err(VoterError::UnknownRoute | VoterError::Failed(_)) => return None,
                }
            }
        };
        let urls = self.directory.urls(cell).into_iter();
        let mut voters: FuturesUnordered<_> = urls.map(until_it_leads).collect();
        loop {
            if let Some(url) = voters.next().await? {
                return Some(url);
            }
        }
    }

    /// Merges the evidence that another voter of this cell has collected. The next round retries if this fails.
    async fn ask_own_voter(&self, url: &str) -> Result<(), VoterError> {
        let (own, inquiry) = (self.own(), self.inquiry(Epoch::FIRST, false)?);
        let asked =
            self.directory
                .call_voter(own, url, COLLECTED_PATH, Some(&inquiry), LEADER_TIMEOUT);
        let collected: Vec<Evidence> = asked.await?;
        for evidence in collected {
            self.collected
                .send_if_modified(|answers| answers.add(evidence));
        }
        Ok(())
    }

    fn inquiry(&self, asked_epoch: Epoch, wants_arrivals: bool) -> Result<Inquiry, Failure> {
        Ok(Inquiry {
            cluster: self.catalogue()?.cluster(),
            cell: self.own(),
            asked_epoch,
            wants_arrivals,
        })
    }

    /// Requests and merges the evidence of one voter of another cell. Succeeds only if that voter is the leader.
    async fn ask_voter(
        &self,
        cell: CellId,
        url: &str,
        wants_arrivals: bool,
    ) -> Result<(), VoterError> {
        // A deliberate bug, which the simulation must find: a voter asks no other cell.
        fail::fail_point!("sabotage::old_voters", |_| Ok(()));
        let seen = self.seen.lock().get(&cell).map(|it| it.epoch);
        let rejoined = self.later_epoch(cell, Epoch::FIRST).await?;
        let inquiry = self.inquiry(seen.max(rejoined).unwrap_or(Epoch::FIRST), wants_arrivals)?;
        let asked =
            self.directory
                .call_voter(cell, url, EVIDENCE_PATH, Some(&inquiry), ROUND_TIMEOUT);
        let evidence: Evidence = asked.await?;
        if evidence.from != cell || rejoined > Some(evidence.catalogue.epoch) {
            let text = format!("{url} is no longer a voter of cell {cell}");
            return Err(crate::failures::unavailable(text).into());
        }
        let (leads, position) = (evidence.leads, evidence.catalogue);
        self.collected
            .send_if_modified(|answers| answers.add(evidence));
        self.remember_seen(cell, position);
        leads.then_some(()).ok_or(VoterError::NotLeader)
    }
}
