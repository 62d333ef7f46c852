//! Reads a file of named statements, and writes the view that stores them in a database.
//!
//! ```sql
//! -- name: addNote(id text, list text)
//! -- require: not_a_member
//! SELECT 1 FROM members WHERE list = :list AND user = $sub;
//! INSERT INTO notes (id, list, author) VALUES (:id, :list, $sub);
//! ```
//!
//! Nodes read the stored definitions with this parser too, so the rules also hold for a view that was written by hand.
//!
//! Directives ("marks") such as `-- require:` are SQL comments, so a typo would silently drop a check. Near misses are errors.

use std::fmt::Write as _;

use tidemark_protocol::dump::quote_text;
use tidemark_protocol::sql::{TokenKind, first_token, only_reads};

use crate::definition::{Definition, Source, Step};
use crate::values::{TypedName, ValueType};

/// The view that stores the named statements. It is a view so that changing it needs the `schema` permission.
pub const VIEW: &str = "tidemark_statements";

const NAME_BYTES_MAX: usize = 64;
const VERBS: [&str; 6] = ["SELECT", "VALUES", "WITH", "INSERT", "UPDATE", "DELETE"];

/// A mistake in a file of statements.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct StatementsError {
    /// The first line is 1.
    pub line: usize,
    pub reason: String,
}

#[derive(Default)]
struct Parser<'t> {
    line: usize,
    /// Whether the file has the line `-- shared: all`.
    shares_all: bool,
    done: Vec<Definition>,
    open: Option<OpenDefinition>,
    /// The tokens of the statement that is being read, with its spaces.
    tokens: Vec<(TokenKind, &'t str)>,
    /// The line number of the first of `tokens`.
    first_line: usize,
}

/// The definition that is being read.
struct OpenDefinition {
    definition: Definition,
    /// The byte range of the definition's text so far is `start..end`.
    start: usize,
    end: usize,
    is_shared: bool,
    /// The error name of a `-- require:` that applies to the next statement.
    require: Option<String>,
}

/// Reads all definitions of a file.
pub fn parse_statements(text: &str) -> Result<Vec<Definition>, StatementsError> {
    // A lone CR does not end a comment in SQLite, so the next statement would become part of the comment.
    let text = &text.replace("\r\n", "\n").replace('\r', "\n");
    let mut parser = Parser {
        line: 1,
        ..Parser::default()
    };
    let mut at = 0;
    while let Some((kind, bytes)) = first_token(&text.as_bytes()[at..]) {
        parser.take(text, kind, at, at + bytes)?;
        parser.line += text.as_bytes()[at..at + bytes]
            .iter()
            .filter(|it| **it == b'\n')
            .count();
        at += bytes;
    }
    parser.end_definition(text)?;
    Ok(parser.done)
}

/// Returns the SQL that replaces a database's named statements with `definitions`.
pub fn view_sql(definitions: &[Definition]) -> String {
    let mut sql = format!("DROP VIEW IF EXISTS {VIEW};\n");
    for (index, it) in definitions.iter().enumerate() {
        if index == 0 {
            let _ = writeln!(sql, "CREATE VIEW {VIEW}(name, source) AS VALUES");
        }
        let end = if index + 1 == definitions.len() {
            ';'
        } else {
            ','
        };
        let _ = writeln!(
            sql,
            "({},\n{}){end}",
            quote_text(&it.name),
            quote_text(&it.source)
        );
    }
    sql
}

/// Whether a text can name a statement, an argument, a claim or the word of a `require`.
pub fn is_name(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX
        && text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || it == b'_')
}

pub(crate) fn check_name(text: &str) -> Result<(), String> {
    is_name(text).then_some(()).ok_or_else(|| {
        format!(
            "'{text}' is no name: use a letter, and then up to {} letters, digits and underscores",
            NAME_BYTES_MAX - 1
        )
    })
}

fn parse_error(line: usize, reason: impl Into<String>) -> StatementsError {
    StatementsError {
        line,
        reason: reason.into(),
    }
}

