//! The options of a dump, the lines that frame it, and values as SQL text. The engine writes dumps.

mod cut_off;
mod literal;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use cut_off::{CutOff, EndCheck, cut_off_warning};
pub use literal::{quote_text, quoted, write_value, write_value_for, write_value_in_parts};

/// The first line of every export.
pub const FIRST_LINE: &str = "PRAGMA defer_foreign_keys=TRUE;\n";
/// The second line of every export. It tells an import to demand [`LAST_LINE`].
///
/// Both lines repeat the first one's statement behind their comment. Some tools run each line by itself or drop a comment
/// at the end, and an edit that removes all comments or all PRAGMAs must remove both lines.
pub const SECOND_LINE: &str = "/* Tidemark export. It is complete only with its last line. */ PRAGMA defer_foreign_keys=TRUE;\n";
/// The last line of every export.
pub const LAST_LINE: &str = "/* End of the Tidemark export. */ PRAGMA defer_foreign_keys=TRUE;\n";
/// What precedes an export that is sent as one transaction. sqlite3 recognises a dump by these lines.
pub const TRANSACTION_BEGIN: &str = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n";
/// What follows such an export once it is whole.
pub const TRANSACTION_END: &str = "COMMIT;\n";

/// What of a database to export.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DumpOptions {
    /// Leave out what makes tables, indexes, triggers and views.
    #[serde(default)]
    pub no_schema: bool,
    /// Leave out rows.
    #[serde(default)]
    pub no_data: bool,
    /// Only these tables, with what belongs to them; all of them if there are none.
    #[serde(default)]
    pub tables: Vec<String>,
    /// Write the rowids that no column shows, also where no index refers to them. D1's API cannot ask for this.
    #[serde(skip)]
    pub keeps_rowids: bool,
}

/// Takes the text piece by piece, and may block. It returns `false` when the reader has gone. A piece of an export ends with a line
/// feed if it ends a statement. Only a long row takes several pieces, and no later row begins in the last of them.
pub type DumpOutput = Box<dyn FnMut(Bytes) -> bool + Send>;
