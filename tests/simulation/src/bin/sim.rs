//! Runs simulated clusters, one seed after another, and stops at the first violation.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::{Parser, ValueEnum};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tidemark_model::Report;
use tidemark_simulation::{DiskFault, DuringCut, LinkFault, Options, Outcome, Victim, run};
use tracing_subscriber::EnvFilter;

/// Lines of a run's log that are shown when it fails.
const LINES_SHOWN: usize = 60;

/// Run simulated clusters, one seed after another, until enough minutes are simulated or something is wrong.
#[derive(Parser, Debug)]
#[command(max_term_width = 100)]
struct Args {
    /// First seed; the next is one more [default: drawn]
    #[arg(long)]
    seed: Option<u64>,

    /// Cluster-minutes to simulate
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    minutes: u64,

    /// Run this one seed, in this process, and print what became of it as JSON
    #[arg(long, requires = "seed")]
    once: bool,

    /// Run the workload in which every operation meets every fault; the seed adds some of the flags below
    #[arg(long, conflicts_with_all = ["forgetful", "failovers", "link_fault", "cut_holder"])]
    model: bool,
    /// Give the voters backups, which that workload restores
    #[arg(long, requires = "model")]
    backups: bool,
    /// Limit that workload to these operations and faults, by the names in its report; writes, reads and edits always remain
    #[arg(long, value_name = "NAME", value_delimiter = ',', requires = "model")]
    only: Vec<String>,
    /// Simulate several cells, with moves, copies on demand and parents
    #[arg(long)]
    cells: bool,
    /// Add consumers of changes, live queries and cached reads
    #[arg(long)]
    changes: bool,
    /// What may happen to disks, besides being slow
    #[arg(long, value_name = "FAULT", value_delimiter = ',', num_args = 0..)]
    disk_faults: Vec<DiskFault>,
    /// Have each node encrypt its files
    #[arg(long)]
    keys: bool,
    /// Leave no room for idle databases, so that they close all the time
    #[arg(long)]
    little_room: bool,
    /// Also break links halfway, and demand that the nodes serve meanwhile
    #[arg(long)]
    half_broken: bool,
    /// Give databases `global` or `fresh` reads, read them without bookmarks, and make some clocks 10 % fast
    #[arg(long)]
    reads: bool,
    /// Go on after a violation
    #[arg(long)]
    keep_going: bool,

    /// Break every node at this point of the product; `git grep '"sabotage::' crates` lists the points
    #[arg(long = "break", value_name = "POINT")]
    broken: Vec<String>,

    /// Seconds under faults of each run [default: of the seed]
    #[arg(long)]
    work: Option<u64>,

    /// Instead of faults: so many clients begin to write and forget to commit
    #[arg(long, default_value_t = 0, requires = "once")]
    forgetful: u32,
    /// Instead of all other faults: leaders are killed or hang, and a replica's client must soon write again
    #[arg(long, requires = "once", conflicts_with = "reads")]
    failovers: bool,
    /// Instead of all other faults and clients: the links of one voter break, and the nodes must serve meanwhile
    #[arg(long, value_name = "FAULT", requires = "once", requires = "victim")]
    link_fault: Option<LinkFault>,
    /// The voter whose links break
    #[arg(long, requires = "link_fault")]
    victim: Option<Victim>,
    /// Instead of all other faults and clients: a replica that holds a lease is cut off, and must not miss a write
    #[arg(long, value_name = "SCENARIO", requires = "once")]
    cut_holder: Option<DuringCut>,

    /// Instead of a simulation: restore the backup that a simulation has copied to this folder
    #[arg(long, value_name = "FOLDER", hide = true)]
    restore_in: Option<PathBuf>,
}

fn main() -> anyhow::Result<ExitCode> {
    let args = Args::parse();
    if let Some(folder) = &args.restore_in {
        return tidemark_simulation::restore_in(folder).map(|()| ExitCode::SUCCESS);
    }
    match args.seed {
        Some(seed) if args.once => once(seed, &args),
        first => several(
            first.unwrap_or_else(|| u64::from(rand::random::<u32>())),
            &args,
        ),
    }
}

/// Runs one seed in this process.
fn once(seed: u64, args: &Args) -> anyhow::Result<ExitCode> {
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(seed));
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("off"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .without_time()
        .init();
    let options = Options {
        cells: args.cells || args.cut_holder == Some(DuringCut::Move),
        changes: args.changes,
        broken: args.broken.clone(),
        disk_faults: args.disk_faults.clone(),
        keys: args.keys,
        work: args.work.map(Duration::from_secs),
        forgetful: args.forgetful,
        failovers: args.failovers,
        little_room: args.little_room,
        half_broken: args.half_broken,
        link_fault: args.link_fault.zip(args.victim),
        reads: args.reads || args.cut_holder.is_some(),
        cut_holder: args.cut_holder,
        model: args.model,
        backups: args.backups,
        only: args.only.clone(),
    };
    tidemark_host::run_blocking_work_in_place();
    tidemark_engine::seed_randomness(seed.to_le_bytes()[0].into());
    tidemark_host::BootInstant::ignore_suspensions();
    let simulated = mad_turmoil::time::SimClocksGuard::init();
    // Use a fresh thread, for determinism: the main thread's random state depends on the environment.
    let running = std::thread::spawn(move || run(seed, &options));
    let outcome = running.join();
    drop(simulated);
    let Ok(outcome) = outcome else {
        bail!("seed {seed}: the simulation itself panicked");
    };
    let mut out = std::io::stdout();
    writeln!(out, "{}", serde_json::to_string(&outcome)?)?;
    out.flush()?;
    if let Some(violation) = &outcome.violation {
        writeln!(std::io::stderr(), "{}", announce(seed, violation))?;
    }
    let code = u8::from(outcome.violation.is_some());
    Ok(ExitCode::from(code))
}

