//! Voters in one process, on a network from which each can be cut off.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tidemark_host::DiskPath;
use tidemark_protocol::{NodeId, Term};
use tokio::sync::{mpsc, watch};

use super::harness::*;
use crate::delta::Decoder;
use crate::delta::Encoder;
use crate::rpc::message::Request;
use crate::transport::IN_FLIGHT_COUNT_MAX;
use crate::*;

/// The voters and the links between them.
#[derive(Clone, Default)]
pub(super) struct TestNetwork(pub(super) Arc<NetworkState>);

#[derive(Default)]
pub(super) struct NetworkState {
    pub(super) voters: Mutex<BTreeMap<NodeId, Consensus>>,
    pub(super) cut_off: Mutex<BTreeSet<NodeId>>,
    /// Responses to appends wait while this is true.
    pub(super) hold_answers: watch::Sender<bool>,
    /// Appends with entries that have arrived.
    pub(super) appends: AtomicU64,
}

/// One voter's transport on the test network.
pub(super) struct TestTransport {
    pub(super) node: NodeId,
    pub(super) network: TestNetwork,
}

impl TestNetwork {
    pub(super) fn reach(&self, from: NodeId, to: NodeId) -> Option<Consensus> {
        let cut_off = self.0.cut_off.lock();
        if cut_off.contains(&from) || cut_off.contains(&to) {
            return None;
        }
        self.0.voters.lock().get(&to).cloned()
    }

    pub(super) fn voter(&self, node: NodeId) -> Consensus {
        self.0.voters.lock()[&node].clone()
    }

    pub(super) fn cut_off(&self, node: NodeId) {
        self.0.cut_off.lock().insert(node);
    }

    pub(super) fn heal(&self) {
        self.0.cut_off.lock().clear();
    }

    /// Waits until a connected voter is the leader.
    pub(super) async fn leader(&self) -> (NodeId, Consensus, Term) {
        let found = wait_until(|| {
            // The locks are taken in the same order as in `reach`.
            let cut_off = self.0.cut_off.lock();
            let voters = self.0.voters.lock();
            let reachable = voters.iter().filter(|(node, _)| !cut_off.contains(*node));
            let leads = reachable.filter(|(_, voter)| voter.leadership().borrow().leading);
            leads
                .map(|(node, voter)| (*node, voter.clone(), voter.leadership().borrow().term))
                .max_by_key(|(_, _, term)| *term)
        });
        found.await
    }
}

impl TestTransport {
    fn reach(&self, node: NodeId, member: &Member) -> Result<Consensus, TransportError> {
        let voter = self.network.reach(self.node, node);
        let voter = voter.filter(|voter| voter.incarnation() == member.incarnation);
        voter.ok_or_else(|| TransportError {
            node,
            address: member.address.clone(),
            reason: "cut".to_owned(),
        })
    }
}

impl Transport for TestTransport {
    fn open(
        &self,
        node: NodeId,
        member: &Member,
        _within: Duration,
    ) -> BoxFuture<'static, Result<Channel, TransportError>> {
        let voter = match self.reach(node, member) {
            Ok(voter) => voter,
            Err(cut) => return Box::pin(std::future::ready(Err(cut))),
        };
        let (requests, incoming) = mpsc::channel(IN_FLIGHT_COUNT_MAX);
        let (outgoing, answers) = mpsc::channel(IN_FLIGHT_COUNT_MAX);
        let (from, network) = (self.node, self.network.clone());
        let incoming = stream::unfold(
            (incoming, Decoder::default()),
            move |(mut incoming, mut decoder)| {
                let network = network.clone();
                async move {
                    let message: Bytes = incoming.recv().await?;
                    network.reach(from, node)?;
                    if let Ok(Request::Append(append)) =
                        Request::decode_with(&message, &mut decoder)
                    {
                        let has_entries = !append.entries.is_empty();
                        let more = u64::from(has_entries);
                        network.0.appends.fetch_add(more, Ordering::Relaxed);
                    }
                    Some((message, (incoming, decoder)))
                }
            },
        );
        let network = self.network.clone();
        let owned = Arc::new(Mutex::new(Encoder::within(usize::MAX)));
        let encoder = Arc::downgrade(&owned);
        tokio::spawn(async move {
            let _owned = owned;
            let mut appended = pin!(voter.handle_appends(incoming));
            let mut held = network.0.hold_answers.subscribe();
            while let Some(Ok(answer)) = appended.next().await {
                held.wait_for(|held| !held).await.unwrap();
                if network.reach(node, from).is_none() || outgoing.send(answer).await.is_err() {
                    return;
                }
            }
        });
        Box::pin(std::future::ready(Ok(Channel {
            requests,
            answers,
            encoder,
        })))
    }

    fn call(
        &self,
        node: NodeId,
        member: &Member,
        request: Bytes,
        _within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let (from, network, member) = (self.node, self.network.clone(), member.clone());
        Box::pin(async move {
            let lost = || TransportError {
                node,
                address: member.address.clone(),
                reason: "cut".to_owned(),
            };
            let voter = network.reach(from, node).ok_or_else(lost)?;
            if voter.incarnation() != member.incarnation {
                return Err(lost());
            }
            let answer = voter
                .handle_message(&request)
                .await
                .map_err(|_stopped| lost())?;
            network.reach(node, from).ok_or_else(lost)?;
            Ok(answer)
        })
    }
}

