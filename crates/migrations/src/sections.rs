//! Parses other tools' directives in comments, such as `-- +goose Up`, and keeps only a migration's up section.

use anyhow::{bail, ensure};
use tidemark_protocol::dump::check_comments;
use tidemark_protocol::sql::{Token, TokenKind, comment_closer, first_token, is_complete, tokens};

/// Words that mark a comment as the heading of a rollback section, if all its other words are in `FILLERS`.
const UNDO: [&str; 6] = ["down", "downgrade", "reverse", "revert", "rollback", "undo"];
const FILLERS: [&str; 21] = [
    "above",
    "begin",
    "change",
    "changes",
    "commands",
    "following",
    "migrate",
    "migration",
    "part",
    "queries",
    "run",
    "script",
    "section",
    "sql",
    "start",
    "statements",
    "step",
    "steps",
    "the",
    "this",
    "to",
];
/// With a description, as in `-- Revert: the old index`, these words may describe the migration and not its rollback.
const AMBIGUOUS: [&str; 3] = ["downgrade", "reverse", "revert"];
/// A heading with only such a description, as in `-- Down: none`, means that no down section follows.
const NO_UNDO: [&str; 7] = [
    "irreversible",
    "n/a",
    "none",
    "not needed",
    "not possible",
    "not supported",
    "nothing",
];
/// A line that begins with one of these words looks like SQL.
const VERBS: [&str; 7] = [
    "alter", "create", "delete", "drop", "insert", "replace", "update",
];

/// The directive or section heading in a comment. Tools read only comments that begin with `--`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mark {
    /// A tool's own mark, such as `+goose Up` or `migrate:up`.
    Up,
    Down,
    /// `Up`, which is a mark for node-sqlite and others, but may be an ordinary comment too.
    PlainUp,
    PlainDown,
    /// `Down:` with more words.
    DescribedDown,
    /// A heading such as `-- Rollback`. It is no tool's directive, but the SQL below it may be meant as a rollback.
    Rollback,
    /// A statement ends here, with or without a semicolon.
    End,
    /// The file needs the named feature of another tool, which is not supported.
    Needs(&'static str),
}

/// A comment, or the text between two of them.
struct Piece<'t> {
    text: &'t str,
    is_comment: bool,
    has_sql: bool,
    mark: Option<Mark>,
}

/// The part of a file that migrates up.
#[derive(Debug)]
pub struct Up {
    /// The SQL of the up section, with line numbers preserved.
    pub sql: String,
    /// Whether SQL was skipped because of a plain `-- Down`, which might have been meant as an ordinary comment.
    pub leaves_out_unmarked: bool,
}

pub fn up(text: &str) -> anyhow::Result<Up> {
    check_comments(text)?;
    let pieces = split_at_comments(text);
    let has_marks = pieces.iter().any(Piece::is_tool_directive);
    let mut sql = String::with_capacity(text.len());
    let (mut is_up, mut has_begun, mut has_sql) = (true, false, false);
    let mut leaves_out_unmarked = false;
    // `line` is the current line number. `start` is the offset in `sql` after the last mark that ended a statement.
    let (mut line, mut start) = (1, 0);
    for (index, piece) in pieces.iter().enumerate() {
        let rest = &pieces[index + 1..];
        let was_up = is_up;
        ensure!(
            !is_up || !piece.hides_sql(),
            "the comment that begins on line {line} never ends, so the SQL in it would not run: close it with `*/`"
        );
        match piece.mark {
            Some(Mark::Needs(feature)) => {
                bail!("line {line} needs {feature}: rewrite the file as plain SQL")
            }
            Some(Mark::Up) => {
                ensure!(
                    has_begun || !has_sql,
                    "there is SQL before the Up section on line {line}: move it into a section"
                );
                (is_up, has_begun) = (true, true);
            }
            Some(Mark::Down) => is_up = false,
            Some(Mark::End) | None => {}
            Some(_) if has_marks => {}
            Some(Mark::PlainUp) => {
                let is_down =
                    |it: &Piece<'_>| matches!(it.mark, Some(Mark::PlainDown | Mark::DescribedDown));
                let mut down = rest.iter().skip_while(|it| !is_down(it));
                ensure!(
                    has_begun || !has_sql || !down.any(|it| it.has_sql),
                    "there is SQL before the Up section on line {line}: move it into a section, or reword the comments \
                     if they begin no sections"
                );
                (is_up, has_begun) = (true, true);
            }
            Some(Mark::PlainDown | Mark::DescribedDown) if has_begun && has_sql => is_up = false,
            Some(Mark::DescribedDown | Mark::Rollback)
                if !may_write(&sql) || !is_complete(&format!("{sql};")) => {}
            Some(Mark::DescribedDown | Mark::Rollback)
                if is_note(piece, rest) && only_adds(text) => {}
            Some(mark @ (Mark::PlainDown | Mark::DescribedDown | Mark::Rollback)) => ensure!(
                !is_up || !is_followed_by_sql(mark, rest),
                "the SQL below line {line} seems to undo the migration: mark the parts with `-- migrate:up` and \
                 `-- migrate:down`, or reword the comment"
            ),
        }
        if was_up && (!is_up || piece.mark == Some(Mark::End)) {
            let last = &sql[start..];
            let is_open = tokens(last).last().is_some_and(|token| !token.is(";"));
            if is_open {
                sql.push(';');
            }
            start = sql.len();
        }
        let line_ends = piece.text.matches('\n').count();
        line += line_ends;
        if is_up {
            has_sql |= piece.has_sql;
            sql.push_str(piece.text);
        } else {
            leaves_out_unmarked |= piece.has_sql && !has_marks;
            sql.extend(std::iter::repeat_n('\n', line_ends));
        }
    }
    Ok(Up {
        sql,
        leaves_out_unmarked,
    })
}

