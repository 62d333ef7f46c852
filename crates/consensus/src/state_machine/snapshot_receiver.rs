//! Receives a snapshot, when the leader's log no longer has the entries that this voter needs.
//!
//! A snapshot is small: the machine's manifest and the sender's address. [`super::Machine::install`] fetches the
//! databases from there, which may take minutes.
//!
//! 1. The leader sends the snapshot, and repeats it until it learns the result. The receiver starts with the first
//!    request and responds to each at once, so nothing queues.
//! 2. The receiver has its machine install the state durably, outside openraft.
//! 3. Then it passes the snapshot to openraft, whose own install finds the machine at that state already.
//!
//! Step 2 is outside openraft because openraft, during an install, holds back the purge of the replaced log and every command behind
//! it. Appends, heartbeats and votes would get no response for minutes. This way, openraft's install only replaces one file. Step 2
//! occupies only the state machine's task: entries that are committed meanwhile wait in a queue of `API_QUEUE` items.
//!
//! Invariants:
//!
//! - One snapshot is installed at a time, whichever leader sends it. A newer one comes after it.
//! - Entries that an installed snapshot covers never reach the machine, even if a newer leader brings them between
//!   steps 2 and 3.
//! - A snapshot holds only committed state. So it is harmless to install one from a deposed leader.

use openraft::Raft;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use super::adapter::MachineAdapter;
use crate::failure::describe;
use crate::types::{Cell, CellSnapshot, CellVote};

/// The progress of an install.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum InstallStatus {
    /// The receiver has this state or a later one, or it has a newer vote.
    Installed {
        /// The receiver's vote.
        vote: CellVote,
    },
    /// The receiver is installing this snapshot or another. The leader asks again.
    Installing,
    /// The install failed. The next request starts another.
    Failed,
}

/// Installs the snapshots that leaders send.
#[derive(Default)]
pub(crate) struct SnapshotReceiver {
    /// The task that installs. The next request collects its result.
    task: Mutex<Option<JoinHandle<bool>>>,
}

impl SnapshotReceiver {
    /// Starts an install, or reports its progress. It never waits for the install.
    pub(crate) async fn receive(
        &self,
        raft: &Raft<Cell, MachineAdapter>,
        vote: CellVote,
        snapshot: CellSnapshot,
    ) -> Result<InstallStatus, Fatal<Cell>> {
        let mut task = self.task.lock().await;
        if task.as_ref().is_some_and(|task| !task.is_finished()) {
            return Ok(InstallStatus::Installing);
        }
        if let Some(ended) = task.take()
            && !ended.await.unwrap_or(false)
        {
            return Ok(InstallStatus::Failed);
        }
        let (held, applied) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote, metrics.last_applied)
        };
        if held > vote {
            return Ok(InstallStatus::Installed { vote: held });
        }
        if snapshot.meta.last_log_id <= applied {
            // The snapshot is already applied. Pass it to openraft anyway, since the leader treats the response like an append's.
            let answer = raft.install_full_snapshot(vote, snapshot).await?;
            return Ok(InstallStatus::Installed { vote: answer.vote });
        }
        *task = Some(tokio::spawn(install(raft.clone(), vote, snapshot)));
        Ok(InstallStatus::Installing)
    }

    /// Waits for the running install to end. The caller has cancelled it.
    pub(crate) async fn stop(&self) {
        if let Some(task) = self.task.lock().await.take()
            && let Err(error) = task.await
        {
            tracing::error!(%error, "the install task did not end in order");
        }
    }
}

/// Installs a snapshot in the state machine, and then passes it to openraft. Returns whether both succeeded.
async fn install(raft: Raft<Cell, MachineAdapter>, vote: CellVote, snapshot: CellSnapshot) -> bool {
    let source = snapshot.snapshot.source.clone();
    tracing::info!(source, meta = %snapshot.meta, "taking over a peer's state");
    let (meta, content) = (snapshot.meta.clone(), snapshot.snapshot.clone());
    let taken =
        raft.with_state_machine(move |machine| Box::pin(machine.install_from_peer(meta, content)));
    match taken.await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            let reason = describe("take over a peer's state", &error);
            tracing::warn!(source, reason, "a snapshot is not installed");
            return false;
        }
        Err(_stopped) => return false,
    }
    let meta = snapshot.meta.clone();
    let installed = raft.install_full_snapshot(vote, snapshot).await.is_ok();
    if installed {
        tracing::info!(source, %meta, "took over a peer's state");
    }
    installed
}
