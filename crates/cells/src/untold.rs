//! The catalogue's table `untold`: what the home has yet to hear about this cell's databases.
//!
//! Triggers fill it in the transaction that makes the change, with at most one row for each database. The leader tells the
//! home, and then deletes the rows. After a crash in between, the next leader tells them again.

use std::time::Duration;

use fail::fail_point;
use tidemark_host::Deadline;
use tidemark_protocol::{Failure, LocalId, RequestId, Statement, Term};

use crate::answers;
use crate::cluster::Cluster;
use crate::failures::{not_serving, unavailable};
use crate::generations::GenerationRange;
use crate::questions::Question;
use crate::registry::{NameState, Notice, Sweep};
use crate::statements::{integer, statement, text};
use crate::voter::read_json;
use crate::waits::HOME_WAIT;

/// The most notices in one message.
const BATCH: usize = 500;
/// How long a committed change waits until the home has heard of it.
const TOLD_WAIT: Duration = Duration::from_secs(3);
/// The time for a sweep, which reads the whole registry.
const SWEEP_WAIT: Duration = Duration::from_secs(30);
const CHANGE: &str = "(SELECT value FROM settings WHERE key = 'changes')";
/// The targets of older moves have long told the home.
const GIVEN: &str = "SELECT json_array(uuid, number) FROM moves WHERE state = 'given' \
                     ORDER BY rowid DESC LIMIT 10000";

/// Returns the SQL that creates the table and its triggers.
pub(crate) fn schema() -> String {
    let trigger = |name: &str, event: &str, row: &str, pattern: &str, state: &str| {
        let entry = entry_json(row);
        format!(
            "CREATE TRIGGER tell_{name} AFTER {event} ON databases WHEN {row}.name GLOB '{pattern}' BEGIN
               DELETE FROM untold WHERE id = {row}.uuid;
               INSERT INTO untold(id, state, entry) VALUES ({row}.uuid, '{state}', {entry});
             END;"
        )
    };
    [
        "CREATE TABLE untold(number INTEGER PRIMARY KEY AUTOINCREMENT, id TEXT NOT NULL UNIQUE, \
         state TEXT NOT NULL, entry TEXT NOT NULL, deleted_by TEXT) STRICT;",
        &trigger("made", "INSERT", "new", "[^!/]*", "named"),
        &trigger("edited", "UPDATE", "new", "[^!/]*", "named"),
        &trigger("deleted", "DELETE", "old", "[^!/]*", "deleted"),
        &trigger("withdrawn", "DELETE", "old", "/*", "withdrawn"),
    ]
    .concat()
}

/// Returns the SQL for a row of `databases` as the JSON of a `CatalogueEntry`.
fn entry_json(row: &str) -> String {
    format!(
        "json_object('id', {row}.uuid, 'uuid', coalesce({row}.public_uuid, {row}.uuid), 'moves', {row}.moves, \
         'name', {row}.name, 'created_at', {row}.created_at, 'primary_location_hint', {row}.primary_location_hint, \
         'jurisdiction', {row}.jurisdiction, 'replicated', json(iif({row}.replicated, 'true', 'false')))"
    )
}

/// Returns the statement that adds the request to the notice of a deletion. It runs after the deletion. Cells that run 0.2.0
/// have no table `answers`, and recognize a retry by this.
pub fn note_deleted_by(database: LocalId, request: RequestId) -> Statement {
    let sql = "UPDATE untold SET deleted_by = ? WHERE id = ?";
    statement(sql, [text(request), text(database)])
}

impl Cluster {
    /// Whether the leader's last try to tell the home has failed.
    pub fn home_is_away(&self) -> bool {
        self.progress.borrow().failure.is_some()
    }

    /// Waits until the home has heard of all changes so far, unless it is away. It then hears of them later.
    pub async fn let_home_hear(&self) {
        if self.uses_registry()
            && !self.home_is_away()
            && let Err(error) = self.wait_told(Deadline::after(TOLD_WAIT)).await
        {
            tracing::debug!(%error, "the home hears of a change later");
        }
    }

    /// Waits until the home has heard of all changes so far.
    pub async fn wait_told(&self, deadline: Deadline) -> Result<(), Failure> {
        let (change, mut progress) = (Some(self.change()?), self.progress.subscribe());
        let told = progress.wait_for(|progress| progress.told >= change);
        if deadline.timeout(told).await.is_ok() {
            return Ok(());
        }
        let late = || unavailable("cell 0 did not answer in time");
        Err(self.progress.borrow().failure.clone().unwrap_or_else(late))
    }

    /// Tells the home one batch. If that was all, waits for the next change.
    pub(crate) async fn keep_told(&self, term: Term) -> Result<(), Failure> {
        let change = self.change()?;
        let told = self.tell_batch(term).await;
        let is_all = matches!(told, Ok((count, _)) if count < BATCH);
        self.progress.send_modify(|progress| {
            progress.failure = told.clone().err();
            progress.told = is_all.then_some(change).or(progress.told);
        });
        if let (1.., last) = told? {
            fail_point!("cells::after_tell");
            let delete = statement("DELETE FROM untold WHERE number <= ?", [integer(last)]);
            self.write_catalogue(term, vec![delete]).await?;
        }
        self.wait_for_change(change + u64::from(is_all)).await
    }