/// Whether a file has the marks of a tool such as goose or dbmate.
pub(crate) fn has_directives(text: &str) -> bool {
    split_at_comments(text).iter().any(Piece::is_tool_directive)
        || dependencies(text).next().is_some()
}

/// Returns the migrations that a file of yoyo says it depends on.
pub(crate) fn dependencies(text: &str) -> impl Iterator<Item = &str> {
    let lists = text.lines().filter_map(|it| it.strip_prefix("-- depends:"));
    lists.flat_map(str::split_whitespace)
}

/// Whether the SQL has a `${name}`, which Flyway replaces even in a string.
pub(crate) fn has_placeholder(text: &str) -> bool {
    let mut sql = split_at_comments(text)
        .into_iter()
        .filter(|piece| !piece.is_comment);
    sql.any(|piece| piece.text.contains("${"))
}

/// Whether the SQL has a statement other than BEGIN and PRAGMA.
fn may_write(sql: &str) -> bool {
    first_tokens(sql).any(|token| !token.is_any(&["begin", "pragma"]))
}

/// Returns the first token of each statement.
pub(crate) fn first_tokens(sql: &str) -> impl Iterator<Item = Token<'_>> {
    let mut is_first = true;
    tokens(sql).filter(move |token| std::mem::replace(&mut is_first, token.ends_statement))
}

/// Whether a heading such as `-- Rollback:` is followed by prose, and so may only explain how to undo a step by hand.
fn is_note(heading: &Piece<'_>, rest: &[Piece<'_>]) -> bool {
    let comments = rest.iter().take_while(|it| !it.has_sql).map(|it| it.text);
    let description = heading.text.split_once(':').map(|(_, own)| own);
    description.is_some_and(|own| {
        comments
            .chain([own])
            .any(|it| it.contains(char::is_alphabetic))
    })
}

/// Whether each statement only adds something, so that none can undo another.
fn only_adds(sql: &str) -> bool {
    let tokens = Vec::from_iter(tokens(sql));
    tokens
        .split_inclusive(|token| token.ends_statement)
        .all(|statement| {
            let has = |words| statement.iter().any(|token| token.is_any(words));
            let first = &statement[0];
            first.is_any(&["create", "begin", "commit", "pragma", ";"])
                || (first.is("alter") && has(&["add"]))
                || (first.is("insert") && !has(&["replace", "update"]))
        })
}

