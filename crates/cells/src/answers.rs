//! The table `answers`: the first answers to operations on whole databases, by request id.
//!
//! An operation adds its row in the catalogue's transaction that carries it out. The request id is the table's key, so a
//! second try cannot commit. The row of a deletion also has the ids of the database's last writes. If they
//! are many, further rows have the older ones.
//!
//! The rows belong to a name, and go wherever a retry can go:
//!
//! - A move takes them to the target, in the transaction that opens the database there.
//! - A cell tells them to the home with each notice. The registry has the same table, and answers if no cell has the name.
//! - The home grants a name together with its rows.
//!
//! So the cell that owns a name has all its rows, also those of earlier databases.
//!
//! The deletion of the copy that a move left has a row too, under a hidden name. It counts only if the target is
//! lost, which makes that deletion a real one.

use serde::{Deserialize, Serialize};
use tidemark_protocol::env::Random;
use tidemark_protocol::node::{FirstAnswer, Outcome};
use tidemark_protocol::{
    CatalogueEntry, DatabaseId, Failure, LocalId, RequestId, Statement, Value,
};

use crate::failures::{malformed, refused};
use crate::statements::{integer, json, pack_requests, statement, text, unpack_requests};
use crate::voter::Voter;

/// How long a row stays. A retry needs 15 minutes, and the rest is for clocks that differ.
pub const KEPT_MS: u64 = 3600 * 1000;
/// The most writes in one row. They must fit into one value.
pub const WRITES_MAX: usize = 100_000;
/// The most rows that are read for one name.
const ROWS_MAX: usize = 1000;
/// The most bytes that are read for one message to or from the home.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The most bytes that are read for one name otherwise. They hold all writes that a database remembers.
pub const NAME_BYTES_MAX: usize = 20 << 20;
/// The size of a row, near enough.
const BYTES: &str = "200 + length(outcome) + coalesce(length(writes), 0)";

const SCHEMA: &str = "\
CREATE TABLE IF NOT EXISTS answers(
  request TEXT NOT NULL UNIQUE,
  uuid TEXT NOT NULL,
  name TEXT NOT NULL,
  at_ms INTEGER NOT NULL,
  outcome TEXT NOT NULL,
  writes BLOB
) STRICT;
CREATE INDEX IF NOT EXISTS answers_by_name ON answers(name, at_ms);
CREATE INDEX IF NOT EXISTS answers_by_time ON answers(at_ms);";
/// The newest expired rows stay, in case the clock has jumped. Fewer keep a long list of writes.
const FORGET: &str = "DELETE FROM answers WHERE rowid IN \
    (SELECT rowid FROM answers WHERE at_ms < ? ORDER BY at_ms DESC LIMIT 1000 OFFSET 1000)";
const FORGET_WRITES: &str = "UPDATE answers SET writes = NULL WHERE rowid IN \
    (SELECT rowid FROM answers WHERE at_ms < ? AND length(writes) > 4096 ORDER BY at_ms DESC LIMIT 100 OFFSET 10)";

/// A row of the table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AnswerRow {
    request: RequestId,
    uuid: DatabaseId,
    name: String,
    at_ms: u64,
    /// An [`Outcome`] as JSON. It stays text, so that a node passes on what only a later version can read.
    outcome: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    writes: Vec<RequestId>,
}

impl AnswerRow {
    pub fn new(request: RequestId, entry: &CatalogueEntry, outcome: &Outcome, now_ms: u64) -> Self {
        Self {
            request,
            uuid: entry.uuid,
            name: entry.final_name().to_owned(),
            at_ms: now_ms,
            outcome: serde_json::to_string(outcome).expect("plain fields"),
            writes: Vec::new(),
        }
    }

    /// Keeps the row of a given copy out of sight, until its move turns out to be lost.
    #[must_use]
    pub fn hidden(self, local: LocalId) -> Self {
        let name = hidden_prefix(local) + &self.name;
        Self { name, ..self }
    }

    /// Returns the statements that add the row. They fail their transaction if the request has one already.
    pub fn record(&self) -> Vec<Statement> {
        let mut statements = prepare(self.at_ms);
        statements.push(self.insert("INSERT"));
        statements
    }

