//! Pauses the state machine while a corrupt database copy is replaced, so that the new copy misses no committed entry.
//!
//! Appends, heartbeats and votes continue. The pause ends early if this node becomes leader, which must apply the log to serve. It
//! also ends if so many entries are waiting that openraft would soon block.

use openraft::async_runtime::WatchReceiver;
use openraft::{RaftMetrics, ServerState, alias};
use tidemark_protocol::{LocalId, Position};
use tokio::sync::oneshot;

use crate::Consensus;
use crate::types::Cell;

/// The most entries that may queue up during a pause: about half of openraft's queue, if none are batched.
const WAITING_MAX: u64 = 30_000;

/// Keeps the state machine from applying entries, until it is dropped.
#[derive(Debug)]
pub struct Pause {
    /// The position of the database after the last applied entry, unless it never had a transaction.
    pub position: Option<Position>,
    resume: oneshot::Sender<()>,
}

impl Pause {
    /// Whether the pause is still in effect.
    pub fn is_active(&self) -> bool {
        !self.resume.is_closed()
    }
}

impl Consensus {
    /// Pauses the state machine for the repair of a database. Returns `None` if consensus has stopped.
    pub async fn pause(&self, database: LocalId) -> Option<Pause> {
        let (raft, stopping) = (self.inner.raft.clone(), self.inner.stopping.clone());
        let metrics = raft.metrics();
        let (begun, pause) = oneshot::channel();
        tokio::spawn(async move {
            let paused = raft.with_state_machine(move |adapter| {
                let position = adapter.machine().position(database);
                let (resume, resumed) = oneshot::channel();
                // If the caller is gone, this ends the pause.
                drop(begun.send(Pause { position, resume }));
                Box::pin(async move {
                    tokio::select! {
                        _ = resumed => {}
                        () = wait_until_must_resume(metrics) => {}
                        () = stopping.cancelled() => {}
                    }
                })
            });
            // Ignore the error: if consensus has stopped, the caller sees the closed channel.
            drop(paused.await);
        });
        pause.await.ok()
    }
}

/// Resolves when the state machine must resume applying.
async fn wait_until_must_resume(mut metrics: alias::WatchReceiverOf<Cell, RaftMetrics<Cell>>) {
    loop {
        {
            let now = metrics.borrow_watched();
            let index = |log_id: Option<crate::types::LogId>| log_id.map_or(0, |id| id.index);
            let waiting = index(now.local_committed).saturating_sub(index(now.last_applied));
            if now.state == ServerState::Leader || waiting > WAITING_MAX {
                return;
            }
        }
        if metrics.changed().await.is_err() {
            // Consensus has ended, which also ends the pause.
            return std::future::pending().await;
        }
    }
}
