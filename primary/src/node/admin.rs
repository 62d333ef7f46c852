//! Databases themselves: making, listing, measuring and deleting them.
//!
//! The catalogue is a database of the cell: each change to it is a write like any other, and so are its
//! retries.

use std::time::Duration;

use tidemark_host::timestamp;
use tidemark_protocol::catalogue::{ORIGIN, Origin};
use tidemark_protocol::node::{
    CreateDatabase, DatabaseInfo, DatabaseList, EditDatabase, ListDatabases,
};
use tidemark_protocol::{
    Catalogue, CatalogueEntry, DatabaseId, Failure, FailureKind, PAGE_SIZE, RequestId, Statement,
    Term, Value,
};
use tokio::time::Instant;

use super::reading::read_failure;
use super::unfilled::is_unfilled;
use crate::cell::Primary;
use crate::failures::{no_database, not_leading};

/// Longest wait until a branch can be read, and so measured.
const SIZE_WAIT: Duration = Duration::from_secs(10);

impl Primary {
    /// Makes a database.
    pub(super) async fn create_database(
        &self,
        create: CreateDatabase,
    ) -> Result<DatabaseInfo, Failure> {
        let term = self.leading_soon().await?;
        let name = create.name.clone();
        self.list_database(self.new_database(), create, None, term)
            .await?;
        self.refresh_catalogue().await.map_err(|error| {
            // Committed all the same: a retry under the same request id finds it.
            Failure::new(FailureKind::Unknown, error.to_string())
        })?;
        // From its entry alone: nothing may fail now that it is committed.
        self.made(&name)
    }

    /// An identifier that no other database has.
    pub(super) fn new_database(&self) -> DatabaseId {
        let random = uuid::Builder::from_random_bytes(self.environment.random.bytes16());
        DatabaseId::new(random.into_uuid())
    }

    /// Writes a new database into the catalogue, unless an earlier try of the request did so, under another identifier.
    pub(super) async fn list_database(
        &self,
        uuid: DatabaseId,
        create: CreateDatabase,
        origin: Option<Origin>,
        term: Term,
    ) -> Result<(), Failure> {
        self.config.regions.check(&create, &self.config.region)?;
        let placed = match &create.jurisdiction {
            Some(jurisdiction) => Some(self.place_in(jurisdiction, term).await?),
            None => None,
        };
        let text = |text: Option<String>| text.map_or(Value::Null, Value::Text);
        let insert = Statement {
            sql: "INSERT INTO databases(uuid, name, created_at, primary_location_hint, \
                  jurisdiction, replicated) VALUES (?, ?, ?, ?, ?, ?)"
                .to_owned(),
            params: vec![
                Value::Text(uuid.to_string()),
                Value::Text(create.name.clone()),
                Value::Text(timestamp(self.environment.clock.unix_ms())),
                text(create.primary_location_hint),
                text(create.jurisdiction),
                Value::Integer(i64::from(create.replicated)),
            ],
        };
        let mut statements = vec![insert];
        statements.extend(origin.map(|origin| add_setting(ORIGIN, uuid, &origin)));
        let written = self.write_catalogue(statements, create.request, term);
        let written = written.await.map(drop);
        drop(placed);
        written.map_err(|failure| name_taken(failure, &create.name))
    }

    /// What the catalogue knows of a database that was made.
    pub(super) fn made(&self, name: &str) -> Result<DatabaseInfo, Failure> {
        let made = self.catalogue().and_then(|catalogue| {
            let entry = catalogue.get(catalogue.resolve(name)?)?;
            Some(self.listed(&catalogue, entry))
        });
        made.ok_or_else(|| {
            let text = format!("database '{name}' was created, and deleted since");
            Failure::new(FailureKind::Unknown, text)
        })
    }

    /// Deletes a database.
    pub(super) async fn delete_database(
        &self,
        database: DatabaseId,
        request: Option<RequestId>,
    ) -> Result<(), Failure> {
        let term = self.leading_soon().await?;
        let listed = self
            .catalogue()
            .is_some_and(|catalogue| catalogue.get(database).is_some());
        if !listed && !self.contact.is_fresh() {
            // Another leader may have made it.
            return Err(self.no_leader());
        }
        // The catalogue's writer knows whether an earlier try of this request deleted it.
        if !listed && request.is_none() {
            return Err(no_database(&database.to_string()));
        }
        let delete = Statement {
            sql: "DELETE FROM databases WHERE uuid = ?".to_owned(),
            params: vec![Value::Text(database.to_string())],
        };
        let mut statements = vec![delete];
        statements.extend(listed.then(|| remove_setting(ORIGIN, database)));
        // A retry that names a newer database of the same name deletes nothing: its first try counts.
        let deleted = self.write_catalogue(statements, request, term).await?;
        if !listed && !deleted.wrote {
            return Err(no_database(&database.to_string()));
        }
        self.refresh_catalogue()
            .await
            .map_err(|error| Failure::new(FailureKind::Unknown, error.to_string()))
    }