/// Whether a rollback heading is followed by executable SQL. If commented-out SQL comes first, that is taken to be the whole rollback
/// section. The exception is `-- Down`, after which some tools treat all SQL as the rollback.
fn is_followed_by_sql(heading: Mark, rest: &[Piece<'_>]) -> bool {
    let may_end = heading != Mark::PlainDown;
    let decides = |piece: &&Piece<'_>| piece.has_sql || (may_end && has_statement(piece.text));
    rest.iter().find(decides).is_some_and(|piece| piece.has_sql)
}

/// Whether a comment has SQL that is commented out, and not only a sentence with a semicolon.
fn has_statement(comment: &str) -> bool {
    let mut lines = comment
        .lines()
        .map(|it| it.trim_matches(['-', '/', '*', ' ', '\t']));
    comment.contains(';') && lines.any(looks_like_sql)
}

fn looks_like_sql(line: &str) -> bool {
    line.trim_end().ends_with(';') || tokens(line).next().is_some_and(|it| it.is_any(&VERBS))
}

/// Like [`first_token`], but a comment that begins with `--` ends before its LF.
fn token(text: &str) -> Option<(TokenKind, usize)> {
    if text.starts_with("--") {
        return Some((TokenKind::Blank, text.find('\n').unwrap_or(text.len())));
    }
    first_token(text.as_bytes())
}

fn split_at_comments(text: &str) -> Vec<Piece<'_>> {
    let mut pieces = Vec::new();
    let (mut start, mut at, mut has_sql, mut depth) = (0, 0, false, 0);
    let mut is_in_list = false;
    let between = |text, has_sql| Piece {
        text,
        is_comment: false,
        has_sql,
        mark: None,
    };
    while let Some((kind, bytes)) = token(&text[at..]) {
        let token = &text[at..at + bytes];
        if token.starts_with("--") || token.starts_with("/*") {
            pieces.push(between(&text[start..at], std::mem::take(&mut has_sql)));
            let before = text[..at].trim_end_matches([' ', '\t', '\u{feff}']);
            let begins_line = before.is_empty() || before.ends_with('\n');
            pieces.push(Piece {
                text: token,
                is_comment: true,
                has_sql: false,
                mark: Mark::of(token, begins_line && depth == 0 && !is_in_list),
            });
            start = at + bytes;
        }
        depth += i32::from(token == "(") - i32::from(token == ")");
        if kind != TokenKind::Blank {
            has_sql = true;
            is_in_list = token == "," || token.eq_ignore_ascii_case("values");
        }
        at += bytes;
    }
    pieces.push(between(&text[start..], has_sql));
    pieces
}

impl Piece<'_> {
    fn is_tool_directive(&self) -> bool {
        matches!(self.mark, Some(Mark::Up | Mark::Down))
    }

    /// Whether this piece is an unterminated block comment that seems to contain statements.
    fn hides_sql(&self) -> bool {
        self.is_comment
            && comment_closer(self.text) == Some("*/")
            && self.text.lines().any(looks_like_sql)
    }
}

impl Mark {
    fn of(comment: &str, may_be_heading: bool) -> Option<Self> {
        let text = comment.to_lowercase();
        let text = text.trim_matches(|it: char| it.is_whitespace() || "-=#*/>".contains(it));
        let words = text.split(|it: char| !it.is_alphanumeric());
        let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
        let has_sign = text.starts_with(['+', '@', '!']);
        let first = text.split_whitespace().next().unwrap_or_default();
        let is_tools = ["+goose", "+migrate", "migrate:up", "migrate:down"].contains(&first)
            || (words.len() == 2
                && (first == "migrate:" || (first.starts_with('+') && first != "+")));
        let undoes = may_be_heading && is_undo_heading(text) && !has_statement(comment);
        let rollback = undoes.then_some(Self::Rollback);
        Some(match words[..] {
            _ if comment.starts_with("/*") => return rollback,
            ["statement", "breakpoint"] | ["goose" | "migrate", "statementend"] => Self::End,
            ["goose", "envsub", "on"] => Self::Needs("goose's substitution of variables"),
            ["liquibase", "formatted", "sql", ..] => Self::Needs("Liquibase's changesets"),
            ["atlas", "txtar" | "checkpoint" | "delimiter", ..] if text.starts_with("atlas:") => {
                Self::Needs("a directive of Atlas")
            }
            [_, "up", ..] if is_tools => Self::Up,
            [_, "down", ..] if is_tools => Self::Down,
            ["up" | "ups"] if has_sign => Self::Up,
            ["down" | "downs" | "undo"] if has_sign => Self::Down,
            ["create", "above", "drop", "below"] => Self::Down,
            _ if !may_be_heading || text.contains(';') => return rollback,
            ["up"] | ["up", "migration"] | ["migrate" | "migration" | "goose", "up"] => {
                Self::PlainUp
            }
            ["down"] | ["down", "migration"] | ["migrate" | "migration" | "goose", "down"] => {
                Self::PlainDown
            }
            ["up", ..] if is_described(text, "up") => Self::PlainUp,
            ["down", ..] if is_described(text, "down") && !means_no_undo(text) => {
                Self::DescribedDown
            }
            _ => return rollback,
        })
    }
}

