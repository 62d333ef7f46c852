//! The differential test: the same programs run on a plain libSQL connection and through each path of Tidemark.
//!
//! 1. `plan` pairs programs with routes. A route is a path, such as the shell, at the leader or at a replica.
//! 2. `programs` makes each program from the seed.
//! 3. `trial` runs it step by step on the `oracle` and through one of the `paths`, each on a new database.
//! 4. `compare` judges each step, and then the content. The `table` in the manual lists the intended differences.
//! 5. `shrink` shortens a program that shows any other difference.
//!
//! That oracle shares libSQL's faults, so a [`Comparison`] has the current SQLite as a second one.
//!
//! Tidemark's engine configures SQLite for the whole process. Do not call [`run`] in a process that uses the engine.

mod compare;
mod current;
mod oracle;
mod paths;
mod plan;
mod program;
mod programs;
mod shrink;
mod table;
mod trial;

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;

pub use self::current::Comparison;
use self::plan::{Extent, Job};
use self::program::Statement;
use self::table::Table;
use self::trial::Bench;

/// Programs that run at the same time, each on its own database.
const WORKERS: usize = 3;
/// The most failing programs to shrink in one run. The differences of the others are only listed.
const SHRUNK_MAX: usize = 4;

/// What to test, and for how long.
#[derive(Debug)]
pub struct Settings {
    /// The `tidemark` program, for its shell and its import.
    pub program: PathBuf,
    /// The URL of the leader.
    pub leader: String,
    /// The URL of a replica.
    pub replica: String,
    /// Whether each database moves to cell 1 in the middle of its program, and back before its content is compared.
    pub moves: bool,
    /// The seed of the first round. Each further round takes the next number.
    pub seed: u64,
    /// How long to start new programs. Without it, one round runs.
    pub duration: Option<Duration>,
    /// Runs only the programs whose label contains this text, such as `pragmas/shell/replica`.
    pub only: Option<String>,
}

/// Runs the test and returns its failures. It prints each one when it finds it.
///
/// This blocks the calling thread. `runtime` must have worker threads of its own.
pub fn run(settings: &Settings, runtime: &Handle) -> anyhow::Result<Vec<String>> {
    install_crypto_provider();
    let bench = runtime.block_on(Bench::new(settings, Table::read()?))?;
    let started = Instant::now();
    let extent = match (&settings.only, settings.duration) {
        (Some(_), _) => Extent::Everything,
        (None, Some(_)) => Extent::ByHand,
        (None, None) => Extent::Gate,
    };
    let mut failures = Vec::new();
    for round in 0.. {
        let seed = settings.seed.wrapping_add(round);
        let mut jobs = plan::round(seed, extent)?;
        jobs.retain(|job| job.label().contains(settings.only.as_deref().unwrap_or("")));
        anyhow::ensure!(!jobs.is_empty(), "no program has such a label");
        // The first round always runs to its end, because it must exercise every documented difference.
        let end = settings.duration.filter(|_| round > 0);
        failures = run_round(&bench, &jobs, end.map(|end| started + end), runtime);
        if round == 0 && settings.only.is_none() && failures.is_empty() {
            failures = bench.table.never_shown();
            failures.iter().for_each(|text| eprintln!("{text}"));
        }
        let elapsed = started.elapsed();
        eprintln!("seed {seed}: {} after {elapsed:.0?}", bench.counts());
        let is_over = settings.duration.is_none_or(|end| elapsed >= end);
        if !failures.is_empty() || is_over {
            break;
        }
    }
    Ok(failures)
}

fn run_round(bench: &Bench, jobs: &[Job], end: Option<Instant>, runtime: &Handle) -> Vec<String> {
    let (next, shrunk) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let failures = Mutex::new(Vec::new());
    let work = || {
        while end.is_none_or(|end| Instant::now() < end)
            && let Some(job) = jobs.get(next.fetch_add(1, Ordering::Relaxed))
        {
            let started = Instant::now();
            let found = runtime.block_on(run_job(bench, job, &shrunk));
            let label = job.label();
            if let Some(text) = found.unwrap_or_else(|error| Some(format!("{error:#}"))) {
                let seed = job.seed;
                let text = format!("FAILED: TIDEMARK_SEED={seed} TIDEMARK_ONLY={label}\n{text}");
                eprintln!("{text}");
                failures.lock().expect("no worker panics").push(text);
            } else {
                eprintln!("{label}: equal, {:.1?}", started.elapsed());
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(work);
        }
    });
    failures.into_inner().expect("no worker panics")
}

/// Returns a report if the job shows differences.
async fn run_job(bench: &Bench, job: &Job, shrunk: &AtomicUsize) -> anyhow::Result<Option<String>> {
    let mut program = job.program()?;
    if bench.has_assertions {
        let steps = &mut program.steps;
        steps.retain_mut(|step| {
            !step
                .statements_mut()
                .iter()
                .any(Statement::shows_assertions)
        });
    }
    let program = job.route.path.adapt(program, &bench.table)?;
    let differences = bench.trial(job.route, &program).await?;
    let Some(first) = differences.first() else {
        return Ok(None);
    };
    let mut text = String::new();
    for difference in &differences {
        writeln!(text, "{difference}")?;
    }
    if shrunk.fetch_add(1, Ordering::Relaxed) < SHRUNK_MAX {
        let short = shrink::shrink(bench, job.route, program, first).await;
        write!(text, "This program shows the first of them:\n{short}")?;
    }
    Ok(Some(text))
}

/// reqwest needs a provider, even without TLS.
#[expect(
    deprecated,
    reason = "the provider with post-quantum key exchange needs a long build of C"
)]
fn install_crypto_provider() {
    // This fails only if the process has a provider already.
    let _ = rustls::crypto::ring::default_provider().install_default();
}
