//! Puts a new copy of a database in place of its files. [`super::install`] says what a crash leaves at each point.

use std::sync::Arc;
use std::time::Duration;

use tidemark_consensus::adopt_fetched;
use tidemark_engine::{ImageReceiver, Prepared, is_open};
use tidemark_host::{DiskPath, poll_until};
use tidemark_protocol::LocalId;

use super::error::{DatabasesError, io_error};
use super::{CLOSE_POLL_INTERVAL, DatabaseState, Databases, READERS_TIMEOUT};
use crate::pipeline::{DatabaseHandle, HighestProposed};

/// How long the state machine waits for a database that is being replaced.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(180);

/// An exclusive lock on the new files of a database. The job that writes them owns it, because a cancelled job may still run when the
/// next try begins.
#[derive(Debug)]
pub(crate) struct CopyReservation {
    databases: Arc<Databases>,
    database: LocalId,
}

impl Drop for CopyReservation {
    fn drop(&mut self) {
        self.databases.reserved.lock().remove(&self.database);
    }
}

impl Databases {
    /// Opens a database, and waits if it is being replaced. The state machine cannot continue without it.
    pub(crate) async fn open_current(
        self: &Arc<Self>,
        database: LocalId,
    ) -> Result<Arc<DatabaseHandle>, DatabasesError> {
        self.make_room_for(database).await;
        let opened = async {
            loop {
                match self.open(database).await {
                    Err(DatabasesError::Replacing { .. }) => {
                        tokio::time::sleep(CLOSE_POLL_INTERVAL).await
                    }
                    opened => return opened,
                }
            }
        };
        let opened = tokio::time::timeout(REPLACEMENT_TIMEOUT, opened).await;
        opened.unwrap_or(Err(DatabasesError::Replacing { database }))
    }

    /// Reserves a database, in order to build a new copy and to [`Databases::replace`] the old one.
    pub(crate) fn reserve(
        self: &Arc<Self>,
        database: LocalId,
    ) -> Result<CopyReservation, DatabasesError> {
        if !self.reserved.lock().insert(database) {
            return Err(DatabasesError::Replacing { database });
        }
        let reservation = CopyReservation {
            databases: Arc::clone(self),
            database,
        };
        // Check after reserving, because a removal marks the database as deleted before it checks for reservations.
        if self.is_gone(database) {
            return Err(DatabasesError::Gone { database });
        }
        Ok(reservation)
    }

    /// Removes the unfinished images, unless they are being fetched.
    pub(super) async fn discard_images(self: &Arc<Self>) {
        let unfinished = std::mem::take(&mut *self.unfinished.lock());
        if unfinished.is_empty() {
            return;
        }
        let databases = Arc::clone(self);
        let discarded = self.on_thread(move || {
            for database in unfinished {
                if let Ok(_reservation) = databases.reserve(database) {
                    ImageReceiver::discard(&databases.directory(database));
                } else if !databases.is_gone(database) {
                    databases.unfinished.lock().insert(database);
                }
            }
        });
        // Ignore the error, which only means that the node is shutting down.
        drop(discarded.await);
    }

    /// Puts a new copy in place of the files of a database, if it has any, and opens it. Running reads end on the old
    /// files first. The work continues if the caller is dropped.
    pub(crate) async fn replace(
        self: &Arc<Self>,
        reservation: CopyReservation,
        copy: Prepared,
    ) -> Result<(), DatabasesError> {
        let replacing = tokio::spawn(Arc::clone(self).replace_task(reservation, copy));
        replacing.await.map_err(|_| DatabasesError::Stopped)?
    }

    async fn replace_task(
        self: Arc<Self>,
        reservation: CopyReservation,
        copy: Prepared,
    ) -> Result<(), DatabasesError> {
        let database = reservation.database;
        let old = {
            let _open_lock = self.open_lock(database).lock().await;
            if self.is_gone(database) {
                return Err(DatabasesError::Gone { database });
            }
            self.replacing.write().insert(database);
            self.slots.write().remove(database)
        };
        let replaced = self.replace_closed(database, old, copy).await;
        let _open_lock = self.open_lock(database).lock().await;
        self.replacing.write().remove(&database);
        if self.is_gone(database) && replaced.is_err() {
            return Err(DatabasesError::Gone { database });
        }
        let (handle, is_new) = replaced?;
        self.publish(handle)?;
        is_new
            .then_some(())
            .ok_or(DatabasesError::LocalAhead { database })
    }

    /// Returns a handle of the copy that remains, and whether that is the new one. The caller publishes it.
    async fn replace_closed(
        &self,
        database: LocalId,
        old: Option<DatabaseState>,
        copy: Prepared,
    ) -> Result<(Arc<DatabaseHandle>, bool), DatabasesError> {
        let directory = self.directory(database);
        let (handed, durable, proposed) = match old {
            Some(DatabaseState::Open(old)) => {
                old.mark_replaced().await;
                (Some(old.watch_newest()), None, old.proposed.clone())
            }
            Some(DatabaseState::Asleep(old)) => {
                (None, Some(old.durable), HighestProposed::new(old.proposed))
            }
            None => (None, None, HighestProposed::default()),
        };
        let waited = READERS_TIMEOUT;
        if !poll_until(waited, || !is_open(&directory)).await {
            // This is fatal for the node: no copy is open to which later commits could be applied.
            let error = DatabasesError::StillRead { database, waited };
            self.context.fail(error.to_string());
            return Err(error);
        }
        // Read the newest position only now: until the files closed, the old handle could still receive transactions.
        let newest = handed.and_then(|handed| *handed.lock()).or(durable);
        if let Some(newest) = newest.filter(|newest| !copy.position().reached(newest)) {
            // The new copy lacks committed transactions, so the old one stays.
            let handle = self.open_files(database, proposed).await?;
            self.check_reached(&handle, newest, true);
            return Ok((handle, false));
        }
        let install = move || put_in_place(&directory, database, copy);
        self.on_thread(install).await??;
        let handle = self.open_files(database, proposed).await?;
        Ok((handle, true))
    }
}

/// Installs the fetched request table, and then the new database file. That order is required.
fn put_in_place(
    directory: &DiskPath,
    database: LocalId,
    copy: Prepared,
) -> Result<(), DatabasesError> {
    fail::fail_point!("primary::before_adopt");
    adopt_fetched(directory).map_err(io_error("renew the table of requests in", directory))?;
    fail::fail_point!("primary::before_install");
    let installed = copy.install();
    installed.map_err(|source| DatabasesError::Replace { database, source })?;
    Ok(())
}
