//! One simulation run, from starting the cluster to checking the results.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidemark_checker::Recorder;
use tidemark_encryption::DataKey;
use tidemark_model::{NodeSettings, Report};
use tidemark_protocol::node::Role;
use tidemark_protocol::{Incarnation, NodeId, Region};
use tokio::sync::watch;
use turmoil::{Builder, Sim};

use crate::clients::{DuringCut, Phase, Victim, Workload};
use crate::faults::{DiskFault, Faults};
use crate::layout::{Layout, Tuning, cell_of};
use crate::machines::{Machines, Power};
use crate::model::{Order, SimulatedCluster};
use crate::monitor::Monitor;
use crate::node::Site;
use crate::world::disk::{Health, lock};
use crate::world::folders::Folders;
use crate::world::links::{LinkFault, Links};
use crate::world::net::SimConnector;
use crate::world::scheduler::Scheduler;
use crate::world::store::Store;
use crate::world::time::{TICK, Time};

/// Time under faults.
const WORK_MS: std::ops::Range<u64> = 60_000..180_000;
/// Time under faults with the workload of the model. Many short runs meet more combinations than few long ones.
const MODEL_WORK: Duration = Duration::from_secs(40);
/// The time limit for all phases other than fault injection.
const REST_MAX: Duration = Duration::from_secs(600);
/// The most TCP segments in flight per connection.
const SEGMENTS_MAX: usize = 4096;
/// Host of all clients.
const CLIENTS: &str = "clients";
/// Regions of cells.
const CELL_REGIONS: [&str; 3] = ["ENAM", "EEUR", "WNAM"];
/// Regions of replicas.
const REGIONS: [&str; 3] = ["WEUR", "APAC", "OC"];

/// The options of a run, besides its seed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Options {
    /// Whether the cluster has several cells, moves, copies on demand and parents.
    pub cells: bool,
    /// Whether clients also follow changes and live queries.
    pub changes: bool,
    /// The sabotage points (deliberate bugs) to enable.
    pub broken: Vec<String>,
    /// What may happen to disks, besides being slow.
    pub disk_faults: Vec<DiskFault>,
    /// Whether each node encrypts its files.
    pub keys: bool,
    /// How long faults are injected. With `None` the seed decides.
    pub work: Option<Duration>,
    /// The number of clients that write and never commit. If nonzero, the run checks the delay that they cause, without faults.
    pub forgetful: u32,
    /// Whether leaders are killed or hang, one after another, instead of all other faults.
    pub failovers: bool,
    /// Whether no idle database may stay open. Without this, that holds for some seeds.
    pub little_room: bool,
    /// Whether links also break halfway: first alone, while the nodes must serve, and then beside the other faults.
    pub half_broken: bool,
    /// One fault, during which the nodes must serve, instead of all other faults and clients.
    pub link_fault: Option<(LinkFault, Victim)>,
    /// Whether databases have `global` or `fresh` reads, clients read them without bookmarks, and some clocks run fast.
    pub reads: bool,
    /// One scenario with a replica that is cut off, instead of all other faults and clients. It needs `reads`.
    pub cut_holder: Option<DuringCut>,
    /// Whether the workload of the model runs, instead of all other faults and clients.
    pub model: bool,
    /// Whether the voters have backups. Only the workload of the model restores them.
    pub backups: bool,
    /// The operations and faults to which that workload is limited, if any.
    pub only: Vec<String>,
}

impl Options {
    /// Turns on what the seed chooses for the workload of the model, besides what is on already.
    fn drawn_for_model(&self, seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(!seed);
        let mut one_in = |count| random.u32(..count) == 0;
        Self {
            cells: one_in(4) || self.cells,
            keys: one_in(5) || self.keys,
            half_broken: one_in(4) || self.half_broken,
            reads: one_in(6) || self.reads,
            backups: one_in(2) || self.backups,
            disk_faults: vec![DiskFault::Power],
            work: self.work.or(Some(MODEL_WORK)),
            ..self.clone()
        }
    }
}