/// A voter of a cell whose directories are in `root`.
pub(super) fn voter_config(root: &DiskPath, node: NodeId) -> ConsensusConfig {
    ConsensusConfig {
        node,
        incarnation: incarnation(node),
        heartbeat: Duration::from_millis(40),
        election_min: Duration::from_millis(200),
        election_max: Duration::from_millis(400),
        log_entries_kept: 5,
        ..config(&root.join(node.to_string()))
    }
}

/// Makes the lease and the election timeouts longer than any test. The leader then changes only if it hands over.
pub(super) fn without_timeouts(config: ConsensusConfig) -> ConsensusConfig {
    ConsensusConfig {
        election_min: Duration::from_secs(3600),
        election_max: Duration::from_secs(7200),
        ..config
    }
}

/// Starts a voter on its files and connects it.
pub(super) async fn start_voter(network: &TestNetwork, config: ConsensusConfig) -> Recorder {
    start_voter_on(network, config, disk()).await
}

/// Like [`start_voter`], on the given disk.
pub(super) async fn start_voter_on(
    network: &TestNetwork,
    config: ConsensusConfig,
    disk: Disk,
) -> Recorder {
    let recorder = Recorder::default();
    let node = config.node;
    let end = Arc::new(TestTransport {
        node,
        network: network.clone(),
    });
    let voter = Consensus::start(config, disk, end, recorder.clone())
        .await
        .unwrap();
    network.0.voters.lock().insert(node, voter);
    recorder
}

/// A cell of the voters 1 to `count`.
pub(super) async fn cell_of(
    count: u64,
    root: &DiskPath,
) -> (TestNetwork, BTreeMap<NodeId, Recorder>) {
    cell_with(count, root, |config| config).await
}

pub(super) async fn cell_of_three(root: &DiskPath) -> (TestNetwork, BTreeMap<NodeId, Recorder>) {
    cell_of(3, root).await
}

/// Like [`cell_of`], with changed settings.
pub(super) async fn cell_with(
    count: u64,
    root: &DiskPath,
    change: impl Fn(ConsensusConfig) -> ConsensusConfig,
) -> (TestNetwork, BTreeMap<NodeId, Recorder>) {
    let nodes = (1..=count).map(NodeId);
    let network = TestNetwork::default();
    let mut recorders = BTreeMap::new();
    for node in nodes.clone() {
        let config = change(voter_config(root, node));
        recorders.insert(node, start_voter(&network, config).await);
    }
    let members = nodes.map(|node| (node, member(node))).collect();
    let first = network.voter(NodeId(1));
    first.initialize(members).await.unwrap();
    (network, recorders)
}

pub(super) async fn stop(network: &TestNetwork) {
    let voters = std::mem::take(&mut *network.0.voters.lock());
    for voter in voters.into_values() {
        voter.stop().await;
    }
}

/// Proposes to the leader until the command is committed. An unknown outcome fails the test.
pub(super) async fn commit(network: &TestNetwork, seq: u64) -> LogIndex {
    loop {
        let (_, leader, term) = network.leader().await;
        match propose(&leader, term, command(seq)).await {
            Proposed::Committed { index } => return index,
            Proposed::Refused(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            Proposed::Unknown => panic!("the leader was lost"),
        }
    }
}
