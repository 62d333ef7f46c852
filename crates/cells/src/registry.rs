//! The registry: the home's hidden database of all names. It is read by SQL, and never held in memory.
//!
//! ```text
//! claimed ──> named ──> deleted
//!    └──────> withdrawn
//! ```
//!
//! A claim enters only if its UUID is new and no claimed or named row has its name. That alone keeps names unique. All else
//! is a [`Notice`] of what a cell has committed. A notice replaces a row whose (moves, epoch, change) is lower, so it may come
//! twice or late. Deleted and withdrawn rows stay for a while, so that a late claim or notice cannot take their place.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidemark_protocol::env::Clock;
use tidemark_protocol::node::ListDatabases;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{
    CatalogueEntry, DatabaseId, Epoch, Failure, LocalId, RequestId, Statement, Term, Value,
};

use crate::answers::{self, AnswerRow};
use crate::generations::GenerationRange;
use crate::statements::{integer, json, statement, text};
use crate::voter::{Voter, read_json};

const SCHEMA: &str = "\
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
CREATE INDEX IF NOT EXISTS names_to_forget ON names(forget_ms) WHERE forget_ms IS NOT NULL;
CREATE TABLE IF NOT EXISTS generations(
  name TEXT PRIMARY KEY NOT NULL,
  first INTEGER,
  newest INTEGER NOT NULL
) STRICT, WITHOUT ROWID;";

/// The condition for a row that holds its name: it is claimed or named.
const HOLDS: &str = "forget_ms IS NULL";
const ROW: &str = "json_object('state', state, 'cell', cell, 'entry', json(entry), \
                   'created_by', created_by, 'deleted_by', deleted_by)";
/// The rows that keep the request ?2 from the name ?1: the holder, and a deleted database that the request created.
const RIVALS: &str =
    "FROM names WHERE name = ?1 AND (forget_ms IS NULL OR (state = 'deleted' AND created_by = ?2))";

/// A deletion also replaces a withdrawn row: a restored cell lost that database, and the cell before it has the history.
const TAKE_NOTICES: &str = "\
INSERT INTO names(uuid, name, state, cell, moves, epoch, change, entry, deleted_by, forget_ms)
SELECT value ->> '$.entry.uuid', value ->> '$.entry.name', value ->> 'state', ?2, value ->> '$.entry.moves', ?3,
  value ->> 'change', value -> 'entry', value ->> 'deleted_by', iif(value ->> 'state' = 'named', NULL, ?4)
FROM json_each(?1) WHERE true
ON CONFLICT(uuid) DO UPDATE SET name = excluded.name, state = excluded.state, cell = excluded.cell,
  moves = excluded.moves, epoch = excluded.epoch, change = excluded.change, entry = excluded.entry,
  deleted_by = coalesce(excluded.deleted_by, deleted_by), forget_ms = excluded.forget_ms
WHERE (excluded.moves, excluded.epoch, excluded.change) > (moves, epoch, change)
  OR (state, excluded.state) = ('withdrawn', 'deleted')";
const TAKE_GENERATIONS: &str = "\
INSERT INTO generations
SELECT value ->> '$.entry.name', value ->> '$.generations.first', value ->> '$.generations.newest'
FROM json_each(?) WHERE value ->> 'generations' IS NOT NULL
ON CONFLICT(name) DO UPDATE SET first = excluded.first, newest = excluded.newest WHERE excluded.newest >= newest";
/// The newest expired rows stay, in case the clock has jumped.
const FORGET: &str = "DELETE FROM names WHERE rowid IN \
    (SELECT rowid FROM names WHERE forget_ms < ? ORDER BY forget_ms DESC LIMIT 1000 OFFSET 1000)";
const SWEEP: &str = "\
UPDATE names SET state = 'withdrawn', forget_ms = ?5
WHERE forget_ms IS NULL AND cell = ?1 AND (epoch, change) < (?2, ?3)
  AND NOT EXISTS (SELECT 1 FROM json_each(?4) WHERE value ->> 0 = names.uuid AND value ->> 1 > names.moves)";

/// How much longer than its history a row without a name stays.
const MARGIN_MS: u64 = 24 * 3600 * 1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NameState {
    Claimed,
    Named,
    Deleted,
    /// The database never got its name, or its cell has lost it.
    Withdrawn,
}

/// What has become of one database.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Notice {
    pub(crate) entry: CatalogueEntry,
    pub(crate) state: NameState,
    /// A change of the cell's catalogue after which it was so.
    pub(crate) change: u64,
    pub(crate) deleted_by: Option<RequestId>,
    /// Only the notice of a deletion has these.
    pub(crate) generations: Option<GenerationRange>,
}

/// A cell asks for the name of an unfinished database.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Claim {
    /// The entry as it will be.
    pub(crate) entry: CatalogueEntry,
    /// A change of the cell's catalogue after which the database was unfinished.
    pub(crate) change: u64,
    pub(crate) request: Option<RequestId>,
}

/// A cell has told all that it had after a change. Its older rows are of databases that it lacks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Sweep {
    pub(crate) change: u64,
    /// The databases whose notice is yet to come. The row of each stays if it has fewer moves than the number.
    pub(crate) except: Vec<(DatabaseId, u32)>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) state: NameState,
    pub(crate) cell: CellId,
    pub(crate) entry: CatalogueEntry,
    pub(crate) created_by: Option<RequestId>,
    pub(crate) deleted_by: Option<RequestId>,
}

/// The registry at a voter of the home.
#[derive(Clone, Copy)]
pub(crate) struct Registry<'a>(pub(crate) &'a dyn Voter);