    /// Changes what the catalogue says of a database.
    pub(super) async fn edit_database(
        &self,
        database: DatabaseId,
        edit: EditDatabase,
    ) -> Result<DatabaseInfo, Failure> {
        let EditDatabase {
            replicated,
            request,
        } = edit;
        let term = self.leading_soon().await?;
        if let Some(replicated) = replicated {
            let update = Statement {
                sql: "UPDATE databases SET replicated = ? WHERE uuid = ?".to_owned(),
                params: vec![
                    Value::Integer(i64::from(replicated)),
                    Value::Text(database.to_string()),
                ],
            };
            self.write_catalogue(vec![update], request, term).await?;
            self.refresh_catalogue()
                .await
                .map_err(|error| Failure::new(FailureKind::Unknown, error.to_string()))?;
        }
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        let entry = catalogue.get(database);
        entry
            .map(|entry| self.listed(&catalogue, entry))
            .ok_or_else(|| no_database(&database.to_string()))
    }

    /// Lists databases, from the catalogue alone.
    pub(super) fn list_databases(&self, list: &ListDatabases) -> Result<DatabaseList, Failure> {
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        let wanted = |entry: &&CatalogueEntry| {
            list.name
                .as_ref()
                .is_none_or(|part| entry.name.contains(part.as_str()))
        };
        let total = catalogue.finished().filter(wanted).count() as u64;
        let skip = usize::try_from(list.offset).unwrap_or(usize::MAX);
        let take = usize::try_from(list.limit).unwrap_or(usize::MAX);
        let mut databases = Vec::new();
        for entry in catalogue.finished().filter(wanted).skip(skip).take(take) {
            databases.push(self.listed(&catalogue, entry));
        }
        Ok(DatabaseList { databases, total })
    }

    /// The term in which this node serves, now or as soon as an election has ended.
    pub(super) async fn leading_soon(&self) -> Result<Term, Failure> {
        self.wait_for_a_leader(self.contact.patience()).await;
        if !self.contact.is_certainly_fresh(&self.consensus).await {
            return Err(self.no_leader());
        }
        (*self.serving.borrow()).ok_or_else(|| self.no_leader())
    }

    /// What the catalogue knows of a database, as if it were empty.
    fn listed(&self, catalogue: &Catalogue, entry: &CatalogueEntry) -> DatabaseInfo {
        DatabaseInfo {
            uuid: entry.uuid,
            name: entry.name.clone(),
            created_at: entry.created_at.clone(),
            primary_location_hint: entry.primary_location_hint.clone(),
            jurisdiction: entry.jurisdiction.clone(),
            replicated: entry.replicated,
            file_size: PAGE_SIZE as u64,
            num_tables: 0,
            primary_region: self
                .region_of_leader()
                .unwrap_or_else(|| catalogue.primary_region().clone()),
            first_region: catalogue.primary_region().clone(),
        }
    }

    /// What is known of a database, with its size here.
    pub(super) async fn info(
        &self,
        catalogue: &Catalogue,
        entry: &CatalogueEntry,
    ) -> Result<DatabaseInfo, Failure> {
        let line = self.line(entry.uuid).await?;
        let mut shown = None;
        if is_unfilled(catalogue, &line) {
            self.readable(&line, Instant::now() + SIZE_WAIT).await?;
            shown = line.database().shown();
        }
        let file_size = match shown {
            Some(shown) => u64::from(shown.page_count()) * PAGE_SIZE as u64,
            None => line.database().file_size(),
        };
        let tables = line.database().table_count();
        Ok(DatabaseInfo {
            file_size,
            num_tables: tables.map_err(|error| read_failure(error, Duration::ZERO))?,
            ..self.listed(catalogue, entry)
        })
    }
}

/// Sets the setting of a database whose key begins with `kind`.
pub(super) fn add_setting(kind: &str, database: DatabaseId, value: &impl ToString) -> Statement {
    Statement {
        sql: "INSERT OR REPLACE INTO settings(key, value) VALUES (?, ?)".to_owned(),
        params: vec![
            Value::Text(format!("{kind}{database}")),
            Value::Text(value.to_string()),
        ],
    }
}

/// Removes the setting of a database whose key begins with `kind`, if there is one.
pub(super) fn remove_setting(kind: &str, database: DatabaseId) -> Statement {
    Statement {
        sql: "DELETE FROM settings WHERE key = ?".to_owned(),
        params: vec![Value::Text(format!("{kind}{database}"))],
    }
}

/// The failure of a write to the catalogue that names a database, in D1's words if another has the name.
pub(super) fn name_taken(failure: Failure, name: &str) -> Failure {
    if failure
        .message
        .starts_with("UNIQUE constraint failed: databases.name")
    {
        exists(name)
    } else {
        failure
    }
}

pub(super) fn exists(name: &str) -> Failure {
    let text = format!("Database with name '{name}' already exists");
    Failure::new(FailureKind::DatabaseExists, text)
}
