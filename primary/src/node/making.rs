//! Databases that begin with content: a branch, or a deleted one that comes back.
//!
//! The content is one transaction, and the entry in the catalogue another. A crash may come between them, and the client may
//! go away meanwhile. Nobody may see the database empty all the same, or find what is left of it. So it is made in this order:
//!
//! 1. The catalogue lists it under a name that no request finds ([`CatalogueEntry::unfinished_name`]). Voters and replicas
//!    hold it from here on.
//! 2. Its first transaction brings the content, whose checksum must be that of the state that was asked for.
//! 3. The catalogue gives it its name, under the client's request id. From here on it is there, for everybody at once.
//!
//! What ends before 3 is removed by the leader, this one or the next ([`Primary::remove_unfinished`]).
//!
//! A large branch gets its name before its content where that is safe: see [`super::branch`].

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidemark_archive::State;
use tidemark_engine::StatePages;
use tidemark_host::timestamp;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::node::{CreateDatabase, DatabaseInfo};
use tidemark_protocol::transaction::RECORD_BYTES_MAX;
use tidemark_protocol::{
    CatalogueEntry, DatabaseId, Failure, FailureKind, PAGE_SIZE, RequestId, Statement, Term, Value,
};
use tokio::time::{Instant, timeout_at};

use super::admin::{exists, name_taken};
use crate::cell::Primary;
use crate::failures::{deadline, not_leading};

/// What a request for a database with content comes to.
pub(super) enum Plan {
    /// An earlier try of it made this one.
    Made(DatabaseInfo),
    /// It is to be made.
    Make(New),
    /// It is to be listed at once, and filled later.
    Early(Early),
}

/// A database to be made.
pub(super) struct New {
    pub(super) database: DatabaseId,
    pub(super) create: CreateDatabase,
    /// `None`: it is empty.
    pub(super) content: Option<State>,
    /// What else is written to the catalogue when it gets its name.
    pub(super) settings: Vec<Statement>,
    /// The leadership in which the request was let in.
    pub(super) term: Term,
}

/// A branch that gets its name before its content.
pub(super) struct Early {
    pub(super) create: CreateDatabase,
    pub(super) origin: Origin,
    pub(super) content: Arc<dyn StatePages>,
    /// The leadership in which the request was let in.
    pub(super) term: Term,
}

/// The databases that this node is making.
#[derive(Debug, Default)]
pub(crate) struct Makings(Mutex<HashSet<DatabaseId>>);

impl Makings {
    fn lock(&self) -> MutexGuard<'_, HashSet<DatabaseId>> {
        self.0.lock()
    }

    /// Whether a request is at this one.
    pub(super) fn has(&self, database: DatabaseId) -> bool {
        self.lock().contains(&database)
    }
}

/// One of them, until it has its name or whoever makes it is gone.
pub(super) struct Making<'p> {
    primary: &'p Primary,
    database: DatabaseId,
}

impl<'p> Making<'p> {
    pub(super) fn begin(primary: &'p Primary, database: DatabaseId) -> Self {
        primary.makings.lock().insert(database);
        Self { primary, database }
    }
}

impl Drop for Making<'_> {
    fn drop(&mut self) {
        self.primary.makings.lock().remove(&self.database);
        // Whoever follows the catalogue removes what has no name by now, and has a branch filled.
        self.primary.context.catalogue_changed.notify_one();
    }
}

impl Primary {
    /// Makes the database that a plan comes to, until `expires`.
    pub(super) async fn make(
        &self,
        plan: impl Future<Output = Result<Plan, Failure>>,
        (limit, expires): (Duration, Instant),
    ) -> Result<DatabaseInfo, Failure> {
        let plan = timeout_at(expires, plan).await;
        match plan.map_err(|_| deadline(limit))?? {
            Plan::Made(made) => Ok(made),
            Plan::Make(new) => self.make_new(new, (limit, expires)).await,
            Plan::Early(early) => {
                let name = early.create.name.clone();
                drop(self.list_early(early).await?);
                self.measured(&name).await
            }
        }
    }

    /// What an earlier try of the request made under this name. Fails if the name is another's.
    pub(super) async fn made_before(
        &self,
        name: &str,
        request: Option<RequestId>,
        term: Term,
    ) -> Result<Option<DatabaseInfo>, Failure> {
        if request.is_some() {
            // Writes nothing: if something was written under this id, it was by the earlier try.
            let look = Statement {
                sql: "SELECT 1".to_owned(),
                params: vec![],
            };
            if self.write_catalogue(vec![look], request, term).await?.wrote {
                self.catalogue_is_read().await?;
                return self.measured(name).await.map(Some);
            }
        }
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        match catalogue.resolve(name) {
            Some(_) => Err(exists(name)),
            None => Ok(None),
        }
    }

