//! Records, lists and looks up deleted databases.
//!
//! The catalogue records each deletion. [`super::unrecorded`] finds those of earlier versions. When a database moves to another cell,
//! its old copy is deleted too, but that deletion is hidden from clients.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use tidemark_archive::Stretch;
use tidemark_catalogue::answers::AnswerRow;
use tidemark_catalogue::deletions::Deletion;
use tidemark_catalogue::{erasures, last_positions, moves, settings};
use tidemark_engine::genesis_position;
use tidemark_history::HistoryError;
use tidemark_host::timestamp;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::node::{DeletedDatabase, Outcome};
use tidemark_protocol::{
    CatalogueEntry, DatabaseId, Epoch, Failure, LocalId, Position, RequestId, Seq, Statement,
};
use tokio::time::{sleep, timeout};

use super::{PastStates, still_fetching};
use crate::catalogue::{read_deletions, read_rows};

/// How long to wait until the catalogue lists a database that has files here.
const CATALOGUE_TIMEOUT: Duration = Duration::from_secs(30);

/// The time between two checks of the catalogue.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// Bounds on the extra time for which a deletion stays in the catalogue after its history expires, since voters remove old files at
/// different times. Within these bounds, the extra time equals the history's retention.
const RECORDS_MARGIN_MIN: Duration = Duration::from_secs(3600);
const RECORDS_MARGIN_MAX: Duration = Duration::from_secs(24 * 3600);

/// How long a deletion waits for the last state to be written to the history. The write continues after a timeout.
const LAST_STATE_TIMEOUT: Duration = Duration::from_secs(5);
/// The retry delay suggested to a client whose deletion must wait for the history.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The last state that the history has of a deleted database.
pub(crate) struct LastState {
    /// `None` if the history has no state of the database.
    pub(crate) position: Option<Position>,
    /// Whether the catalogue has the database's final position, which proves that no writes are missing. That row may have expired.
    /// Version 0.1.0 never wrote it, and 0.2.0 omitted it if the history was off or the database had no files.
    pub(crate) is_proved: bool,
}

impl PastStates {
    /// Saves a database's last state in the history before its files are removed. Returns `false` if there is no history, or its disk
    /// is full or has failed, which must not block the removal. Fails with a retryable error if the history is only busy.
    pub(crate) async fn keep_last_state(&self, database: LocalId) -> Result<bool, Failure> {
        let Some((archive, last)) = self.archive.as_ref().zip(self.databases.position(database))
        else {
            return Ok(self.archive.is_some());
        };
        match timeout(
            LAST_STATE_TIMEOUT,
            archive.persist_last(self, database, last),
        )
        .await
        {
            Ok(Ok(true)) => Ok(true),
            Err(_) | Ok(Err(HistoryError::Busy | HistoryError::Stopped)) => {
                let text = "the database stays until its history has its last state, which is being written; try again";
                Err(Failure::overloaded(text).retry_after(RETRY_AFTER))
            }
            Ok(kept) => {
                let error = kept.err().map(tracing::field::display);
                tracing::warn!(%database, error, "the history lacks the last state of a database that goes");
                Ok(false)
            }
        }
    }

    /// Saves the history of the old copy of a moved database, and returns the catalogue statements that record its deletion.
    pub(crate) async fn record_removal(
        &self,
        database: LocalId,
    ) -> Result<Vec<Statement>, Failure> {
        self.keep_last_state(database).await?;
        let writes = self.databases.last_writes(database).await?;
        let environment = &self.databases.context.environment;
        let now_ms = environment.clock.unix_ms();
        let Some(mut statements) = self.record_deletion(database, now_ms, true) else {
            return Ok(vec![settings::set_size_limit(database, None)]);
        };
        // Record the recent write ids. If the move's target cell is lost and this copy is undeleted, retries must not run twice.
        if let Some(entry) = self.catalogue.require()?.get(database)
            && !writes.ids.is_empty()
        {
            let key = RequestId::from_bytes(environment.random.bytes16());
            let row = AnswerRow::new(key, entry, &Outcome::Deleted, now_ms).hidden(database);
            let expiry_ms = environment.clock.expiry_ms();
            statements.extend(row.record_deletion(&writes, expiry_ms, &*environment.random));
        }
        Ok(statements)
    }