    /// Like [`AnswerRow::record`], for a deletion with its database's last `writes`, newest first. The row's time may be ahead
    /// of the clock, so other rows expire by `now_ms`.
    pub fn record_deletion(
        mut self,
        writes: &[RequestId],
        now_ms: u64,
        random: &dyn Random,
    ) -> Vec<Statement> {
        let (mut statements, mut lists) = (prepare(now_ms), writes.chunks(WRITES_MAX));
        self.writes = lists.next().unwrap_or_default().to_vec();
        statements.push(self.insert("INSERT"));
        for older in lists {
            self.request = RequestId::from_bytes(random.bytes16());
            (self.at_ms, self.writes) = (self.at_ms.saturating_sub(1), older.to_vec());
            statements.push(self.insert("INSERT"));
        }
        statements
    }

    /// Returns the statement that replaces the outcome of a recorded request.
    pub fn amend(&self) -> Statement {
        let sql = "UPDATE answers SET outcome = ? WHERE request = ?";
        statement(sql, [text(&self.outcome), text(self.request)])
    }

    fn insert(&self, verb: &str) -> Statement {
        let row = [
            text(self.request),
            text(self.uuid),
            text(&self.name),
            integer(self.at_ms),
            text(&self.outcome),
            pack_requests(&self.writes),
        ];
        let sql = format!("{verb} INTO answers VALUES (?, ?, ?, ?, ?, nullif(?, x''))");
        statement(&sql, row)
    }

    pub(crate) fn is_of(&self, request: Option<RequestId>) -> bool {
        Some(self.request) == request
    }

    pub(crate) fn first_answer(&self) -> Result<FirstAnswer, Failure> {
        Ok(FirstAnswer {
            uuid: self.uuid,
            name: self.name.clone(),
            outcome: serde_json::from_str(&self.outcome).map_err(malformed)?,
        })
    }
}

fn prepare(now_ms: u64) -> Vec<Statement> {
    let forget = |sql| statement(sql, [integer(now_ms.saturating_sub(KEPT_MS))]);
    vec![statement(SCHEMA, []), forget(FORGET), forget(FORGET_WRITES)]
}

/// Returns the statements that add the rows of another cell, unless they are here already.
pub fn adopt(rows: &[AnswerRow], now_ms: u64) -> Vec<Statement> {
    if rows.is_empty() {
        return Vec::new();
    }
    let mut statements = prepare(now_ms);
    statements.extend(rows.iter().map(|row| row.insert("INSERT OR IGNORE")));
    statements
}

fn hidden_prefix(local: LocalId) -> String {
    format!("!given/{local}/")
}

/// Returns the statements that make the last writes to a given copy count as those of a deleted database.
pub(crate) fn reveal(local: LocalId) -> [Statement; 2] {
    let sql = "UPDATE answers SET name = substr(name, length(?1) + 1) WHERE instr(name, ?1) = 1";
    [
        statement(SCHEMA, []),
        statement(sql, [text(hidden_prefix(local))]),
    ]
}

/// Rewords the failure of a transaction whose request has a row already.
pub fn reword(failure: Failure) -> Failure {
    let taken = "UNIQUE constraint failed: answers.request";
    if !failure.message.starts_with(taken) {
        return failure;
    }
    let text = "an earlier request with this request id has taken effect, so this one did not run: \
                give each new request a new id";
    refused(text)
}

/// Reads the newest rows of a name from the catalogue or the registry, up to about `bytes_max`.
pub async fn of_name(
    voter: &dyn Voter,
    database: LocalId,
    name: &str,
    bytes_max: usize,
) -> Result<Vec<AnswerRow>, Failure> {
    let condition = format!(
        "rowid IN (SELECT rowid FROM answers WHERE name = ? ORDER BY at_ms DESC LIMIT {ROWS_MAX})"
    );
    let rows = select(
        voter,
        database,
        &condition,
        "at_ms DESC",
        bytes_max,
        [text(name)],
    )
    .await?;
    Ok(rows.into_iter().map(|(_, row)| row).collect())
}

