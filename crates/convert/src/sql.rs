//! Passes a file of SQL on. It looks for signs that it was cut off, and changes only line ends that SQLite would overlook.

use std::borrow::Cow;

use tidemark_protocol::dump::{EndCheck, cut_off_warning};
use tidemark_protocol::sql::first_token;

use super::script::Script;

/// Other databases name themselves within so many lines of their dumps.
const HEAD_LINES: usize = 5;
const OTHER_DUMPS: [&str; 4] = [
    "MySQL dump",
    "MariaDB dump",
    "phpMyAdmin SQL Dump",
    "PostgreSQL database dump",
];

pub(super) fn write(script: &mut Script, text: &str) -> anyhow::Result<()> {
    EndCheck::text(text)?;
    let text = &*with_line_feeds(text);
    if let Some(warning) = cut_off_warning(text) {
        script.note(warning.to_owned());
    }
    let mut comments = text
        .lines()
        .take(HEAD_LINES)
        .filter_map(|line| line.strip_prefix("-- "));
    if let Some(dump) =
        comments.find_map(|line| OTHER_DUMPS.iter().find(|dump| line.starts_with(**dump)))
    {
        script.note(format!(
            "this is a {dump}, and SQLite reads its SQL differently or not at all: export the tables as CSV instead"
        ));
    }
    script.write(text.as_bytes())
}

/// Replaces each CR that ends a line by itself with LF. SQLite ends a comment only at LF, so a comment would swallow all such
/// lines. Strings keep their CR, and the text keeps its length.
pub fn with_line_feeds(text: &str) -> Cow<'_, str> {
    if !has_lone_cr(text) {
        return Cow::Borrowed(text);
    }
    let (mut changed, mut rest) = (String::with_capacity(text.len()), text);
    loop {
        let bytes = if rest.starts_with("--") {
            rest.find(['\r', '\n']).unwrap_or(rest.len())
        } else if let Some((_, bytes)) = first_token(rest.as_bytes()) {
            bytes
        } else {
            return Cow::Owned(changed);
        };
        let (token, after) = rest.split_at(bytes);
        let is_line_end = token == "\r" && !after.starts_with('\n');
        changed += if is_line_end { "\n" } else { token };
        rest = after;
    }
}

/// Whether the text has a CR that no LF follows.
pub fn has_lone_cr(text: &str) -> bool {
    let mut after_each = text.split('\r').skip(1);
    after_each.any(|after| !after.starts_with('\n'))
}
