//! The clients of the simulated cluster, and their history.
//!
//! As in the tests of real processes there are *writers*, *sessions*, *readers* and *transactors*. They send each request to a
//! random node, and record the answer. An answer that no fault explains is a violation.

mod cut_holder;
mod failovers;
mod forgetful;
mod half_broken;
mod late_retries;
mod operator;
mod plain_reads;
mod probe;
mod recovery;
mod watchers;
mod worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tidemark_checker::{Entry, Freshness, History, Recorder, Summary, check, check_values};
use tidemark_model::api::{Api, ApiRequest};
use tidemark_model::{Cluster, Report};
use tidemark_protocol::{Bookmark, RequestId};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

pub use self::cut_holder::DuringCut;
use self::half_broken::Plan;
pub use self::half_broken::Victim;
use self::late_retries::Work;
use self::probe::PROBED;
use self::watchers::{WATCHED, Watchers};
use self::worker::Worker;
use crate::layout::Layout;
use crate::machines::Machines;
use crate::monitor::{Monitor, agree};
use crate::node::url;
use crate::world::links::{LinkFault, Links};
use crate::world::net::SimConnector;

/// The database whose reads and writes are recorded and checked.
const DATABASE: &str = "history";
const TABLE: &str = "CREATE TABLE entries (place INTEGER PRIMARY KEY, value INTEGER NOT NULL)";
/// Makes the database large enough that nodes store its page hashes.
const PADDING: &str = "; CREATE TABLE padding AS SELECT zeroblob(270000) AS bytes";
const ALL: &str = "SELECT place, value FROM entries ORDER BY place";
/// The number of clients of each kind.
const WRITERS: u32 = 4;
const SESSIONS: u32 = 4;
const READERS: u32 = 2;
/// Clients whose transactions stay open between requests.
const TRANSACTORS: u32 = 2;
/// The timeout for the cluster's startup.
const STARTUP_MAX: Duration = Duration::from_secs(60);
/// The time in which a healed cluster must make progress, finish pending requests, and converge.
const PROGRESS_MAX: Duration = Duration::from_secs(60);
/// How many writes, and how many reads, count as progress.
const PROGRESS: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Most violations that are shown.
const SHOWN_MAX: usize = 10;

/// The phase of a run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub(crate) enum Phase {
    /// The cluster is starting, or the clients inject faults of their own. The main loop injects none yet.
    Beginning,
    /// Clients work; faults may happen.
    Working,
    /// All faults are undone, and the cluster must make progress.
    Healed,
    /// The run has ended.
    Done,
}

/// What the clients of a run share with the main loop of the simulation.
#[derive(Debug)]
pub(crate) struct Workload {
    pub(crate) layout: Layout,
    pub(crate) rest: Duration,
    /// The number of clients that never commit. If nonzero, only their effect is checked, and no faults are injected.
    pub(crate) forgetful: u32,
    /// Whether the only faults are those of leaders, and the only check is how long writes wait.
    pub(crate) failovers: bool,
    /// The links between nodes, if they may break halfway in this run.
    pub(crate) links: Option<Arc<Links>>,
    /// The only fault of a scripted run.
    pub(crate) link_fault: Option<(LinkFault, Victim)>,
    /// Whether there are [`Watchers`].
    pub(crate) changes: bool,
    /// Whether databases have `global` reads, and clients read them without bookmarks.
    pub(crate) reads: bool,
    /// The scenario of a scripted run in which a replica is cut off.
    pub(crate) cut_holder: Option<DuringCut>,
    /// The reads without a bookmark that replicas answered themselves while faults were injected.
    pub(crate) replica_reads: AtomicUsize,
    pub(crate) seed: u64,
    pub(crate) monitor: Arc<Monitor>,
    /// The machines of the recovery scenario. Only set in a cluster of several cells.
    pub(crate) machines: Option<Machines>,
    pub(crate) phase: std::sync::atomic::AtomicU8,
    pub(crate) recorder: Recorder,
    pub(crate) stop: AtomicBool,
    pub(crate) summary: std::sync::Mutex<Option<Summary>>,
}

