//! The table `answers`, which deduplicates retries of operations on whole databases, such as create and delete.
//!
//! An operation stores its outcome here in the catalogue transaction that performs it. The request id is a unique key, so a retry
//! cannot commit again. A deletion also stores the request ids of the database's last writes, in several rows if needed, so that
//! their retries do not run on a new database of the same name.
//!
//! If the disk or a message has no space for these write ids, they are dropped and the row is flagged. Until the retry window ends, a
//! database of that name then cannot distinguish a retry from a new write, and refuses both.
//!
//! A retry goes to the cell that now owns the database name, so the rows follow the name:
//!
//! - A move copies them to the target cell, in the transaction that opens the database there.
//! - A cell sends them with each update of the registry, the home cell's list of all names, which answers for unowned names.
//! - When the home cell grants a name to a cell, it sends the name's rows along.
//!
//! Deleting the copy that a move left at its source also adds a row. That row stays hidden unless the target cell is lost.

use serde::{Deserialize, Serialize};
use tidemark_protocol::env::Random;
use tidemark_protocol::node::{FirstAnswer, Outcome};
use tidemark_protocol::{
    CatalogueEntry, DatabaseId, Failure, LocalId, RequestId, Statement, Value,
};

use crate::sql::{integer, json, pack_requests, statement, text, unpack_requests};
use crate::tables::{Tables, malformed};

/// For how long a retry must be recognized.
const RETRY_WINDOW_MS: u64 = 15 * 60 * 1000;
/// How long a row is kept. The margin over `RETRY_WINDOW_MS` allows for clock skew.
pub const KEPT_MS: u64 = 3600 * 1000;
/// The most request ids of writes in one row. They must fit into one SQLite value.
pub const WRITES_MAX: usize = 100_000;
/// The most rows that are read for one name.
const ROWS_MAX: usize = 1000;
/// The most bytes that are read for one message to or from the home.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The most bytes read for one name where `MESSAGE_BYTES_MAX` does not apply. Fits all of a database's recent write ids.
pub const NAME_BYTES_MAX: usize = 20 << 20;
/// An SQL expression for the approximate size of a row.
const ROW_SIZE_SQL: &str = "200 + length(outcome) + coalesce(length(writes), 0)";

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
/// Deletes expired rows, but keeps the newest 1,000 of them in case the clock has jumped ahead.
const EXPIRE: &str = "DELETE FROM answers WHERE rowid IN \
    (SELECT rowid FROM answers WHERE at_ms < ? ORDER BY at_ms DESC LIMIT 1000 OFFSET 1000)";
const EXPIRE_WRITES: &str = "UPDATE answers SET writes = NULL WHERE rowid IN \
    (SELECT rowid FROM answers WHERE at_ms < ? AND length(writes) > 4096 ORDER BY at_ms DESC LIMIT 100 OFFSET 10)";

/// A row of the table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AnswerRow {
    request: RequestId,
    uuid: DatabaseId,
    name: String,
    at_ms: u64,
    /// An [`Outcome`] as JSON. It stays text, so that a node passes on what only a later version can read.
    /// The request's digest follows as white space, which every reader of JSON skips.
    outcome: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    writes: Vec<RequestId>,
    /// Whether write ids were dropped from this row for lack of space. Stored as an empty blob.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    lacks_writes: bool,
}

/// The ids of the last writes to a database that is about to be deleted.
#[derive(Debug, Default)]
pub struct LastWrites {
    /// Newest first.
    pub ids: Vec<RequestId>,
    /// Whether older ids were dropped for lack of space.
    pub is_cut: bool,
}

/// The last writes to the deleted databases of a name.
#[derive(Debug, Default)]
pub struct EarlierWrites {
    /// In ascending order.
    pub ids: Vec<RequestId>,
    /// If `ids` was truncated for lack of space, the time until which a retry of a dropped write may still arrive.
    pub cut_until_ms: u64,
}

/// How to treat the rows beyond the byte limit of a read.
#[derive(Clone, Copy)]
enum Overflow {
    LeftOut,
    WithoutWrites,
}

impl AnswerRow {
    pub fn new(request: RequestId, entry: &CatalogueEntry, outcome: &Outcome, now_ms: u64) -> Self {
        let mut json = serde_json::to_string(outcome).expect("plain fields");
        // A deletion has no parameters, and is found by the exact text of its outcome.
        if request.digest() != 0 && json.ends_with('}') {
            let bits = format!("{:032b}", request.digest());
            json.extend(bits.chars().map(|bit| if bit == '1' { '\t' } else { ' ' }));
        }
        Self {
            request,
            uuid: entry.uuid,
            name: entry.final_name().to_owned(),
            at_ms: now_ms,
            outcome: json,
            writes: Vec::new(),
            lacks_writes: false,
        }
    }

    /// Hides the deletion row of a copy that was moved away. `reveal` undoes that if the move's target cell is lost.
    #[must_use]
    pub fn hidden(self, local: LocalId) -> Self {
        let name = hidden_prefix(local) + &self.name;
        Self { name, ..self }
    }

