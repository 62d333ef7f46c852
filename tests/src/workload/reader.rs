//! A reader outside sessions.

use tidemark_client::SessionStart;

use super::ClientState;
use super::worker::Worker;
use crate::history::Freshness;

/// Reads until the workload stops: whatever a node has, or everything that was acknowledged before.
pub(super) async fn run(mut worker: Worker, everything: bool) -> ClientState {
    while !worker.stopped() {
        let (start, asked) = match (everything, worker.random.bool()) {
            (false, _) => (Some(SessionStart::Unconstrained), Freshness::Anything),
            (true, true) => (Some(SessionStart::Primary), Freshness::Everything),
            (true, false) => (None, Freshness::Acknowledged),
        };
        worker.read(start, asked, false).await;
        worker.rest().await;
    }
    worker.carried
}