/// The result of a run.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// The run's seed.
    pub seed: u64,
    /// The run's duration in simulated time.
    pub simulated_ms: u64,
    /// The numbers of voters and of replicas.
    pub nodes: [u64; 2],
    /// How often each kind of fault happened.
    pub faults: BTreeMap<String, u64>,
    /// Terms that had a leader.
    pub terms: usize,
    /// Moves that the monitor saw.
    pub moves: u64,
    /// The reads without a bookmark that replicas answered themselves while faults were injected.
    pub replica_reads: usize,
    /// A summary of the clients' history.
    pub clients: String,
    /// What the workload of the model has covered, if it ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<Report>,
    /// A hash of all events, equal for every run of the seed.
    pub trace: u64,
    /// The first violation, if any.
    pub violation: Option<String>,
}

/// The first panic of any thread.
static PANIC: Mutex<Option<String>> = Mutex::new(None);
static HOOK: OnceLock<()> = OnceLock::new();

/// Runs the cluster of `seed`. Call it only once per process: global state, such as hash map seeds, is not reset.
pub fn run(seed: u64, options: &Options) -> Outcome {
    watch_panics();
    let drawn = options.model.then(|| options.drawn_for_model(seed));
    let options = drawn.as_ref().unwrap_or(options);
    // Half of the runs sync short WALs together, as a node with many databases does.
    let many = (seed % 4 >= 2).then(|| "assume::many_databases".to_owned());
    let frequent = options
        .backups
        .then(|| "assume::frequent_uploads".to_owned());
    for point in options.broken.iter().chain(&many).chain(&frequent) {
        let set = fail::cfg(point, "return");
        set.unwrap_or_else(|error| panic!("{point}: {error}"));
    }
    let mut random = fastrand::Rng::with_seed(seed);
    let mut layout = match options.cells {
        true => Layout::drawn_with_cells(&mut random),
        false => Layout::drawn(&mut random),
    };
    let breaks_links = options.half_broken || options.link_fault.is_some();
    let links = breaks_links.then(Arc::<Links>::default);
    if breaks_links || options.cut_holder == Some(DuringCut::Election) {
        // A majority must remain without the victim.
        layout.voters = layout.voters.max(3);
    }
    let mut tuning = Tuning::drawn(seed, &mut random);
    if options.model && random.bool() {
        // Only a connection that stays open can remember too much.
        (tuning.idle_wait, tuning.scarce_connection_bytes) = (Duration::from_secs(30), None);
    }
    if options.little_room {
        tuning.open_max = 0;
    }
    let drawn = Duration::from_millis(random.u64(WORK_MS));
    let work = options.work.unwrap_or(drawn);
    let root = root();
    let time = Arc::new(Time::default());
    let monitor = Arc::new(Monitor::new(
        Arc::clone(&time),
        options.cells || options.model,
    ));
    monitor.note(&format!("{layout:?} {tuning:?}"));
    let scheduler = Arc::new(Scheduler::default());
    let replaced = (options.cells && !options.model).then(|| seed % layout.cells);
    let mut sites = sites(
        (layout, replaced, links.as_ref()),
        tuning,
        (root.path(), options),
        &mut random,
        &scheduler,
        &time,
        &monitor,
    );

    let mut sim = Builder::new()
        .rng_seed(random.u64(..))
        .tick_duration(TICK)
        .simulation_duration(work + REST_MAX)
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(tuning.near_max)
        .tcp_capacity(SEGMENTS_MAX)
        .enable_random_order()
        .build();
    for site in &sites {
        let site = Arc::clone(site);
        sim.host(site.name.clone(), move || {
            let site = Arc::clone(&site);
            async move {
                let ended = Arc::clone(&site).live().await;
                if lock(&site.health).has_refused {
                    // A node may exit after a disk error. It is restarted when the fault ends.
                    site.monitor.crashed(&site.name);
                    return Ok(());
                }
                let how =
                    ended.map_or_else(|error| format!("{error:#}"), |()| "it stopped".to_owned());
                site.monitor
                    .violate(&format!("{} cannot go on: {how}", site.name));
                Ok(())
            }
        });
    }
    let machines = replaced.and_then(|_| sites.pop()).map(|spare| {
        spare.power.send_replace(Power::Off);
        let voters = sites.iter().filter(|it| it.votes_in() == spare.votes_in());
        Machines {
            voters: voters.cloned().collect(),
            spare,
            has_faults: AtomicBool::new(false),
        }
    });
    let table = Arc::new(Workload {
        machines,
        layout,
        rest: tuning.rest,
        forgetful: options.forgetful,
        failovers: options.failovers,
        links,
        link_fault: options.link_fault,
        changes: options.changes,
        reads: options.reads,
        cut_holder: options.cut_holder,
        replica_reads: AtomicUsize::new(0),
        seed,
        monitor: Arc::clone(&monitor),
        phase: AtomicU8::new(Phase::Beginning as u8),
        recorder: Recorder::default(),
        stop: AtomicBool::new(false),
        summary: Mutex::default(),
    });
    let (orders, report) = (Arc::default(), Arc::new(OnceLock::new()));
    let cluster = options.model.then(|| SimulatedCluster {
        sites: sites.clone(),
        orders: Arc::clone(&orders),
        keeps_time: (!options.reads).into(),
        has_sound_disks: true.into(),
    });
    sim.client(CLIENTS, {
        let (table, report) = (Arc::clone(&table), Arc::clone(&report));
        let only = options.only.clone();
        async move {
            match cluster {
                Some(cluster) => drop(report.set(table.run_model(&cluster, work, &only).await)),
                None => table.run().await,
            }
            Ok(())
        }
    });
    let faults = Faults::new(
        sites,
        tuning,
        Arc::clone(&scheduler),
        random.fork(),
        &options.disk_faults,
        options.reads,
    );
    let mut runner = Runner {
        sim,
        faults,
        table: Arc::clone(&table),
        monitor: Arc::clone(&monitor),
        time,
        work_until: None,
        orders: options.model.then_some(orders),
    };
    runner.faults.set_latencies(&runner.sim);
    runner.drive(work);
    let Runner { sim, faults, .. } = runner;
    let mut faults = faults.counts();
    faults.extend(table.links.iter().flat_map(|links| links.counts()));
    let simulated_ms = millis(sim.elapsed());
    let summary = table.summary.lock().unwrap_or_else(PoisonError::into_inner);
    let outcome = Outcome {
        seed,
        simulated_ms,
        nodes: [layout.cells * layout.voters, layout.replicas],
        faults,
        moves: monitor.moves(),
        replica_reads: table.replica_reads.load(Ordering::Relaxed),
        terms: monitor.terms(),
        clients: summary
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
        report: report.get().cloned(),
        trace: monitor.trace(),
        violation: monitor.violation(),
    };
    drop(summary);
    // Skip shutting down the nodes: the process is about to exit.
    std::mem::forget(sim);
    outcome
}

