//! Refuses a file of SQL that was cut off, or may have been where that does harm.

use super::{FIRST_LINE, LAST_LINE, SECOND_LINE};
use crate::sql::{Verb, comment_closer, first_token, head, tokens};

/// How many characters of a comment an error shows.
const SHOWN_CHARS_MAX: usize = 40;

/// The SQL may be cut off, and so must not run.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages describe the variants.
pub enum Incomplete {
    #[error(transparent)]
    Export(#[from] CutOff),
    #[error(
        "the last statement has no semicolon, so it may be cut off, and did not run. If it is whole, end it with one"
    )]
    Statement,
    #[error("the SQL ends inside a comment, so it may be cut off. If it is whole, end it with */")]
    Comment,
    #[error(
        "the comment `{0}` has a carriage return, after which SQLite would skip the SQL: save the file with LF or CRLF line ends"
    )]
    LineEnd(String),
}

/// An export lacks its last line.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the export is cut off: line {line} announces a last line, which is missing. Copy or export it again, or remove line \
     {line} to import only this part"
)]
pub struct CutOff {
    line: u64,
}

/// Detects a truncated export, line by line: it requires a [`LAST_LINE`] for each [`SECOND_LINE`]. Other lines may be anywhere.
///
/// Values cannot be mistaken for these lines, because an export writes them without line breaks.
#[derive(Clone, Debug, Default)]
pub struct TruncationCheck {
    lines: u64,
    follows_first_line: bool,
    /// The error to report if the file ends now. Set from an export's second line until its last.
    open: Option<CutOff>,
}

impl TruncationCheck {
    /// Checks a whole text.
    pub fn text(text: &str) -> Result<(), CutOff> {
        let mut check = Self::default();
        let end = if text.contains('\n') { '\n' } else { '\r' };
        for line in text.split(end) {
            check.line(line.as_bytes())?;
        }
        check.end()
    }

    /// Checks the next line. Fails if another export begins before the last one has ended.
    pub fn line(&mut self, line: &[u8]) -> Result<(), CutOff> {
        self.lines += 1;
        let line = line
            .strip_prefix(b"\xef\xbb\xbf")
            .unwrap_or(line)
            .trim_ascii();
        let is_first = line == FIRST_LINE.trim_end().as_bytes();
        let follows_first_line = std::mem::replace(&mut self.follows_first_line, is_first);
        // Detect a truncated second line. A bare `/*` does not count, as it may start a user's own comment.
        let is_part_of_second = follows_first_line
            && line.len() > "/*".len()
            && SECOND_LINE.as_bytes().starts_with(line);
        if is_part_of_second || line.starts_with(comment_of(SECOND_LINE)) {
            self.end()?;
            self.open = Some(CutOff { line: self.lines });
        } else if line.starts_with(comment_of(LAST_LINE)) {
            self.open = None;
        }
        Ok(())
    }

    /// Fails if an export has begun and its last line is still missing.
    pub fn end(&self) -> Result<(), CutOff> {
        self.open.map_or(Ok(()), Err)
    }
}

/// Returns a line's first comment, which is the same in all releases.
fn comment_of(line: &str) -> &[u8] {
    line.split_inclusive("*/").next().unwrap_or(line).as_bytes()
}

/// Checks a whole file of SQL before any of it runs.
pub fn check_file(sql: &str) -> Result<(), Incomplete> {
    TruncationCheck::text(sql)?;
    check_comments(sql)?;
    let (mut unfinished, mut end) = (None, 0);
    for token in tokens(sql) {
        unfinished = unfinished.or(Some(token)).filter(|_| !token.ends_statement);
        end = token.end();
    }
    if comment_closer(&sql[end..]) == Some("*/") {
        return Err(Incomplete::Comment);
    }
    match unfinished {
        Some(first) if !is_harmless(&sql[first.start..]) => Err(Incomplete::Statement),
        Some(_) | None => Ok(()),
    }
}

/// Whether a statement may run although its end may be missing: it reads, or only adds what it
/// spells out.
fn is_harmless(statement: &str) -> bool {
    let head = head(statement);
    let outer = || tokens(head.rest).filter(|token| token.depth == 0);
    let has = |words: &[&str]| outer().any(|token| token.is_any(words));
    let last = outer().last().filter(|last| last.end() == head.rest.len());
    let may_lack_digits = last.is_some_and(|it| it.text.starts_with(|c: char| c.is_ascii_digit()));
    let is_trigger = || outer().any(|token| token.is(";"));
    match head.verb {
        _ if head.is_explained => true,
        Verb::Update | Verb::Delete | Verb::Drop => false,
        Verb::Insert => !has(&["SELECT", "UPDATE"]),
        Verb::Create => is_trigger() || !has(&["SELECT", "WHERE"]),
        Verb::Alter => has(&["ADD"]) && !may_lack_digits,
        Verb::Pragma => !may_lack_digits,
        Verb::Select
        | Verb::Analyze
        | Verb::Reindex
        | Verb::Vacuum
        | Verb::Begin
        | Verb::Commit
        | Verb::Rollback
        | Verb::Savepoint
        | Verb::Release
        | Verb::RollbackTo
        | Verb::Other => true,
    }
}

