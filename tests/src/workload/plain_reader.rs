//! Readers that send no bookmark and no contract, for a database whose `reads` is `fresh` or `global`.

use std::sync::Arc;
use std::time::Duration;

use super::worker::Worker;
use super::{ClientState, Table, Workload, one_node, transactor};
use crate::api::Api;
use crate::history::{Freshness, hrana_read};
use crate::node::Node;
use crate::wait;

/// A reader's average pause between two pairs of reads.
const REST: Duration = Duration::from_millis(100);
/// These readers write nothing, so they share a number. It sorts after those of the other clients.
const NUMBER: u32 = u32::MAX;

impl Workload {
    /// Adds a reader at each of these nodes, which uses D1's API and Hrana without bookmarks, and must see every acknowledged write.
    /// The nodes must already know that the database's `reads` is `fresh` or `global`.
    pub fn add_plain_readers<'a>(&mut self, nodes: impl IntoIterator<Item = &'a Node>) {
        for node in nodes {
            let mut reader = self.plain_reader(node);
            self.clients.spawn(async move {
                while !reader.worker.stopped() {
                    reader.read().await;
                    reader.worker.rest().await;
                }
                (NUMBER, ClientState::default())
            });
        }
    }

    /// Reads at `node` once in each protocol, as the readers of [`Workload::add_plain_readers`] do.
    pub async fn plain_read(&self, node: &Node) {
        self.plain_reader(node).read().await;
    }

    /// Repeats [`Workload::plain_read`] until `node` has answered `count` reads of each protocol itself.
    pub async fn local_reads(&self, node: &Node, count: usize, deadline: Duration) {
        let status = node.api().status().await;
        let id = status.expect("the node answers").node.to_string();
        let (mut reader, mut counts) = (self.plain_reader(node), [0_usize; 2]);
        let what = format!("{} answers {count} plain reads itself", node.name());
        wait::until(&what, deadline, async || {
            for (at, served_by) in reader.read().await.into_iter().enumerate() {
                counts[at] += usize::from(served_by.as_ref() == Some(&id));
            }
            counts.iter().all(|it| *it >= count).then_some(())
        })
        .await;
    }

    fn plain_reader(&self, node: &Node) -> PlainReader {
        PlainReader {
            api: Api::new(&node.url()),
            worker: Worker {
                number: NUMBER,
                table: Arc::new(Table::of(self.epoch)),
                carried: ClientState::default(),
                random: fastrand::Rng::with_seed(self.clients.len() as u64),
                choice: Arc::from([one_node(node, None)]),
                recorder: Arc::clone(&self.recorder),
                stop: Arc::clone(&self.stop),
                rest: REST,
            },
        }
    }
}

/// A reader of one node.
struct PlainReader {
    api: Api,
    worker: Worker,
}

impl PlainReader {
    /// Reads through D1's API and Hrana at the same time, and returns the ids of the nodes that answered.
    async fn read(&mut self) -> [Option<String>; 2] {
        let Self { api, worker } = self;
        let recorder = Arc::clone(&worker.recorder);
        let request = hrana_read(&worker.table.newest);
        let hrana = async {
            let invoked = recorder.now();
            let reply = transactor::ask(api, &request).await;
            let recorded = recorder.hrana_reply(invoked, reply);
            recorded.expect("a read returns rows, or fails by a fault")
        };
        let (d1, hrana) = tokio::join!(worker.read(None, Freshness::Acknowledged, false), hrana);
        [d1.map(|(_, node)| node), hrana]
    }
}
