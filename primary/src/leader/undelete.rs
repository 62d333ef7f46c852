//! Brings a deleted database back from its history.
//!
//! The database gets a new UUID, so that a lagging node cannot confuse its Raft log entries with those of the deleted one. The
//! catalogue links it to its former id, under which its older history is stored. Each undelete also prunes expired links.

use tidemark_catalogue::Catalogue;
use tidemark_catalogue::settings::{FORMER, FormerIdentity, ORIGIN, remove_setting, set_setting};
use tidemark_host::Deadline;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::node::DatabaseInfo;
use tidemark_protocol::{Call, DatabaseId, Failure, Reads, Statement};

use super::Leader;
use super::create::{NewDatabase, Plan, with_settings_of};
use super::visible_past::too_early;
use crate::failures::within;
use crate::stall_timeout::step_deadline;

/// The most expired records of former UUIDs that one undeletion removes.
const PRUNED_MAX: usize = 100;

impl Leader<'_> {
    pub(crate) async fn undelete(
        &self,
        uuid: DatabaseId,
        name: Option<String>,
        call: Call,
    ) -> Result<DatabaseInfo, Failure> {
        let deadline = Deadline::of(&call);
        let plan = self.plan_undelete(uuid, name, call);
        let plan = within(step_deadline(deadline), plan).await??;
        self.execute_plan(plan, deadline).await
    }

    async fn plan_undelete(
        &self,
        uuid: DatabaseId,
        name: Option<String>,
        call: Call,
    ) -> Result<Plan, Failure> {
        let (catalogue, request) = (self.catalogue.require()?, call.request);
        // As in D1, undeleting a database that is not deleted succeeds, unless that would rename it.
        if let Some(entry) = catalogue.owned(catalogue.local(uuid)) {
            if name.is_some_and(|name| name != entry.name) {
                return Err(Failure::bad_request(format!(
                    "database {uuid} is not deleted: its name is '{}'",
                    entry.name
                )));
            }
            return self.describe_with_size(entry).await.map(Plan::Done);
        }
        let deleted = self.history.find_deletion_by_uuid(uuid).await?;
        if deleted.deleted_ms < call.since_ms {
            return Err(too_early(call));
        }
        let (database, entry) = (deleted.entry.id, deleted.entry);
        let name = name.unwrap_or_else(|| entry.final_name().to_owned());
        // A repeated undeletion finds the database under its new UUID.
        if let Some(undeleted) = catalogue.find(&name)
            && catalogue.former(undeleted.id).any(|it| it.id == database)
        {
            return self.describe_with_size(undeleted).await.map(Plan::Done);
        }
        if let Some(created) = self.find_earlier_creation(&name, request).await? {
            return Ok(Plan::Done(created));
        }
        let mut attributes = entry.attributes.of_undeleted(uuid);
        // It is no new database, so it does not get the default of those.
        attributes.reads.get_or_insert(Reads::Session);
        let create = with_settings_of(&entry, name, attributes);
        // Check the region first: a leader outside the jurisdiction may have no history of the database.
        self.config.regions.check(&create, &self.config.region)?;
        let last = self.history.last_state(&entry).await?;
        let content = match last.position {
            Some(position) => Some(Origin { database, position }),
            None if deleted.was_empty => None,
            None if deleted.deleted_ms <= self.history.archive()?.horizon_ms() => {
                return Err(Failure::no_database(uuid));
            }
            None => {
                let text = format!(
                    "database {uuid} was deleted, but the leader's history has nothing of it, as when it was off or the disk full. If there are \
                     other voters, try again when one of them leads. Or get it from a backup with `tidemark recover`"
                );
                return Err(Failure::bad_request(text));
            }
        };
        let former = FormerIdentity {
            id: database,
            created_at: entry.created_at,
            undeleted_ms: self.now_ms(),
        };
        let mut settings = self.prune_former(&catalogue);
        // Without its origin, a branch would look empty for the time before its first transaction.
        let origin = deleted.origin;
        settings.extend(origin.map(|origin| set_setting(ORIGIN, database, origin)));
        Ok(Plan::Create(NewDatabase {
            is_present: false,
            create,
            source: uuid,
            request,
            origin: content,
            content: None,
            former: Some(former),
            may_lack_writes: !last.is_proved,
            settings,
        }))
    }

    /// Returns the name that a deleted database had, or that a database has if it is not deleted.
    pub(crate) async fn former_name(&self, database: DatabaseId) -> Result<String, Failure> {
        let catalogue = self.catalogue.require()?;
        if let Some(entry) = catalogue.owned(catalogue.local(database)) {
            return Ok(entry.name.clone());
        }
        let deleted = self.history.find_deletion_by_uuid(database).await?;
        Ok(deleted.entry.final_name().to_owned())
    }

    /// The statements that remove the records of former UUIDs whose history has expired.
    fn prune_former(&self, catalogue: &Catalogue) -> Vec<Statement> {
        let horizon_ms = self.history.records_horizon_ms();
        let all = catalogue.undeleted();
        let old = all.filter(|(_, former)| former.undeleted_ms < horizon_ms);
        let removals = old.take(PRUNED_MAX).flat_map(|(database, former)| {
            [
                remove_setting(FORMER, database),
                remove_setting(ORIGIN, former.id),
            ]
        });
        removals.collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;
    use std::time::Duration;

    use tidemark_catalogue::deletions::Deletion;
    use tidemark_catalogue::{Tables, statement, text};
    use tidemark_host::TempDir;
    use tidemark_protocol::{LocalId, Term};

    use crate::calls::Operations;
    use crate::testing::{TABLE, TickingClock, database, serving_after, start_with_clock, write};

    #[tokio::test(flavor = "multi_thread")]
    async fn history_that_lacks_the_last_write_is_not_undeleted() {
        let home = TempDir::new().unwrap();
        let primary = start_with_clock(home.path(), Arc::new(TickingClock::default())).await;
        let handle = database(&primary).await;
        let (database, term) = (handle.id(), serving_after(&primary, Term(0)).await);
        let archive = primary.history.archive().unwrap();
        let segment = format!("archive/{database}/00000001-0000000000000000.log");
        let segment = home.path().join(segment);
        write(&handle, TABLE, term).await.unwrap();
        archive.sync(None).await;
        let early = std::fs::read(&segment).unwrap();
        write(&handle, "CREATE TABLE u(n)", term).await.unwrap();
        archive.sync(None).await;
        drop(handle);
        primary
            .delete(database.uuid_if_first(), None)
            .await
            .unwrap();
        std::fs::write(&segment, early).unwrap();
        let refused = primary
            .undelete(database.uuid_if_first())
            .await
            .unwrap_err()
            .message;
        assert!(refused.contains("lacks the last writes"), "{refused}");
        primary.stop().await;
    }

    /// If 0.2.0 deleted a database without a record, its name must not silently resolve to its state at an earlier undeletion.
    #[tokio::test(flavor = "multi_thread")]
    async fn second_undeletion_warns_if_the_first_one_has_vanished() {
        let home = TempDir::new().unwrap();
        let primary = start_with_clock(home.path(), Arc::new(TickingClock::default())).await;
        let handle = database(&primary).await;
        let term = serving_after(&primary, Term(0)).await;
        write(&handle, TABLE, term).await.unwrap();
        let uuid = handle.uuid();
        drop(handle);
        primary.delete(uuid, None).await.unwrap();
        for _ in 0..2 {
            let back = primary.undelete(uuid).await.unwrap();
            assert!(!back.may_lack_writes);
            primary.delete(back.uuid, None).await.unwrap();
        }
        let forget = statement("DELETE FROM deletions WHERE uuid <> ?", [text(uuid)]);
        let catalogue = LocalId::CATALOGUE;
        let written = Tables::write(&*primary.catalogue, term, catalogue, vec![forget], None);
        written.await.unwrap();
        assert!(primary.undelete(uuid).await.unwrap().may_lack_writes);
        primary.stop().await;
    }

    /// If the writes were made elsewhere, an empty database must not be mistaken for the last state.
    #[tokio::test(flavor = "multi_thread")]
    async fn unwritten_database_comes_back_with_a_warning_if_it_did_not_end_here() {
        let home = TempDir::new().unwrap();
        let primary = start_with_clock(home.path(), Arc::new(TickingClock::default())).await;
        let uuid = database(&primary).await.uuid();
        let term = serving_after(&primary, Term(0)).await;
        let commit = async |statements| {
            let catalogue = LocalId::CATALOGUE;
            let written = Tables::write(&*primary.catalogue, term, catalogue, statements, None);
            written.await.unwrap();
        };
        // This undeletes a database, deletes it again, and returns its new UUID and whether there was a warning.
        let undelete = async |uuid| {
            let back = primary.undelete(uuid).await.unwrap();
            primary.delete(back.uuid, None).await.unwrap();
            (back.uuid, back.may_lack_writes)
        };
        primary.delete(uuid, None).await.unwrap();
        let (second, warns) = undelete(uuid).await;
        assert!(!warns);
        let (third, warns) = undelete(second).await;
        assert!(!warns);

        commit(Deletion::reveal(LocalId::first(third)).into()).await;
        assert!(undelete(third).await.1, "it was given to a lost cell");
        assert!(undelete(second).await.1, "its successor was");
        let forget = statement("DELETE FROM deletions WHERE uuid = ?", [text(second)]);
        commit(vec![forget]).await;
        assert!(undelete(uuid).await.1, "its successor has vanished");
        primary.stop().await;
    }

    /// Every node reads all settings after a change of the catalogue, so they must not pile up.
    #[tokio::test(flavor = "multi_thread")]
    async fn former_uuid_is_forgotten_once_its_history_is_too_old() {
        let home = TempDir::new().unwrap();
        let clock = Arc::new(TickingClock::default());
        let primary = start_with_clock(home.path(), Arc::clone(&clock)).await;
        let handle = database(&primary).await;
        let term = serving_after(&primary, Term(0)).await;
        write(&handle, TABLE, term).await.unwrap();
        let mut uuids = vec![handle.id()];
        drop(handle);
        let kept = primary.config.history;
        for (later, known) in [
            (Duration::ZERO, 1),
            (kept, 2),
            (Duration::from_secs(48 * 3600), 2),
        ] {
            clock.pass(later);
            let database = *uuids.last().unwrap();
            primary
                .delete(database.uuid_if_first(), None)
                .await
                .unwrap();
            let back = LocalId::first(
                primary
                    .undelete(database.uuid_if_first())
                    .await
                    .unwrap()
                    .uuid,
            );
            let catalogue = primary.catalogue.get().unwrap();
            let former: Vec<_> = catalogue.former(back).map(|former| former.id).collect();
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
