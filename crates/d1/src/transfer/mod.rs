//! D1's import and export: background jobs that load or dump a database as a file of SQL, while the client polls.
//!
//! The files are kept in the *spool*, a directory of temporary files. Clients transfer them through *links*, URLs with a secret.
//!
//! - Import: the client gets a link, sends the file to it ([`mod@upload`]), and has it run as one transaction ([`mod@import`]).
//!   Unlike D1, the node then deletes the file.
//! - Export: the job writes the file ([`mod@export`]), and returns a link that serves it ([`mod@download`]).
//!
//! A node that does not recognize a link forwards the request to the leader of the cell that issued it. Jobs, links and files are not
//! replicated, so a restart or a change of leader loses them. An import is atomic, so this never leaves partial data.
//!
//! Retries of an import are deduplicated by request id: the client's `tidemark-request-id`, or else an id generated for the upload.
//!
//! - At the same leader, a retry finds the running job or its result. An import with an unknown outcome can be retried for
//!   [`RETRY_WINDOW`](crate::transfer_state::RETRY_WINDOW).
//! - After a change of leader, or a new `init` after the result was fetched, the file is uploaded again and gets a new generated id.
//!   A client that sends no id of its own must therefore first check whether the import took effect.
//!
//! Reads and other writes continue during a job. [`crate::transfer_state`] limits the files, jobs and links.

mod conversion;
pub(crate) mod download;
mod encoding;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod link_base;
mod moved;
mod report;
mod routing;
#[cfg(test)]
mod tests;
pub(crate) mod upload;

use std::sync::Arc;
use std::time::Duration;

use tidemark_host::BootInstant;
use tidemark_protocol::DatabaseId;

use crate::transfer_state::jobs::JobId;
use crate::transfer_state::{Etag, JobsOf, Transfers};

/// Parses a body as that of `import` and of `export`.
pub(crate) fn fuzz(body: &[u8]) {
    let _ = import::Action::parse(body);
    let _ = export::Action::parse(body);
}

/// The longest time that an import or an export may take.
const JOB_TIMEOUT: Duration = Duration::from_secs(600);
/// The error of a job whose task ended without a result.
const ABORTED_MESSAGE: &str = "the node failed during the work; whether it took effect is unknown";

/// Runs `work` as a detached task. Any failure in it, even a panic of the node, ends the job.
fn spawn_job<K: PartialEq + 'static, R: Clone + 'static>(
    transfers: &Arc<Transfers>,
    jobs: JobsOf<K, R>,
    job: JobId,
    work: impl Future<Output = ()> + Send + 'static,
) {
    let transfers = Arc::clone(transfers);
    let ended = OnDrop(move || {
        let end = Err(ABORTED_MESSAGE.to_owned());
        jobs(&mut transfers.state.lock()).end(job, end, BootInstant::now());
        transfers.notify_end();
    });
    drop(tokio::spawn(async move {
        work.await;
        drop(ended);
    }));
}

/// Calls the function when it is dropped, even during a panic.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// Returns D1's name for the file with this content.
fn file_name(database: DatabaseId, etag: Etag) -> String {
    format!("{database}.{etag}.sql")
}
