//! A voter's view of the catalogue, the database that lists all others.
//!
//! The leader writes it like any database. Every voter reads what changed after each commit, and removes the databases
//! that were deleted.

use std::sync::Arc;
use std::time::Duration;

use tidemark_engine::{Control, Database};
use tidemark_protocol::catalogue::{
    BOOKMARK_KEY, CHANGES_SCHEMA, CatalogueReader, CatalogueReading, PRIMARY_REGION, SCHEMA,
};
use tidemark_protocol::render::{RowShape, ValueForm};
use tidemark_protocol::{
    Catalogue, DatabaseId, Execute, Failure, Freshness, OnMiss, Position, ReadContract, RequestId,
    Rights, Rules, Seq, Statement, Term, Value,
};

use super::Primary;
use crate::databases::DatabasesError;
use crate::error::PrimaryError;
use crate::members::first_members;
use crate::pipeline::Line;

/// Time for one write to the catalogue.
const CATALOGUE_DEADLINE: Duration = Duration::from_secs(10);

/// What came of a newer catalogue.
struct Adopted {
    new: Arc<Catalogue>,
    /// Databases that were in the last one and are not in this one.
    gone: Vec<DatabaseId>,
    /// Databases in this one that may be new.
    listed: Vec<DatabaseId>,
}

impl Primary {
    /// The catalogue as of its newest committed state known here.
    pub(crate) fn catalogue(&self) -> Option<Arc<Catalogue>> {
        self.catalogue.read().clone()
    }

    /// Writes to the catalogue.
    pub(crate) async fn write_catalogue(
        &self,
        statements: Vec<Statement>,
        request: Option<RequestId>,
        term: Term,
    ) -> Result<crate::pipeline::Written, Failure> {
        let line = self.line(DatabaseId::CATALOGUE).await?;
        let request = Execute {
            database: DatabaseId::CATALOGUE,
            statements,
            request,
            read: ReadContract::Primary,
            freshness: Freshness::Any,
            deadline: CATALOGUE_DEADLINE,
            on_miss: OnMiss::Error,
            shape: RowShape::Objects.into(),
            form: ValueForm::D1,
            rules: Rules::Request,
            rights: Rights::ALL,
            run_max: None,
            connection: None,
        };
        let expires = tokio::time::Instant::now() + CATALOGUE_DEADLINE;
        line.write(request, Seq::ZERO, term, expires).await
    }

    /// Reads what is new in the catalogue, and drops the databases that it lists no more. On a follower too, which
    /// looks up there what it hands on. Nothing happens as long as nobody has written it.
    pub(crate) async fn refresh_catalogue(&self) -> Result<(), PrimaryError> {
        let mut read_at = self.refreshing.lock().await;
        let line = match self.databases.open(DatabaseId::CATALOGUE).await {
            // It is read again when that is done.
            Err(DatabasesError::Replacing { .. }) => return Ok(()),
            opened => opened?,
        };
        if line.is_damaged() {
            // It may be an old one, by which databases would go that were made since.
            return Err(PrimaryError::Catalogue(
                "this node's copy of it is damaged".to_owned(),
            ));
        }
        // Before the read: a catalogue read earlier lists nothing of what is taken over meanwhile.
        let taken_over = self.databases.take_taken_over();
        let known = self.catalogue();
        let known = known.and_then(|known| Some(((*read_at)?, known.changes()?)));
        let (position, reading) = match read_catalogue(&line, known) {
            Ok(Some(read)) => read,
            unread => {
                self.databases.put_back_taken_over(taken_over);
                return unread.map(drop);
            }
        };
        let Adopted { new, gone, listed } = self.adopt_catalogue(reading);
        *read_at = Some(position);
        if let Some(archive) = &self.archive {
            archive.pins.set_branches(new.origins().collect());
        }
        for database in gone {
            self.drop_database(database);
        }
        // What was taken over from a peer is in no list before, and in this one unless it was deleted.
        let unlisted = |database: &DatabaseId| {
            *database != DatabaseId::CATALOGUE && new.get(*database).is_none()
        };
        for database in taken_over.into_iter().filter(unlisted) {
            self.drop_database(database);
        }
        // Replicas ask for a new database before anybody writes to it.
        for database in listed {
            self.databases.list(database);
        }
        Ok(())
    }

