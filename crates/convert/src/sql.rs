//! Copies a SQL file into the script. Checks it for truncation, and changes only line endings that SQLite would not recognise.

use std::borrow::Cow;

use tidemark_protocol::dump::{FIRST_LINE, TruncationCheck, cut_off_warning};
use tidemark_protocol::sql::first_token;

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
    TruncationCheck::text(text)?;
    let text = &*convert_cr_to_lf(text);
    for warning in cut_off_warning(text)
        .into_iter()
        .chain(line_end_warning(text))
    {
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

/// Converts CR line endings to LF. SQLite ends a `--` comment only at LF, so in a CR file one comment would hide all later SQL.
/// String literals and the text's length do not change.
///
/// Exports, and texts whose lines mostly end in LF, are returned unchanged, because a lone CR in them is not a line ending.
pub fn convert_cr_to_lf(text: &str) -> Cow<'_, str> {
    if !has_lone_cr(text) || text.starts_with(FIRST_LINE) {
        return Cow::Borrowed(text);
    }
    let (mut changed, mut rest) = (String::with_capacity(text.len()), text);
    let (mut returns, mut feeds) = (0, 0);
    loop {
        let bytes = if rest.starts_with("--") {
            rest.find(['\r', '\n']).unwrap_or(rest.len())
        } else if let Some((_, bytes)) = first_token(rest.as_bytes()) {
            bytes
        } else if returns > feeds {
            return Cow::Owned(changed);
        } else {
            return Cow::Borrowed(text);
        };
        let (token, after) = rest.split_at(bytes);
        let is_line_end = token == "\r" && !after.starts_with('\n');
        returns += usize::from(is_line_end);
        feeds += usize::from(token == "\n");
        changed += if is_line_end { "\n" } else { token };
        rest = after;
    }
}

/// Returns a warning if SQL follows a lone CR in a `--` comment. It looks like a new line, but SQLite ignores it.
pub fn line_end_warning(text: &str) -> Option<&'static str> {
    let mut rest = Some(text).filter(|it| has_lone_cr(it))?;
    while let Some((_, bytes)) = first_token(rest.as_bytes()) {
        let (token, after) = rest.split_at(bytes);
        if token.starts_with("--") && token.split_once('\r').is_some_and(|it| it.1.contains(';')) {
            return Some(
                "warning: the SQL after a carriage return in a `--` comment does not run, because other lines end in a \
                 line feed. If it should, save the file with one kind of line end",
            );
        }
        rest = after;
    }
    None
}

/// Whether the text has a CR that no LF follows.
pub fn has_lone_cr(text: &str) -> bool {
    let mut after_each = text.split('\r').skip(1);
    after_each.any(|after| !after.starts_with('\n'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cr_ends_a_comment_only_if_most_lines_end_so() {
        let mixed = "-- header\n-- note\rA;\rB;\r";
        assert_eq!(convert_cr_to_lf(mixed), mixed.replace('\r', "\n"));
        let export = format!("{FIRST_LINE}SELECT 1 -- was\r+1\r+2\r+3\n;");
        for text in ["A;\r\n-- old:\rB;\r\n", "-- old:\rB;\n", &export] {
            assert_eq!(convert_cr_to_lf(text), text);
            assert_eq!(line_end_warning(text).is_some(), text.contains("B;"));
        }
    }
}
