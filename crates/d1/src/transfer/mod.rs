//! D1's import and export: a database goes in or out as a file of SQL, and the client polls.
//!
//! 1. `import` with `init` names a file by its md5 and returns a link. [`mod@upload`] receives the file there, into the
//!    spool. `ingest` runs it as one transaction, and `poll` reports progress ([`mod@import`]).
//! 2. `export` writes the database into the spool and reports progress ([`mod@export`]). In the end it returns a link,
//!    at which [`mod@download`] serves the file.
//! 3. A link leads back to the host that the client used, whichever node that is. A node that does not know the link's
//!    secret forwards to the leader of the cell that the link names.
//!
//! The leader keeps all of this in its memory and its spool, so a restart or a change of leader loses it. That is safe,
//! because an import is one transaction.
//!
//! An upload serves one import, which runs under one request id. That is the client's `tidemark-request-id` if the
//! request that begins the import has one, or else an id that the upload got on arrival. So:
//!
//! - A client that lost an answer and asks the same leader again finds its import done or running. It can fetch the
//!   result again for a while, and can retry a file of unknown outcome for
//!   [`RETRIED_MAX`](crate::transfer_state::RETRIED_MAX).
//! - After a change of leader, the upload and its request id are gone. A file that is uploaded again counts once only
//!   under the client's own id. Without one, a client that lost the answer must check whether the import took effect.
//!   So must a client that sends `init` again after it has received a result.
//!
//! The node deletes the file after its import. D1 keeps it, and runs it again if a client repeats the request.
//!
//! Reads and other writes continue meanwhile. [`crate::transfer_state`] bounds the files, jobs and links.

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
mod truncation;
pub(crate) mod upload;

use std::sync::Arc;
use std::time::Duration;

use tidemark_protocol::DatabaseId;
use tokio::time::Instant;

use crate::transfer_state::jobs::JobId;
use crate::transfer_state::{Etag, JobsOf, Transfers};

/// Parses a body as that of `import` and of `export`.
pub(crate) fn fuzz(body: &[u8]) {
    let _ = import::Action::parse(body);
    let _ = export::Action::parse(body);
}

/// The longest time that an import or an export may take.
const RUN_MAX: Duration = Duration::from_secs(600);
/// The error of a job whose task ended without a result.
const BROKEN: &str = "the node failed during the work; whether it took effect is unknown";

/// Runs `work` as a detached task. Any failure in it, even a panic of the node, ends the job.
fn spawn_job<K: PartialEq + 'static, R: Clone + 'static>(
    transfers: &Arc<Transfers>,
    jobs: JobsOf<K, R>,
    job: JobId,
    work: impl Future<Output = ()> + Send + 'static,
) {
    let transfers = Arc::clone(transfers);
    let ended = OnDrop(move || {
        let end = Err(BROKEN.to_owned());
        jobs(&mut transfers.state.lock()).end(job, end, Instant::now());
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
