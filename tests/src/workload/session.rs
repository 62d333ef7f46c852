//! A session: reads and writes at one node after another, each with the newest bookmark before it.

use tidemark_client::SessionStart;

use super::ClientState;
use super::worker::Worker;
use crate::history::Freshness;

/// Reads per write, on average.
const READS: u32 = 3;

/// Runs until the clients are stopped.
pub(super) async fn run(mut worker: Worker) -> ClientState {
    while !worker.stopped() {
        let newest = worker.carried.newest;
        let start = newest.map_or(SessionStart::Unconstrained, |bookmark| {
            SessionStart::Bookmark(bookmark.to_string())
        });
        let reached = if worker.random.u32(..=READS) == 0 {
            let value = worker.value();
            worker.write(None, Some(&start), value).await
        } else {
            let asked = newest.map_or(Freshness::Anything, |bookmark| {
                Freshness::From(bookmark.claimed())
            });
            let read = worker.read(Some(start), asked, true).await;
            read.map(|(bookmark, _)| bookmark)
        };
        worker.carried.newest = reached.or(newest);
        worker.rest().await;
    }
    worker.carried
}
