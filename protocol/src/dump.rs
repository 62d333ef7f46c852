//! The options of a dump, the lines that frame it, and values as SQL text. The engine writes dumps.

mod literal;
#[cfg(test)]
mod tests;
mod truncation;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use literal::{quote_text, quoted, write_value, write_value_for, write_value_in_parts};
pub use truncation::{CutOff, TruncationCheck, cut_off_warning};

/// The first line of every export.
pub const FIRST_LINE: &str = "PRAGMA defer_foreign_keys=TRUE;\n";
/// The second line of every export. An import that sees it requires [`LAST_LINE`].
///
/// This line and the last repeat the first line's PRAGMA after their comment. Some tools run each line by itself or drop a comment at
/// the end, and an edit that removes all comments or all PRAGMAs must remove both lines.
pub const SECOND_LINE: &str = "/* Tidemark export. It is complete only with its last line. */ PRAGMA defer_foreign_keys=TRUE;\n";
/// The last line of every export.
pub const LAST_LINE: &str = "/* End of the Tidemark export. */ PRAGMA defer_foreign_keys=TRUE;\n";
/// The prefix of an export that is sent as one transaction. sqlite3 recognises a dump by these lines.
pub const TRANSACTION_BEGIN: &str = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n";
/// The suffix of a complete export that is sent as one transaction.
pub const TRANSACTION_END: &str = "COMMIT;\n";

/// Selects the parts of a database to export.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DumpOptions {
    /// Omit the CREATE statements of tables, indexes, triggers and views.
    #[serde(default)]
    pub no_schema: bool,
    /// Leave out rows.
    #[serde(default)]
    pub no_data: bool,
    /// Export only these tables and their dependent objects. Empty means all tables.
    #[serde(default)]
    pub tables: Vec<String>,
    /// Always export implicit rowids, even if no index refers to them. D1's API cannot request this.
    #[serde(skip)]
    pub keeps_rowids: bool,
}

/// A callback that receives a dump piece by piece, and may block. It returns `false` when the reader has gone. A piece of an export
/// ends with a line feed if it ends a statement. Only a long row takes several pieces, and no later row begins in the last of them.
pub type DumpOutput = Box<dyn FnMut(Bytes) -> bool + Send>;