    /// Everybody sees the newer catalogue from now on.
    fn adopt_catalogue(&self, reading: CatalogueReading) -> Adopted {
        let mut held = self.catalogue.write();
        match (reading, &mut *held) {
            (CatalogueReading::Changes(changes), Some(held)) => {
                self.shipper.jurisdictions.change(&changes);
                Arc::make_mut(held).apply(&changes);
                let (listed, gone): (Vec<_>, Vec<_>) =
                    changes.databases().partition(|(_, entry)| entry.is_some());
                let ids = |of: Vec<(DatabaseId, _)>| of.into_iter().map(|(id, _)| id).collect();
                Adopted {
                    new: Arc::clone(held),
                    gone: ids(gone),
                    listed: ids(listed),
                }
            }
            (CatalogueReading::Whole(new), held) => {
                let new = Arc::new(new);
                self.shipper.jurisdictions.adopt(&new);
                let old = held.replace(Arc::clone(&new));
                let before = old.iter().flat_map(|old| old.entries());
                let gone = before.filter(|entry| new.get(entry.uuid).is_none());
                Adopted {
                    gone: gone.map(|entry| entry.uuid).collect(),
                    listed: new.entries().map(|entry| entry.uuid).collect(),
                    new,
                }
            }
            (CatalogueReading::Changes(_) | CatalogueReading::Lost, _) => {
                unreachable!(
                    "changes are read of a known catalogue, and the whole if they are lost"
                )
            }
        }
    }

    /// Its files go when nobody uses them any more: see [`Databases::remove`].
    fn drop_database(&self, database: DatabaseId) {
        tracing::info!(%database, "database deleted");
        self.context.feed.announce_deletion(database);
        self.databases.remove(database);
    }

    pub(super) async fn write_first_catalogue(&self, term: Term) -> Result<(), PrimaryError> {
        let key = self.environment.random.bytes16().to_vec();
        let insert = "INSERT INTO settings(key, value) VALUES (?, ?), (?, ?)";
        let settings = vec![
            Value::Text(BOOKMARK_KEY.to_owned()),
            Value::Blob(key),
            Value::Text(PRIMARY_REGION.to_owned()),
            Value::Text(self.config.region.to_string()),
        ];
        let mut statements = vec![
            Statement {
                sql: SCHEMA.to_owned(),
                params: vec![],
            },
            Statement {
                sql: insert.to_owned(),
                params: settings,
            },
        ];
        let members = self.consensus.members().members;
        statements.extend(first_members(&members, &self.timestamp()));
        self.survey().await;
        statements.extend(self.regions_to_record());
        let written = self.write_catalogue(statements, None, term).await;
        written
            .map_err(|failure| PrimaryError::Catalogue(failure.to_string()))
            .map(drop)
    }

    pub(super) async fn number_changes(&self, term: Term) -> Result<(), PrimaryError> {
        let statement = Statement {
            sql: CHANGES_SCHEMA.to_owned(),
            params: vec![],
        };
        let written = self.write_catalogue(vec![statement], None, term).await;
        written.map_err(|failure| PrimaryError::Catalogue(failure.to_string()))?;
        self.refresh_catalogue().await
    }

    /// Files of databases whose deletion was committed while this node was down.
    pub(super) async fn remove_leftovers(&self) -> Result<(), PrimaryError> {
        let Some(catalogue) = self.catalogue() else {
            return Ok(());
        };
        for database in self.databases.on_disk()? {
            if database != DatabaseId::CATALOGUE && catalogue.get(database).is_none() {
                self.drop_database(database);
            }
        }
        Ok(())
    }

    pub(super) async fn follow_catalogue(self: Arc<Self>) {
        loop {
            if let Err(error) = self.refresh_catalogue().await {
                tracing::error!(%error, "cannot read the catalogue");
            }
            self.branches.look_again();
            self.remove_unfinished().await;
            self.context.catalogue_changed.notified().await;
        }
    }
}

/// The catalogue as its readers see it: what changed since the `known` one, read at that position with so many
/// changes, or the whole. `None` as long as nobody has written it.
fn read_catalogue(
    line: &Line,
    known: Option<(Position, u64)>,
) -> Result<Option<(Position, CatalogueReading)>, PrimaryError> {
    let position = line.database().position();
    if position.is_none_or(|position| position.seq == Seq::ZERO) {
        return Ok(None);
    }
    if let Some((read_at, changes)) = known {
        let (position, reading) = read_with(line.database(), CatalogueReader::since(changes))?;
        let same_history = position.epoch == read_at.epoch;
        if same_history && !matches!(reading, CatalogueReading::Lost) {
            return Ok(Some((position, reading)));
        }
    }
    read_with(line.database(), CatalogueReader::default()).map(Some)
}

pub(crate) fn read_with(
    database: &Database,
    mut reader: CatalogueReader,
) -> Result<(Position, CatalogueReading), PrimaryError> {
    let unreadable = |error: &dyn std::fmt::Display| PrimaryError::Catalogue(error.to_string());
    let control = Control::until(std::time::Instant::now() + CATALOGUE_DEADLINE);
    let position = database
        .read(&reader.statements(), &control, &mut reader)
        .map_err(|error| unreadable(&error))?;
    let read = reader.finish().map_err(|error| unreadable(&error))?;
    Ok((position, read))
}
