//! What operators and other nodes see of the cell.

use std::time::Duration;

use tidemark_consensus::LogIndex;
use tidemark_protocol::NodeId;
use tidemark_protocol::cell::{CellIntroduction, CellMember, CellStatus};
use tokio::time::Instant;

use super::Membership;
use crate::pipeline::room_of;

impl Membership {
    /// The cell as this node sees it.
    pub(crate) fn cell_status(&self) -> CellStatus {
        let leadership = self.consensus.leadership().borrow().clone();
        let metrics = self.consensus.metrics();
        let index = |at: Option<LogIndex>| at.map(|LogIndex(index)| index);
        // Only operators get this count: other members add `behind` to `matched` for the log's end.
        let mut members = self.cell_members();
        for member in members.iter_mut().filter(|it| it.node != self.config.node) {
            let unapplied = self
                .probed
                .lock()
                .get(&member.node)
                .and_then(|it| it.unapplied);
            let with_unapplied = |lacks| (lacks > 0).then_some(lacks).max(unapplied);
            member.behind = member.behind.and_then(with_unapplied);
        }
        CellStatus {
            term: leadership.term,
            leader: leadership.leader.map(|leader| leader.node),
            members,
            changing: self.consensus.members().changing,
            committed: index(metrics.committed),
            applied: index(metrics.applied),
            log_bytes: metrics.log_bytes,
            round_trips: self.round_trips(),
        }
    }

    /// Describes this node to other members.
    pub(super) async fn introduction(&self) -> CellIntroduction {
        let leadership = self.consensus.leadership().borrow().clone();
        let links = self.links.lock().report(Instant::now());
        CellIntroduction {
            node: self.config.node,
            incarnation: self.config.incarnation,
            voters: self.first_voters(),
            // If consensus has failed, report `true`, so that no node bootstraps a cell because of this answer.
            initialized: self.consensus.is_initialized().await.unwrap_or(true),
            term: leadership.term,
            leading: leadership.leading,
            leader_url: leadership.leader.map(|leader| leader.address),
            members: self.cell_members(),
            location: Some(self.location()),
            backup: self.has_backup(self.config.node),
            clock: Some(self.clock.reading()),
            knows_cells: true,
            honours_leases: true,
            applied: Some(self.consensus.metrics().applied.map_or(0, |it| it.0)),
            links,
            room: Some(room_of(self.consensus.disk_space_for_leader())),
        }
    }

    /// The members, by id.
    pub(super) fn cell_members(&self) -> Vec<CellMember> {
        let appended = self.consensus.metrics().appended;
        let leads = self.consensus.leadership().borrow().leading;
        let jurisdictions = self.jurisdictions();
        let members = self.consensus.members().members.into_iter();
        let mut members: Vec<_> = members
            .map(|member| {
                let matched = member.matched.map(|index| index.0);
                let known = appended.zip(matched).filter(|_| leads);
                let region = self.region_of(&member);
                let outside = |region| self.config.regions.outside(region, &jurisdictions);
                let millis = |silent: Duration| silent.as_millis().try_into().unwrap_or(u64::MAX);
                CellMember {
                    outside: region.as_ref().map(outside).unwrap_or_default(),
                    region,
                    lead_in: self.lead_in_of(&member),
                    node: member.node,
                    incarnation: member.incarnation,
                    url: member.address,
                    voter: member.voter,
                    matched,
                    behind: known.map(|(newest, matched)| newest.0.saturating_sub(matched)),
                    silent_ms: member.silent.map(millis),
                }
            })
            .collect();
        members.sort_unstable_by_key(|member| member.node);
        members
    }

    pub(super) fn cell_member(&self, node: NodeId) -> Option<CellMember> {
        let mut members = self.cell_members().into_iter();
        members.find(|member| member.node == node)
    }
}
