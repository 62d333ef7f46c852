//! The registry's table `names`, with a row for each database of the cluster.

use serde::{Deserialize, Serialize};
use tidemark_protocol::env::Clock;
use tidemark_protocol::node::ListDatabases;
use tidemark_protocol::pattern::{MATCHES_MAX, MatchedDatabase, NamePattern};
use tidemark_protocol::{
    CatalogueEntry, CellId, DatabaseId, Epoch, Failure, LocalId, RequestId, Term,
};

use super::generations::UPSERT_GENERATIONS;
use super::{GenerationRange, Registry};
use crate::answers::{self, AnswerRow};
use crate::sql::{integer, json, statement, text};
use crate::tables::{Tables, read_json};

pub(super) const SCHEMA: &str = "\
CREATE TABLE IF NOT EXISTS names(
  uuid TEXT NOT NULL UNIQUE,
  name TEXT NOT NULL,
  state TEXT NOT NULL,
  cell INTEGER NOT NULL,
  moves INTEGER NOT NULL,
  epoch INTEGER NOT NULL,
  change INTEGER NOT NULL,
  entry TEXT NOT NULL,
  created_by TEXT,
  deleted_by TEXT,
  forget_ms INTEGER
) STRICT;
CREATE INDEX IF NOT EXISTS names_by_name ON names(name, forget_ms);
CREATE INDEX IF NOT EXISTS names_to_forget ON names(forget_ms) WHERE forget_ms IS NOT NULL;";

/// The condition for a row that holds its name: it is claimed or named.
const HOLDS_NAME: &str = "forget_ms IS NULL";
const ROW: &str = "json_object('state', state, 'cell', cell, 'entry', json(entry), \
                   'created_by', created_by, 'deleted_by', deleted_by)";
/// The rows that block request ?2 from claiming name ?1: its holder, and a deleted database that the request created.
const CONFLICTING_ROWS: &str =
    "FROM names WHERE name = ?1 AND (forget_ms IS NULL OR (state = 'deleted' AND created_by = ?2))";

/// Upserts the rows for a cell's notices, if they are newer. A deletion replaces a withdrawn row even if it is older: that happens
/// when a restored cell has lost a database whose history is still in its previous cell.
const UPSERT_NOTICES: &str = "\
INSERT INTO names(uuid, name, state, cell, moves, epoch, change, entry, deleted_by, forget_ms)
SELECT value ->> '$.entry.uuid', value ->> '$.entry.name', value ->> 'state', ?2, value ->> '$.entry.moves', ?3,
  value ->> 'change', value -> 'entry', value ->> 'deleted_by', iif(value ->> 'state' = 'named', NULL, ?4)
FROM json_each(?1) WHERE true
ON CONFLICT(uuid) DO UPDATE SET name = excluded.name, state = excluded.state, cell = excluded.cell,
  moves = excluded.moves, epoch = excluded.epoch, change = excluded.change, entry = excluded.entry,
  deleted_by = coalesce(excluded.deleted_by, deleted_by), forget_ms = excluded.forget_ms
WHERE (excluded.moves, excluded.epoch, excluded.change) > (moves, epoch, change)
  OR (state, excluded.state) = ('withdrawn', 'deleted')";
/// Deletes expired rows, but keeps the newest 1,000 of them in case the clock has jumped ahead.
const EXPIRE: &str = "DELETE FROM names WHERE rowid IN \
    (SELECT rowid FROM names WHERE forget_ms < ? ORDER BY forget_ms DESC LIMIT 1000 OFFSET 1000)";
const SWEEP: &str = "\
UPDATE names SET state = 'withdrawn', forget_ms = ?5
WHERE forget_ms IS NULL AND cell = ?1 AND (epoch, change) < (?2, ?3)
  AND NOT EXISTS (SELECT 1 FROM json_each(?4) WHERE value ->> 0 = names.uuid AND value ->> 1 > names.moves)";
const SELECT_ROWS: &str = "SELECT json_object('uuid', uuid, 'name', name, 'state', state, 'cell', cell, 'moves', moves) FROM names";

/// The most names in one answer about a prefix.
const NAMES_PER_PAGE: usize = 1000;
/// How long a deleted or withdrawn row is kept beyond the retention of its database's history.
const MARGIN_MS: u64 = 24 * 3600 * 1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NameState {
    Claimed,
    Named,
    Deleted,
    /// The database's creation was abandoned, or its cell lost it in a restore.
    Withdrawn,
}

/// A cell's notification to the home cell of one database's current state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Notice {
    pub entry: CatalogueEntry,
    pub state: NameState,
    /// The change number of the cell's catalogue at which this state held.
    pub change: u64,
    pub deleted_by: Option<RequestId>,
    /// Set only in the notice of a deletion.
    pub generations: Option<GenerationRange>,
}

/// A cell's request to reserve the name of a database that it is creating.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Claim {
    /// The catalogue entry as it will be once the database is named.
    pub entry: CatalogueEntry,
    /// A change number of the cell's catalogue at which the database was still unfinished.
    pub change: u64,
    pub request: Option<RequestId>,
}