impl Registry<'_> {
    /// Creates the tables, unless they exist.
    pub(crate) async fn create(self, term: Term) -> Result<(), Failure> {
        self.write(term, vec![statement(SCHEMA, [])]).await
    }

    /// Enters a claim if it can. [`Self::rival`] then shows who has the name.
    pub(crate) async fn claim(
        self,
        term: Term,
        (cell, epoch): (CellId, Epoch),
        claim: &Claim,
    ) -> Result<(), Failure> {
        let sql = format!(
            "INSERT OR IGNORE INTO names(name, created_by, uuid, state, cell, moves, epoch, change, entry) \
             SELECT ?1, ?2, ?3, 'claimed', ?4, 0, ?5, ?6, ?7 WHERE NOT EXISTS (SELECT 1 {RIVALS})"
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

    /// Takes the notices of a cell that keeps history for `history_ms`.
    pub(crate) async fn take(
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
        let mut statements = vec![statement(TAKE_NOTICES, params)];
        if notices.iter().any(|it| it.state != NameState::Named) {
            statements.push(statement(TAKE_GENERATIONS, [json(&notices)]));
            statements.push(statement(FORGET, [integer(clock.expiry_ms())]));
        }
        statements.extend(answers::adopt(answers, clock.expiry_ms()));
        self.write(term, statements).await
    }

    /// Frees the names of the databases that a cell lacks.
    pub(crate) async fn sweep(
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
    pub(crate) async fn rival(
        self,
        name: &str,
        request: Option<RequestId>,
    ) -> Result<Option<Row>, Failure> {
        let sql = format!("SELECT {ROW} {RIVALS} ORDER BY created_by IS ?2 DESC LIMIT 1");
        self.one(&sql, [text(name), request.map(text).into()]).await
    }

    /// Returns the deleted database that had a name last.
    pub(crate) async fn predecessor(self, name: &str) -> Result<Option<Row>, Failure> {
        let sql = format!(
            "SELECT {ROW} FROM names WHERE name = ? AND state = 'deleted' ORDER BY rowid DESC LIMIT 1"
        );
        self.one(&sql, [text(name)]).await
    }

    /// Whether a database of this name was deleted, and its cell still keeps the history.
    pub(crate) async fn was_deleted(self, name: &str, now_ms: u64) -> Result<bool, Failure> {
        let sql = "SELECT json(1) FROM names WHERE name = ? AND state = 'deleted' AND forget_ms > ? LIMIT 1";
        let params = [text(name), integer(now_ms + MARGIN_MS)];
        Ok(self.one::<u8, 2>(sql, params).await?.is_some())
    }

    pub(crate) async fn generations(self, name: &str) -> Result<Option<GenerationRange>, Failure> {
        let sql =
            "SELECT json_object('first', first, 'newest', newest) FROM generations WHERE name = ?";
        self.one(sql, [text(name)]).await
    }

    /// Returns the cell of a database. If a restore has left two of one name, the younger one counts.
    pub(crate) async fn cell_of(self, name_or_id: &str) -> Result<Option<CellId>, Failure> {
        let uuid = name_or_id.parse::<DatabaseId>().ok().map(text);
        let sql = format!(
            "SELECT json(cell) FROM names WHERE (uuid = ?1 OR name = ?2) AND {HOLDS} \
             ORDER BY uuid IS ?1 DESC, entry ->> 'created_at' DESC LIMIT 1"
        );
        self.one(&sql, [uuid.into(), text(name_or_id)]).await
    }

    /// Returns the cell that has a database, or that deleted it.
    pub(crate) async fn last_cell_of(self, uuid: DatabaseId) -> Result<Option<CellId>, Failure> {
        let sql = "SELECT json(cell) FROM names WHERE uuid = ? AND state <> 'withdrawn'";
        self.one(sql, [text(uuid)]).await
    }

    /// Returns a page of the list, and the number of rows on all pages.
    pub(crate) async fn list(self, list: &ListDatabases) -> Result<(Vec<Row>, u64), Failure> {
        let part = text(list.name.as_deref().unwrap_or_default());
        let matches = format!("FROM names WHERE {HOLDS} AND instr(name, ?)");
        let page = format!("SELECT {ROW} {matches} ORDER BY name LIMIT ? OFFSET ?");
        let params = [part.clone(), integer(list.limit), integer(list.offset)];
        let rows = self.all(&page, params).await?;
        let count = format!("SELECT json(count(*)) {matches}");
        Ok((rows, self.one(&count, [part]).await?.unwrap_or(0)))
    }

    /// Returns some names that several databases have. Only the restore of a cell leads to that.
    pub(crate) async fn duplicates(self) -> Result<Vec<String>, Failure> {
        let sql = format!(
            "SELECT json_quote(name) FROM names WHERE {HOLDS} GROUP BY name HAVING count(*) > 1 LIMIT 100"
        );
        self.all(&sql, []).await
    }

    async fn write(self, term: Term, statements: Vec<Statement>) -> Result<(), Failure> {
        let written = self.0.write(term, LocalId::REGISTRY, statements, None);
        written.await.map(drop)
    }

    async fn all<T: DeserializeOwned, const N: usize>(
        self,
        sql: &str,
        params: [Value; N],
    ) -> Result<Vec<T>, Failure> {
        read_json(self.0, LocalId::REGISTRY, statement(sql, params)).await
    }

    async fn one<T: DeserializeOwned, const N: usize>(
        self,
        sql: &str,
        params: [Value; N],
    ) -> Result<Option<T>, Failure> {
        Ok(self.all(sql, params).await?.pop())
    }
}