    /// Returns the catalogue statements that record a deletion, or `None` if the database is not listed. If all writes have finished
    /// (`has_ended`), they include the final position, by which an undelete detects an incomplete history.
    pub(crate) fn record_deletion(
        &self,
        database: LocalId,
        deleted_ms: u64,
        has_ended: bool,
    ) -> Option<Vec<Statement>> {
        let last = self.databases.position(database);
        let is_unwritten = match last {
            Some(position) => position.seq == Seq::ZERO,
            None => !self.databases.has(database),
        };
        // Read the catalogue second, so that a database that another deletion has just removed is not mistaken for unwritten.
        let catalogue = self.catalogue.get()?;
        let origin = catalogue.origin(database);
        let deletion = Deletion {
            entry: catalogue.get(database)?.clone(),
            origin,
            deleted_ms,
            was_empty: is_unwritten && origin.is_none(),
        };
        let horizon_ms = self.records_horizon_ms();
        let mut statements = Vec::from(deletion.record(horizon_ms));
        let last = last.or_else(|| deletion.was_empty.then(genesis_position));
        if let Some(last) = last.filter(|_| has_ended) {
            statements.extend(last_positions::record(
                database, last, deleted_ms, horizon_ms,
            ));
        }
        Some(statements)
    }

    /// Returns the time before which records of deletions and undeletions expire.
    pub(crate) fn records_horizon_ms(&self) -> u64 {
        let kept = Some(self.config.history).filter(|it| !it.is_zero());
        let kept = kept.unwrap_or(crate::config::HISTORY);
        let kept = kept.saturating_add(kept.clamp(RECORDS_MARGIN_MIN, RECORDS_MARGIN_MAX));
        let expiry_ms = self.databases.context.environment.clock.expiry_ms();
        expiry_ms.saturating_sub(kept.as_millis().try_into().unwrap_or(u64::MAX))
    }

    /// Fails if the database's last state may be in the history that this voter is still fetching from its peers.
    async fn check_fetched(&self, database: LocalId, uuid: DatabaseId) -> Result<(), Failure> {
        if !self.is_fetching() {
            return Ok(());
        }
        let archive = self.archive()?;
        match self.last_stretch(database).await {
            Ok(Some(newest)) if newest.last_ms >= archive.since_ms() => Ok(()),
            Ok(_) | Err(_) => Err(still_fetching(&format!(
                "the last state of database {uuid}"
            ))),
        }
    }

    /// Returns the state that undeleting a database restores. Fails if the history lacks its last writes, or has a gap in which it
    /// was deleted.
    pub(crate) async fn last_state(&self, entry: &CatalogueEntry) -> Result<LastState, Failure> {
        let (database, uuid) = (entry.id, entry.uuid);
        let recorded = self.last_position(database).await?;
        let kept = self.archive()?.read(database, move |history| {
            // Ignore epochs after the recorded one: they come from a restore of the cell that was later abandoned.
            let is_match = |it: &Stretch| recorded.is_none_or(|(epoch, _)| it.last.epoch <= epoch);
            Ok(history.stretches().into_iter().rfind(is_match))
        });
        let is_proved = recorded.is_some() && !self.has_lost_successor(database).await?;
        let ending_at = |position| LastState {
            position,
            is_proved,
        };
        let Some(kept) = kept.await.map_err(unreadable)? else {
            return Ok(ending_at(None));
        };
        let position = kept.last;
        let reason = match recorded {
            Some(end) if end > (position.epoch, position.seq) => "lacks the last writes to",
            None if self.is_deleted_in_gap(database, kept.last_ms).await? => {
                "has a gap, and may lack the last writes to"
            }
            Some(_) | None => return Ok(ending_at(Some(position))),
        };
        let text = format!(
            "the leader's history {reason} database {uuid}: it ends at {position}. If there are other \
             voters, try again when one of them leads. Or get what is kept as a file with `tidemark recover SOURCE --database {uuid} --data FOLDER`"
        );
        Err(Failure::bad_request(text))
    }

    /// Returns the last epoch and sequence number of a deleted database, if recorded.
    pub(crate) async fn last_position(
        &self,
        database: LocalId,
    ) -> Result<Option<(Epoch, Seq)>, Failure> {
        let handle = self.databases.handle(LocalId::CATALOGUE).await?;
        let ask =
            move || last_positions::read(database, |query| read_rows(handle.database(), query));
        let recorded = self.databases.context.on_sql_thread(ask).await?;
        recorded.map_err(unreadable)
    }

