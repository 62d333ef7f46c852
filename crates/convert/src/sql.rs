//! Passes a file of SQL on. It looks for signs that it was cut off, and changes only line ends that SQLite would overlook.

use tidemark_protocol::dump::{EndCheck, cut_off_warning};
use tidemark_protocol::sql::{TokenKind, first_token};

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
    let mut rest = text.as_bytes();
    if text
        .split('\r')
        .skip(1)
        .all(|after| after.starts_with('\n'))
    {
        return script.write(rest);
    }
    // SQLite ends a comment only at LF, so a comment would swallow all lines that end in CR alone.
    loop {
        if rest.starts_with(b"--") {
            let end = rest.iter().position(|byte| b"\r\n".contains(byte));
            let (comment, after) = rest.split_at(end.unwrap_or(rest.len()));
            script.write(comment)?;
            rest = after;
        }
        let Some((kind, bytes)) = first_token(rest) else {
            return Ok(());
        };
        let (token, after) = rest.split_at(bytes);
        let is_line_end = kind == TokenKind::Blank && token == b"\r" && !after.starts_with(b"\n");
        script.write(if is_line_end { b"\n" } else { token })?;
        rest = after;
    }
}