/// Reads the row of a request from the catalogue or the registry.
pub(crate) async fn of_request(
    voter: &dyn Voter,
    database: LocalId,
    request: RequestId,
) -> Result<Option<AnswerRow>, Failure> {
    let mut rows = select(
        voter,
        database,
        "request = ?",
        "rowid",
        MESSAGE_BYTES_MAX,
        [text(request)],
    )
    .await?;
    Ok(rows.pop().map(|(_, row)| row))
}

/// Returns the time of the last deletion of a database of this name.
pub async fn last_deletion_ms(voter: &dyn Voter, name: &str) -> Result<Option<u64>, Failure> {
    let last = "rowid IN (SELECT rowid FROM answers WHERE name = ? AND outcome = ? ORDER BY at_ms DESC LIMIT 1)";
    let params = [text(name), json(&Outcome::Deleted)];
    let mut rows = select(
        voter,
        LocalId::CATALOGUE,
        last,
        "rowid",
        MESSAGE_BYTES_MAX,
        params,
    )
    .await?;
    Ok(rows.pop().map(|(_, row)| row.at_ms))
}

/// Returns the ids of the last writes to the deleted databases that had this name, in ascending order.
pub async fn earlier_writes(voter: &dyn Voter, name: &str) -> Result<Vec<RequestId>, Failure> {
    let condition = "name = ? AND writes IS NOT NULL";
    let rows = select(
        voter,
        LocalId::CATALOGUE,
        condition,
        "at_ms DESC",
        NAME_BYTES_MAX,
        [text(name)],
    )
    .await?;
    let mut writes: Vec<_> = rows.into_iter().flat_map(|(_, row)| row.writes).collect();
    writes.sort_unstable();
    Ok(writes)
}

/// Reads some rows of these databases from the catalogue, after the row number `after`. Returns them with their numbers.
pub(crate) async fn of_databases(
    voter: &dyn Voter,
    databases: &[(&str, DatabaseId)],
    after: i64,
) -> Result<Vec<(i64, AnswerRow)>, Failure> {
    let condition =
        "(name, uuid) IN (SELECT value ->> 0, value ->> 1 FROM json_each(?)) AND +rowid > ?";
    let params = [json(&databases), Value::Integer(after)];
    select(
        voter,
        LocalId::CATALOGUE,
        condition,
        "rowid",
        MESSAGE_BYTES_MAX,
        params,
    )
    .await
}

/// Reads the rows that meet a condition, as far as the first ones in `order` fit into `bytes_max`. Returns them with their
/// numbers, in the order of those.
async fn select<const N: usize>(
    voter: &dyn Voter,
    database: LocalId,
    condition: &str,
    order: &str,
    bytes_max: usize,
    params: [Value; N],
) -> Result<Vec<(i64, AnswerRow)>, Failure> {
    let exists = statement("SELECT 1 FROM sqlite_schema WHERE name = 'answers'", []);
    if voter.read(database, exists).await?.is_empty() {
        return Ok(Vec::new());
    }
    let sql = format!(
        "SELECT rowid, json_object('request', request, 'uuid', uuid, 'name', name, 'at_ms', at_ms, 'outcome', outcome), \
         coalesce(writes, x'') FROM answers WHERE rowid IN (SELECT number FROM \
           (SELECT rowid AS number, sum({BYTES}) OVER (ORDER BY {order} ROWS UNBOUNDED PRECEDING) AS bytes \
            FROM answers WHERE {condition}) \
         WHERE bytes <= {bytes_max}) ORDER BY rowid"
    );
    let parse = |row: &Vec<Value>| {
        let [
            Value::Integer(number),
            Value::Text(row),
            Value::Blob(writes),
        ] = row.as_slice()
        else {
            return Err(malformed("a row of the table 'answers'"));
        };
        let row: AnswerRow = serde_json::from_str(row).map_err(malformed)?;
        let writes = unpack_requests(writes);
        Ok((*number, AnswerRow { writes, ..row }))
    };
    let rows = voter.read(database, statement(&sql, params)).await?;
    rows.iter().map(parse).collect()
}