impl<'t> Parser<'t> {
    fn take(
        &mut self,
        text: &'t str,
        kind: TokenKind,
        start: usize,
        end: usize,
    ) -> Result<(), StatementsError> {
        let line = self.line;
        let token = text
            .get(start..end)
            .filter(|it| kind != TokenKind::Unclosed && !it.contains('\0'));
        let token = token.ok_or_else(|| {
            parse_error(line, "a quote does not close, or the text has a zero byte")
        })?;
        if kind == TokenKind::Blank {
            if let Some((key, value)) = parse_mark(token, &text[..start], self.tokens.is_empty())
                .map_err(|it| parse_error(line, it))?
            {
                if key == "name" {
                    self.end_definition(text)?;
                }
                return self
                    .take_mark(&key, value, start)
                    .map_err(|it| parse_error(line, it));
            }
            if !self.tokens.is_empty() {
                self.tokens.push((
                    kind,
                    if token.starts_with(['-', '/']) {
                        " "
                    } else {
                        token
                    },
                ));
            }
            return Ok(());
        }
        let open = self.open.as_mut();
        let open = open.ok_or_else(|| {
            parse_error(
                line,
                "this SQL has no name: put a line such as `-- name: notes(list text)` above it",
            )
        })?;
        open.end = end;
        if token == ";" {
            return self.end_statement();
        }
        if self.tokens.is_empty() {
            self.first_line = line;
        }
        self.tokens.push((kind, token));
        Ok(())
    }

    fn take_mark(&mut self, key: &str, value: &str, start: usize) -> Result<(), String> {
        if key == "name" {
            return self.begin_definition(value, start);
        }
        let Some(open) = &mut self.open else {
            if (key, value) != ("shared", "all") {
                return Err(format!(
                    "`-- {key}` belongs below a line `-- name:`. Only `-- shared: all` may stand above the first"
                ));
            }
            self.shares_all = true;
            return Ok(());
        };
        if !self.tokens.is_empty() {
            return Err(format!(
                "`-- {key}` stands inside a statement: end that with a semicolon"
            ));
        }
        let definition = &mut open.definition;
        match key {
            "require" if open.require.is_some() => {
                return Err("a statement takes only one `-- require:`".to_owned());
            }
            "require" => open.require = Some(check_name(value).map(|()| value.to_owned())?),
            _ if !definition.steps.is_empty() => {
                return Err(format!(
                    "`-- {key}` belongs between a line `-- name:` and its SQL"
                ));
            }
            "shared" if value.is_empty() => open.is_shared = true,
            "shared" => {
                return Err(
                    "write `-- shared` alone. `-- shared: all` belongs at the top of the file"
                        .to_owned(),
                );
            }
            "every" => {
                let every = humantime::parse_duration(value);
                definition.every =
                    Some(every.map_err(|_| format!("'{value}' is not a time such as 5s"))?);
            }
            _ => {
                let columns = TypedName::parse_list(value)?;
                if let Some(column) = columns
                    .iter()
                    .find(|it| matches!(it.kind, ValueType::Boolean | ValueType::Json))
                {
                    return Err(format!(
                        "`{column}`: SQLite returns only text, integer, real and blob"
                    ));
                }
                definition.returns.extend(columns);
            }
        }
        Ok(())
    }

    fn begin_definition(&mut self, signature: &str, start: usize) -> Result<(), String> {
        let (name, arguments) = match signature.split_once('(') {
            Some((name, rest)) => (
                name.trim(),
                rest.strip_suffix(')')
                    .ok_or("the line must end with the `)` of the arguments")?,
            ),
            None => (signature, ""),
        };
        check_name(name)?;
        if let Some(first) = self.done.iter().find(|it| it.name == name) {
            return Err(format!(
                "'{name}' is defined on line {} already",
                first.line
            ));
        }
        self.open = Some(OpenDefinition {
            definition: Definition {
                name: name.to_owned(),
                line: self.line,
                arguments: TypedName::parse_list(arguments)?,
                ..Definition::default()
            },
            start,
            end: start,
            is_shared: false,
            require: None,
        });
        Ok(())
    }

