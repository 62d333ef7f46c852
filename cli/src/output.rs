//! Tables, counts and progress bars, as all commands print them.

use std::time::Duration;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{ContentArrangement, Table};
use indicatif::{ProgressBar, ProgressStyle};
use tidemark_client::DatabaseInfo;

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

/// Tables are not fitted to a narrower terminal. Some terminals report a width of zero.
const TERMINAL_WIDTH_MIN: u16 = 20;

/// Returns an empty table in the program's style.
pub(crate) fn blank_table() -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    if table
        .width()
        .is_some_and(|width| width >= TERMINAL_WIDTH_MIN)
    {
        table.set_content_arrangement(ContentArrangement::Dynamic);
    }
    table
}

/// `1 row`, `2 rows`.
pub(crate) fn counted(count: u64, of: &str) -> String {
    match count {
        1 => format!("1 {of}"),
        count => format!("{count} {of}s"),
    }
}

/// Returns a progress bar, which is shown only on a terminal.
pub(crate) fn bytes_bar(doing: &'static str, bytes: u64) -> ProgressBar {
    let style = "{msg} {bar:30} {bytes}/{total_bytes}, {bytes_per_sec}";
    let style = ProgressStyle::with_template(style).expect("a template that is tested");
    ProgressBar::new(bytes)
        .with_style(style)
        .with_message(doing)
}

pub(crate) fn spinner(doing: impl Into<String>) -> ProgressBar {
    let style = ProgressStyle::with_template("{spinner} {msg} {elapsed}")
        .expect("a template that is tested");
    let bar = ProgressBar::new_spinner()
        .with_style(style)
        .with_message(doing.into());
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}