struct Runner<'a> {
    sim: Sim<'a>,
    faults: Faults,
    table: Arc<Workload>,
    monitor: Arc<Monitor>,
    time: Arc<Time>,
    /// The time when fault injection ends. Set when the clients start.
    work_until: Option<u64>,
    /// What the workload of the model wants done, if that runs.
    orders: Option<Arc<Mutex<Vec<Order>>>>,
}

impl Runner<'_> {
    fn drive(&mut self, work: Duration) {
        loop {
            let now_ms = millis(self.sim.elapsed());
            self.time.set_ms(now_ms);
            if let Some(orders) = &self.orders {
                let orders = std::mem::take(&mut *lock(orders));
                self.faults.obey(orders, &mut self.sim, now_ms);
            }
            match self.table.phase() {
                Phase::Beginning => {}
                Phase::Healed => {
                    if let Some(machines) = &self.table.machines {
                        self.faults.step_recovery(machines, &mut self.sim, now_ms);
                    }
                }
                Phase::Working => {
                    let until = *self.work_until.get_or_insert(now_ms + millis(work));
                    if now_ms < until && self.table.failovers {
                        self.faults.fail_over(&mut self.sim, now_ms);
                    } else if now_ms < until {
                        self.faults.step(&mut self.sim, now_ms);
                    } else {
                        self.faults.heal(&mut self.sim);
                        self.table.enter(Phase::Healed);
                    }
                }
                Phase::Done => return,
            }
            if let Err(error) = self.sim.step() {
                self.monitor
                    .violate(&format!("the simulation ended: {error}"));
            }
            if let Some(panic) = PANIC.lock().unwrap_or_else(PoisonError::into_inner).take() {
                self.monitor.violate(&panic);
            }
            if self.monitor.violation().is_some() {
                return;
            }
        }
    }
}