    fn end_statement(&mut self) -> Result<(), StatementsError> {
        let tokens = std::mem::take(&mut self.tokens);
        let Some(open) = self.open.as_mut().filter(|_| !tokens.is_empty()) else {
            return Ok(());
        };
        let line = self.first_line;
        let (sql, sources) = number_parameters(&tokens, &open.definition.arguments)
            .map_err(|it| parse_error(line, it))?;
        let (only_reads, require) = (only_reads(&sql), open.require.take());
        open.definition.steps.push(Step {
            sql,
            line,
            only_reads,
            require,
            sources,
        });
        Ok(())
    }

    fn end_definition(&mut self, text: &str) -> Result<(), StatementsError> {
        self.end_statement()?;
        let Some(OpenDefinition {
            mut definition,
            start,
            end,
            is_shared,
            require,
        }) = self.open.take()
        else {
            return Ok(());
        };
        let (name, line) = (&definition.name, definition.line);
        let Some((_, earlier)) = definition.steps.split_last().filter(|_| require.is_none()) else {
            return Err(parse_error(
                line,
                format!("'{name}' must end with a statement"),
            ));
        };
        if let Some(step) = earlier
            .iter()
            .find(|it| it.only_reads && it.require.is_none())
        {
            return Err(parse_error(
                step.line,
                "the rows of this SELECT would be dropped: put `-- require: some_word` above it",
            ));
        }
        if definition.claims().next().is_none() && !is_shared && !self.shares_all {
            let reason = format!(
                "'{name}' uses no claim such as $sub, so it is the same for every user. If you mean that, put `-- shared` below its name"
            );
            return Err(parse_error(line, reason));
        }
        if definition.every.is_some() && !definition.is_read() {
            return Err(parse_error(
                line,
                format!("'{name}' is not a single SELECT, so `-- every:` does not apply"),
            ));
        }
        definition.source = text[start..end].to_owned();
        if self.shares_all && !is_shared {
            definition.source = definition.source.replacen('\n', "\n-- shared\n", 1);
        }
        self.done.push(definition);
        Ok(())
    }
}

/// Parses a mark, which is a comment such as `-- name: x`, into key and value. `before` is the text before the comment.
fn parse_mark<'t>(
    blank: &'t str,
    before: &str,
    is_between_statements: bool,
) -> Result<Option<(String, &'t str)>, String> {
    let Some(comment) = blank
        .strip_prefix("--")
        .or_else(|| blank.strip_prefix("/*"))
    else {
        return Ok(None);
    };
    let comment = comment
        .trim_start_matches('-')
        .trim_end_matches("*/")
        .trim();
    let (key, value) = comment.split_once(':').unwrap_or((comment, ""));
    let key = key.trim().to_ascii_lowercase();
    // A mark must be on its own line. A comment after SQL only describes that SQL.
    let before = before.trim_end_matches([' ', '\t', '\u{feff}']);
    let is_own_line = blank.starts_with("--") && (before.is_empty() || before.ends_with('\n'));
    let is_mark = key == "shared"
        || (comment.contains(':') && ["name", "require", "every", "returns"].contains(&&*key));
    if is_mark && is_own_line {
        return Ok(Some((key, value.trim())));
    }
    match resembled_mark(comment) {
        Some(mark) if is_between_statements || key == "require" => Err(format!(
            "write this as `-- {mark}`, on a line of its own above its statement, or reword the comment"
        )),
        Some(_) | None => Ok(None),
    }
}

