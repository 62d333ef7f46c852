//! Restores databases from a voter's backup, as `tidemark recover URL --data DIR --database UUID` does.
//!
//! A recovery uses real threads and randomness, so it runs in a child process of `tidemark-sim`, on a copy of the objects. The
//! simulation stands still meanwhile. The parent reads no clock and draws no random number for this, so a seed still replays.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;

use anyhow::{Context as _, ensure};
use clap::{Args as _, FromArgMatches as _};
use serde::{Deserialize, Serialize};
use tidemark_host::DiskPath;
use tidemark_model::{Restored, claimed_time};
use tidemark_protocol::NodeId;
use tidemark_recovery::{AbandonedWrites, Goal, Options, Output, Recovery, write_files};

use crate::world::disk::lock;
use crate::world::store::Store;

/// The names in the folder that the two processes share.
const OBJECTS: &str = "objects";
const KEY: &str = "key";
const DATABASES: &str = "databases";
const FILES: &str = "files";
const ANSWER: &str = "answer";

/// The notes of the child's current recovery.
static NOTES: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// The child's answer.
#[derive(Default, Serialize, Deserialize)]
struct Answer {
    claimed_ms: Option<u64>,
    refusals: BTreeMap<String, String>,
}

/// Restores the databases with these UUIDs from the objects that `voter` has uploaded so far. An error means that the recovery
/// crashed or could not be run.
pub(crate) fn restore(
    store: &Store,
    voter: NodeId,
    databases: &[String],
    key: Option<&str>,
) -> Result<Restored, String> {
    let memory = Some(PathBuf::from("/dev/shm")).filter(|it| it.is_dir());
    let name = format!("tidemark-sim-{}-restore", std::process::id());
    let folder = memory.unwrap_or_else(std::env::temp_dir).join(name);
    // A killed process with the same id may have left the folder behind.
    let _ = fs::remove_dir_all(&folder);
    let restored = write_request(&folder, store, voter, databases, key)
        .and_then(|()| run_child(&folder, databases));
    // Ignore the error: the next call removes the folder too.
    let _ = fs::remove_dir_all(&folder);
    restored.map_err(|error| format!("restore the backup of voter {voter}: {error:#}"))
}

fn write_request(
    folder: &Path,
    store: &Store,
    voter: NodeId,
    databases: &[String],
    key: Option<&str>,
) -> anyhow::Result<()> {
    fs::create_dir_all(folder.join(OBJECTS))?;
    for (name, content) in store.objects_of(voter) {
        let path = folder.join(OBJECTS).join(name);
        fs::create_dir_all(path.parent().context("an object has no name")?)?;
        fs::write(path, content)?;
    }
    if let Some(key) = key {
        fs::write(folder.join(KEY), key)?;
    }
    Ok(fs::write(folder.join(DATABASES), databases.join("\n"))?)
}

fn run_child(folder: &Path, databases: &[String]) -> anyhow::Result<Restored> {
    let mut command = Command::new(std::env::current_exe()?);
    // The variables of a user's shell may have settings of `tidemark recover`.
    command.env_clear().arg("--restore-in").arg(folder);
    let done = command.stdin(Stdio::null()).output()?;
    let said = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success(), "{}: {said}", done.status);
    let answer: Answer = serde_json::from_slice(&fs::read(folder.join(ANSWER))?)?;
    let mut files = BTreeMap::new();
    for database in databases {
        let file = match answer.refusals.get(database) {
            Some(words) => Err(words.clone()),
            None => Ok(fs::read(file_of(folder, database))?),
        };
        files.insert(database.clone(), file);
    }
    let claimed_ms = answer.claimed_ms;
    Ok(Restored { claimed_ms, files })
}

/// Runs the recovery that a simulation has prepared in `folder`. This is the work of the child process.
///
/// A recovery ends at the first database that it refuses. Like an operator, this function then repeats it without that database.
pub fn restore_in(folder: &Path) -> anyhow::Result<()> {
    // All clocks of this process stand at zero, so a worker that waited without the I/O driver would spin.
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).enable_all().build()?;
    let _entered = runtime.enter();
    let url = format!("file://{}", folder.join(OBJECTS).display());
    let recovery = Recovery {
        given: &[DiskPath::system(url)],
        options: &options(folder)?,
        goal: Goal::Newest,
        abandoned: AbandonedWrites::IsNoted,
        output: Output {
            report: |_| Ok(()),
            note: |text| lock(&NOTES).push(text.to_string()),
        },
    };
    let wanted = fs::read_to_string(folder.join(DATABASES))?;
    let mut wanted = Vec::from_iter(wanted.lines().map(str::to_owned));
    let (data, mut answer) = (DiskPath::system(folder.join(FILES)), Answer::default());
    while !wanted.is_empty() {
        let Err(error) = write_files(recovery, &data, &wanted, None) else {
            answer.claimed_ms = claimed_ms()?;
            break;
        };
        let Some(refused) = wanted.iter().position(|it| !file_of(folder, it).exists()) else {
            return Err(error);
        };
        let words = format!("{error:#}");
        answer.refusals.insert(wanted.remove(refused), words);
        lock(&NOTES).clear();
        data.remove_dir_all()?;
    }
    Ok(fs::write(
        folder.join(ANSWER),
        serde_json::to_vec(&answer)?,
    )?)
}

/// Returns the flags of the recovery. SQLite's integrity check is left out: it refuses no database.
fn options(folder: &Path) -> anyhow::Result<Options> {
    let mut flags = vec!["recover".to_owned(), "--checksums-only".to_owned()];
    let key = folder.join(KEY);
    flags.extend(
        key.exists()
            .then(|| format!("--backup-key={}", key.display())),
    );
    // A flag among the options refers to `--data`, which the program defines.
    let command = clap::Command::new("recover").arg(clap::Arg::new("data").long("data"));
    let command = Options::augment_args(command);
    Ok(Options::from_arg_matches(
        &command.try_get_matches_from(flags)?,
    )?)
}

fn claimed_ms() -> anyhow::Result<Option<u64>> {
    let notes = lock(&NOTES).join("\n");
    let Some(time) = claimed_time(&notes).map_err(anyhow::Error::msg)? else {
        return Ok(None);
    };
    Ok(Some(
        time.parse::<jiff::Timestamp>()?
            .as_millisecond()
            .try_into()?,
    ))
}

fn file_of(folder: &Path, database: &str) -> PathBuf {
    folder.join(FILES).join(format!("{database}.db"))
}
