//! `tidemark convert`: the child process in which a node converts a file. [`tidemark_protocol::convert`] has its interface.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use rustix::process::{Resource, Rlimit, setrlimit};
use tidemark_convert::{Table, from_sql, to_sql};
use tidemark_protocol::convert::{Conversion, ConversionReport, INPUT, JOB, Job, OUTPUT};

/// The memory limit of a statement. Only one runs at a time.
const STATEMENT_BYTES_MAX: usize = 128 << 20;
/// The most entries in the map from generated SQL lines to input lines. The node holds that map in memory.
const ORIGINS_MAX: usize = 200_000;

/// Returns the path of this program, which a node starts to convert a file.
pub(crate) fn program() -> Option<PathBuf> {
    tidemark_host::os::running_program()
}

/// Runs the conversion that the job file in the working directory describes.
pub(crate) fn run() -> anyhow::Result<()> {
    let job = fs::read(JOB).with_context(|| format!("read {JOB}"))?;
    let job: Job = serde_json::from_slice(&job)?;
    limit_resources(job.file_bytes_max);
    let input = Path::new(INPUT);
    let mut converted = match job.conversion {
        Conversion::ToSql(file, columns, allowed) => {
            let script = to_sql(
                &file.try_into()?,
                input,
                Table::of(columns).as_ref(),
                allowed,
                STATEMENT_BYTES_MAX,
                || (),
            )?;
            script.file.persist(OUTPUT)?;
            script.converted
        }
        Conversion::FromSql(output) => {
            let (made, notes) = from_sql(input, &output, Path::new("."), STATEMENT_BYTES_MAX)?;
            fs::rename(made, OUTPUT)?;
            ConversionReport {
                notes,
                origins: None,
            }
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

/// Keeps this process from exhausting the node's disk or memory.
fn limit_resources(file_bytes_max: u64) {
    for (resource, max) in [(Resource::Fsize, file_bytes_max), (Resource::Core, 0)] {
        let (current, maximum) = (Some(max), Some(max));
        // Fails only where the limit is lower already.
        let _ = setrlimit(resource, Rlimit { current, maximum });
    }
    tidemark_host::os::raise_oom_score();
}
