//! Tables and counts, as all commands print them.

pub(crate) mod fit;

use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use tidemark_client::DatabaseInfo;
pub(crate) use tidemark_convert::counted;

pub(crate) use self::fit::render_table;

/// The number of names that a message lists, at most.
const NAMED_MAX: usize = 10;

/// Lists the first few names: `blog, shop, 7 more`.
pub(crate) fn first_few(names: &[impl AsRef<str>]) -> String {
    let shown = Vec::from_iter(names.iter().take(NAMED_MAX).map(AsRef::as_ref)).join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => shown,
        more => format!("{shown}, {more} more"),
    }
}

/// Lists the names of the first few databases.
pub(crate) fn named(databases: &[DatabaseInfo]) -> String {
    first_few(&Vec::from_iter(databases.iter().map(|it| &it.name)))
}

/// Returns an empty table in the program's style. Print it through [`render_table`].
pub(crate) fn blank_table() -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table
}

/// The warning for a double-quoted word that SQLite took for a string.
pub(crate) fn double_quoted_string(word: &str) -> String {
    format!("\"{word}\" names no column, so it was taken for a string")
}

/// Fails if SQLite took a double-quoted word for a string, which a database may allow.
pub(crate) fn refuse_strings(words: &[String]) -> anyhow::Result<()> {
    match words.first() {
        Some(word) => anyhow::bail!(
            "no such column: \"{word}\". If you mean a string, put it in single quotes"
        ),
        None => Ok(()),
    }
}
