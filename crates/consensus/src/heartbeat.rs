//! A follower's answer to a heartbeat, which does not wait for the disk.
//!
//! openraft answers every append, one without entries too, only once the follower has flushed all that it had accepted
//! before. Behind some megabytes on a slow disk that takes longer than the lease, and the leader loses it though every
//! voter is well. So a heartbeat is answered as soon as what the answer promises is true:
//!
//! 1. This node follows the sender: its vote is the sender's, and its lease began anew after the heartbeat had arrived. It
//!    votes for nobody else meanwhile. Leases, and reads that ask a quorum, rest on this.
//! 2. That vote is on disk. The promise holds over a restart as well, see [`super::handle`].
//! 3. The entry that the heartbeat names is on disk, and with it all before. The leader names the last one that it knows to
//!    be there, so there is nothing to wait for. Whoever takes the answer for that of an append is not misled either.
//!
//! It promises nothing about later entries: what is committed is counted from the answers to the appends that carried them,
//! and those still wait for the disk. A refusal, because of a newer vote or of another entry in that place, is openraft's
//! own and comes at once.

use std::pin::pin;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, FlushPoint};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::InstantOf;

use super::cell::{Cell, CellVote, LogId};
use super::{Consensus, RpcError};

impl Consensus {
    /// Answers an append that has no entries.
    pub(crate) async fn answer_heartbeat(
        &self,
        heartbeat: AppendEntriesRequest<Cell>,
    ) -> Result<AppendEntriesResponse<Cell>, RpcError> {
        let arrived = Cell::now();
        let (vote, before) = (heartbeat.vote, heartbeat.prev_log_id);
        let mut answer = pin!(self.inner.raft.append_entries(heartbeat));
        tokio::select! {
            // First, for it hands the heartbeat to the core, and knows of refusals.
            biased;
            answer = &mut answer => answer.map_err(|_fatal| RpcError::Stopped),
            true = self.follows(vote, before, arrived) => Ok(AppendEntriesResponse::Success),
        }
    }

    /// Returns true once all of it holds that the module's documentation lists; false if the core has to say.
    async fn follows(&self, vote: CellVote, before: Option<LogId>, since: InstantOf<Cell>) -> bool {
        let promised = self.inner.in_state(move |state| {
            *state.vote_ref() == vote && state.vote_last_modified() >= Some(since)
        });
        if !matches!(promised.await, Ok(true)) {
            return false;
        }
        let on_disk = Some(FlushPoint::new(vote, before));
        let mut flushed = self.inner.raft.watch_log_progress();
        flushed.wait_until_ge(&on_disk).await.is_ok()
    }
}