/// Makes all sites. The last one is the spare machine of the cell that is `replaced`, if there is one.
fn sites(
    (layout, replaced, links): (Layout, Option<u64>, Option<&Arc<Links>>),
    tuning: Tuning,
    (root, options): (&Path, &Options),
    random: &mut fastrand::Rng,
    scheduler: &Arc<Scheduler>,
    time: &Arc<Time>,
    monitor: &Arc<Monitor>,
) -> Vec<Arc<Site>> {
    let voter = |(node, name)| {
        (
            Role::Primary,
            node,
            name,
            CELL_REGIONS[cell_of(node).0 as usize],
        )
    };
    let (voters, spare) = (layout.voters().map(voter), replaced.map(Layout::spare));
    let replicas = layout.replicas().zip(REGIONS);
    let replicas = replicas.map(|((node, name), region)| (Role::Replica, node, name, region));
    let all = voters.chain(replicas).chain(spare.map(voter));
    let store = options.backups.then(|| Store::new(Arc::clone(time)));
    let tokens = options
        .model
        .then(|| NodeSettings::write(root).expect("write the files of tokens and apps"));
    let site = |(role, node, name, region): (Role, NodeId, String, &str)| {
        let region: Region = region.parse().expect("a region");
        let health = Health {
            flush_max: tuning.flush_max,
            ..Health::default()
        };
        Arc::new(Site {
            role,
            node,
            folders: Mutex::new(Folders::new(root.join(&name))),
            key: options.keys.then(|| {
                DataKey::from_bytes(std::array::from_fn(|at| node.0.to_le_bytes()[at / 8]))
            }),
            store: store.clone(),
            tokens: tokens.clone(),
            name,
            region,
            incarnation: Incarnation(random.u128(..)),
            power: watch::Sender::new(Power::On),
            connector: SimConnector::default(),
            links: links.cloned(),
            health: Arc::new(Mutex::new(health)),
            ahead_ms: Arc::new(AtomicI64::new(0)),
            is_fast: match options.cut_holder {
                Some(_) => role == Role::Primary,
                None => options.reads && random.bool(),
            },
            pause_max: tuning.pause_max,
            random: Mutex::new(random.fork()),
            layout,
            tuning,
            scheduler: Arc::clone(scheduler),
            time: Arc::clone(time),
            monitor: Arc::clone(monitor),
        })
    };
    all.map(site).collect()
}

/// Creates a folder for all disks, in `/dev/shm` if that exists.
fn root() -> tempfile::TempDir {
    // Canonicalize: the engine resolves symlinks, and a simulated disk must still recognize the resulting paths.
    let places = [PathBuf::from("/dev/shm"), std::env::temp_dir()];
    let place = places.iter().find_map(|it| it.canonicalize().ok());
    let prefix = format!("tidemark-sim-{}-", std::process::id());
    let made = tempfile::TempDir::with_prefix_in(prefix, place.unwrap_or_default());
    made.expect("a temporary folder")
}

/// A panic is a violation, even if it is caught.
fn watch_panics() {
    HOOK.get_or_init(|| {
        let former = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let mut first = PANIC.lock().unwrap_or_else(PoisonError::into_inner);
            first.get_or_insert_with(|| panic.to_string());
            drop(first);
            former(panic);
        }));
    });
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).expect("not for ever")
}
