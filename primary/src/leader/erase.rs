//! Erases a database permanently: deletes it, and marks it as erased, upon which each voter removes all its data.
//!
//! The home cell's leader repeats three steps until nothing is left to do. It keeps no state, so a retry finishes a failed erasure:
//!
//! 1. Gather from all cells the catalogue records of the database, of its former UUIDs and of its branches ([`family`]).
//! 2. Delete those databases that still exist, except branches that are to be kept.
//! 3. Have every cell mark them as erased. Even a cell with no record of them does so, as its Raft log may still hold their data.
//!
//! A concurrent branch or undelete is either rejected because of the mark, or found by the next round.

mod family;
mod records;

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidemark_catalogue::databases;
use tidemark_catalogue::erasures::{self, Record, State};
use tidemark_catalogue::settings::{ORIGIN, remove_setting};
use tidemark_host::Deadline;
use tidemark_protocol::erasure::{Branches, Erasure, NamedDatabase};
use tidemark_protocol::{DatabaseId, Failure, FailureKind, LocalId, Statement};
use tokio::time::sleep;

use self::family::Family;
use super::Leader;
use super::admin::delete_protection;

/// The path at which the leaders of other cells accept a [`ErasureRequest`].
pub(crate) const CELL_PATH: &str = "/tidemark/v1/cell/erasure";
/// The time between two rounds while a move or a creation ends.
const PAUSE: Duration = Duration::from_millis(200);
/// The most branches that an error message lists.
const BRANCHES_SHOWN_MAX: usize = 10;

/// An erasure request from the home cell to a cell. The response is a list of records, empty for `Delete` and `Mark`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ErasureRequest {
    /// Lists the records of the databases that have or had this name or UUID.
    Find(String),
    /// Lists the records in which any of these UUIDs occurs.
    Relatives(BTreeSet<DatabaseId>),
    /// Deletes those of these databases that the cell owns.
    Delete(BTreeSet<DatabaseId>),
    /// Marks these databases as erased.
    Mark(Vec<NamedDatabase>),
}