/// Whether a comment is a heading such as `To roll back:` or `Undo (by hand)`, and not a sentence with such a word.
fn is_undo_heading(text: &str) -> bool {
    let text = text.replace("roll back", "rollback").replace(" - ", ":");
    let text = text.replace(" for ", ":");
    let is_filler =
        |word: &str| FILLERS.contains(&word) || word.bytes().all(|it| it.is_ascii_digit());
    let is_sign = |it: char| !it.is_alphanumeric();
    let text = match text.split_once(':') {
        Some((step, rest)) if step.split(is_sign).all(is_filler) => rest,
        Some(_) | None => &text,
    };
    let heading = text.split([':', '(']).next().unwrap_or_default();
    let has_description = text[heading.len()..].contains(char::is_alphanumeric)
        || heading.trim_end().ends_with(|it: char| it.is_ascii_digit());
    let is_undo = |word| UNDO.contains(&word) && !(has_description && AMBIGUOUS.contains(&word));
    let mut words = heading
        .split(is_sign)
        .filter(|it| !is_filler(it))
        .peekable();
    words.peek().is_some() && words.all(is_undo) && !means_no_undo(text)
}

fn means_no_undo(text: &str) -> bool {
    let description = text.split_once(':').map_or("", |(_, rest)| rest);
    let description = description.trim_matches([' ', '.']);
    NO_UNDO.contains(&description)
        || (description.starts_with("restore") && description.ends_with("backup"))
}