    /// Returns the statements that add the row. They fail their transaction if the request has a row already. They also delete rows
    /// that have expired by `expiry_ms`.
    pub fn record(&self, expiry_ms: u64) -> Vec<Statement> {
        let mut statements = prepare(expiry_ms);
        statements.push(self.insert("INSERT"));
        statements
    }

    /// Like [`AnswerRow::record`], for a deletion with its database's last `writes`.
    pub fn record_deletion(
        mut self,
        writes: &LastWrites,
        expiry_ms: u64,
        random: &dyn Random,
    ) -> Vec<Statement> {
        let (mut statements, mut lists) = (prepare(expiry_ms), writes.ids.chunks(WRITES_MAX));
        self.writes = lists.next().unwrap_or_default().to_vec();
        statements.push(self.insert("INSERT"));
        for older in lists.chain(writes.is_cut.then_some(&[][..])) {
            self.lacks_writes = older.is_empty();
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
            match self.writes.is_empty() && !self.lacks_writes {
                true => Value::Null,
                false => pack_requests(&self.writes),
            },
        ];
        let sql = format!("{verb} INTO answers VALUES (?, ?, ?, ?, ?, ?)");
        statement(&sql, row)
    }

    /// Whether this is the answer to an earlier try of the request.
    pub fn is_of(&self, request: Option<RequestId>) -> bool {
        request.is_some_and(|it| it == self.request && !self.id_with_digest().is_reused_by(it))
    }

    fn id_with_digest(&self) -> RequestId {
        let bits = self.outcome.bytes().skip(self.outcome.trim_end().len());
        let digest = bits.fold(0, |digest, bit| digest << 1 | u32::from(bit == b'\t'));
        self.request.with_digest(digest)
    }

    pub fn first_answer(&self) -> Result<FirstAnswer, Failure> {
        Ok(FirstAnswer {
            request: self.id_with_digest(),
            uuid: self.uuid,
            name: self.name.clone(),
            outcome: serde_json::from_str(&self.outcome).map_err(malformed)?,
        })
    }
}

fn prepare(expiry_ms: u64) -> Vec<Statement> {
    let forget = |sql| statement(sql, [integer(expiry_ms.saturating_sub(KEPT_MS))]);
    vec![statement(SCHEMA, []), forget(EXPIRE), forget(EXPIRE_WRITES)]
}

/// Returns the statements that add the rows of another cell, unless they are here already.
pub fn adopt(rows: &[AnswerRow], expiry_ms: u64) -> Vec<Statement> {
    if rows.is_empty() {
        return Vec::new();
    }
    let mut statements = prepare(expiry_ms);
    statements.extend(rows.iter().map(|row| row.insert("INSERT OR IGNORE")));
    statements
}

fn hidden_prefix(local: LocalId) -> String {
    format!("!given/{local}/")
}

/// Returns the statements that unhide the deletion rows of a moved-away copy, so that lookups by name find them.
pub(crate) fn reveal(local: LocalId) -> [Statement; 2] {
    let sql = "UPDATE answers SET name = substr(name, length(?1) + 1) WHERE instr(name, ?1) = 1";
    [
        statement(SCHEMA, []),
        statement(sql, [text(hidden_prefix(local))]),
    ]
}

/// Turns the UNIQUE violation of a reused request id into a readable error. Other failures pass unchanged.
pub fn reword(failure: Failure) -> Failure {
    let taken = "UNIQUE constraint failed: answers.request";
    if !failure.message.starts_with(taken) {
        return failure;
    }
    already_answered()
}

/// Returns the error for a request whose id has a stored answer. The gateway then replays that answer, if the request is a retry.
pub fn already_answered() -> Failure {
    let text = "an earlier request with this request id has taken effect, so this one did not run: \
                give each new request a new id";
    Failure::bad_request(text)
}

/// Reads a name's newest rows from the catalogue or the registry. Rows beyond about `bytes_max` omit their write ids.
pub async fn of_name(
    tables: &dyn Tables,
    database: LocalId,
    name: &str,
    bytes_max: usize,
) -> Result<Vec<AnswerRow>, Failure> {
    let condition = format!(
        "rowid IN (SELECT rowid FROM answers WHERE name = ? ORDER BY at_ms DESC LIMIT {ROWS_MAX})"
    );
    let rows = select(
        tables,
        database,
        &condition,
        "at_ms DESC",
        (bytes_max, Overflow::WithoutWrites),
        [text(name)],
    )
    .await?;
    Ok(rows.into_iter().map(|(_, row)| row).collect())
}

/// Reads the row of a request from the catalogue or the registry.
pub async fn of_request(
    tables: &dyn Tables,
    database: LocalId,
    request: RequestId,
) -> Result<Option<AnswerRow>, Failure> {
    let mut rows = select(
        tables,
        database,
        "request = ?",
        "rowid",
        (MESSAGE_BYTES_MAX, Overflow::LeftOut),
        [text(request)],
    )
    .await?;
    Ok(rows.pop().map(|(_, row)| row))
}

