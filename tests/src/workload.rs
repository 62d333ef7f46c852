//! Clients that use a cell and record every answer.
//!
//! - *Writers* insert values. Half of them use all nodes, as an application would. The others pick one node for each attempt. A
//!   writer retries a write with an unknown outcome under the same request id, or gives up.
//! - *Sessions* write and read at random nodes, each request with the newest bookmark so far.
//! - *Transactors* run interactive transactions as libSQL's clients do, each step at a random node.
//! - *Readers* have no session. Half of them accept any state, and half ask for the newest.
//! - [`Workload::add_plain_readers`] adds readers for a database whose `reads` is `fresh` or `global`.
//!
//! The clients continue through every fault. A client panics at an answer that no fault explains, such as a refused statement
//! or a bookmark of a lost history. [`Workload`] passes that panic on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tidemark_client::Client;
use tidemark_protocol::Bookmark;
use tidemark_protocol::contract::DEADLINE_MAX;
use tokio::task::JoinSet;

use crate::api::Api;
use crate::cell::{Cell, client_of};
use crate::cells::Cells;
use crate::history::{
    Check, Contradiction, Entry, History, Recorder, Summary, check, check_values,
};
use crate::node::Node;
use crate::seed::Seed;
use crate::wait;

mod loss;
mod plain_reader;
mod reader;
mod session;
mod table;
mod transactor;
mod worker;
mod writer;

pub(crate) use table::Table;
use worker::Worker;

/// The database whose reads and writes are recorded and checked.
pub(crate) const DATABASE: &str = "history";
/// Most violations that are shown.
const SHOWN_MAX: usize = 20;
/// How long a request at one node may take, the client's own retries included.
const ONE_NODE_DEADLINE: Duration = Duration::from_secs(3);
/// The number of the first client's random stream. Lower numbers are reserved for the test.
const STREAMS_FROM: u64 = 1000;
/// The random streams reserved for each epoch. It must exceed the number of clients.
const STREAMS_PER_EPOCH: u64 = 10_000;

/// How many clients, and how fast.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Load {
    /// Writers.
    pub writers: u32,
    /// Sessions.
    pub sessions: u32,
    /// Readers outside sessions.
    pub readers: u32,
    /// Clients that run interactive transactions. They abandon some, which blocks all writers for a while.
    pub transactors: u32,
    /// A client's average pause between requests.
    pub rest: Duration,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            writers: 64,
            sessions: 8,
            readers: 4,
            transactors: 0,
            rest: Duration::from_millis(50),
        }
    }
}

/// One part of a long run, with its own table and history, so that both can be discarded once they are checked.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Epoch {
    /// The epoch's number, from 0.
    pub number: u32,
    /// Each client's state from the previous epoch, by its number. A client without one starts afresh.
    pub carried: Vec<ClientState>,
}

/// The state that a client keeps from one epoch to the next.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClientState {
    /// How many values the client has used. None is reused.
    pub written: u64,
    /// The newest bookmark of the client's session.
    pub newest: Option<Bookmark>,
}

/// Running clients. Dropping this stops them.
#[derive(Debug)]
pub struct Workload {
    recorder: Arc<Recorder>,
    stop: Arc<AtomicBool>,
    clients: JoinSet<(u32, ClientState)>,
    epoch: u32,
}

impl Workload {
    /// The name of its database.
    pub const DATABASE: &str = DATABASE;

    /// Creates the table and starts the clients. Sessions, readers and half the writers do not fail over, so they see every fault.
    pub async fn start(cell: &Cell, seed: Seed, load: Load) -> Self {
        let leader = cell.leader().await;
        let api = cell.voters[leader].api();
        api.create(DATABASE).await;
        create_tables(&api).await;
        Self::of_epoch(cell, seed, load, &Epoch::default())
    }

    /// Like [`Workload::start`], at these nodes. The database must exist.
    pub async fn at(nodes: &[&Node], seed: Seed, load: Load) -> Self {
        Self::at_within(nodes, seed, load, None).await
    }

    /// Like [`Workload::at`], with the maximum deadline, so that a slow machine does not fail requests.
    pub async fn patient_at(nodes: &[&Node], seed: Seed, load: Load) -> Self {
        Self::at_within(nodes, seed, load, Some(DEADLINE_MAX)).await
    }

    async fn at_within(
        nodes: &[&Node],
        seed: Seed,
        load: Load,
        deadline: Option<Duration>,
    ) -> Self {
        create_tables(&nodes[0].api()).await;
        // Wait for all nodes, because a lagging copy would lack the table.
        for node in nodes {
            wait::soon("all nodes have the table", async || {
                let read = node.api().query(DATABASE, &Table::of(0).all);
                let reply = read.bookmark("first-unconstrained").send().await.ok()?;
                (reply.status == 200).then_some(())
            })
            .await;
        }
        let alone = nodes.iter().map(|node| one_node(node, deadline)).collect();
        Self::with_clients(nodes, seed, load, &Epoch::default(), &alone, deadline)
    }