impl Workload {
    pub(crate) fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Relaxed) {
            0 => Phase::Beginning,
            1 => Phase::Working,
            2 => Phase::Healed,
            _ => Phase::Done,
        }
    }

    pub(crate) fn enter(&self, phase: Phase) {
        self.monitor.note(&format!("{phase:?}"));
        self.phase.store(phase as u8, Ordering::Relaxed);
    }

    /// Runs the whole workload, from creating the table to checking the history.
    pub(crate) async fn run(self: Arc<Self>) {
        if let Err(violation) = Arc::clone(&self).run_phases().await {
            self.monitor.violate(&violation);
        }
        self.enter(Phase::Done);
    }

    /// Runs the workload of the model instead, which injects the faults itself.
    pub(crate) async fn run_model(
        &self,
        cluster: &dyn Cluster,
        work: Duration,
        only: &[String],
    ) -> Report {
        let (report, mut verdict) = tidemark_model::run(cluster, self.seed, work, only).await;
        if verdict.is_ok() && self.layout.cells > 1 {
            verdict = self.wait_for_rest().await;
        }
        if let Err(violation) = verdict {
            self.monitor.violate(&violation);
        }
        self.enter(Phase::Done);
        report
    }

    async fn run_phases(self: Arc<Self>) -> Result<(), String> {
        let mut random = fastrand::Rng::with_seed(self.seed ^ 0x636c_6965_6e74_7300);
        let api = new_api();
        if let (Some(links), Some((kind, victim))) = (&self.links, self.link_fault) {
            let plans = [Plan::scripted(kind, victim)];
            return self.demand_progress(links, &plans, &api, &mut random).await;
        }
        self.make_the_table(DATABASE, &api, &mut random).await?;
        if self.forgetful > 0 {
            return self.check_write_delays(&api, &mut random).await;
        }
        if self.failovers {
            return self.time_the_failovers(&api).await;
        }
        if let Some(during) = self.cut_holder {
            return self.cut_holder(during, &api).await;
        }
        let mut clients = JoinSet::new();
        if self.reads {
            self.demand_lease(&api).await?;
            for host in self.layout.hosts() {
                clients.spawn(Arc::clone(&self).keep_reading(host, api.clone(), random.fork()));
            }
            clients.spawn(Arc::clone(&self).keep_changing_reads(api.clone(), random.fork()));
        }
        for number in 0..WRITERS + SESSIONS + READERS + TRANSACTORS {
            let worker = Worker::new(number, random.fork(), Arc::clone(&self), api.clone());
            if number < WRITERS {
                clients.spawn(write(worker));
            } else if number < WRITERS + SESSIONS {
                clients.spawn(run_session(worker));
            } else if number < WRITERS + SESSIONS + READERS {
                clients.spawn(read(worker));
            } else {
                clients.spawn(transact(worker));
            }
        }
        if self.layout.cells > 1 {
            let number = WRITERS + SESSIONS + READERS + TRANSACTORS;
            let worker = Worker::new(number, random.fork(), Arc::clone(&self), api.clone());
            clients.spawn(read_bounded(worker));
            clients.spawn(Arc::clone(&self).keep_moving(DATABASE, api.clone(), random.fork()));
            for _ in 0..2 {
                clients.spawn(Arc::clone(&self).keep_creating(api.clone(), random.fork()));
            }
        }
        let mut watchers = None;
        if self.changes {
            self.make_the_table(WATCHED, &api, &mut random).await?;
            watchers = Some(Watchers::start(&self, &api, &mut random, &mut clients));
            if self.layout.cells > 1 {
                clients.spawn(Arc::clone(&self).keep_moving(WATCHED, api.clone(), random.fork()));
            }
        }
        // Clocks that run fast do not keep the time as exactly as reading by time expects.
        let by_time = (!self.reads).then_some(Work::TimeTravel);
        for work in [Work::LateRetries].into_iter().chain(by_time) {
            clients.spawn(Arc::clone(&self).work_alone(work, api.clone(), random.fork()));
        }
        if let Some(links) = &self.links {
            let plans = Plan::drawn_alone(&mut random);
            self.demand_progress(links, &plans, &api, &mut random)
                .await?;
        }
        self.enter(Phase::Working);
        if let Some(links) = self.links.clone() {
            clients.spawn(Arc::clone(&self).keep_breaking_links(links, random.fork()));
        }
        while self.phase() == Phase::Working {
            if let Some(ended) = clients.try_join_next() {
                return Err(format!("a client ended early: {ended:?}"));
            }
            sleep(POLL_INTERVAL).await;
        }
        let recorder = &self.recorder;
        let (writes, reads) = (recorder.acknowledged(), recorder.answered());
        until("progress of writers and readers", || {
            recorder.acknowledged() >= writes + PROGRESS && recorder.answered() >= reads + PROGRESS
        })
        .await?;
        self.stop.store(true, Ordering::Relaxed);
        let all_ended = async {
            while let Some(ended) = clients.join_next().await {
                ended.map_err(|panicked| format!("a client: {panicked}"))?;
            }
            Ok::<_, String>(())
        };
        let ended = timeout(PROGRESS_MAX, all_ended).await;
        ended.map_err(|_late| "clients wait for ever".to_owned())??;
        watchers.map_or(Ok(()), |watchers| watchers.check())?;
        if self.reads {
            self.demand_lease(&api).await?;
        }
        if self.layout.cells > 1 {
            self.visit_all_cells(&api).await?;
            self.wait_for_rest().await?;
        }
        self.check_history(&api).await?;
        match &self.machines {
            Some(machines) => self.recover_a_cell(machines, &api, &mut random).await,
            None => Ok(()),
        }
    }

    async fn make_the_table(
        &self,
        database: &str,
        api: &Api,
        random: &mut fastrand::Rng,
    ) -> Result<(), String> {
        let until = Instant::now() + STARTUP_MAX;
        let create = RequestId::new(uuid::Builder::from_u128(random.u128(..)).into_uuid());
        let table = RequestId::new(uuid::Builder::from_u128(random.u128(..)).into_uuid());
        let sql = [TABLE, if random.bool() { PADDING } else { "" }].concat();
        // The clients of these two databases have their own expectations of delays and of reads.
        let is_global = self.reads && ![PROBED, WATCHED].contains(&database);
        let mut created = false;
        loop {
            let hosts = self.layout.hosts();
            let host = &hosts[random.usize(..hosts.len())];
            let answer = if created {
                let ask = ApiRequest::query(database, &sql).named(table);
                api.ask(host, ask).await
            } else {
                let ask = ApiRequest::create(database).global_if(is_global);
                api.ask(host, ask.named(create)).await
            };
            match answer {
                Ok(_) if created => return Ok(()),
                Ok(_) => created = true,
                Err(refusal) if Instant::now() > until => {
                    return Err(format!("the cluster did not begin: {refusal:?}"));
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Waits until all nodes agree and have verified their content, and checks the history against the final rows.
    async fn check_history(&self, api: &Api) -> Result<(), String> {
        let hosts = self.layout.hosts();
        until("agreement of all nodes", || {
            agree(&self.monitor.last(), self.layout)
        })
        .await
        .map_err(|late| format!("{late}: {}", self.positions()))?;
        let history = self.recorder.take();
        let summary = Summary::of(&history);
        *self.summary.lock().map_err(|error| error.to_string())? = Some(summary);
        let mut rows: Option<Vec<Entry>> = None;
        for host in &hosts {
            let copies = &self.monitor.last()[host].databases;
            if copies.iter().any(|copy| copy.name == DATABASE) {
                let verified = api.ask(host, ApiRequest::verify(DATABASE)).await;
                let verified = verified.map_err(|refusal| format!("verify {host}: {refusal:?}"))?;
                if verified.json["result"]["intact"] != true {
                    return Err(format!("{host} is not intact: {}", verified.json));
                }
            }
            let ask = ApiRequest::query(DATABASE, ALL).bookmark("first-unconstrained");
            let answer = api.ask(host, ask).await;
            let answer = answer.map_err(|refusal| format!("rows of {host}: {refusal:?}"))?;
            let own = answer.rows()?;
            match &rows {
                Some(rows) if *rows != own => {
                    return Err(format!("{host} has other rows than {}", hosts[0]));
                }
                Some(_) => {}
                None => rows = Some(own),
            }
        }
        run_checkers(&history, &rows.unwrap_or_default())
    }

    fn positions(&self) -> String {
        let last = self.monitor.last();
        let each = last.iter().map(|(host, status)| {
            let databases = status.databases.iter();
            let positions = databases.map(|d| format!("{} {} {:?}", d.name, d.position, d.damaged));
            let positions = positions.collect::<Vec<_>>().join(", ");
            format!("{host} leads {}: {positions}", status.leading)
        });
        each.collect::<Vec<_>>().join("; ")
    }
}

/// Returns a client of the API, over the simulated network.
fn new_api() -> Api {
    Api::new(Arc::new(SimConnector::default()), url)
}

/// Fails if the history contradicts the final rows.
fn run_checkers(history: &History, rows: &[Entry]) -> Result<(), String> {
    let found = check(history, rows).into_iter().map(|one| one.to_string());
    let values = check_values(history, rows).into_iter();
    let violations: Vec<_> = found.chain(values.map(|one| one.to_string())).collect();
    if violations.is_empty() {
        return Ok(());
    }
    let shown = &violations[..violations.len().min(SHOWN_MAX)];
    Err(format!(
        "{} violations, such as:\n{}",
        violations.len(),
        shown.join("\n")
    ))
}

async fn until(what: &str, done: impl Fn() -> bool) -> Result<(), String> {
    let late = Instant::now() + PROGRESS_MAX;
    while !done() {
        if Instant::now() > late {
            return Err(format!("no {what} within {PROGRESS_MAX:?}"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn write(mut worker: Worker) {
    while !worker.stopped() {
        worker.write(None).await;
        worker.rest().await;
    }
}

/// Runs one interactive transaction after another, and abandons some.
async fn transact(mut worker: Worker) {
    while !worker.stopped() {
        worker.transact().await;
        worker.rest().await;
    }
}

/// A session: reads and writes, each with the newest bookmark before it.
async fn run_session(mut worker: Worker) {
    let mut newest: Option<Bookmark> = None;
    while !worker.stopped() {
        let start = newest.map_or("first-unconstrained".to_owned(), |newest| {
            newest.to_string()
        });
        let reached = if worker.random.u32(..4) == 0 {
            worker.write(Some(&start)).await
        } else {
            let asked = newest.map_or(Freshness::Anything, |newest| {
                Freshness::From(newest.claimed())
            });
            worker.read(Some(&start), asked, true).await
        };
        newest = reached.or(newest);
        worker.rest().await;
    }
}

/// A reader without a session, which chooses a random freshness for each read.
async fn read(mut worker: Worker) {
    while !worker.stopped() {
        let (start, asked) = match worker.random.u32(..4) {
            0 => (Some("first-unconstrained"), Freshness::Anything),
            1 => (Some("first-primary"), Freshness::Everything),
            2 => (Some("linearizable"), Freshness::Everything),
            _ => (None, Freshness::Acknowledged),
        };
        worker.read(start, asked, false).await;
        worker.rest().await;
    }
}

/// A reader with a bound on staleness, which replicas and their children must prove.
async fn read_bounded(mut worker: Worker) {
    worker.use_only_replicas();
    while !worker.stopped() {
        worker
            .read(Some("bounded"), Freshness::Acknowledged, false)
            .await;
        worker.rest().await;
    }
}
