//! Makes a recovered cell a cluster of its own, so that a recovery can be rehearsed beside the live cluster.
//!
//! The cell gets a new bookmark key, and with it a new cluster id. So the nodes of the live cluster refuse it, and it refuses them.
//! If it was one of several cells, it becomes a home cell without other cells.

use tidemark_catalogue::changes::FORCE_FULL_RELOAD;
use tidemark_catalogue::moves::recovery;
use tidemark_catalogue::settings::{
    self, BOOKMARK_KEY, CELL, FENCED, LOST, OWN_CELL, REPORTED, set_cell,
};
use tidemark_catalogue::statement;
use tidemark_protocol::placement::{CellEntry, CellId, CellState};
use tidemark_protocol::{BookmarkKey, Failure, Statement, Value};

use crate::cluster::Cluster;

impl Cluster {
    /// Returns the statements that begin a rehearsal. They are safe to repeat until the cell has served.
    pub fn begin_rehearsal(&self, key: BookmarkKey) -> Result<Vec<Statement>, Failure> {
        let key = Value::Blob(key.to_bytes().to_vec());
        let mut statements = vec![
            settings::set_value(BOOKMARK_KEY, key),
            statement(FORCE_FULL_RELOAD, []),
        ];
        if !self.directory.has_cells() {
            return Ok(statements);
        }
        statements.extend([CELL, REPORTED, FENCED, LOST].map(settings::remove_all));
        let home = CellEntry {
            id: CellId::HOME,
            state: CellState::Open,
            ..self.own_entry()?
        };
        statements.extend(recovery::end_for_rehearsal(self.own()));
        statements.extend([
            settings::set_value(OWN_CELL, CellId::HOME.0.into()),
            set_cell(&home),
            self.add_registry_entry(),
        ]);
        Ok(statements)
    }
}
