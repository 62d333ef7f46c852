//! A state machine that records its input, and a single-voter cell that uses it.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tidemark_host::{DiskPath, Threads};
use tidemark_protocol::{Incarnation, NodeId, Term};
use tokio::sync::{oneshot, watch};

use super::network::{TestNetwork, TestTransport};
use crate::state_machine::adapter::{MachineAdapter, Signals};
use crate::state_machine::applied::Applied;
use crate::*;

pub(super) use crate::testing::{DEADLINE, transaction, wait_until};

pub(super) fn command(seq: u64) -> Command {
    Command::Transaction(transaction(seq, 1))
}

/// The sequence number that [`command`] was given.
pub(super) fn seq_of(command: &Command) -> u64 {
    let Command::Transaction(transaction) = command;
    transaction.header().base.seq.0
}

/// A state machine that records the entries it applies.
#[derive(Clone, Default)]
pub(super) struct Recorder(pub(super) Arc<Recorded>);

#[derive(Default)]
pub(super) struct Recorded {
    pub(super) applied: Mutex<Vec<Committed>>,
    pub(super) persists: Mutex<u64>,
    pub(super) fail: Mutex<bool>,
    /// Applying waits while this is true.
    pub(super) hold_apply: watch::Sender<bool>,
    pub(super) fail_persist: Mutex<bool>,
    /// Persists wait while this is true.
    pub(super) hold_persist: watch::Sender<bool>,
    /// The source of each install that was tried.
    pub(super) installs: Mutex<Vec<String>>,
    pub(super) fail_install: Mutex<bool>,
    /// Installs wait while this is true.
    pub(super) hold_install: watch::Sender<bool>,
}

impl Recorder {
    pub(super) fn applied(&self) -> Vec<Committed> {
        self.0.applied.lock().clone()
    }

    pub(super) fn seqs(&self) -> Vec<u64> {
        self.applied()
            .iter()
            .map(|entry| seq_of(&entry.command))
            .collect()
    }
}

#[async_trait::async_trait]
impl Machine for Recorder {
    async fn apply(&mut self, entries: Vec<Committed>) -> Result<(), MachineError> {
        if *self.0.fail.lock() {
            return Err(MachineError::new("apply transaction", "told to fail"));
        }
        let mut held = self.0.hold_apply.subscribe();
        held.wait_for(|held| !held).await.unwrap();
        self.0.applied.lock().extend(entries);
        Ok(())
    }

    fn persist(&mut self) -> Persisting {
        *self.0.persists.lock() += 1;
        if *self.0.fail_persist.lock() {
            let refused = MachineError::new("persist databases", "told to fail");
            return std::future::ready(Err(refused)).boxed();
        }
        // The manifest lists the index, term and sequence number of each entry.
        let line = |entry: Committed| {
            let seq = seq_of(&entry.command);
            format!("{} {} {seq}\n", entry.index, entry.term.0)
        };
        let manifest: String = self.applied().into_iter().map(line).collect();
        let mut held = self.0.hold_persist.subscribe();
        Box::pin(async move {
            held.wait_for(|held| !held).await.unwrap();
            Ok(Bytes::from(manifest))
        })
    }

    async fn install(&mut self, manifest: Bytes, source: &str) -> Result<(), MachineError> {
        self.0.installs.lock().push(source.to_owned());
        let mut held = self.0.hold_install.subscribe();
        held.wait_for(|held| !held).await.unwrap();
        if *self.0.fail_install.lock() {
            return Err(MachineError::new("fetch databases", "told to fail"));
        }
        let manifest = String::from_utf8(manifest.into()).unwrap();
        let entry = |line: &str| {
            let mut numbers = line.split(' ').map(|number| number.parse().unwrap());
            Committed {
                index: LogIndex(numbers.next().unwrap()),
                term: Term(numbers.next().unwrap()),
                command: command(numbers.next().unwrap()),
            }
        };
        *self.0.applied.lock() = manifest.lines().map(entry).collect();
        Ok(())
    }
}

/// Makes an adapter without a `Consensus`, with its files in this directory.
pub(super) fn state_machine(directory: &DiskPath, machine: impl Machine) -> MachineAdapter {
    config(directory).log_directory().create_dir_all().unwrap();
    let path = directory.join("applied");
    let applied = Applied::read(&path).unwrap();
    MachineAdapter::new(
        NodeId(1),
        Box::new(machine),
        applied,
        path,
        disk(),
        Signals::default(),
    )
}

/// Returns a transport that reaches no voter.
pub(super) fn no_transport() -> Arc<dyn Transport> {
    let (node, network) = (NodeId(1), TestNetwork::default());
    Arc::new(TestTransport { node, network })
}

pub(super) fn config(directory: &DiskPath) -> ConsensusConfig {
    ConsensusConfig::new(directory.to_owned(), NodeId(1), incarnation(NodeId(1)))
}

/// Returns a real disk, on this runtime's blocking threads.
pub(super) fn disk() -> Disk {
    struct Blocking;
    impl Threads for Blocking {
        fn run(&self, job: Box<dyn FnOnce() + Send>) {
            drop(tokio::task::spawn_blocking(job));
        }
    }
    Disk {
        threads: Arc::new(Blocking),
        slow: None,
    }
}

/// The incarnation of a voter whose disk was never lost.
pub(super) fn incarnation(node: NodeId) -> Incarnation {
    Incarnation(u128::from(node.0) << 64 | 7)
}

/// The membership entry of a voter.
pub(super) fn member(node: NodeId) -> Member {
    Member {
        address: format!("http://voter-{node}"),
        incarnation: incarnation(node),
    }
}

pub(super) async fn start(directory: &DiskPath) -> (Consensus, Recorder, Term) {
    start_with(config(directory)).await
}

pub(super) async fn start_with(config: ConsensusConfig) -> (Consensus, Recorder, Term) {
    let recorder = Recorder::default();
    let node = config.node;
    let consensus = Consensus::start(config, disk(), no_transport(), recorder.clone())
        .await
        .unwrap();
    let members = vec![(node, member(node))];
    consensus.initialize(members).await.unwrap();
    let term = leading(&consensus).await;
    (consensus, recorder, term)
}

/// Waits until the node leads, and returns the term.
pub(super) async fn leading(consensus: &Consensus) -> Term {
    let mut leadership = consensus.leadership();
    let leading = leadership.wait_for(|leadership| leadership.leading);
    let led = tokio::time::timeout(DEADLINE, leading).await.unwrap();
    led.unwrap().term
}

pub(super) async fn propose(consensus: &Consensus, term: Term, command: Command) -> Proposed {
    let (done, outcome) = oneshot::channel();
    consensus.propose(term, command, move |proposed| done.send(proposed).unwrap());
    tokio::time::timeout(DEADLINE, outcome)
        .await
        .unwrap()
        .unwrap()
}

#[track_caller]
pub(super) fn index(proposed: &Proposed) -> LogIndex {
    match proposed {
        Proposed::Committed { index } => *index,
        Proposed::Refused(_) | Proposed::Unknown => panic!("{proposed:?}"),
    }
}