    /// Starts clients that continue from the previous epoch. The epoch's table must exist on all nodes.
    pub fn of_epoch(cell: &Cell, seed: Seed, load: Load, epoch: &Epoch) -> Self {
        let alone = cell.nodes().map(|node| one_node(node, None)).collect();
        Self::with_clients(
            &Vec::from_iter(cell.nodes()),
            seed,
            load,
            epoch,
            &alone,
            None,
        )
    }

    /// Like [`Workload::start`], with clients as applications have them: each has all nodes to choose from, and the default
    /// deadline.
    pub async fn of_applications(cell: &Cell, seed: Seed, load: Load) -> Self {
        let all = (0..cell.nodes().count()).map(|first| cell.client(first));
        let leader = cell.leader().await;
        let api = cell.voters[leader].api();
        api.create(DATABASE).await;
        api.query(DATABASE, &Table::of(0).create).ok().await;
        Self::with_clients(
            &Vec::from_iter(cell.nodes()),
            seed,
            load,
            &Epoch::default(),
            &all.collect(),
            None,
        )
    }

    fn with_clients(
        all: &[&Node],
        seed: Seed,
        load: Load,
        epoch: &Epoch,
        choice: &Arc<[Client]>,
        deadline: Option<Duration>,
    ) -> Self {
        let table = Arc::new(Table::of(epoch.number));
        let recorder = Arc::new(Recorder::default());
        let stop = Arc::new(AtomicBool::new(false));
        let Load {
            writers,
            sessions,
            readers,
            transactors,
            rest,
        } = load;
        let nodes: Arc<[Api]> = all.iter().map(|node| Api::new(&node.url())).collect();
        let carried = |number: u32| epoch.carried.get(number as usize).copied();
        let worker = |number: u32, random: fastrand::Rng| Worker {
            number,
            table: Arc::clone(&table),
            carried: carried(number).unwrap_or_default(),
            random,
            choice: Arc::clone(choice),
            recorder: Arc::clone(&recorder),
            stop: Arc::clone(&stop),
            rest,
        };
        let mut clients = JoinSet::new();
        for number in 0..writers + sessions + readers + transactors {
            let stream = u64::from(number) + u64::from(epoch.number) * STREAMS_PER_EPOCH;
            let mut random = seed.stream(STREAMS_FROM + stream);
            let first = random.usize(..choice.len());
            let worker = worker(number, random);
            let even = number % 2 == 0;
            if number < writers {
                let own = even.then(|| client_of(all, first, deadline));
                clients.spawn(async move { (number, writer::run(worker, own).await) });
            } else if number < writers + sessions {
                clients.spawn(async move { (number, session::run(worker).await) });
            } else if number < writers + sessions + readers {
                clients.spawn(async move { (number, reader::run(worker, even).await) });
            } else {
                let nodes = Arc::clone(&nodes);
                clients.spawn(async move { (number, transactor::run(worker, nodes).await) });
            }
        }
        Self {
            recorder,
            stop,
            clients,
            epoch: epoch.number,
        }
    }

    /// Records a fault. `leader` is the leader's index, if the fault hits it.
    pub fn fault(&self, leader: Option<usize>) {
        self.recorder.fault(leader.map(Cell::voter_id));
    }

    /// Waits until `more` writes are acknowledged. Panics if a client has ended meanwhile.
    pub async fn progress(&mut self, more: usize, deadline: Duration) {
        let goal = self.recorder.acknowledged() + more;
        let what = format!("{more} writes are acknowledged");
        self.until(&what, deadline, |recorder| recorder.acknowledged() >= goal)
            .await;
    }

    /// Waits until `more` reads are answered. Panics if a client has ended meanwhile.
    pub async fn reads(&mut self, more: usize, deadline: Duration) {
        let goal = self.recorder.answered() + more;
        let what = format!("{more} reads are answered");
        self.until(&what, deadline, |recorder| recorder.answered() >= goal)
            .await;
    }

    async fn until(&mut self, what: &str, deadline: Duration, done: impl Fn(&Recorder) -> bool) {
        let Self {
            recorder, clients, ..
        } = self;
        wait::until(what, deadline, async || {
            if let Some(ended) = clients.try_join_next() {
                panic!("a client ended early: {ended:?}");
            }
            done(recorder).then_some(())
        })
        .await;
    }

