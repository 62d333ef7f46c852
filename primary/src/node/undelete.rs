//! A deleted database, made again out of its history.
//!
//! It gets a new UUID. That of a deleted database is never used again: each node learns of the deletion in its own time, and
//! what the log still has of the old one must not pass for the new one. The catalogue notes the former UUID, under which
//! the older history stays. Each undeletion removes the notes of earlier ones whose older history is gone.

use std::sync::Arc;
use std::time::Duration;

use tidemark_archive::Found;
use tidemark_protocol::catalogue::{CatalogueReading, FORMER, Former, ORIGIN, Origin};
use tidemark_protocol::node::{CreateDatabase, DatabaseInfo, Undelete};
use tidemark_protocol::{
    Catalogue, CatalogueEntry, CatalogueReader, DatabaseId, Failure, FailureKind, Position,
    Statement,
};
use tokio::time::{Instant, sleep, timeout};

use super::admin::{add_setting, remove_setting};
use super::history::still_fetching;
use super::making::{New, Plan, check_size};
use crate::cell::{Primary, read_with};
use crate::failures::{deadline, no_database, not_leading};

/// Longest wait for the catalogue to list a database that is there.
const CATALOGUE_WAIT: Duration = Duration::from_secs(30);
/// How often it is looked whether it does.
const CATALOGUE_LOOK: Duration = Duration::from_millis(20);
/// How much longer than history a former UUID stays on record: voters remove old files in their own time.
const FORMER_MARGIN: Duration = Duration::from_secs(24 * 3600);
/// Former UUIDs that one undeletion takes off the record, at most.
const FORGOTTEN_MAX: usize = 100;

/// Where a deleted database stood in the end, and what the catalogue said of it.
struct Lost {
    position: Position,
    entry: CatalogueEntry,
    origin: Option<Origin>,
}

impl Primary {
    pub(super) async fn undelete_database(
        &self,
        undelete: Undelete,
    ) -> Result<DatabaseInfo, Failure> {
        let limit = undelete.deadline;
        let expires = Instant::now() + limit;
        let plan = self.plan_undelete(undelete);
        self.make(plan, (limit, expires)).await
    }

    async fn plan_undelete(&self, undelete: Undelete) -> Result<Plan, Failure> {
        let Undelete {
            database,
            new_name,
            request,
            deadline: _,
        } = undelete;
        let term = self.leading_soon().await?;
        let catalogue = self.catalogue_without(database)?;
        self.check_fetched(database).await?;
        let Lost {
            position,
            entry,
            origin,
        } = self.lost(database).await?;
        // What was never written to after it was made is found as it was a moment before it had its name.
        let name = new_name.unwrap_or_else(|| entry.final_name().to_owned());
        if let Some(made) = self.made_before(&name, request, term).await? {
            return Ok(Plan::Made(made));
        }
        let state = self.past_state(&catalogue, database, position).await?;
        check_size(database, state.hashes().len())?;
        let create = CreateDatabase {
            name,
            primary_location_hint: entry.primary_location_hint,
            jurisdiction: entry.jurisdiction,
            replicated: entry.replicated,
            request,
        };
        let former = Former {
            uuid: database,
            created_at: entry.created_at,
            undeleted_ms: self.environment.clock.unix_ms(),
        };
        let new = self.new_database();
        let mut settings = self.forget_former(&catalogue, former.undeleted_ms);
        settings.push(add_setting(FORMER, new, &former));
        // Without it, the time before the first transaction of a branch would show an empty database.
        settings.extend(origin.map(|origin| add_setting(ORIGIN, database, &origin)));
        Ok(Plan::Make(New {
            database: new,
            create,
            content: Some(state),
            settings,
            term,
        }))
    }

    pub(super) async fn name_before_deletion(
        &self,
        database: DatabaseId,
        limit: Duration,
    ) -> Result<String, Failure> {
        let name = async {
            self.leading_soon().await?;
            self.catalogue_without(database)?;
            self.check_fetched(database).await?;
            Ok(self.lost(database).await?.entry.final_name().to_owned())
        };
        timeout(limit, name).await.map_err(|_| deadline(limit))?
    }

    /// Fails while this voter fetches history, unless it has seen the last write to a deleted database itself. Otherwise what it
    /// has may end before the last state.
    async fn check_fetched(&self, database: DatabaseId) -> Result<(), Failure> {
        if !self.is_fetching_history() {
            return Ok(());
        }
        let archive = self.history()?;
        let newest = archive.read(database, |history| Ok(history.stretches().pop()));
        match newest.await {
            Ok(Some(newest)) if newest.last_ms >= archive.since_ms() => Ok(()),
            Ok(_) | Err(_) => Err(still_fetching(&format!(
                "the last state of database {database}"
            ))),
        }
    }

    /// Returns the catalogue. Fails if it still lists the database.
    fn catalogue_without(&self, database: DatabaseId) -> Result<Arc<Catalogue>, Failure> {
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        if let Some(entry) = catalogue.get(database) {
            let text = format!(
                "database {database} is not deleted: its name is '{}'",
                entry.name
            );
            return Err(Failure::new(FailureKind::BadRequest, text));
        }
        Ok(catalogue)
    }

