//! Background clients that send requests to each node without retries, during a change that must cause no errors.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tidemark_tests::wait;
use tokio::task::JoinSet;

/// The number of requests per node that counts as progress.
const PROGRESS: usize = 20;

/// A running background load, with one client per node.
pub(crate) struct Steady {
    stop: Arc<AtomicBool>,
    served: Vec<Arc<AtomicUsize>>,
    clients: JoinSet<()>,
}

impl Steady {
    /// Starts one client per node. `ask` sends requests to the node with the given index, panics if one fails, and returns their number.
    pub(crate) fn begin<F>(nodes: usize, ask: impl Fn(usize) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = usize> + Send,
    {
        let stop = Arc::new(AtomicBool::new(false));
        let ask = Arc::new(ask);
        let mut clients = JoinSet::new();
        let served = (0..nodes).map(|at| {
            let served = Arc::new(AtomicUsize::new(0));
            let (counted, stop, ask) = (Arc::clone(&served), Arc::clone(&stop), Arc::clone(&ask));
            clients.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let more = ask(at).await;
                    counted.fetch_add(more, Ordering::Relaxed);
                }
            });
            served
        });
        let served = served.collect();
        Self {
            stop,
            served,
            clients,
        }
    }

    fn counts(&self) -> impl Iterator<Item = usize> {
        let served = self.served.iter();
        served.map(|served| served.load(Ordering::Relaxed))
    }

    /// Waits until every node has served some more.
    pub(crate) async fn progresses(&self) {
        let before: Vec<_> = self.counts().collect();
        wait::soon("every node serves", async || {
            let mut pairs = self.counts().zip(&before);
            let worked = pairs.all(|(now, before)| now >= before + PROGRESS);
            worked.then_some(())
        })
        .await;
    }

    /// Stops the clients, and returns how many requests were served.
    pub(crate) async fn end(mut self) -> usize {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.clients.join_next().await {
            ended.expect("no request fails");
        }
        self.counts().sum()
    }
}
