//! The background tasks of a voter in a cluster of several cells. Most run only on the leader.

use futures_util::future::BoxFuture;

use crate::cluster::{Cluster, Progress};
use crate::waits::repeat;

impl Cluster {
    /// Does this voter's background work, once the cluster has cells. Returns when the cell must never serve again.
    pub fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let work = async {
                let mut changes = self.voter.catalogue_position();
                while !self.directory.has_cells() && changes.changed().await.is_ok() {}
                tokio::join!(
                    repeat("read this cell's state", || self.watch_replaced()),
                    self.run_replacement_check(),
                    self.lead(),
                );
            };
            tokio::select! {
                biased;
                () = self.check.wait_for_failure() => {}
                () = work => {}
            }
        })
    }

    /// Does the leader's work in each term that this node serves.
    async fn lead(&self) {
        let mut terms = self.voter.term();
        loop {
            let term = *terms.borrow_and_update();
            let lead = async {
                if let Some(term) = term
                    && self.check.wait_for_result(Some(term)).await
                {
                    tokio::join!(
                        repeat("copy the home's settings", || self.follow_home(term)),
                        repeat("report this cell's voters", || self.report_if_changed(term)),
                        self.send_outbox(term),
                    );
                }
                std::future::pending().await
            };
            tokio::select! {
                biased;
                changed = terms.changed() => if changed.is_err() { return },
                () = lead => {}
            }
            *self.settings_at.lock() = None;
            self.progress.send_replace(Progress::default());
        }
    }
}
