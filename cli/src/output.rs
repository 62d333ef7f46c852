//! Tables and counts, as all commands print them.

pub(crate) mod fit;

use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use tidemark_client::DatabaseInfo;
pub(crate) use tidemark_convert::counted;

pub(crate) use self::fit::fitted;

/// The number of names that a message lists, at most.
const NAMED_MAX: usize = 10;

/// Lists the first few names: `blog, shop, 7 more`.
pub(crate) fn named(databases: &[DatabaseInfo]) -> String {
    let mut names: Vec<String> = databases
        .iter()
        .take(NAMED_MAX)
        .map(|database| database.name.clone())
        .collect();
    if databases.len() > NAMED_MAX {
        names.push(format!("{} more", databases.len() - NAMED_MAX));
    }
    names.join(", ")
}

/// Returns an empty table in the program's style. Print it through [`fitted`].
pub(crate) fn blank_table() -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table
}

/// The warning for a double-quoted word that SQLite took for a string.
pub(crate) fn double_quoted_string(word: &str) -> String {
    format!(
        "\"{word}\" names no column, so it was taken for a string; check its spelling, or put a string in single quotes. \
         `tidemark db double-quotes --refuse` makes this an error"
    )
}