fn announce(seed: u64, violation: &str) -> String {
    format!("VIOLATION, seed {seed}: {violation}")
}

/// One seed after another, each in a process of its own.
fn several(first: u64, args: &Args) -> anyhow::Result<ExitCode> {
    let program = std::env::current_exe()?;
    let mut out = std::io::stdout();
    writeln!(out, "seeds from {first}")?;
    let disk_faults = args
        .disk_faults
        .iter()
        .filter_map(ValueEnum::to_possible_value);
    let disk_faults = Vec::from_iter(disk_faults.map(|it| it.get_name().to_owned()));
    let mut total = Total::default();
    let enough_ms = args.minutes * 60_000;
    for seed in first.. {
        if total.simulated_ms >= enough_ms {
            break;
        }
        let mut command = Command::new(&program);
        command.args(["--once", "--seed", &seed.to_string()]);
        command.args(args.model.then_some("--model"));
        command.args(args.backups.then_some("--backups"));
        command.args(args.only.iter().map(|name| format!("--only={name}")));
        command.args(args.cells.then_some("--cells"));
        command.args(args.changes.then_some("--changes"));
        command.args(args.keys.then_some("--keys"));
        command.args(args.half_broken.then_some("--half-broken"));
        command.args(args.little_room.then_some("--little-room"));
        command.args(args.reads.then_some("--reads"));
        command.arg("--disk-faults").args(&disk_faults);
        for point in &args.broken {
            command.args(["--break", point]);
        }
        if let Some(work) = args.work {
            command.args(["--work", &work.to_string()]);
        }
        let done = command
            .stdin(Stdio::null())
            .output()
            .context("run a seed")?;
        let text = String::from_utf8_lossy(&done.stdout);
        let outcome = serde_json::from_str::<Outcome>(text.trim());
        let violation = match &outcome {
            Ok(outcome) => {
                total.add(outcome);
                outcome.violation.clone()
            }
            Err(_) => Some(format!("the process ended with {}", done.status)),
        };
        if let Some(violation) = violation {
            total.violations += 1;
            let log = String::from_utf8_lossy(&done.stderr);
            let violation = announce(seed, &violation);
            let log = log.trim_end().trim_end_matches(violation.trim_end());
            let lines: Vec<_> = log.lines().collect();
            let shown = lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n");
            writeln!(out, "{shown}\n{violation}")?;
            let arguments = Vec::from_iter(command.get_args().map(|it| it.to_string_lossy()));
            writeln!(out, "replay: tidemark-sim {}", arguments.join(" "))?;
            if !args.keep_going {
                writeln!(out, "{total}")?;
                return Ok(ExitCode::FAILURE);
            }
        }
        if total.runs.is_multiple_of(50) {
            writeln!(out, "seed {seed}: {total}")?;
        }
    }
    if args.model {
        write!(out, "{}", total.report)?;
    }
    writeln!(out, "{total}")?;
    if total.violations == 0 && !args.broken.is_empty() {
        let points = args.broken.join(", ");
        writeln!(
            out,
            "Nothing was found with {points}. A point that does not exist has no effect, so check the spelling."
        )?;
    }
    if args.reads && !args.model {
        let count = total.replica_reads;
        writeln!(
            out,
            "replicas answered {count} plain reads themselves under faults"
        )?;
        if count == 0 {
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::from(u8::from(total.violations > 0)))
}

/// The totals of all runs.
#[derive(Default)]
struct Total {
    runs: u64,
    simulated_ms: u64,
    terms: usize,
    moves: u64,
    replica_reads: usize,
    violations: u64,
    faults: BTreeMap<String, u64>,
    report: Report,
}

impl Total {
    fn add(&mut self, outcome: &Outcome) {
        self.runs += 1;
        self.simulated_ms += outcome.simulated_ms;
        self.moves += outcome.moves;
        self.replica_reads += outcome.replica_reads;
        self.terms += outcome.terms;
        outcome.report.iter().for_each(|it| self.report.add(it));
        for (kind, count) in &outcome.faults {
            *self.faults.entry(kind.clone()).or_default() += count;
        }
    }
}

impl std::fmt::Display for Total {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            runs,
            simulated_ms,
            terms,
            moves,
            replica_reads: _,
            violations,
            faults,
            report: _,
        } = self;
        let minutes = simulated_ms / 60_000;
        let all: u64 = faults.values().sum();
        write!(
            f,
            "{runs} runs, {minutes} cluster-minutes, {terms} terms with a leader, {violations} violations, \
             {moves} moves, {all} faults: {faults:?}"
        )
    }
}