    pub(super) async fn make_new(
        &self,
        new: New,
        limits: (Duration, Instant),
    ) -> Result<DatabaseInfo, Failure> {
        let New {
            database,
            create,
            content,
            settings,
            term,
        } = new;
        let (name, request) = (create.name.clone(), create.request);
        let making = Making::begin(self, database);
        let filled = self.fill(database, create, content, term, limits);
        filled.await.map_err(nothing_came_of_it)?;
        let name_it = Statement {
            sql: "UPDATE databases SET name = ?, created_at = ? WHERE uuid = ?".to_owned(),
            params: vec![
                Value::Text(name.clone()),
                Value::Text(timestamp(self.environment.clock.unix_ms())),
                Value::Text(database.to_string()),
            ],
        };
        let mut statements = vec![name_it];
        statements.extend(settings);
        let named = self.write_catalogue(statements, request, term).await;
        named.map_err(|failure| name_taken(failure, &name))?;
        self.catalogue_is_read().await?;
        drop(making);
        self.measured(&name).await
    }

    /// Steps 1 and 2.
    async fn fill(
        &self,
        database: DatabaseId,
        create: CreateDatabase,
        content: Option<State>,
        term: Term,
        limits: (Duration, Instant),
    ) -> Result<(), Failure> {
        let create = CreateDatabase {
            name: CatalogueEntry::unfinished_name(database, &create.name),
            request: None,
            ..create
        };
        self.list_database(database, create, None, term).await?;
        self.catalogue_is_read().await?;
        let Some(content) = content else {
            return Ok(());
        };
        let wanted = content.position().checksum;
        let line = self.line(database).await?;
        let answer = |_| Vec::new();
        let written = line.restore(content, answer, None, term, limits).await?;
        let got = written.position.checksum;
        if got != wanted {
            let text = format!("the new database has the checksum {got}, expected {wanted}");
            return Err(Failure::new(FailureKind::Internal, text));
        }
        Ok(())
    }

    /// This node knows what it has just written to the catalogue.
    pub(super) async fn catalogue_is_read(&self) -> Result<(), Failure> {
        let read = self.refresh_catalogue().await;
        // Committed all the same: a retry under the same request id finds it.
        read.map_err(|error| Failure::new(FailureKind::Unknown, error.to_string()))
    }

    /// A database that was made, with its size if that can be had.
    async fn measured(&self, name: &str) -> Result<DatabaseInfo, Failure> {
        let made = self.made(name)?;
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        match catalogue.get(made.uuid) {
            Some(entry) => Ok(self.info(&catalogue, entry).await.unwrap_or(made)),
            None => Ok(made),
        }
    }

    /// Removes the databases that have no name yet, but for those that are being made here. Only a leader does.
    pub(crate) async fn remove_unfinished(&self) {
        let serving = *self.serving.borrow();
        let (Some(term), Some(catalogue)) = (serving, self.catalogue()) else {
            return;
        };
        for entry in catalogue.unfinished() {
            if self.makings.has(entry.uuid) {
                continue;
            }
            // By its name as well: the request that gives it another may be on its way still.
            let delete = Statement {
                sql: "DELETE FROM databases WHERE uuid = ? AND name = ?".to_owned(),
                params: vec![
                    Value::Text(entry.uuid.to_string()),
                    Value::Text(entry.name.clone()),
                ],
            };
            let (database, name) = (entry.uuid, entry.final_name());
            match self.write_catalogue(vec![delete], None, term).await {
                Ok(_) => {
                    tracing::info!(%database, name, "a database that was never finished is removed")
                }
                Err(error) => {
                    tracing::warn!(%database, name, %error, "a database that was never finished remains");
                }
            }
        }
    }
}

/// Bytes of a transaction of so many pages, without its header.
pub(super) fn transaction_bytes(pages: usize) -> usize {
    pages * (PAGE_SIZE + 4)
}

/// Refuses a state of so many pages that it does not fit into one transaction.
pub(super) fn check_size(database: DatabaseId, pages: usize) -> Result<(), Failure> {
    let bytes = transaction_bytes(pages);
    if bytes <= RECORD_BYTES_MAX {
        return Ok(());
    }
    let text = format!(
        "database {database} has {bytes} bytes, a new one can be given at most {RECORD_BYTES_MAX} at once: \
         `tidemark restore --database` writes it as a file"
    );
    Err(Failure::new(FailureKind::TooLarge, text))
}

/// What became of the content is not known, perhaps. The database has no name, and never gets one.
fn nothing_came_of_it(failure: Failure) -> Failure {
    if failure.kind != FailureKind::Unknown {
        return failure;
    }
    let text = format!("the database was not made: {}", failure.message);
    Failure::new(FailureKind::Unavailable, text)
}

#[cfg(test)]
mod tests;