    /// Stops the clients, and returns what the two checkers find if `node` has the final rows. This is for sabotaged nodes, so
    /// a client may have ended early.
    pub async fn findings(mut self, node: &Node) -> (Vec<Check>, Vec<Contradiction>) {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.clients.join_next().await {
            drop(ended);
        }
        let history = self.recorder.take();
        eprintln!("{}", Summary::of(&history));
        let rows = entries(node, self.epoch).await;
        let violations = check(&history, &rows);
        for violation in violations.iter().take(SHOWN_MAX) {
            eprintln!("{violation}");
        }
        let mut checks: Vec<_> = violations.iter().map(|one| one.check()).collect();
        checks.sort_unstable();
        checks.dedup();
        (checks, check_values(&history, &rows))
    }

    /// The number of acknowledged writes, and the time since the workload started.
    pub fn acknowledged(&self) -> (usize, Duration) {
        (self.recorder.acknowledged(), self.recorder.now())
    }

    /// Whether a client has ended, which happens only at an answer that no fault explains.
    pub fn lacks_clients(&mut self) -> bool {
        self.clients.try_join_next().is_some()
    }

    /// Stops the clients after their current requests, and returns the history.
    pub async fn stop(self) -> History {
        self.end().await.0
    }

    /// Like [`Workload::stop`], and also returns the next epoch.
    pub async fn end(mut self) -> (History, Epoch) {
        self.stop.store(true, Ordering::Relaxed);
        let mut carried = Vec::new();
        while let Some(ended) = self.clients.join_next().await {
            carried.push(ended.expect("a client only takes notes"));
        }
        carried.sort_unstable_by_key(|(number, _)| *number);
        let next = Epoch {
            number: self.epoch + 1,
            carried: carried.into_iter().map(|(_, carried)| carried).collect(),
        };
        (self.recorder.take(), next)
    }

    /// Stops the clients, waits until all nodes agree and have verified their content, and panics if the history contradicts that content.
    pub async fn check(self, cell: &Cell, deadline: Duration) -> Summary {
        let epoch = self.epoch;
        let history = self.stop().await;
        let summary = Summary::of(&history);
        eprintln!("{summary}");
        cell.verified(deadline).await;
        let nodes: Vec<_> = cell.nodes().collect();
        let rows = agreed_rows(&nodes, epoch).await;
        assert_sound(&history, &rows);
        summary
    }

    /// Like [`Workload::check`], for several cells. Returns the history.
    pub async fn check_cells(self, cells: &Cells) -> History {
        let history = self.stop().await;
        eprintln!("{}", Summary::of(&history));
        let rows = wait::soon("all nodes have the same rows", async || {
            let mut all = Vec::new();
            for node in cells.nodes() {
                all.push(entries(node, 0).await);
            }
            all.dedup();
            all.pop().filter(|_| all.is_empty())
        });
        assert_sound(&history, &rows.await);
        cells.verified().await;
        history
    }
}

async fn create_tables(api: &Api) {
    // The padding makes the database large enough that nodes store its page hashes.
    let padding = "CREATE TABLE IF NOT EXISTS padding AS SELECT zeroblob(270000) AS bytes";
    let create = format!("{}; {padding}", Table::of(0).create);
    api.query(DATABASE, &create).ok().await;
}

/// The rows of an epoch, which must be the same on all nodes.
pub(crate) async fn agreed_rows(nodes: &[&Node], epoch: u32) -> Vec<Entry> {
    let rows = entries(nodes[0], epoch).await;
    for node in &nodes[1..] {
        assert_eq!(entries(node, epoch).await, rows, "rows on {}", node.name());
    }
    rows
}

/// Panics if the history contradicts the final rows.
pub(crate) fn assert_sound(history: &History, rows: &[Entry]) {
    let found = check(history, rows).into_iter().map(|one| one.to_string());
    let values = check_values(history, rows).into_iter();
    let violations: Vec<_> = found.chain(values.map(|one| one.to_string())).collect();
    let shown = &violations[..violations.len().min(SHOWN_MAX)];
    assert!(
        violations.is_empty(),
        "{} violations, such as:\n{}",
        violations.len(),
        shown.join("\n")
    );
}

/// The rows of an epoch on this node.
async fn entries(node: &Node, epoch: u32) -> Vec<Entry> {
    let query = node.api().query(DATABASE, &Table::of(epoch).all);
    let reply = query.bookmark("first-unconstrained").ok().await;
    let entry = |row: &serde_json::Value| Entry {
        place: row["place"].as_u64().expect("a place"),
        value: row["value"].as_u64().expect("a value"),
    };
    reply.rows().iter().map(entry).collect()
}

/// The Rust client, speaking to `node` alone.
fn one_node(node: &Node, deadline: Option<Duration>) -> Client {
    Client::builder(node.url())
        .deadline(deadline.unwrap_or(ONE_NODE_DEADLINE))
        .build()
        .expect("a client of a loopback URL")
}