/// Whether a comment is a heading such as `Down: drop it`, and not a sentence that begins with that word.
fn is_described(text: &str, heading: &str) -> bool {
    let rest = text.strip_prefix(heading).unwrap_or_default().trim_start();
    let rest = rest.strip_prefix("migration").unwrap_or(rest).trim_start();
    rest.starts_with([':', '(']) || rest.starts_with("- ")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn statements(text: &str) -> String {
        let sql = up(text).unwrap().sql;
        tokens(&sql).map(|token| token.text).collect()
    }

    #[test]
    fn the_down_section_of_each_tool_is_removed() {
        for (up, down) in [
            ("-- +goose NO TRANSACTION\n-- +goose Up", "--+goose down"),
            ("-- +migrate Up notransaction", "-- +migrate Down"),
            ("-- migrate:up transaction:false", "-- migrate:down"),
            ("-----\n-- Up\n-----", "-----\n-- Down\n-----"),
            ("-- Up Migration", "-- DOWN: drops it"),
            ("-- !Ups", "-- !Downs"),
            ("", "-- //@UNDO"),
            ("", "---- create above / drop below ----"),
        ] {
            for line_end in ["\n", "\r\n"] {
                let text =
                    format!("{up}\nA; -- It's first.\nB\n{down}\nC;").replace('\n', line_end);
                assert_eq!(statements(&text), "A;B;", "{text:?}");
            }
        }
        let twice =
            "-- migrate:down\nA;\n-- migrate:up\nB;\n-- migrate:down\nC;\n-- migrate:up\nD;";
        assert_eq!(statements(twice), "B;D;");
        assert_eq!(up(twice).unwrap().sql.lines().nth(7), Some("D;"));
    }

    #[test]
    fn a_note_on_undoing_may_stand_between_statements_that_only_add() {
        for note in [
            "-- Rollback: DROP INDEX i",
            "-- Rollback:\n-- drop the column",
        ] {
            let file = |last| format!("ALTER TABLE t ADD b;\n{note}\n{last};");
            assert!(statements(&file("CREATE INDEX i ON t(b)")).ends_with("(b);"));
            up(&file("ALTER TABLE t DROP b")).unwrap_err();
        }
    }

    #[test]
    fn ordinary_comments_and_strings_are_no_marks() {
        for between in [
            "-- down the line we need it",
            "-- download counts",
            "-- down votes are negative",
            "-- Rollback plan: restore the backup",
            "-- Revert the prices",
            "-- Step 2: revert the prices",
            "-- Revert 0003",
            "-- Revert: the default was wrong",
            "-- Rollback: not needed",
            "-- Down: none",
            "-- Down: irreversible",
            "-- Rollback: restore from backup",
            "-- Rollback: DROP TABLE a;",
            "-- Up: raise the prices",
            "-- To roll back:\n/* DROP TABLE a; */",
            "/* Down\nDROP TABLE a; */",
            "-- migrate: down votes too",
            "-- + vote down",
            "-- Rollback:\n--   DROP TABLE a;",
            "/*\n-- +goose Down\n*/",
        ] {
            assert_eq!(statements(&format!("A;\n{between}\nB;")), "A;B;");
        }
        assert_eq!(statements("-- +goose Up\nA;\n-- Down\nB;"), "A;B;");
        for text in [
            "-- Down: drop it\nA;\nB;",
            "A;\nB;\n-- To roll back:\n-- DROP TABLE a",
            "A;\n-- Up\nB;\n-- Down\n",
            "A;\nB;\n/* A note; it has no end.",
            "-- Up\nA;\nB;\n-- Down\n/* note\nC;",
        ] {
            assert_eq!(statements(text), "A;B;", "{text}");
        }
        assert_eq!(statements("BEGIN;\n-- Rollback: see a\nA;"), "BEGIN;A;");
        let trigger = "A; CREATE TRIGGER t BEGIN\n-- Rollback\nB; END;";
        assert_eq!(up(trigger).unwrap().sql, trigger);
        assert_eq!(statements("A, -- down\nB;"), "A,B;");
        assert_eq!(statements("(\n-- up\nA,\n-- down\nB);"), "(A,B);");
        assert_eq!(statements("VALUES\n-- up\nA,\n-- down\nB;"), "VALUESA,B;");
        let string = "'a\r\n-- +goose Down\rb';";
        assert_eq!(statements(string), string);
    }

    #[test]
    fn a_mark_ends_a_statement_that_has_no_semicolon() {
        let text =
            "A--> statement-breakpoint\nB;--> statement-breakpoint\nC\n-- +goose StatementEnd\nD";
        assert_eq!(statements(text), "A;B;C;D");
    }

    #[test]
    fn what_cannot_be_followed_is_refused_with_its_line() {
        for second in [
            "-- Down",
            "-- Rollback",
            "/* Down */",
            "-- DOWN MIGRATION (rollback)",
            "-- Down: drop it again",
            "-- To roll back:",
            "-- downgrade",
            "-- Revert changes",
            "-- To revert, run:",
            "-- Rollback script for 0001",
            "-- Down migration for 0001_a",
            "-- Step 2: Rollback",
            "-- 2. Down",
            "-- BEGIN DOWN",
            "-- Down\n-- DROP INDEX i;",
            "-- Down\n-- DROP INDEX i;\n\n-- Remove the rows",
            "-- Undo: by hand; it loses rows\n/* Be careful; ask first. */",
            "-- up\nC;\n-- down",
            "/* note",
            "-- +goose Up",
            "-- +goose ENVSUB ON",
            "--liquibase formatted sql",
            "-- atlas:txtar",
        ] {
            let error = up(&format!("A;\n{second}\nB;")).unwrap_err();
            assert!(error.to_string().contains("line 2"), "{error}");
        }
    }

    #[test]
    fn a_carriage_return_in_a_comment_is_refused() {
        for text in ["A;\n-- old:\rDELETE FROM t;", "-- note\r-- +goose Down\nB;"] {
            assert!(
                up(text)
                    .unwrap_err()
                    .to_string()
                    .contains("carriage return")
            );
        }
    }

    #[test]
    fn no_text_lets_the_down_section_through() {
        let pieces = [
            "A", ";", "--", "\r", "\n", " ", "é", "'b'", "/**/", "Up", "-",
        ];
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..3000 {
            let mut some = || String::from_iter((0..5).map(|_| random.choice(pieces).unwrap()));
            let text = format!("{}\n-- +goose Down\n{}\nDROP", some(), some());
            match up(&text) {
                Ok(Up { sql, .. }) => assert!(!sql.contains("DROP"), "{text:?}"),
                Err(error) => assert!(error.to_string().contains("carriage return"), "{text:?}"),
            }
        }
    }
}
