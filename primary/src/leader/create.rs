//! Creates databases.
//!
//! A branch or an undeleted database begins with content. That is one transaction, and its entry in the catalogue is
//! another. A crash can come between them, and the client can leave. No client may then see the database empty or find
//! its remains. So it is created in this order:
//!
//! 1. The catalogue lists it under a name that no request finds ([`CatalogueEntry::unfinished_name`]). Voters and
//!    replicas hold it from now on.
//! 2. Its first transaction brings the content, whose checksum must be that of the requested state.
//! 3. The catalogue gives it its name, under the client's request id. All clients see it from now on.
//!
//! This leader or the next one removes a database that does not reach step 3. A large [`super::branch`] gets its name
//! before its content, if that is safe.

use tidemark_archive::State;
use tidemark_host::{Deadline, timestamp};
use tidemark_protocol::catalogue::{ORIGIN, Origin};
use tidemark_protocol::node::{CreateDatabase, DatabaseInfo};
use tidemark_protocol::transaction::RECORD_BYTES_MAX;
use tidemark_protocol::{
    CatalogueEntry, DatabaseId, Failure, FailureKind, PAGE_SIZE, RequestId, Statement, Value,
};

use super::branch::PendingBranch;
use super::{Leader, LeaderResources};
use crate::catalogue::{describe, set_setting, statement, text};

/// How a request for a database with content is carried out.
pub(crate) enum Plan {
    /// An earlier try of the request created this database.
    Done(DatabaseInfo),
    Create(NewDatabase),
    /// The branch is listed at once, and filled later.
    Pending(PendingBranch),
}

pub(crate) struct NewDatabase {
    pub(super) database: DatabaseId,
    pub(super) create: CreateDatabase,
    /// This is `None` for an empty database.
    pub(super) content: Option<State>,
    /// Further statements that are committed when the database gets its name.
    pub(super) settings: Vec<Statement>,
}

/// Marks a database as being created by a request, until that request ends.
pub(crate) struct Creation<'a> {
    resources: &'a LeaderResources,
    database: DatabaseId,
}

impl<'a> Creation<'a> {
    pub(super) fn begin(resources: &'a LeaderResources, database: DatabaseId) -> Self {
        resources.creating.lock().insert(database);
        Self {
            resources,
            database,
        }
    }
}

impl Drop for Creation<'_> {
    fn drop(&mut self) {
        self.resources.creating.lock().remove(&self.database);
        // The catalogue's task now removes the database if it has no name, or fills it if it is a pending branch.
        self.resources.context.catalogue_changed.notify_one();
    }
}

