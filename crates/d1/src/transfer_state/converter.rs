//! Converts spooled files to and from SQL, in a child process.
//!
//! A client's file may be crafted to exhaust memory or to crash its reader. A process can be bounded and killed without
//! harm to the node. One conversion runs at a time. The limit on imports and exports bounds how many wait.

use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use tidemark_gateway::transfer::spool::{CONVERSION_PREFIX, Spool, SpoolError, SpoolFile, io_at};
use tidemark_host::TempDir;
use tidemark_protocol::convert::{Conversion, ConversionReport, INPUT, JOB, Job, OUTPUT};
use tidemark_protocol::{Failure, FailureKind};
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// How many large files a conversion may have at once: a database, a sort file, and the rows.
const FILES_MAX: u64 = 3;

/// The lock that lets one conversion run at a time.
#[derive(Debug, Default)]
pub(crate) struct Converter(Mutex<()>);

impl Converter {
    /// Converts a file into a new file of the spool. `within` includes the wait for the lock.
    pub(crate) async fn convert(
        &self,
        spool: &Arc<Spool>,
        file: Arc<SpoolFile>,
        conversion: Conversion,
        within: Duration,
    ) -> Result<(Arc<SpoolFile>, ConversionReport), Failure> {
        let converting = async {
            let _lock = self.0.lock().await;
            run(Arc::clone(spool), file, conversion).await
        };
        timeout(within, converting).await.unwrap_or_else(|_| {
            let text = format!("the file was not converted within {within:?}");
            Err(Failure::new(FailureKind::Deadline, text))
        })
    }
}

async fn run(
    spool: Arc<Spool>,
    file: Arc<SpoolFile>,
    conversion: Conversion,
) -> Result<(Arc<SpoolFile>, ConversionReport), Failure> {
    let Some(program) = &spool.config.converter else {
        let text = "this node converts no files: use `tidemark import` or `tidemark export`";
        return Err(Failure::bad_request(text));
    };
    let room = Arc::clone(&spool);
    let prepared = spawn_blocking(move || prepare(&room, &file, conversion)).await;
    let (folder, file_bytes_max) = prepared.expect("making files does not panic")?;
    let mut command = Command::new(program);
    // The node's environment may hold secrets.
    command.arg("convert").env_clear().env("TMPDIR", ".");
    command.current_dir(&folder).stdin(Stdio::null());
    let output = command.kill_on_drop(true).output().await;
    // Use a blocking thread, since dropping `folder` also deletes it.
    let finished = spawn_blocking(move || {
        let converted = outcome(&output.map_err(io_at("convert"))?, file_bytes_max)?;
        Ok((spool.adopt(&folder.path().join(OUTPUT))?, converted))
    });
    finished.await.expect("moving a file does not panic")
}

/// Creates a folder with the job and its input. Returns the folder and the size limit for each file.
fn prepare(
    spool: &Spool,
    file: &SpoolFile,
    conversion: Conversion,
) -> Result<(TempDir, u64), SpoolError> {
    let file_bytes_max = spool.room_bytes()? / FILES_MAX;
    let job = Job {
        conversion,
        file_bytes_max,
    };
    let made =
        TempDir::with_prefix_in(CONVERSION_PREFIX, &spool.config.directory).and_then(|folder| {
            folder.path().join(JOB).write(serde_json::to_vec(&job)?)?;
            file.path().hard_link(&folder.path().join(INPUT))?;
            Ok((folder, file_bytes_max))
        });
    made.map_err(io_at("convert"))
}

fn outcome(output: &Output, file_bytes_max: u64) -> Result<ConversionReport, Failure> {
    let text = match output.status.code() {
        Some(0) => {
            let read = serde_json::from_slice(&output.stdout);
            return Ok(read.map_err(|error| io_at("convert")(error.into()))?);
        }
        Some(_) => {
            let said = String::from_utf8_lossy(&output.stderr);
            said.trim().trim_start_matches("tidemark: ").to_owned()
        }
        None => format!(
            "the conversion ended with {}: it may need more memory than this node has, or more than \
             {file_bytes_max} bytes of its disk; use `tidemark import` or `tidemark export`",
            output.status
        ),
    };
    Err(Failure::bad_request(text))
}
