//! The options of a dump, the lines that frame it, and values as SQL text. The engine writes dumps.

mod literal;
#[cfg(test)]
mod tests;
mod truncation;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use literal::{quote_text, quoted, write_value, write_value_for, write_value_in_parts};
pub use truncation::{CutOff, Incomplete, TruncationCheck, check_comments, check_file};

/// The first line of every export.
pub const FIRST_LINE: &str = "PRAGMA defer_foreign_keys=TRUE;\n";
/// The second line of every export. An import that finds it also requires [`LAST_LINE`], and so detects truncation.
///
/// Both marker lines have a comment and a redundant PRAGMA. The PRAGMA is for tools that run each line separately or drop a trailing
/// comment. The same shape ensures that stripping all comments or all PRAGMAs removes both markers, never just one.
pub const SECOND_LINE: &str = "/* Tidemark export. It is complete only with its last line. */ /* Format 2. */ PRAGMA defer_foreign_keys=TRUE;\n";
/// The last line of every export.
pub const LAST_LINE: &str = "/* End of the Tidemark export. */ PRAGMA defer_foreign_keys=TRUE;\n";
/// The prefix of an export that is sent as one transaction. sqlite3 recognises a dump by these lines.
pub const TRANSACTION_BEGIN: &str = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n";
/// The suffix of a complete export that is sent as one transaction.
pub const TRANSACTION_END: &str = "COMMIT;\n";

/// How the optional third line of an export begins.
const OLD_GROUPS_PREFIX: &str = "/* Groups of functions with old results: ";
/// The second line of an export of 0.3.0, all of whose results are old.
const FORMER_SECOND_LINE: &str = "/* Tidemark export. It is complete only with its last line. */ PRAGMA defer_foreign_keys=TRUE;";
/// An export's first three lines lie within this many bytes, also behind [`TRANSACTION_BEGIN`].
const HEAD_BYTES: usize = 512;

/// Returns the third line of an export. It has a bit for each group of SQL functions whose uncorrected results the database stores, and
/// is empty if there is none.
pub fn old_groups_line(groups: u16) -> String {
    match groups {
        0 => String::new(),
        _ => format!("{OLD_GROUPS_PREFIX}{groups} */ {FIRST_LINE}"),
    }
}

/// Returns the groups of [`old_groups_line`] if `sql` is an export, and otherwise none.
pub fn old_groups(sql: &str) -> u16 {
    let groups_of = |line: &str| match line {
        FORMER_SECOND_LINE => Some(u16::MAX),
        _ => line
            .strip_prefix(OLD_GROUPS_PREFIX)?
            .split(' ')
            .next()?
            .parse()
            .ok(),
    };
    let head = &sql[..sql.floor_char_boundary(HEAD_BYTES)];
    head.lines().find_map(groups_of).unwrap_or(0)
}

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

/// A callback that receives a dump in chunks, and may block. It returns `false` if the reader has disconnected. A chunk that
/// completes a statement ends with a newline. Only a long row is split across chunks, and its last chunk has no further rows.
pub type DumpOutput = Box<dyn FnMut(Bytes) -> bool + Send>;