impl Leader<'_> {
    /// Creates an empty database.
    pub(crate) async fn create(&self, create: CreateDatabase) -> Result<DatabaseInfo, Failure> {
        let name = create.name.clone();
        self.list(self.new_database_id(), create, None).await?;
        // This uses the catalogue alone, because nothing may fail after the commit.
        self.created(&name)
    }

    pub(super) fn new_database_id(&self) -> DatabaseId {
        let random = self.context.environment.random.bytes16();
        DatabaseId::new(uuid::Builder::from_random_bytes(random).into_uuid())
    }

    /// Adds a database to the catalogue, unless an earlier try of the request did so under another UUID.
    pub(super) async fn list(
        &self,
        uuid: DatabaseId,
        create: CreateDatabase,
        origin: Option<Origin>,
    ) -> Result<(), Failure> {
        self.config.regions.check(&create, &self.config.region)?;
        let placement = match &create.jurisdiction {
            Some(name) => Some(self.membership.check_jurisdiction(name, self.term).await?),
            None => None,
        };
        let sql = "INSERT INTO databases(uuid, name, created_at, primary_location_hint, \
                   jurisdiction, replicated) VALUES (?, ?, ?, ?, ?, ?)";
        let row = [
            text(uuid),
            text(&create.name),
            text(timestamp(self.now_ms())),
            create.primary_location_hint.map_or(Value::Null, text),
            create.jurisdiction.map_or(Value::Null, text),
            Value::Integer(create.replicated.into()),
        ];
        let mut statements = vec![statement(sql, row)];
        statements.extend(origin.map(|origin| set_setting(ORIGIN, uuid, origin)));
        let written = self.write_catalogue(statements, create.request).await;
        drop(placement);
        written.map_err(|failure| name_taken(failure, &create.name))?;
        self.catalogue.refresh_after_write().await
    }

    /// Returns the database that an earlier try of the request created. Fails if another database has the name.
    pub(super) async fn created_before(
        &self,
        name: &str,
        request: Option<RequestId>,
    ) -> Result<Option<DatabaseInfo>, Failure> {
        // This writes nothing. So if the result says that it wrote, that was the earlier try.
        let probe = vec![statement("SELECT 1", [])];
        if request.is_some() && self.write_catalogue(probe, request).await?.wrote {
            self.catalogue.refresh_after_write().await?;
            return self.measured(name).await.map(Some);
        }
        match self.catalogue.require()?.resolve(name) {
            Some(_) => Err(exists(name)),
            None => Ok(None),
        }
    }

    pub(super) async fn carry_out(
        &self,
        plan: Plan,
        deadline: Deadline,
    ) -> Result<DatabaseInfo, Failure> {
        match plan {
            Plan::Done(created) => Ok(created),
            Plan::Create(new) => self.create_with_content(new, deadline).await,
            Plan::Pending(branch) => {
                let name = branch.create.name.clone();
                drop(self.list_pending(branch).await?);
                self.measured(&name).await
            }
        }
    }

    async fn create_with_content(
        &self,
        new: NewDatabase,
        deadline: Deadline,
    ) -> Result<DatabaseInfo, Failure> {
        let (name, request) = (new.create.name.clone(), new.create.request);
        let creation = Creation::begin(self, new.database);
        let filled = self.fill(new.database, new.create, new.content, deadline);
        filled.await.map_err(not_created)?;
        let sql = "UPDATE databases SET name = ?, created_at = ? WHERE uuid = ?";
        let now = text(timestamp(self.now_ms()));
        let mut statements = vec![statement(sql, [text(&name), now, text(new.database)])];
        statements.extend(new.settings);
        let named = self.write_catalogue(statements, request).await;
        named.map_err(|failure| name_taken(failure, &name))?;
        self.catalogue.refresh_after_write().await?;
        drop(creation);
        self.measured(&name).await
    }

    /// Steps 1 and 2.
    async fn fill(
        &self,
        database: DatabaseId,
        mut create: CreateDatabase,
        content: Option<State>,
        deadline: Deadline,
    ) -> Result<(), Failure> {
        create.name = CatalogueEntry::unfinished_name(database, &create.name);
        create.request = None;
        self.list(database, create, None).await?;
        let Some(content) = content else {
            return Ok(());
        };
        let wanted = content.position().checksum;
        let handle = self.databases.handle(database).await?;
        let written = handle.restore(content, |_| Vec::new(), None, self.term, deadline);
        let got = written.await?.position.checksum;
        if got != wanted {
            let text = format!("the new database has the checksum {got}, expected {wanted}");
            return Err(Failure::new(FailureKind::Internal, text));
        }
        Ok(())
    }

    /// Describes a database that was just created, from the catalogue alone.
    fn created(&self, name: &str) -> Result<DatabaseInfo, Failure> {
        let region = self.membership.region_of_leader();
        let created = self.catalogue.get().and_then(|catalogue| {
            let entry = catalogue.get(catalogue.resolve(name)?)?;
            Some(describe(&catalogue, entry, region))
        });
        created.ok_or_else(|| {
            let text = format!("database '{name}' was created, and deleted since");
            Failure::new(FailureKind::Unknown, text)
        })
    }

    /// Like [`Self::created`], with the database's size if that can be read.
    async fn measured(&self, name: &str) -> Result<DatabaseInfo, Failure> {
        let (created, catalogue) = (self.created(name)?, self.catalogue.require()?);
        if catalogue.get(created.uuid).is_none() {
            return Ok(created);
        }
        let measured = self.catalogue.measure(&catalogue, created.clone());
        Ok(measured.await.unwrap_or(created))
    }

    /// Removes the databases that have no name, unless a request is still creating them.
    pub(super) async fn remove_unfinished(&self) {
        let Some(catalogue) = self.catalogue.get() else {
            return;
        };
        for entry in catalogue.unfinished() {
            let (database, name) = (entry.uuid, entry.final_name());
            if self.creating.lock().contains(&database) {
                continue;
            }
            // The name must match too, because the write that names the database may still be in flight.
            let sql = "DELETE FROM databases WHERE uuid = ? AND name = ?";
            let delete = statement(sql, [text(database), text(&entry.name)]);
            if let Err(error) = self.write_catalogue(vec![delete], None).await {
                tracing::warn!(%database, name, %error, "a database that was never finished remains");
            } else {
                tracing::info!(%database, name, "a database that was never finished is removed");
            }
        }
    }
}

/// The request for a database that has the settings of `entry`.
pub(crate) fn with_settings_of(
    entry: &CatalogueEntry,
    name: String,
    request: Option<RequestId>,
) -> CreateDatabase {
    CreateDatabase {
        name,
        primary_location_hint: entry.primary_location_hint.clone(),
        jurisdiction: entry.jurisdiction.clone(),
        replicated: entry.replicated,
        request,
    }
}

/// The size of a transaction with this many pages, without its header.
pub(super) fn transaction_bytes(pages: usize) -> usize {
    pages * (PAGE_SIZE + 4)
}

/// Refuses a state that is too large for one transaction.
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

/// Rewords the failure of a write to the catalogue as D1 does, if another database has the name.
fn name_taken(failure: Failure, name: &str) -> Failure {
    let taken = "UNIQUE constraint failed: databases.name";
    match failure.message.starts_with(taken) {
        true => exists(name),
        false => failure,
    }
}

fn exists(name: &str) -> Failure {
    let text = format!("Database with name '{name}' already exists");
    Failure::new(FailureKind::DatabaseExists, text)
}

/// The outcome is known even if that of the content is not: the database never gets its name.
fn not_created(failure: Failure) -> Failure {
    if failure.kind != FailureKind::Unknown {
        return failure;
    }
    let text = format!("the database was not made: {}", failure.message);
    Failure::new(FailureKind::Unavailable, text)
}

#[cfg(test)]
mod tests;
