//! Creates the tables that a catalogue has from the start, or from the time that its cluster has several cells.

use tidemark_protocol::{CellId, Statement};

use crate::databases::{self, PLACEMENT_SCHEMA};
use crate::settings::{self, OWN_CELL};
use crate::sql::statement;
use crate::{members, moves, outbox};

/// Makes the catalogue's tables. Run once, on the empty database of a new cell.
pub fn first_schema() -> String {
    [settings::SCHEMA, databases::SCHEMA, members::SCHEMA].join("\n")
}

/// Returns the statements that prepare a catalogue for a cluster of several cells.
pub fn cell_schema(own: CellId) -> Vec<Statement> {
    vec![
        statement(PLACEMENT_SCHEMA, []),
        statement(moves::SCHEMA, []),
        statement(&outbox::schema(), []),
        settings::set_value(OWN_CELL, own.0.into()),
    ]
}