/// Sent after a cell has resent all its databases as of `change`. The registry then withdraws the cell's older rows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sweep {
    pub change: u64,
    /// Databases whose notice is still pending, each with a move count. A row with fewer moves is kept.
    pub except: Vec<(DatabaseId, u32)>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Row {
    pub state: NameState,
    pub cell: CellId,
    pub entry: CatalogueEntry,
    pub created_by: Option<RequestId>,
    pub deleted_by: Option<RequestId>,
}

/// A row of the registry.
#[derive(Clone, Debug, Deserialize)]
pub struct RegistryRow {
    pub uuid: DatabaseId,
    pub name: String,
    pub state: NameState,
    pub cell: CellId,
    pub moves: u32,
}

impl Registry<'_> {
    /// Inserts a claim unless it conflicts. [`Self::find_conflict`] then shows which database has the name.
    pub async fn claim(
        self,
        term: Term,
        (cell, epoch): (CellId, Epoch),
        claim: &Claim,
    ) -> Result<(), Failure> {
        let sql = format!(
            "INSERT OR IGNORE INTO names(name, created_by, uuid, state, cell, moves, epoch, change, entry) \
             SELECT ?1, ?2, ?3, 'claimed', ?4, 0, ?5, ?6, ?7 WHERE NOT EXISTS (SELECT 1 {CONFLICTING_ROWS})"
        );
        let row = [
            text(&claim.entry.name),
            claim.request.map(text).into(),
            text(claim.entry.uuid),
            cell.0.into(),
            epoch.0.into(),
            integer(claim.change),
            json(&claim.entry),
        ];
        self.write(term, vec![statement(&sql, row)]).await
    }

    /// Applies the notices of a cell that keeps history for `history_ms`.
    pub async fn take(
        self,
        term: Term,
        (cell, epoch): (CellId, Epoch),
        notices: &[Notice],
        answers: &[AnswerRow],
        (clock, history_ms): (&dyn Clock, u64),
    ) -> Result<(), Failure> {
        let now_ms = clock.unix_ms();
        let forget_ms = integer(history_ms.saturating_add(now_ms + MARGIN_MS));
        let params = [json(&notices), cell.0.into(), epoch.0.into(), forget_ms];
        let mut statements = vec![statement(UPSERT_NOTICES, params)];
        if notices.iter().any(|it| it.state != NameState::Named) {
            statements.push(statement(UPSERT_GENERATIONS, [json(&notices)]));
            statements.push(statement(EXPIRE, [integer(clock.expiry_ms())]));
        }
        statements.extend(answers::adopt(answers, clock.expiry_ms()));
        self.write(term, statements).await
    }

    /// Frees the names of the databases that a cell lacks.
    pub async fn sweep(
        self,
        term: Term,
        (cell, epoch): (CellId, Epoch),
        sweep: &Sweep,
        now_ms: u64,
    ) -> Result<(), Failure> {
        let params = [
            cell.0.into(),
            epoch.0.into(),
            integer(sweep.change),
            json(&sweep.except),
            integer(now_ms + MARGIN_MS),
        ];
        self.write(term, vec![statement(SWEEP, params)]).await
    }

    /// Returns the database that an earlier try of the request created, or else the one that holds the name.
    pub async fn find_conflict(
        self,
        name: &str,
        request: Option<RequestId>,
    ) -> Result<Option<Row>, Failure> {
        let sql = format!("SELECT {ROW} {CONFLICTING_ROWS} ORDER BY created_by IS ?2 DESC LIMIT 1");
        self.one(&sql, [text(name), request.map(text).into()]).await
    }

    /// Returns the deleted database that had a name last.
    pub async fn predecessor(self, name: &str) -> Result<Option<Row>, Failure> {
        let sql = format!(
            "SELECT {ROW} FROM names WHERE name = ? AND state = 'deleted' ORDER BY rowid DESC LIMIT 1"
        );
        self.one(&sql, [text(name)]).await
    }

    /// Whether a database of this name, other than those of `except`, was deleted, and its cell still keeps the history.
    pub async fn was_deleted(
        self,
        name: &str,
        now_ms: u64,
        except: &[DatabaseId],
    ) -> Result<bool, Failure> {
        let sql = "SELECT json(1) FROM names WHERE name = ? AND state = 'deleted' AND forget_ms > ? \
                   AND uuid NOT IN (SELECT value FROM json_each(?)) LIMIT 1";
        let params = [text(name), integer(now_ms + MARGIN_MS), json(&except)];
        Ok(self.one::<u8, 3>(sql, params).await?.is_some())
    }

    /// Returns the cell of a database. If a restore has left two with the same name, the newer one wins.
    pub async fn cell_of(self, name_or_id: &str) -> Result<Option<CellId>, Failure> {
        let uuid = name_or_id.parse::<DatabaseId>().ok().map(text);
        let sql = format!(
            "SELECT json(cell) FROM names WHERE (uuid = ?1 OR name = ?2) AND {HOLDS_NAME} \
             ORDER BY uuid IS ?1 DESC, entry ->> 'created_at' DESC LIMIT 1"
        );
        self.one(&sql, [uuid.into(), text(name_or_id)]).await
    }

    /// Returns the cell that has a database, or that deleted it.
    pub async fn last_cell_of(self, uuid: DatabaseId) -> Result<Option<CellId>, Failure> {
        let sql = "SELECT json(cell) FROM names WHERE uuid = ? AND state <> 'withdrawn'";
        self.one(sql, [text(uuid)]).await
    }

    /// Returns a page of the list, and the number of rows on all pages.
    pub async fn list(self, list: &ListDatabases) -> Result<(Vec<Row>, u64), Failure> {
        let part = text(list.name.as_deref().unwrap_or_default());
        let matches = format!("FROM names WHERE {HOLDS_NAME} AND instr(name, ?) AND name > ?");
        let page = format!("SELECT {ROW} {matches} ORDER BY name LIMIT ? OFFSET ?");
        let after = text(list.after.as_deref().unwrap_or_default());
        let params = [
            part.clone(),
            after.clone(),
            integer(list.limit),
            integer(list.offset),
        ];
        let rows = self.all(&page, params).await?;
        let count = format!("SELECT json(count(*)) {matches}");
        Ok((rows, self.one(&count, [part, after]).await?.unwrap_or(0)))
    }

    /// Returns some names that several databases have. Only the restore of a cell leads to that.
    pub async fn duplicates(self) -> Result<Vec<String>, Failure> {
        let sql = format!(
            "SELECT json_quote(name) FROM names WHERE {HOLDS_NAME} GROUP BY name HAVING count(*) > 1 LIMIT 100"
        );
        self.all(&sql, []).await
    }

    /// Returns the databases that have this name, newest first.
    pub async fn holders(self, name: &str) -> Result<Vec<RegistryRow>, Failure> {
        let sql = format!(
            "{SELECT_ROWS} WHERE name = ? AND forget_ms IS NULL ORDER BY entry ->> 'created_at' DESC"
        );
        self.all(&sql, [text(name)]).await
    }

    /// Returns the rows of these databases.
    pub async fn rows_of(self, uuids: &[DatabaseId]) -> Result<Vec<RegistryRow>, Failure> {
        let sql = format!("{SELECT_ROWS} WHERE uuid IN (SELECT value FROM json_each(?))");
        self.all(&sql, [json(&uuids)]).await
    }

    /// Returns the databases that hold a name in a cell.
    pub async fn databases_in(self, cell: CellId) -> Result<Vec<DatabaseId>, Failure> {
        let sql = "SELECT json_quote(uuid) FROM names WHERE cell = ? AND forget_ms IS NULL";
        self.all(sql, [cell.0.into()]).await
    }

    /// Returns the cells in which any database holds a name.
    pub async fn cells(self) -> Result<Vec<CellId>, Failure> {
        let sql = "SELECT DISTINCT json(cell) FROM names WHERE forget_ms IS NULL";
        self.all(sql, []).await
    }

    /// Deletes a database's row.
    pub async fn remove(self, term: Term, uuid: DatabaseId) -> Result<(), Failure> {
        let delete = statement("DELETE FROM names WHERE uuid = ?", [text(uuid)]);
        self.write(term, vec![delete]).await
    }

    /// Returns a page of the databases that match, in the order of their names.
    pub async fn matching(
        self,
        pattern: &NamePattern,
        after: &str,
    ) -> Result<Vec<MatchedDatabase>, Failure> {
        let later = "FROM names WHERE forget_ms IS NULL AND name > ?1 AND name GLOB ?2";
        let sql = format!(
            "SELECT json_object('uuid', uuid, 'name', name, 'cell', cell, \
             'is_being_created', json(iif(state = 'claimed', 'true', 'false'))) {later} \
             AND name <= (SELECT max(name) FROM (SELECT name {later} ORDER BY name LIMIT {MATCHES_MAX})) ORDER BY name"
        );
        let mut after = after.to_owned();
        // GLOB also finds scratch branches, and an empty page would end the list.
        loop {
            let mut page: Vec<MatchedDatabase> =
                self.all(&sql, [text(&after), text(pattern)]).await?;
            let Some(last) = page.last() else {
                return Ok(page);
            };
            after.clone_from(&last.name);
            page.retain(|it| pattern.matches(&it.name));
            if !page.is_empty() {
                return Ok(page);
            }
        }
    }
}

/// Returns a page of the names that begin with `prefix`, from the registry or else from the catalogue.
pub async fn names_after(
    tables: &dyn Tables,
    uses_registry: bool,
    prefix: &str,
    after: &str,
) -> Result<Vec<String>, Failure> {
    let (database, visible) = match uses_registry {
        true => (LocalId::REGISTRY, "names WHERE forget_ms IS NULL"),
        false => (LocalId::CATALOGUE, "databases WHERE name GLOB '[^!/]*'"),
    };
    let sql = format!(
        "SELECT json_quote(name) FROM {visible} AND name >= ? AND name < ? AND name <> ? ORDER BY name LIMIT {NAMES_PER_PAGE}"
    );
    let end = format!("{prefix}{}", char::MAX);
    let query = statement(&sql, [prefix.max(after), &end, after].map(text));
    read_json(tables, database, query).await
}