impl Leader<'_> {
    pub(crate) async fn find_erasure(
        &self,
        name_or_id: &str,
        deadline: Deadline,
    ) -> Result<Erasure, Failure> {
        let database = self.find_erasable(name_or_id, deadline).await?;
        self.report(&self.family(database, deadline).await?, deadline)
            .await
    }

    /// Builds the erasure report. It also lists earlier databases of the same name, which may have had the same customer.
    async fn report(&self, family: &Family, deadline: Deadline) -> Result<Erasure, Failure> {
        let mut erasure = family.report();
        let named = self
            .ask_cells(
                &ErasureRequest::Find(erasure.database.name.clone()),
                deadline,
            )
            .await?;
        let is_other = |it: &&Record| {
            it.state == State::Gone && it.deleted_ms.is_some() && !family.all().contains(&it.uuid)
        };
        let namesakes = named
            .iter()
            .filter(is_other)
            .map(|it| NamedDatabase::new(it.uuid, &it.name));
        erasure.namesakes = namesakes.collect();
        Ok(erasure)
    }

    pub(crate) async fn erase(
        &self,
        uuid: DatabaseId,
        branches: Option<Branches>,
        deadline: Deadline,
    ) -> Result<Erasure, Failure> {
        let mut has_begun = false;
        let erased = self
            .erase_in_rounds(uuid, branches, deadline, &mut has_begun)
            .await;
        erased.map_err(|failure| match has_begun {
            true => Failure::new(
                FailureKind::Unknown,
                format!("the erasure has begun and is not complete, so repeat it: {failure}"),
            ),
            false => failure,
        })
    }

    async fn erase_in_rounds(
        &self,
        uuid: DatabaseId,
        branches: Option<Branches>,
        deadline: Deadline,
        has_begun: &mut bool,
    ) -> Result<Erasure, Failure> {
        let database = self.find_erasable(&uuid.to_string(), deadline).await?;
        let mut marked = BTreeSet::new();
        loop {
            let family = self.family(database.clone(), deadline).await?;
            if branches.is_none() {
                refuse_branches(&family.report())?;
            }
            let to_erase = family.to_erase(branches);
            if let Some(name) = family.protected(&to_erase) {
                return Err(delete_protection(name));
            }
            let in_state = |state| {
                family
                    .uuids_in(state)
                    .intersection(&to_erase)
                    .copied()
                    .collect()
            };
            let visible: BTreeSet<_> = in_state(State::Visible);
            let message = if !visible.is_empty() {
                ErasureRequest::Delete(visible)
            } else if !in_state(State::Invisible).is_empty() {
                if deadline.remaining() < 4 * PAUSE {
                    let text = "a move or the creation of a branch has not ended: try again";
                    return Err(Failure::unavailable(text));
                }
                sleep(PAUSE).await;
                continue;
            } else if !in_state(State::Gone).is_empty() || !to_erase.is_subset(&marked) {
                marked.extend(&to_erase);
                ErasureRequest::Mark(family.named(&to_erase))
            } else {
                return self.report(&family, deadline).await;
            };
            *has_begun = true;
            self.ask_cells(&message, deadline).await?;
        }
    }

    /// Finds the database of a name or UUID: the one that exists, or else the one that was deleted last.
    async fn find_erasable(
        &self,
        name_or_id: &str,
        deadline: Deadline,
    ) -> Result<NamedDatabase, Failure> {
        let records = self
            .ask_cells(&ErasureRequest::Find(name_or_id.to_owned()), deadline)
            .await?;
        let exists = |it: &Record| matches!(it.state, State::Visible | State::Invisible);
        let found = records
            .iter()
            .max_by_key(|it| (it.state == State::Visible, exists(it), it.deleted_ms));
        let found = found.map(|it| NamedDatabase::new(it.uuid, &it.name));
        found.ok_or_else(|| {
            let text = format!("no cell has a record of a database {name_or_id}, whether it exists, was deleted or was erased. If it was lost in a recovery or with its cell, it may remain in old backups and on the disks of replicas");
            Failure::new(FailureKind::NoDatabase, text)
        })
    }

    /// Gathers the records of the database, its former UUIDs and its branches from all cells (step 1).
    async fn family(&self, database: NamedDatabase, deadline: Deadline) -> Result<Family, Failure> {
        let mut uuids = BTreeSet::from([database.uuid]);
        loop {
            let records = self
                .ask_cells(&ErasureRequest::Relatives(uuids.clone()), deadline)
                .await?;
            let family = Family::new(database.clone(), records);
            if family.all().is_subset(&uuids) {
                return Ok(family);
            }
            uuids.extend(family.all());
        }
    }

    /// Asks every cell, and fails unless all answer.
    async fn ask_cells(
        &self,
        message: &ErasureRequest,
        deadline: Deadline,
    ) -> Result<Vec<Record>, Failure> {
        if deadline.has_passed() {
            return Err(crate::failures::timed_out(deadline.limit));
        }
        let answers = self.ask_other_cells::<Vec<Record>>(CELL_PATH, message, deadline);
        let mut records = answers.await?.concat();
        records.extend(self.answer_erasure(message).await?);
        Ok(records)
    }

    /// Returns the statements with which a recovered cell deletes and marks the databases that were erased after its state.
    pub(super) async fn repeat_erasures(
        &self,
        mut records: Vec<Record>,
    ) -> Result<Vec<Statement>, Failure> {
        let uuids = BTreeSet::from_iter(records.iter().map(|it| it.uuid));
        // The records may come from another cell, which does not know this one's local ids.
        let own = self.records_about(&uuids).await?;
        records.extend(own.into_iter().filter(|it| uuids.contains(&it.uuid)));
        let delete = |it: &Record| [databases::delete(it.id), remove_setting(ORIGIN, it.id)];
        let mut statements = Vec::from_iter(records.iter().flat_map(delete));
        statements.extend(erasures::mark(records, self.now_ms()));
        Ok(statements)
    }

    /// Handles an erasure request in this cell.
    pub(crate) async fn answer_erasure(
        &self,
        message: &ErasureRequest,
    ) -> Result<Vec<Record>, Failure> {
        match message {
            ErasureRequest::Find(name_or_id) => return self.records_named(name_or_id).await,
            ErasureRequest::Relatives(uuids) => return self.records_about(uuids).await,
            ErasureRequest::Delete(uuids) => {
                for uuid in uuids {
                    match self.delete(*uuid, None).await {
                        // The database is in another cell, or has just moved to one.
                        Err(failure) if failure.kind == FailureKind::NoDatabase => {}
                        deleted => _ = deleted?,
                    }
                }
            }
            ErasureRequest::Mark(databases) => {
                let uuids = BTreeSet::from_iter(databases.iter().map(|it| it.uuid));
                let mut records = self.records_about(&uuids).await?;
                records.retain(|it| uuids.contains(&it.uuid));
                // Add a fallback record for each UUID. Only the first record of a local id is stored.
                records.extend(databases.iter().map(|it| {
                    Record::new(
                        LocalId::first(it.uuid),
                        it.uuid,
                        &it.name,
                        &Default::default(),
                    )
                }));
                let mark = erasures::mark(records, self.now_ms());
                self.write_catalogue(mark, None).await?;
                self.catalogue.refresh_after_write().await?;
            }
        }
        Ok(Vec::new())
    }
}

/// Fails if databases exist that began with the content of the one that is to be erased.
fn refuse_branches(erasure: &Erasure) -> Result<(), Failure> {
    let count = erasure.branches.len();
    if count == 0 {
        return Ok(());
    }
    let mut names = Vec::from_iter(
        erasure
            .branches
            .iter()
            .take(BRANCHES_SHOWN_MAX)
            .map(|it| it.name.clone()),
    );
    names.extend(
        (count > BRANCHES_SHOWN_MAX).then(|| format!("and {} more", count - BRANCHES_SHOWN_MAX)),
    );
    Err(Failure::bad_request(format!(
        "database '{}' has branches, or was undeleted as another database: {}. Say whether to erase or to keep them",
        erasure.database.name,
        names.join(", ")
    )))
}
