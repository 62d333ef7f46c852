//! Copies a SQL file into the script, unless SQLite would misread it or it may be cut off.

use anyhow::{bail, ensure};
use tidemark_protocol::dump::{FIRST_LINE, TRANSACTION_BEGIN, check_file};

use super::script::Script;

/// How many leading lines are searched for the banner of another database system's dump.
const HEAD_LINES: usize = 5;
const OTHER_DUMPS: [&str; 4] = [
    "MySQL dump",
    "MariaDB dump",
    "phpMyAdmin SQL Dump",
    "PostgreSQL database dump",
];

pub(super) fn write(script: &mut Script, text: &str) -> anyhow::Result<()> {
    let is_first_line = |dump: &str| dump.lines().next() == Some(text.trim());
    ensure!(
        !is_first_line(FIRST_LINE) && !is_first_line(TRANSACTION_BEGIN),
        "the file has only the first line of a dump, so it is empty or cut off"
    );
    let mut comments = text
        .lines()
        .take(HEAD_LINES)
        .filter_map(|line| line.strip_prefix("-- "));
    if let Some(dump) =
        comments.find_map(|line| OTHER_DUMPS.iter().find(|dump| line.starts_with(**dump)))
    {
        bail!(
            "this is a {dump}, whose SQL means something else to SQLite: export the tables as CSV. If you have rewritten it \
             for SQLite, remove the comment that names it"
        );
    }
    check_file(text)?;
    script.write(text.as_bytes())
}
