//! The catalogue's table `moved_requests`: the ids of the recent writes that came with a database from another cell.
//!
//! Only the recovery of a lost cell reads it, to keep deduplicating retries. Recovery gets other request ids from the history, which
//! has just one per transaction and so lacks those of a move. The rows commit no later than the database becomes visible.

use tidemark_protocol::{LocalId, Position, RequestId, Statement, Value};

use crate::answers::{KEPT_MS, WRITES_MAX};
use crate::sql::{integer, json, pack_requests, statement, text, unpack_requests};

const SCHEMA: &str = "\
CREATE TABLE IF NOT EXISTS moved_requests(
  target TEXT NOT NULL,
  position TEXT NOT NULL,
  at_ms INTEGER NOT NULL,
  requests BLOB NOT NULL
) STRICT";

/// The request ids of recent writes that a database brought along when it moved here at `position`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MovedRequests {
    pub target: LocalId,
    pub position: Position,
    /// The time when the ids arrived, in milliseconds since 1970.
    pub at_ms: u64,
    pub requests: Vec<RequestId>,
}

impl MovedRequests {
    /// Returns the statements that store the ids and delete expired rows, or none if there are no ids.
    pub fn record(&self) -> Vec<Statement> {
        if self.requests.is_empty() {
            return Vec::new();
        }
        let forget = "DELETE FROM moved_requests WHERE at_ms < ?";
        let forget = statement(forget, [integer(self.at_ms.saturating_sub(KEPT_MS))]);
        let inserts = self.requests.chunks(WRITES_MAX).map(|requests| {
            let requests = pack_requests(requests);
            let (target, position) = (text(self.target), json(&self.position));
            let row = [target, position, integer(self.at_ms), requests];
            statement("INSERT INTO moved_requests VALUES (?, ?, ?, ?)", row)
        });
        let first = [statement(SCHEMA, []), forget];
        first.into_iter().chain(inserts).collect()
    }

    /// Reads all rows, oldest first. `run` runs a query on the catalogue. Returns `None` if a row is malformed.
    pub fn read_all<E>(
        run: impl Fn(Statement) -> Result<Vec<Vec<Value>>, E>,
    ) -> Result<Option<Vec<Self>>, E> {
        let exists = "SELECT 1 FROM sqlite_schema WHERE name = 'moved_requests'";
        if run(statement(exists, []))?.is_empty() {
            return Ok(Some(Vec::new()));
        }
        let rows = run(statement("SELECT * FROM moved_requests ORDER BY rowid", []))?;
        Ok(rows.iter().map(|row| Self::parse(row)).collect())
    }

    /// Reads a row of `SELECT *`.
    fn parse(row: &[Value]) -> Option<Self> {
        let [
            Value::Text(target),
            Value::Text(position),
            Value::Integer(at_ms),
            Value::Blob(requests),
        ] = row
        else {
            return None;
        };
        Some(Self {
            target: target.parse().ok()?,
            position: serde_json::from_str(position).ok()?,
            at_ms: u64::try_from(*at_ms).ok()?,
            requests: unpack_requests(requests),
        })
    }
}
