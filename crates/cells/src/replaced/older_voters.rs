//! Gets [`Evidence`] from a voter that runs 0.2.0, which lacks the evidence route. All requests here are read-only.

use serde::Deserialize;
use serde::de::IgnoredAny;
use tidemark_directory::{ClusterSettings, SETTINGS_PATH, VoterError};
use tidemark_protocol::placement::{CellEntry, CellId, CellState};
use tidemark_protocol::{Epoch, LocalId, Position, failure_texts};

use crate::cluster::Cluster;
use crate::evidence::{ARRIVALS_MAX, Arrival, Evidence, Inquiry};
use crate::failures::unavailable;
use crate::home_requests::{HOME_PATH, HomeRequest, Message};
use crate::steps::{STEP_PATH, Step};
use crate::waits::ROUND_TIMEOUT;

/// The part of the answer to [`Step::Stays`] that describes a move.
#[derive(Deserialize)]
struct Stay {
    moves: u32,
    from: Option<Source>,
}

#[derive(Deserialize)]
struct Source {
    cell: CellId,
    local: LocalId,
    at: Option<Position>,
}

impl Cluster {
    pub(super) async fn ask_older_voter(
        &self,
        cell: CellId,
        url: &str,
        inquiry: &Inquiry,
    ) -> Result<Evidence, VoterError> {
        let settings = self.fetch_settings(cell, url).await?;
        let listed = settings.cells.as_ref();
        let listed = listed.and_then(|cells| cells.all.get(&inquiry.cell));
        let is_removed = listed.is_some_and(|it| it.state == CellState::Removed);
        let (mut epoch, mut arrivals) = (None, Vec::new());
        if cell == CellId::HOME && !is_removed {
            epoch = self.ask_older_home(url, inquiry).await?;
        } else if let Some(listed) = listed {
            epoch = self.epoch_of_other_voters(listed).await;
        }
        if inquiry.wants_arrivals {
            arrivals = self.fetch_arrivals(cell, url, inquiry).await?;
        }
        Ok(Evidence {
            from: cell,
            catalogue: settings.position,
            leads: true,
            epoch,
            is_removed,
            seen: None,
            arrivals,
        })
    }

    /// Fetches the cluster settings from `url`. Fails unless it is the serving leader of `cell` in this cluster.
    async fn fetch_settings(&self, cell: CellId, url: &str) -> Result<ClusterSettings, VoterError> {
        let asked = self
            .directory
            .call_voter(cell, url, SETTINGS_PATH, None::<&()>, ROUND_TIMEOUT);
        let settings: ClusterSettings = asked.await?;
        let is_ours = settings.bookmark_key == *self.catalogue()?.bookmark_key();
        if is_ours && settings.cells.as_ref().is_some_and(|it| it.own == cell) {
            return Ok(settings);
        }
        Err(unavailable(format!("{url} is not a voter of cell {cell}")).into())
    }

    /// Asks a 0.2.0 home cell whether this cell was replaced. If so, returns the lowest epoch that the successor can have.
    async fn ask_older_home(
        &self,
        url: &str,
        inquiry: &Inquiry,
    ) -> Result<Option<Epoch>, VoterError> {
        let message = Message {
            cluster: inquiry.cluster,
            cell: inquiry.cell,
            epoch: self.position()?.epoch,
            catalogue: None,
            question: HomeRequest::Rival {
                name: String::new(),
                request: None,
            },
        };
        let asked =
            self.directory
                .call_voter(CellId::HOME, url, HOME_PATH, Some(&message), ROUND_TIMEOUT);
        match asked.await {
            Ok(IgnoredAny) => Ok(None),
            // A home of 0.2.0 refuses every request from an epoch before the cell's last rejoin.
            Err(VoterError::Failed(failure)) if failure_texts::is_replaced(&failure) => {
                Ok(Some(Epoch(message.epoch.0.saturating_add(1))))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the epoch of any voter that another cell lists for this cell, but that is not a member here.
    async fn epoch_of_other_voters(&self, listed: &CellEntry) -> Option<Epoch> {
        let members = self.cell.voters().unwrap_or_default();
        for voter in &listed.voters {
            if members.iter().all(|member| member.node != voter.node)
                && let Ok(settings) = self.fetch_settings(listed.id, &voter.url).await
            {
                return Some(settings.position.epoch);
            }
        }
        None
    }

    /// Asks which databases of this cell have arrived in another.
    async fn fetch_arrivals(
        &self,
        cell: CellId,
        url: &str,
        inquiry: &Inquiry,
    ) -> Result<Vec<Arrival>, VoterError> {
        let uuids = {
            let catalogue = self.catalogue()?;
            let owned = catalogue.finished().take(ARRIVALS_MAX);
            owned.map(|entry| entry.uuid).collect()
        };
        let message = (inquiry.cluster, Step::Stays(uuids));
        let asked = self
            .directory
            .call_voter(cell, url, STEP_PATH, Some(&message), ROUND_TIMEOUT);
        let stays: Vec<Stay> = asked.await?;
        let arrival = |Stay { moves, from }| {
            let from = from.filter(|from| from.cell == inquiry.cell)?;
            Some(Arrival {
                source: from.local,
                number: moves,
                epoch: from.at?.epoch,
            })
        };
        Ok(stays.into_iter().filter_map(arrival).collect())
    }
}
