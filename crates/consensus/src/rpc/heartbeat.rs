//! Responds to a heartbeat without waiting for the disk.
//!
//! openraft responds to an append, even an empty one, only after the follower has flushed everything that it accepted
//! before. With some megabytes ahead on a slow disk that takes longer than the lease, and the leader loses its lease
//! although all voters are well. So a follower responds to a heartbeat as soon as the response's promises are true:
//!
//! 1. This node follows the sender. Its vote is the sender's, and its lease was renewed after the heartbeat arrived, so
//!    it votes for no other candidate meanwhile. Leases and linearizable reads rely on this.
//! 2. That vote is on disk. The promise also holds over a restart: see [`Consensus::start`].
//! 3. The entry that the heartbeat names is on disk, and so are all before it. The leader names the last entry that it
//!    knows to be there, so this needs no wait. The response would therefore also be true for an ordinary append.
//!
//! The response promises nothing about later entries. The leader commits those by the responses to their own appends,
//! which still wait for the disk. A refusal for a newer vote or a conflicting entry is openraft's own, and comes at
//! once.

use std::pin::pin;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, FlushPoint};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::InstantOf;

use crate::Consensus;
use crate::error::RpcError;
use crate::types::{Cell, CellVote, LogId};

impl Consensus {
    /// Handles an append that has no entries.
    pub(crate) async fn handle_heartbeat(
        &self,
        heartbeat: AppendEntriesRequest<Cell>,
    ) -> Result<AppendEntriesResponse<Cell>, RpcError> {
        let arrived = Cell::now();
        let (vote, before) = (heartbeat.vote, heartbeat.prev_log_id);
        let mut answer = pin!(self.inner.raft.append_entries(heartbeat));
        tokio::select! {
            // This branch is polled first: it passes the heartbeat to the core, and it reports refusals.
            biased;
            answer = &mut answer => answer.map_err(|_fatal| RpcError::Stopped),
            true = self.follows(vote, before, arrived) => Ok(AppendEntriesResponse::Success),
        }
    }

    /// Returns true once the three promises of the module's documentation hold, and false if the core must respond.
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