/// Returns the time of the last deletion of a database of this name.
pub async fn last_deletion_ms(tables: &dyn Tables, name: &str) -> Result<Option<u64>, Failure> {
    let last = "rowid IN (SELECT rowid FROM answers WHERE name = ? AND outcome IN (?, ?) ORDER BY at_ms DESC LIMIT 1)";
    let params = [
        text(name),
        json(&Outcome::Deleted),
        json(&Outcome::DeletedWithoutHistory),
    ];
    let mut rows = select(
        tables,
        LocalId::CATALOGUE,
        last,
        "rowid",
        (MESSAGE_BYTES_MAX, Overflow::LeftOut),
        params,
    )
    .await?;
    Ok(rows.pop().map(|(_, row)| row.at_ms))
}

/// Reads the last writes to the deleted databases that had this name.
pub async fn earlier_writes(tables: &dyn Tables, name: &str) -> Result<EarlierWrites, Failure> {
    let condition = "name = ? AND writes IS NOT NULL";
    // Few names have such rows, so try a cheaper query first. It fails if the table does not exist yet, which `select` handles.
    let any = format!("SELECT 1 FROM answers WHERE {condition} LIMIT 1");
    let found = tables.read(LocalId::CATALOGUE, statement(&any, [text(name)]));
    if found.await.is_ok_and(|rows| rows.is_empty()) {
        return Ok(EarlierWrites::default());
    }
    let rows = select(
        tables,
        LocalId::CATALOGUE,
        condition,
        "at_ms DESC",
        (NAME_BYTES_MAX, Overflow::WithoutWrites),
        [text(name)],
    )
    .await?;
    let cut = rows.iter().filter(|(_, row)| row.lacks_writes);
    let cut_until_ms = cut
        .map(|(_, row)| row.at_ms + RETRY_WINDOW_MS)
        .max()
        .unwrap_or(0);
    let mut ids: Vec<_> = rows.into_iter().flat_map(|(_, row)| row.writes).collect();
    ids.sort_unstable();
    Ok(EarlierWrites { ids, cut_until_ms })
}

/// Reads some rows of these databases from the catalogue, after the row number `after`. Returns them with their numbers.
pub async fn of_databases(
    tables: &dyn Tables,
    databases: &[(&str, DatabaseId)],
    after: i64,
) -> Result<Vec<(i64, AnswerRow)>, Failure> {
    let condition =
        "(name, uuid) IN (SELECT value ->> 0, value ->> 1 FROM json_each(?)) AND +rowid > ?";
    let params = [json(&databases), Value::Integer(after)];
    select(
        tables,
        LocalId::CATALOGUE,
        condition,
        "rowid",
        (MESSAGE_BYTES_MAX, Overflow::LeftOut),
        params,
    )
    .await
}

/// Reads the rows that meet a condition, with their rowids and sorted by rowid. Row sizes are added up in `order`. Once the sum
/// exceeds `bytes_max`, `rest` decides whether further rows are omitted or only lose their write ids.
async fn select<const N: usize>(
    tables: &dyn Tables,
    database: LocalId,
    condition: &str,
    order: &str,
    (bytes_max, rest): (usize, Overflow),
    params: [Value; N],
) -> Result<Vec<(i64, AnswerRow)>, Failure> {
    let exists = statement("SELECT 1 FROM sqlite_schema WHERE name = 'answers'", []);
    if tables.read(database, exists).await?.is_empty() {
        return Ok(Vec::new());
    }
    let is_wanted = match rest {
        Overflow::LeftOut => "fits",
        Overflow::WithoutWrites => "true",
    };
    let sql = format!(
        "SELECT number, json_object('request', request, 'uuid', uuid, 'name', name, 'at_ms', at_ms, 'outcome', outcome), \
         iif(fits OR length(writes) IS NULL, writes, x'') FROM \
           (SELECT rowid AS number, sum({ROW_SIZE_SQL}) OVER (ORDER BY {order} ROWS UNBOUNDED PRECEDING) <= {bytes_max} AS fits \
            FROM answers WHERE {condition}) \
         CROSS JOIN answers ON answers.rowid = number WHERE {is_wanted} ORDER BY number"
    );
    let parse = |row: &Vec<Value>| {
        let [Value::Integer(number), Value::Text(row), writes] = row.as_slice() else {
            return Err(malformed("a row of the table 'answers'"));
        };
        let mut row: AnswerRow = serde_json::from_str(row).map_err(malformed)?;
        if let Value::Blob(writes) = writes {
            (row.writes, row.lacks_writes) = (unpack_requests(writes), writes.is_empty());
        }
        Ok((*number, row))
    };
    let rows = tables.read(database, statement(&sql, params)).await?;
    rows.iter().map(parse).collect()
}
