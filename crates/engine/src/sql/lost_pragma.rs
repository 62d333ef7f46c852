//! Keeps rows for a client that has sent `PRAGMA foreign_keys=OFF` where it has no effect.
//!
//! Such a client expects no cascades, so a statement is refused if the action of a foreign key
//! changes a row. A `DROP TABLE` is the exception: see the variants of [`LostPragma`].

use tidemark_protocol::TableAction::{DataDelete, DataUpdate};

use super::RunError;
use super::errors::error_with_code;
use super::table_rights::Watched;
use crate::ffi::{Code, OpenedTable, Prepared};

/// The place at which the PRAGMA was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LostPragma {
    /// On another connection of the same token, as by a client that opens one for each statement.
    /// A `DROP TABLE` runs without foreign keys.
    OtherConnection,
    /// After other statements of this request. [`super::drop_check`] judges a `DROP TABLE`.
    InsideRequest,
}

impl LostPragma {
    /// Returns the error of a statement that has cascaded to `table`.
    pub(super) fn refusal(self, table: &str, statement: usize) -> RunError {
        let advice = match self {
            Self::OtherConnection => {
                "your token has sent PRAGMA foreign_keys=OFF on another connection within ten \
                 minutes. To keep those rows, send the PRAGMA and the statement in one call. To let \
                 them change, first send PRAGMA foreign_keys=ON"
            }
            Self::InsideRequest => {
                "PRAGMA foreign_keys=OFF has no effect after other statements. To keep those rows, \
                 begin the request with it. To let them change, leave it out"
            }
        };
        let message = format!(
            "this transaction is refused: a foreign key would delete or change rows of \"{table}\", and {advice}"
        );
        error_with_code(message, Code(Code::CONSTRAINT_FOREIGNKEY), statement)
    }
}

/// Returns the changes that the actions of foreign keys may make in a compiled statement.
pub(super) fn cascades(prepared: &Prepared) -> Watched {
    let is_cascade = |it: &OpenedTable| {
        it.has(OpenedTable::NESTED) && it.has(OpenedTable::WRITES) && it.trigger.is_none()
    };
    let tables = prepared.opened_tables().into_iter().filter(is_cascade);
    Vec::from_iter(tables.flat_map(|it| [(it.name.clone(), DataDelete), (it.name, DataUpdate)]))
}
