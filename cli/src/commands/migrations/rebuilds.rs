//! Checks what a migration that rebuilds a table does to its triggers, its indexes and its search indexes.
//!
//! An FTS5 table with external content knows its rows by their rowids, which a rebuild may shift. So the migration's transaction ends
//! with FTS5's own comparison of index and content. That is plain SQL, so released nodes run it too.

mod rehearsal;

use std::collections::HashMap;

use parking_lot::Mutex;
use tidemark_client::Client;
use tidemark_protocol::{
    dump::quoted,
    failure_texts,
    sql::{statements, tokens},
};

use self::rehearsal::{Effects, rehearse, removal};
use super::ledger::fail_if;
use super::local::{read_schema, without_rows};

/// The check of one migration, for any number of databases.
pub(crate) struct RebuildCheck {
    /// The statements that shape the schema, or `None` if none of them drops or renames a table.
    changes: Option<String>,
    allows_harm: bool,
    /// The effects on each schema that was met so far.
    known: Mutex<HashMap<String, Effects>>,
}

/// Why a migration was refused. Nothing of it was committed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnsafeRebuild {
    #[error("{0}. If a trigger or a unique index is meant to go, drop it before its table: `{1}`")]
    Loss(String, String),
    #[error(
        "the search index {0} would no longer match its content. Keep the rowids and the indexed columns, or end the migration with \
         `INSERT INTO {0} ({0}) VALUES ('rebuild');` If its content table is renamed or dropped, drop the index too"
    )]
    Search(String),
    #[error("it may lose triggers or indexes, which could not be checked: {0}")]
    Unchecked(String),
}

impl RebuildCheck {
    pub(crate) fn new(sql: &str, allows_harm: bool) -> Self {
        let mut removals = statements(sql).filter_map(removal);
        let moves_table = removals.any(|(kind, ..)| kind == "table");
        Self {
            changes: moves_table.then(|| without_rows(sql)),
            allows_harm,
            known: Mutex::default(),
        }
    }

    /// Runs the migration, and returns its result and warnings. It fails with [`UnsafeRebuild`], or with an error of `send`.
    ///
    /// `script` returns the migration with the given line of statements after its own. `send` runs any SQL as one transaction.
    pub(crate) async fn run<T, F: Future<Output = anyhow::Result<T>>>(
        &self,
        (client, uuid): (&Client, &str),
        script: impl Fn(&str) -> String,
        send: impl Fn(String) -> F,
    ) -> anyhow::Result<(T, Vec<String>)> {
        let mut effects = self.foresee(client, uuid).await?;
        if self.allows_harm {
            effects.searches.clear();
        } else if !effects.missing_drops.is_empty() {
            return Err(UnsafeRebuild::Loss(
                effects.warnings.join(". Also, "),
                effects.missing_drops,
            )
            .into());
        } else if let Some(failure) = effects.failure {
            // Run it without a commit. If the migration is at fault, the node names the line.
            let check = format!("SELECT /* search check 0 */ {};", fail_if("1"));
            let error = send(script(&check)).await.err();
            let own = error.filter(|it| !has_failed(0, it));
            return Err(own.unwrap_or_else(|| UnsafeRebuild::Unchecked(failure).into()));
        }
        // The loop ends, because each further round checks one index less.
        loop {
            let searches = effects.searches.iter().enumerate();
            let checks = String::from_iter(searches.map(|(at, it)| comparison(at, &it.0)));
            let error = match send(script(&checks)).await {
                Ok(done) => return Ok((done, effects.warnings)),
                Err(error) => error,
            };
            let failed = (0..effects.searches.len()).find(|at| has_failed(*at, &error));
            let (index, name_before) = effects.searches.remove(failed.ok_or(error)?);
            match send(assert_in_use(&name_before)).await {
                Err(error) if has_failed(0, &error) => continue,
                probed => probed?,
            };
            return Err(UnsafeRebuild::Search(quoted(&index)).into());
        }
    }

    async fn foresee(&self, client: &Client, uuid: &str) -> anyhow::Result<Effects> {
        let Some(changes) = self.changes.clone() else {
            return Ok(Effects::default());
        };
        let schema = read_schema(client, uuid).await?;
        if let Some(known) = self.known.lock().get(&schema) {
            return Ok(known.clone());
        }
        let key = schema.clone();
        let has_stake = |sql: &str| {
            let kind = |it: &str| {
                tokens(it)
                    .nth(1)
                    .is_some_and(|it| it.is_any(&["TRIGGER", "UNIQUE", "VIRTUAL"]))
            };
            statements(sql).any(kind)
        };
        let has_stake = has_stake(&schema) || has_stake(&changes);
        let rehearsed = tokio::task::spawn_blocking(move || rehearse(schema, &changes)).await?;
        let effects = rehearsed.unwrap_or_else(|error| Effects {
            failure: has_stake.then(|| format!("{error:#}")),
            ..Effects::default()
        });
        self.known.lock().insert(key, effects.clone());
        Ok(effects)
    }
}

/// Returns a statement that changes nothing, and fails unless the index matches its content. An error quotes its beginning.
fn comparison(number: usize, index: &str) -> String {
    format!(
        "INSERT /* search check {number} */ INTO main.{0} ({0}, rank) VALUES ('integrity-check', 1);",
        quoted(index)
    )
}

/// Returns statements that change nothing, and fail as check 0 unless the index has rows and matches its content.
fn assert_in_use(index: &str) -> String {
    let has_rows = fail_if(&format!("NOT EXISTS (SELECT 1 FROM {})", quoted(index)));
    // A node deduplicates imports of identical files.
    let (matches, unique) = (comparison(0, index), fastrand::u64(..));
    format!("SELECT /* search check 0 */ {has_rows};{matches} -- {unique}\n")
}

/// Whether this check has found a difference, or a missing table or column. A lack of time or memory proves nothing.
fn has_failed(number: usize, error: &anyhow::Error) -> bool {
    failure_texts::split_location(&error.to_string()).is_some_and(|(message, _, statement)| {
        statement.contains(&format!("/* search check {number} */"))
            && (message.contains("SQLITE_CORRUPT_VTAB") || message.contains("SQLITE_ERROR"))
    })
}