    /// Whether newer writes may have been lost with a successor: a database that an earlier undelete made from this one, and that has
    /// since left this cell without a recorded final position.
    async fn has_lost_successor(&self, database: LocalId) -> Result<bool, Failure> {
        let catalogue = self.catalogue.require()?;
        let successors = catalogue.undeleted().filter(|(_, it)| it.id == database);
        for successor in Vec::from_iter(successors.map(|(id, _)| id)) {
            let is_moved = |it: Deletion| it.entry.hidden().is_some();
            if catalogue.owned(successor).is_none()
                && (self
                    .recorded_deletion(successor)
                    .await?
                    .is_none_or(is_moved)
                    || self.last_position(successor).await?.is_none())
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether this voter is outside a database's jurisdiction. It may have joined after the database was deleted or moved away.
    fn is_outside_jurisdiction(&self, entry: &CatalogueEntry) -> bool {
        let jurisdiction = entry.jurisdiction.as_deref();
        !self.config.regions.allow(jurisdiction, &self.config.region)
    }

    /// Fails if only other voters may have the history of a database that has left this cell.
    pub(super) async fn check_in_jurisdiction(&self, database: LocalId) -> Result<(), Failure> {
        let deletion = self.recorded_deletion(database).await?;
        let Some(Deletion { entry, .. }) =
            deletion.filter(|it| self.is_outside_jurisdiction(&it.entry))
        else {
            return Ok(());
        };
        let text = format!(
            "the leader has no history of database '{}', because its region {} is outside the jurisdiction. Give the \
             leadership to a voter inside with `tidemark voters transfer`",
            entry.final_name(),
            self.config.region
        );
        Err(Failure::unavailable(text))
    }

    /// The jurisdiction of a database, whether or not it was deleted.
    pub(crate) async fn jurisdiction(&self, database: LocalId) -> Result<Option<String>, Failure> {
        let listed = async {
            loop {
                let listed = self
                    .catalogue
                    .get()
                    .map(|known| known.get(database).cloned());
                match listed {
                    Some(Some(entry)) => return Some(entry.jurisdiction),
                    Some(None) if !self.databases.has(database) => return None,
                    // The catalogue does not list the database yet: this node has just started, or the database is new.
                    _ => sleep(CHECK_EVERY).await,
                }
            }
        };
        match timeout(CATALOGUE_TIMEOUT, listed).await {
            Ok(Some(jurisdiction)) => Ok(jurisdiction),
            Ok(None) => Ok(self.find_deletion(database).await?.entry.jurisdiction),
            Err(_) => {
                let text = "the catalogue does not list it, and it is not deleted";
                Err(Failure::unavailable(text))
            }
        }
    }

    /// Lists the deleted databases whose last state is kept, the last deletion first.
    ///
    /// `name` filters the list. Databases with an unreadable history may then be omitted.
    pub(super) async fn list_deleted_as(
        &self,
        name: Option<&str>,
    ) -> Result<Vec<DeletedDatabase>, Failure> {
        // List the histories before reading the catalogue, so that a concurrent creation or deletion does not look unrecorded.
        let (histories, horizon_ms) = match &self.archive {
            Some(archive) => {
                let histories = archive.histories().await.map_err(unreadable)?;
                (histories, archive.horizon_ms())
            }
            // Answer a lookup by name even without a history, or it could resolve to an older database in another cell.
            None if name.is_some() => (Vec::new(), self.records_horizon_ms()),
            None => return Ok(Vec::new()),
        };
        let catalogue = self.catalogue.require()?;
        let mut deletions = self.recorded(None).await?;

        let is_gone = |id: &LocalId| *id != LocalId::CATALOGUE && catalogue.get(*id).is_none();
        let mut others: BTreeSet<_> = histories.into_iter().filter(is_gone).collect();
        let is_fetching = self.is_fetching();
        // In a lookup by name, keep deletions that lack a history. Otherwise the name would resolve to an older database.
        deletions.retain(|it| {
            others.remove(&it.entry.id)
                || (name.is_some()
                    || it.was_empty
                    || is_fetching
                    || self.is_outside_jurisdiction(&it.entry))
                    && it.deleted_ms > horizon_ms
        });
        let undeleted: HashSet<_> = catalogue.undeleted().map(|(_, it)| it.id).collect();
        let is_match = |it: &Deletion| {
            it.entry.hidden().is_none() && name.is_none_or(|name| it.entry.final_name() == name)
        };
        let is_enough = |it| name.is_some() && is_match(it) && !undeleted.contains(&it.entry.id);
        let has_enough = deletions.iter().any(is_enough);
        deletions.extend(self.look_up_all(others, has_enough).await?);
        deletions.retain(is_match);
        // In a lookup by name, keep erased databases. Otherwise the name would resolve to an older database.
        if name.is_none() {
            let erased = erasures::local_ids(&*self.catalogue).await?;
            deletions.retain(|it| !erased.contains(&it.entry.id));
        }
        deletions.sort_by_key(|it| (it.deleted_ms, it.entry.id.to_bytes()));

        let listed = deletions.into_iter().rev().map(|it| DeletedDatabase {
            uuid: it.entry.uuid,
            name: it.entry.final_name().to_owned(),
            created_at: it.entry.created_at,
            deleted_at: timestamp(it.deleted_ms),
            is_undeleted: undeleted.contains(&it.entry.id),
        });
        Ok(listed.collect())
    }

    /// Looks up a database that a client deleted in this cell.
    pub(crate) async fn find_deletion_by_uuid(
        &self,
        uuid: DatabaseId,
    ) -> Result<Deletion, Failure> {
        erasures::refuse_erased(&*self.catalogue, uuid).await?;
        let is_match = |it: &Deletion| it.entry.uuid == uuid && it.entry.hidden().is_none();
        let first = LocalId::first(uuid);
        let recorded = self.recorded(Some(first)).await?;
        let found = recorded.iter().rfind(|it| is_match(it)).cloned();
        if found.is_none() && (!recorded.is_empty() || self.is_left_by_move(first).await?) {
            return Err(Failure::no_database(uuid));
        }
        self.check_fetched(found.as_ref().map_or(first, |it| it.entry.id), uuid)
            .await?;
        let found = match found {
            None => Some(self.look_up(first).await?.deletion).filter(is_match),
            found => found,
        };
        found.ok_or_else(|| Failure::no_database(uuid))
    }

    /// Looks up a local id that the catalogue no longer lists.
    async fn find_deletion(&self, database: LocalId) -> Result<Deletion, Failure> {
        match self.recorded_deletion(database).await? {
            Some(deletion) => Ok(deletion),
            None => Ok(self.look_up(database).await?.deletion),
        }
    }

    /// Returns the state that a branch was created from, even if the branch was deleted or moved.
    pub(super) async fn origin(&self, database: LocalId) -> Result<Option<Origin>, Failure> {
        let origin = self.catalogue.require()?.origin(database);
        if origin.is_some() || self.databases.has(database) {
            return Ok(origin);
        }
        Ok(self
            .recorded_deletion(database)
            .await?
            .and_then(|it| it.origin))
    }

    async fn recorded_deletion(&self, database: LocalId) -> Result<Option<Deletion>, Failure> {
        let mut recorded = self.recorded(Some(database)).await?.into_iter();
        Ok(recorded.rfind(|it| it.entry.id == database))
    }

    pub(super) async fn is_left_by_move(&self, database: LocalId) -> Result<bool, Failure> {
        moves::is_left_behind(&*self.catalogue, database).await
    }

    /// Returns the last gapless range of a database's history, if it has one.
    pub(crate) async fn last_stretch(&self, database: LocalId) -> Result<Option<Stretch>, Failure> {
        let last = self
            .archive()?
            .read(database, |history| Ok(history.stretches().pop()));
        last.await.map_err(unreadable)
    }

    pub(crate) async fn recorded(&self, only: Option<LocalId>) -> Result<Vec<Deletion>, Failure> {
        let handle = self.databases.handle(LocalId::CATALOGUE).await?;
        let context = &self.databases.context;
        let read = context.on_sql_thread(move || read_deletions(handle.database(), only));
        read.await?.map_err(unreadable)
    }
}

pub(super) fn unreadable(error: impl std::fmt::Display) -> Failure {
    let text = format!("the history of deleted databases cannot be read: {error}");
    Failure::internal(text)
}