    /// Returns how many rows it told, and the number of the last.
    async fn tell_batch(&self, term: Term) -> Result<(usize, u64), Failure> {
        let sql = format!(
            "SELECT json_array(number, json_object('entry', json(entry), 'state', state, 'change', {CHANGE}, \
             'deleted_by', deleted_by)) FROM untold ORDER BY number LIMIT {BATCH}"
        );
        let rows = read_json(&*self.voter, LocalId::CATALOGUE, statement(&sql, []));
        let (numbers, notices): (Vec<u64>, Vec<Notice>) =
            Vec::<(u64, Notice)>::into_iter(rows.await?).unzip();
        let Some(last) = numbers.last() else {
            return Ok((0, 0));
        };
        fail_point!("cells::before_tell", |_| Err(not_serving()));
        self.tell(term, notices).await?;
        Ok((numbers.len(), *last))
    }

    async fn tell(&self, term: Term, mut notices: Vec<Notice>) -> Result<(), Failure> {
        if !self.uses_registry() {
            // The leader that began the registry may have died before it made the tables.
            self.registry().create(term).await?;
        }
        for notice in &mut notices {
            if notice.state == NameState::Deleted {
                // The catalogue in memory must have all generations from before the deletion.
                self.wait_for_change(notice.change).await?;
                let (name, epoch) = (&notice.entry.name, self.position()?.epoch);
                notice.generations = GenerationRange::of(&*self.catalogue()?, name, epoch);
            }
        }
        let history_ms = self
            .config
            .history
            .as_millis()
            .try_into()
            .unwrap_or(u64::MAX);
        let send = |notices, rows: Vec<(i64, _)>| {
            let question = Question::Tell {
                notices,
                history_ms,
                answers: rows.into_iter().map(|(_, row)| row).collect(),
            };
            self.ask_home(term, question, Deadline::after(HOME_WAIT))
        };
        let entries = notices.iter().map(|it| &it.entry);
        let databases: Vec<_> = entries.map(|it| (it.name.as_str(), it.uuid)).collect();
        let mut rows = answers::of_databases(&*self.voter, &databases, 0).await?;
        // The notices go last, because a deletion frees its name only when the home has all answers.
        while let Some((last, _)) = rows.last() {
            let more = answers::of_databases(&*self.voter, &databases, *last).await?;
            if more.is_empty() {
                break;
            }
            let () = send(Vec::new(), std::mem::replace(&mut rows, more)).await?;
        }
        send(notices, rows).await
    }

    async fn wait_for_change(&self, change: u64) -> Result<(), Failure> {
        let mut positions = self.voter.catalogue_position();
        while self.change()? < change {
            positions.changed().await.map_err(|_| not_serving())?;
        }
        Ok(())
    }

    /// Tells the home of every visible database, in batches. Changes in the meantime go through `untold`.
    pub(crate) async fn tell_all(&self, term: Term) -> Result<(), Failure> {
        let entry = entry_json("databases");
        let sql = format!(
            "SELECT json_object('entry', {entry}, 'state', 'named', 'change', {CHANGE}) FROM databases \
             WHERE uuid > ? AND name GLOB '[^!/]*' ORDER BY uuid LIMIT {BATCH}"
        );
        let mut after = LocalId::CATALOGUE;
        loop {
            let page = statement(&sql, [text(after)]);
            let notices: Vec<Notice> = read_json(&*self.voter, LocalId::CATALOGUE, page).await?;
            let Some(last) = notices.last() else {
                return Ok(());
            };
            after = last.entry.id;
            self.tell(term, notices).await?;
        }
    }

    /// Makes the registry agree with this cell, after either was restored. Returns names that several databases now have.
    pub async fn tell_all_again(&self, term: Term) -> Result<Vec<String>, Failure> {
        let (change, mut except) = {
            let catalogue = self.catalogue()?;
            let claims = catalogue.unfinished().map(|entry| (entry.uuid, 1));
            (catalogue.changes().unwrap_or(0), Vec::from_iter(claims))
        };
        self.tell_all(term).await?;
        let mut deletions = self.cell.deletions().await?;
        deletions.retain(|deletion| deletion.entry.is_visible());
        for batch in deletions.chunks(BATCH) {
            let notices = batch.iter().map(|deletion| Notice {
                entry: deletion.entry.clone(),
                state: NameState::Deleted,
                change,
                deleted_by: None,
                generations: None,
            });
            self.tell(term, notices.collect()).await?;
        }
        let given = read_json(&*self.voter, LocalId::CATALOGUE, statement(GIVEN, []));
        except.append(&mut given.await?);
        let sweep = Question::Sweep(Sweep { change, except });
        self.ask_home(term, sweep, Deadline::after(SWEEP_WAIT))
            .await
    }
}
