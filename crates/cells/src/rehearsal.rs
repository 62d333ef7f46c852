//! Makes a recovered cell a cluster of its own, so that a recovery can be rehearsed beside the living one.
//!
//! The cell gets a new bookmark key, and with it a new cluster id. So the nodes of the living cluster refuse it, and it
//! refuses them. If it was one of several cells, it becomes a home that knows no other.

use tidemark_protocol::catalogue::{BOOKMARK_KEY, CELL, OWN_CELL, READ_WHOLE_AGAIN};
use tidemark_protocol::placement::{CellEntry, CellId, CellState};
use tidemark_protocol::{BookmarkKey, Failure, Statement, Value};

use crate::cluster::Cluster;
use crate::statements::{FENCED, LOST, REPORTED, SET_SETTING, set_cell, statement, text};

const DROP_ARRIVING: &str =
    "DELETE FROM databases WHERE uuid IN (SELECT target FROM moves WHERE state = 'copying')";
const END_MOVES: &str = "UPDATE moves SET state = CASE state WHEN 'leaving' THEN 'refused' WHEN 'copying' THEN 'dropped' \
     ELSE 'done' END WHERE state IN ('leaving', 'copying', 'open')";

impl Cluster {
    /// Returns the statements that begin a rehearsal. They are safe to repeat until the cell has served.
    pub fn begin_rehearsal(&self, key: BookmarkKey) -> Result<Vec<Statement>, Failure> {
        let key = Value::Blob(key.to_bytes().to_vec());
        let mut statements = vec![
            statement(SET_SETTING, [text(BOOKMARK_KEY), key]),
            statement(READ_WHOLE_AGAIN, []),
        ];
        if !self.directory.has_cells() {
            return Ok(statements);
        }
        let forget = |kind| {
            let sql = "DELETE FROM settings WHERE key GLOB ?";
            statement(sql, [text(format!("{kind}*"))])
        };
        statements.extend([CELL, REPORTED, FENCED, LOST].map(forget));
        let home = CellEntry {
            id: CellId::HOME,
            state: CellState::Open,
            ..self.own_entry()?
        };
        // The living home gets this cell's former number, so that no move seems to be from here to here.
        let renumber = "UPDATE moves SET cell = ? WHERE cell = 0";
        statements.extend([
            statement(DROP_ARRIVING, []),
            statement(END_MOVES, []),
            statement(renumber, [self.own().0.into()]),
            statement(SET_SETTING, [text(OWN_CELL), CellId::HOME.0.into()]),
            set_cell(&home),
            self.list_registry(),
        ]);
        Ok(statements)
    }
}