/// Fails if text follows a lone CR in a `--` comment. An editor shows it as the next line, but
/// SQLite ends a comment only at LF. A whole CREATE may have one, since dumps repeat its text.
pub fn check_comments(sql: &str) -> Result<(), Incomplete> {
    if !sql.split('\r').skip(1).any(|it| !it.starts_with('\n')) {
        return Ok(());
    }
    let (mut rest, mut hiding) = (sql, None);
    let mut all = tokens(sql);
    let (mut next, mut is_create) = (all.next(), None);
    while let Some((_, bytes)) = first_token(rest.as_bytes()) {
        if let Some(token) = next.filter(|it| it.start == sql.len() - rest.len()) {
            is_create.get_or_insert(token.is("CREATE"));
            if token.ends_statement {
                (is_create, hiding) = (None, None);
            }
            next = all.next();
        } else if rest.starts_with("--") {
            hiding = hiding.or(rest[..bytes].trim_end().split_once('\r'));
            if hiding.is_some() && is_create != Some(true) {
                break;
            }
        }
        rest = &rest[bytes..];
    }
    hiding.map_or(Ok(()), |(comment, _)| {
        let shown = comment.chars().take(SHOWN_CHARS_MAX);
        Err(Incomplete::LineEnd(shown.collect()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dump::TRANSACTION_BEGIN;

    const BODY: &str = "CREATE TABLE t(a);\nINSERT INTO \"t\" (\"a\") VALUES('x');\n";

    fn export() -> String {
        [FIRST_LINE, SECOND_LINE, BODY, LAST_LINE].concat()
    }

    fn is_whole(text: &str) -> bool {
        TruncationCheck::text(text).is_ok()
    }

    #[test]
    fn no_part_of_an_export_passes() {
        let export = export();
        let first = FIRST_LINE.len() + "/* ".len();
        for end in first + 1..export.len() - FIRST_LINE.len() - 1 {
            let part = &export[..end];
            assert!(!is_whole(part), "{part}");
            assert!(!is_whole(&format!("{TRANSACTION_BEGIN}{part}")), "{part}");
            assert!(!is_whole(&format!("{part}\n{export}")), "{part}");
        }
    }

    #[test]
    fn older_and_edited_exports_pass() {
        let export = export();
        let without = |word: &str| {
            let lines = export.split_inclusive('\n');
            lines.filter(|line| !line.contains(word)).collect()
        };
        for text in [
            export.clone(),
            [FIRST_LINE, BODY].concat(),
            [FIRST_LINE, "/*\nmine\n*/\n", BODY].concat(),
            export.repeat(2),
            export.replace('\n', "\r\n"),
            export.replace("'x'", &format!("'{}'", "x".repeat(1000))),
            export.replace(FIRST_LINE, "\n"),
            format!("\u{feff}DROP TABLE t;\n{export}DELETE FROM t;"),
            without("PRAGMA"),
            without("CREATE"),
            without("/*"),
        ] {
            assert_eq!(check_file(&text), Ok(()), "{text}");
        }
    }

    #[test]
    fn only_a_harmless_last_statement_needs_no_semicolon() {
        for sql in [
            "SELECT 1;\nDELETE FROM t",
            "DELETE FROM t\n",
            "UPDATE t SET a = ';'\n-- all;\n",
            "WITH old AS (SELECT 1) DELETE FROM t",
            "DROP TABLE orders",
            "ALTER TABLE t DROP COLUMN a",
            "ALTER TABLE t RENAME TO u",
            "ALTER TABLE t ADD a DEFAULT 10",
            "PRAGMA user_version = 1",
            "INSERT INTO t SELECT * FROM u",
            "INSERT INTO t VALUES(1) ON CONFLICT DO UPDATE SET a = abs(b)",
            "CREATE TABLE u AS SELECT * FROM t",
            "CREATE VIEW v AS SELECT * FROM t",
        ] {
            assert_eq!(check_file(sql), Err(Incomplete::Statement), "{sql}");
            assert_eq!(check_file(&format!("{sql};")), Ok(()), "{sql}");
        }
        assert_eq!(check_file("SELECT 1; /* and"), Err(Incomplete::Comment));
        for sql in [
            "DELETE FROM t; -- done",
            "DELETE FROM t; SELECT 1",
            "BEGIN; DELETE FROM t; commit",
            "EXPLAIN DELETE FROM t",
            "INSERT INTO t VALUES(1), ((SELECT 2)) ON CONFLICT DO NOTHING",
            "CREATE TABLE t(a REFERENCES u ON UPDATE CASCADE)",
            "CREATE INDEX i ON t(a)",
            "CREATE TRIGGER r DELETE ON t BEGIN DELETE FROM u WHERE a; END",
            "ALTER TABLE t ADD a2",
            "PRAGMA user_version = 1\n",
            "PRAGMA foreign_keys=ON",
            "",
        ] {
            assert_eq!(check_file(sql), Ok(()), "{sql}");
        }
    }

    #[test]
    fn no_comment_hides_sql_behind_a_carriage_return() {
        for sql in [
            "-- a\rSELECT 1;\r",
            "SELECT 1;\n-- a\rSELECT 2;\nSELECT 3;\n",
            "DELETE FROM t -- a\rWHERE b\n;",
            "CREATE TABLE t(a) -- a\r;\rSELECT 1;\r",
        ] {
            let refused = Err(Incomplete::LineEnd("-- a".to_owned()));
            assert_eq!(check_file(sql), refused, "{sql:?}");
        }
        for sql in [
            "SELECT 1;\rSELECT '--\r2';\r-- end\r",
            "-- a\r\r\nSELECT 1;",
            "SELECT 1; CREATE VIEW v AS SELECT 1 -- was\r+1\n;",
        ] {
            assert_eq!(check_file(sql), Ok(()), "{sql:?}");
        }
    }
}