    /// What removes the settings of former UUIDs whose last state is older than history is kept.
    fn forget_former(&self, catalogue: &Catalogue, now_ms: u64) -> Vec<Statement> {
        let kept = self.config.history.saturating_add(FORMER_MARGIN);
        let horizon_ms = u128::from(now_ms).saturating_sub(kept.as_millis());
        let all = catalogue.undeleted();
        let old = all.filter(|(_, former)| u128::from(former.undeleted_ms) < horizon_ms);
        let removals = old.take(FORGOTTEN_MAX).flat_map(|(database, former)| {
            [
                remove_setting(FORMER, database),
                remove_setting(ORIGIN, former.uuid),
            ]
        });
        removals.collect()
    }

    /// The jurisdiction of a database, whether or not it was deleted.
    pub(crate) async fn jurisdiction(
        &self,
        database: DatabaseId,
    ) -> Result<Option<String>, Failure> {
        let listed = async {
            loop {
                let listed = self.catalogue().map(|known| known.get(database).cloned());
                match listed {
                    Some(Some(entry)) => return Some(entry.jurisdiction),
                    Some(None) if !self.databases.has(database) => return None,
                    // This node has just started, or the database was just made.
                    _ => sleep(CATALOGUE_LOOK).await,
                }
            }
        };
        match timeout(CATALOGUE_WAIT, listed).await {
            Ok(Some(jurisdiction)) => Ok(jurisdiction),
            Ok(None) => Ok(self.lost(database).await?.entry.jurisdiction),
            Err(_) => {
                let text = "the catalogue does not list it, and it is not deleted";
                Err(Failure::new(FailureKind::Unavailable, text))
            }
        }
    }

    /// What the history knows of a database that is in the catalogue no more.
    async fn lost(&self, database: DatabaseId) -> Result<Lost, Failure> {
        let archive = self.history()?;
        let unreadable = |error: &dyn std::fmt::Display| {
            let text = format!("the history of database {database} cannot be read: {error}");
            Failure::new(FailureKind::Internal, text)
        };
        let newest = archive.read(database, |history| Ok(history.stretches().last().copied()));
        let newest = newest.await.map_err(|error| unreadable(&error))?;
        let newest = newest.ok_or_else(|| no_database(&database.to_string()))?;
        // It was listed when it was written to last. That may be in a gap of the catalogue's history.
        let then = archive.read(DatabaseId::CATALOGUE, move |history| {
            history.at_time(newest.last_ms)
        });
        let (Found::At(then) | Found::Last(then) | Found::Gap { before: then, .. }) =
            then.await.map_err(|error| unreadable(&error))?
        else {
            return Err(unreadable(
                &"that of the catalogue does not reach back to it",
            ));
        };
        let options = self.config.engine.clone();
        let copy = archive
            .past_state(DatabaseId::CATALOGUE, then, options)
            .await;
        let copy = copy.map_err(|error| unreadable(&error))?;
        let read =
            self.on_sql_thread(move || read_with(copy.database(), CatalogueReader::default()));
        let (_, reading) = read.await?.map_err(|error| unreadable(&error))?;
        let CatalogueReading::Whole(catalogue) = reading else {
            return Err(unreadable(&"the catalogue of that time was read in part"));
        };
        let entry = catalogue.get(database).cloned();
        Ok(Lost {
            position: newest.last,
            origin: catalogue.origin(database),
            entry: entry.ok_or_else(|| no_database(&database.to_string()))?,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_protocol::{Leader, Term};

    use super::*;
    use crate::pipeline::tests::{TABLE, Ticking, database, serving_after, start_by, write};

    /// What is at stake: every node reads all settings after each change of the catalogue.
    #[tokio::test(flavor = "multi_thread")]
    async fn former_uuid_is_forgotten_once_its_history_is_too_old() {
        let home = tempfile::tempdir().unwrap();
        let clock = Arc::new(Ticking::default());
        let primary = start_by(home.path(), Arc::clone(&clock)).await;
        let line = database(&primary).await;
        let term = serving_after(&primary, Term(0)).await;
        write(&line, TABLE, term).await.unwrap();
        let mut uuids = vec![line.id()];
        drop(line);
        let kept = primary.config.history;
        for (later, known) in [(Duration::ZERO, 1), (kept, 2), (2 * FORMER_MARGIN, 2)] {
            clock.pass(later);
            let database = *uuids.last().unwrap();
            primary.delete(database, None).await.unwrap();
            let undelete = Undelete {
                database,
                new_name: None,
                request: None,
                deadline: CATALOGUE_WAIT,
            };
            let back = primary.undelete(undelete).await.unwrap().uuid;
            let catalogue = primary.catalogue().unwrap();
            let former: Vec<_> = catalogue.former(back).map(|former| former.uuid).collect();
            assert!(
                former.iter().eq(uuids.iter().rev().take(known)),
                "{later:?}"
            );
            assert_eq!(catalogue.undeleted().count(), known, "{later:?}");
            uuids.push(back);
        }
        primary.stop().await;
    }
}