/// If a comment looks like a misspelt `require:` or `name:`, returns the correct form. Ignoring either would drop a guard.
fn resembled_mark(comment: &str) -> Option<&'static str> {
    let comment = comment.split("--").next().unwrap_or_default();
    let comment = comment
        .trim_start_matches(['-', '@', '#', '*', ' '])
        .trim_end();
    // Keep a comma in the first word: it indicates prose, not a mark.
    let end = comment.find(|it: char| !it.is_alphanumeric() && it != ',');
    let (first, rest) = comment.split_at(end.unwrap_or(comment.len()));
    let (first, has_colon) = (
        first.to_ascii_lowercase(),
        rest.trim_start().starts_with(':'),
    );
    let rest = rest.trim_start_matches(|it: char| !it.is_alphanumeric());
    let resembles = |word: &str| {
        let is_inflected = first.strip_prefix(word).is_some_and(|end| !end.is_empty());
        first.len() <= word.len() + 1
            && first.starts_with(&word[..1])
            && strsim::osa_distance(&first, word) <= 1
            && (!is_inflected || has_colon || rest.contains(['_', '(']))
    };
    let signature = rest.split_once('(').filter(|it| it.1.ends_with(')'));
    // Catch forms like "requirement: not_a_member". A single word with `_` or `-` is an error name, not prose.
    let is_longer_form = (first.starts_with("requir")
        || strsim::osa_distance(&first, "requirement") <= 1)
        && !rest.contains(' ')
        && (rest.contains('_') || has_colon && rest.contains('-'));
    if is_longer_form || resembles("require") && (has_colon || rest.split_whitespace().count() <= 2)
    {
        Some("require: some_word")
    } else if resembles("name") && is_name(signature.map_or(rest, |it| it.0.trim_end())) {
        Some("name: some_name")
    } else {
        None
    }
}

