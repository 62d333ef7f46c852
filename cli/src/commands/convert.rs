//! `tidemark convert`: the process in which a node converts a file. [`tidemark_protocol::convert`] says how it is asked.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use rustix::process::{Resource, Rlimit, setrlimit};
use tidemark_engine::{FileError, bound_statement_memory};
use tidemark_protocol::convert::{Conversion, Converted, INPUT, JOB, Job, OUTPUT};

use crate::convert::{Table, from_sql, to_sql};

/// Memory of the one statement that runs.
const STATEMENT_BYTES_MAX: u64 = 128 << 20;
/// The number of line origins that the node receives, at most. It holds them in memory.
const ORIGINS_MAX: usize = 200_000;

/// Returns the path of this program, which a node starts to convert a file.
pub(crate) fn program() -> Option<PathBuf> {
    // On Linux this stays the running version when an upgrade replaces the file.
    let running = Some(PathBuf::from("/proc/self/exe")).filter(|path| path.exists());
    running.or_else(|| std::env::current_exe().ok())
}

/// Does the job in the working directory.
pub(crate) fn run() -> anyhow::Result<()> {
    let job = fs::read(JOB).with_context(|| format!("read {JOB}"))?;
    let Job {
        conversion,
        file_bytes_max,
    } = serde_json::from_slice(&job)?;
    confine(file_bytes_max);
    let input = Path::new(INPUT);
    let mut converted = match conversion {
        Conversion::ToSql(file, columns) => {
            let script = to_sql(&file.into(), input, Table::of(columns).as_ref());
            // The node names the file as its client knows it.
            if let Err(error) = &script
                && let Some(FileError::Sqlite { reason, .. }) = error.downcast_ref()
            {
                bail!("{reason}");
            }
            let script = script?;
            script.file.persist(OUTPUT)?;
            script.converted
        }
        Conversion::FromSql(format, tables) => {
            let made = from_sql(input, format, &tables, Path::new("."))?;
            fs::rename(made, OUTPUT)?;
            Converted::default()
        }
    };
    if let Some(origins) = &mut converted.origins
        && origins.len() > ORIGINS_MAX
    {
        origins.truncate(ORIGINS_MAX + 1);
        origins[ORIGINS_MAX].source = None;
    }
    Ok(serde_json::to_writer(std::io::stdout(), &converted)?)
}

/// Keeps this process from taking the node's disk or memory.
fn confine(file_bytes_max: u64) {
    bound_statement_memory(STATEMENT_BYTES_MAX);
    for (resource, max) in [(Resource::Fsize, file_bytes_max), (Resource::Core, 0)] {
        let (current, maximum) = (Some(max), Some(max));
        // Fails only where the limit is lower already.
        let _ = setrlimit(resource, Rlimit { current, maximum });
    }
    // If memory runs out all the same, Linux ends this process first. Other systems have no such file.
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
}
