//! The backup of the history, in an S3 bucket or in a folder that outlives the machine.
//!
//! The local archive folder is uploaded in the background, so no request waits for the store. History files are append-only, so the
//! backup stores them as byte ranges:
//!
//! | object, in the folder of a backup | content |
//! |---|---|
//! | `files/<uuid>/<file>/<from>-<to>` | those bytes of the file |
//! | `log/<when>-<number>` | a batch of small ranges of many files: what was added within some seconds |
//! | `ends/<when>-<number>` | the last positions that were uploaded, of some databases or of all |
//! | `complete` | says that the first upload of every database has ended |
//! | `elsewhere/<jurisdiction>` | says that databases of this jurisdiction are in a store of its own |
//!
//! - `uploader` writes the objects. It creates them and never overwrites one; [`BackupStore::check`] tests that the store enforces that.
//! - `bucket` and `http_client` make the client of an S3 store. `refusal` distinguishes permanent errors from transient ones.
//! - `admission` checks the stores at a voter's start. `address` recognizes mistaken addresses.
//! - `claim` keeps two cells from sharing a prefix.
//! - `download` rebuilds the files, for `tidemark recover`. `gaps` finds the batches that are damaged or missing. `ends` reads each
//!   history's expected last position.
//! - `restore_test` regularly restores databases from the backup, and compares their checksums.
//! - `encryption` encrypts the objects, if there is a key. An encrypted object is named `<object>.<key>`, and `keys/<key>`
//!   in the store says that this key was used. `key_record` makes the voter remember it too.

mod address;
mod admission;
mod batch;
mod bucket;
mod claim;
mod download;
mod encryption;
mod ends;
mod error;
mod gaps;
mod http_client;
mod key_record;
mod object_names;
mod refusal;
mod restore_test;
mod store;
#[cfg(test)]
mod tests;
mod traces;
mod uploader;
mod versions;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidemark_host::spawn_blocking;
use tokio_util::sync::CancellationToken;

pub use self::address::check_url;
pub use self::admission::admit;
pub use self::download::{Download, FoundBackup};
pub use self::error::BackupError;
use self::error::io;
pub use self::gaps::BatchGap;
pub use self::key_record::{record_key, recorded_key};
pub use self::store::BackupStore;
use crate::{Archive, Databases};

/// The timeout of one store request. An 8 MiB object therefore needs a bandwidth of at least 140 KB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause before an object is written or removed again after a transient error. R2 and Google Cloud Storage allow one write a
/// second to a name, and the S3 client's own retries end sooner.
const SAME_NAME_PAUSE: Duration = Duration::from_millis(1100);

/// Fails if a new cell's voter was given the home cell's store. An unreachable store passes: the uploader checks it again.
#[inline(never)]
pub fn check_new_cell_store(store: &BackupStore) -> BoxFuture<'_, Result<(), BackupError>> {
    Box::pin(async move {
        match tokio::time::timeout(store::STARTUP_CHECK_TIMEOUT, store.check_no_home_backup()).await
        {
            Ok(Err(error @ BackupError::OtherCell { .. })) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    })
}

/// Uploads the history, and tests the backup until `stop`. The tests download about `test_bytes` a day; zero turns them off.
///
/// The uploads continue after `stop`, because the voter may still commit. The caller calls [`finish`], and then drops this future.
#[inline(never)]
pub fn run(
    databases: Arc<dyn Databases>,
    archive: Arc<Archive>,
    store: BackupStore,
    test_bytes: u64,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let idle = archive.record_idle_databases_promptly(&*databases);
        tokio::join!(
            stop.run_until_cancelled(idle),
            uploader::run(Arc::clone(&databases), Arc::clone(&archive), store.clone()),
            restore_test::run(Arc::clone(&archive), store, test_bytes, stop.clone()),
        );
    })
}

/// Has [`run`] upload the newest transactions at once, and waits at most `within` for that. Call it after the voter's last commit.
#[inline(never)]
pub fn finish(archive: &Archive, within: Duration) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let status = archive.upload_status();
        status.stopping.cancel();
        let finished = tokio::time::timeout(within, status.finished.cancelled());
        if finished.await.is_err() {
            tracing::warn!(
                waited = ?within,
                "the node stops before its last upload has ended: the backup may lack writes until the next start"
            );
        }
    })
}

/// Runs work on the content of an object on a blocking thread. It takes some milliseconds, and must not hold up requests.
async fn blocking<T: Send + 'static>(
    doing: &'static str,
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BackupError> {
    let done = spawn_blocking(work).await;
    done.map_err(|error| io(doing, name.as_ref())(error.into()))
}