/// Returns a statement's SQL with numbered parameters, and where the value of each comes from.
fn number_parameters(
    tokens: &[(TokenKind, &str)],
    arguments: &[TypedName],
) -> Result<(String, Vec<Source>), String> {
    let words = Vec::from_iter(
        tokens
            .iter()
            .filter(|it| it.0 != TokenKind::Blank)
            .map(|it| it.1),
    );
    if words
        .windows(2)
        .any(|pair| pair[0].eq_ignore_ascii_case("REPLACE") && pair[1] != "(")
    {
        return Err("REPLACE deletes whichever row is in the way, also another user's: use ON CONFLICT … DO UPDATE … WHERE".to_owned());
    }
    if !VERBS.iter().any(|verb| verb.eq_ignore_ascii_case(words[0])) {
        return Err(format!(
            "users may only select, insert, update and delete, and this begins with {}",
            words[0]
        ));
    }
    let (mut sql, mut sources) = (String::new(), Vec::new());
    for &(kind, text) in tokens {
        if kind != TokenKind::Parameter {
            sql.push_str(text);
            continue;
        }
        let source = match text.split_at(1) {
            (":", name) => {
                let place = arguments.iter().position(|it| it.name == name);
                Source::Argument(place.ok_or_else(|| {
                    format!("{text} is not among the arguments behind the statement's name")
                })?)
            }
            ("$", name) if is_name(name) => Source::Claim(name.to_owned()),
            _ => {
                return Err(format!(
                    "{text} is neither an argument such as :list nor a claim such as $sub"
                ));
            }
        };
        if !sources.contains(&source) {
            sources.push(source.clone());
        }
        let number = sources.iter().take_while(|it| **it != source).count() + 1;
        let _ = write!(sql, "?{number}");
    }
    Ok((sql.trim_end().to_owned(), sources))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn each_source_reads_as_the_same_definition() {
        let file = "\u{feff}-- shared: all\r\n-- The lists.\r\n-- name: all\r\nSELECT ':x; -- name: y' -- name: a column\r\n\r\n\
            -- NAME: add(id text, due integer?)\r\n--require:not_yours\r\nSELECT :due, $sub, :due; /* why */\r\n\
            INSERT INTO t VALUES (replace(:id, 'a', 'b'));\r\n-- A comment on the next one.\r\n";
        let definitions = parse_statements(file).unwrap();
        let steps = definitions.iter().flat_map(|it| &it.steps);
        let steps = Vec::from_iter(steps.map(|it| (it.line, it.require.as_deref(), &*it.sql)));
        assert_eq!(
            steps,
            [
                (4, None, "SELECT ':x; -- name: y'"),
                (8, Some("not_yours"), "SELECT ?1, ?2, ?1"),
                (9, None, "INSERT INTO t VALUES (replace(?1, 'a', 'b'))")
            ]
        );
        for definition in &definitions {
            let again = Definition::of_source(&definition.name, &definition.source).unwrap();
            assert_eq!(
                (&again.source, &again.arguments),
                (&definition.source, &definition.arguments)
            );
        }
    }

    #[test]
    fn ordinary_comments_are_no_marks() {
        for comment in [
            "same owner",
            "Game: chess",
            "named parameters",
            "name, title",
            "requires login",
            "requirements: none",
            "requires sign-in",
            "TODO: index",
        ] {
            let text = format!("-- name: a\n-- {comment}\nSELECT $sub; -- {comment}");
            assert_eq!(
                parse_statements(&text).map(|it| it.len()),
                Ok(1),
                "{comment}"
            );
        }
    }

    #[test]
    fn what_could_open_other_users_rows_is_refused_with_its_line() {
        for (body, line, reason) in [
            ("SELECT * FROM t", 1, "uses no claim"),
            ("SELECT '$sub' -- $sub", 1, "uses no claim"),
            (
                "SELECT $sub;\n-- shared\n-- name: b\nSELECT 1",
                3,
                "between a line",
            ),
            (
                "INSERT OR REPLACE INTO t VALUES ($sub)",
                2,
                "REPLACE deletes",
            ),
            (
                "WITH a AS (SELECT $sub) replace INTO t SELECT * FROM a",
                2,
                "REPLACE deletes",
            ),
            ("SELECT $sub;\nDELETE FROM t", 2, "would be dropped"),
            (
                "-- requires: x\nDELETE FROM t WHERE u = $sub",
                2,
                "write this as",
            ),
            (
                "-- reqirement: not-yours;\nDELETE FROM t WHERE u = $sub",
                2,
                "write this as",
            ),
            (
                "-- require x\nDELETE FROM t WHERE u = $sub",
                2,
                "write this as",
            ),
            (
                "/* require: x */ DELETE FROM t WHERE u = $sub",
                2,
                "write this as",
            ),
            (
                "DELETE FROM t\n-- require: x\nWHERE u = $sub",
                3,
                "inside a statement",
            ),
            (
                "DELETE FROM t WHERE u = $sub; -- require: x",
                2,
                "on a line of its own",
            ),
            (
                "DELETE FROM t WHERE u = $sub;\n-- require: x",
                1,
                "must end with",
            ),
            (
                "-- @require(x)\nDELETE FROM t WHERE u = $sub",
                2,
                "write this as",
            ),
            (
                "DELETE FROM t WHERE u = $sub;\n-- name = purge\nDELETE FROM t",
                3,
                "write this as",
            ),
            (
                "-- requrie: x\nDELETE FROM t WHERE u = $sub",
                2,
                "write this as",
            ),
            (
                "DELETE FROM t WHERE u = $sub;\n-- name purge\nDELETE FROM t",
                3,
                "write this as",
            ),
            (
                "DELETE FROM t WHERE u = $sub;\n-- nmae: purge(a text)\nDELETE FROM t",
                3,
                "write this as",
            ),
            ("PRAGMA foreign_keys = $sub", 2, "begins with PRAGMA"),
            ("SELECT $sub, :b", 2, "not among the arguments"),
            ("SELECT $sub, ?", 2, "neither an argument"),
            ("SELECT $sub, 'open", 2, "does not close"),
            (
                "SELECT $sub;\n-- name: a\nSELECT $sub",
                3,
                "on line 1 already",
            ),
        ] {
            let error = parse_statements(&format!("-- name: a(a text)\n{body}")).unwrap_err();
            assert!(
                error.line == line && error.reason.contains(reason),
                "{body}: {error}"
            );
        }
        let error = parse_statements("-- shared\n-- name: a\nSELECT 1").unwrap_err();
        assert!(error.reason.contains("shared: all"), "{error}");
    }
}
