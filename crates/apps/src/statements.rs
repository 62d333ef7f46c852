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
//! A stored source begins with [`VERSION_2`] if it needs the second version of the language. Older nodes would ignore its marks as
//! comments, and that line makes them refuse it instead. A source without the line keeps the meaning that it had for them.

mod marks;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt::Write as _;

use tidemark_protocol::dump::quote_text;
use tidemark_protocol::sql::{TokenKind, first_token, only_reads};

pub use self::marks::near_marks;
use self::marks::{OF_VERSION_2, parse_mark};
use self::rules::Rules;
use crate::conflict::Conflict;
use crate::definition::{Definition, Source, Step};
use crate::values::{TypedName, ValueType};

/// The view that stores the named statements. It is a view so that changing it needs the `schema` permission.
pub const VIEW: &str = "tidemark_statements";

const VERSION_2: &str = "VERSION 2;";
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
    is_version_2: bool,
    rules: Rules,
    done: Vec<Definition>,
    open: Option<OpenDefinition>,
    /// The tokens of the statement that is being read, with its spaces.
    tokens: Vec<(TokenKind, &'t str)>,
    /// The line number of the first of `tokens`.
    first_line: usize,
}

/// The definition or the rule that is being read.
#[derive(Default)]
struct OpenDefinition {
    definition: Definition,
    /// The byte range of the definition's text so far is `start..end`.
    start: usize,
    end: usize,
    is_shared: bool,
    is_rule: bool,
    needs_version_2: bool,
    /// Whether it has a statement of its own yet.
    has_sql: bool,
    /// Whether its last step so far belongs to a rule.
    ends_with_rule: bool,
    /// The indexes of the rules that it needs.
    rules: BTreeSet<usize>,
    /// The names from earlier lines `-- let:`, each with its index among the kept values.
    kept: Vec<(String, usize)>,
    /// The error name of a `-- require:` that applies to the next statement.
    require: Option<String>,
    /// The names of a `-- let:` that applies to the next statement.
    lets: Vec<TypedName>,
}

/// Reads all definitions of a file.
pub fn parse_statements(text: &str) -> Result<Vec<Definition>, StatementsError> {
    let (definitions, rules) = parse(text, true)?;
    check_words(&definitions, &rules)?;
    Ok(definitions)
}

/// Reads a source that the view [`VIEW`] has.
pub fn parse_stored(source: &str) -> Result<Vec<Definition>, StatementsError> {
    let rest = source.strip_prefix(VERSION_2);
    Ok(parse(rest.unwrap_or(source), rest.is_some())?.0)
}

fn parse(text: &str, is_version_2: bool) -> Result<(Vec<Definition>, Rules), StatementsError> {
    // A lone CR does not end a comment in SQLite, so the next statement would become part of the comment.
    let text = &text.replace("\r\n", "\n").replace('\r', "\n");
    let mut parser = Parser {
        line: 1,
        is_version_2,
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
    Ok((parser.done, parser.rules))
}

/// Refuses a word that is the name of a rule, or nearly. Its author has probably forgotten the parentheses, which drops the check.
fn check_words(definitions: &[Definition], rules: &Rules) -> Result<(), StatementsError> {
    for step in definitions.iter().flat_map(|it| &it.steps) {
        if let Some(word) = &step.require
            && let Some(rule) = rules.resembled_by(word)
        {
            let is = if word == rule { "is" } else { "looks like" };
            let reason = format!(
                "'{word}' {is} a rule: write `-- require: {rule}(…)` to run it, or choose another word"
            );
            return Err(parse_error(step.line, reason));
        }
    }
    Ok(())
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
            if let Some((key, value)) = parse_mark(
                token,
                &text[..start],
                self.tokens.is_empty(),
                self.is_version_2,
            )
            .map_err(|it| parse_error(line, it))?
            {
                if key == "name" || key == "rule" {
                    self.end_definition(text)?;
                    return self
                        .begin_definition(value, start, key == "rule")
                        .map_err(|it| parse_error(line, it));
                }
                return self
                    .take_mark(&key, value, end)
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

    fn take_mark(&mut self, key: &str, value: &str, end: usize) -> Result<(), String> {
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
        open.needs_version_2 |= OF_VERSION_2.contains(&key);
        let definition = &mut open.definition;
        match key {
            "require" if value.contains('(') => {
                self.rules.require(value, open)?;
                (open.end, open.ends_with_rule, open.needs_version_2) = (end, true, true);
            }
            "let" => open.take_let(value)?,
            "require" if open.require.is_some() => {
                return Err("a statement takes only one `-- require:`".to_owned());
            }
            "require" => open.require = Some(check_name(value).map(|()| value.to_owned())?),
            _ if open.is_rule => return Err(format!("`-- {key}` does not apply to a rule")),
            "conflict" => {
                definition
                    .conflicts
                    .push(Conflict::parse(value, self.line)?);
                open.end = end;
            }
            _ if open.has_sql => {
                return Err(format!(
                    "`-- {key}` belongs between a line `-- name:` and its SQL"
                ));
            }
            "public" => (definition.is_public, open.is_shared) = (true, true),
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
                if let Some(column) = columns.iter().find(|it| {
                    it.is_list || matches!(it.kind, ValueType::Boolean | ValueType::Json)
                }) {
                    return Err(format!(
                        "`{column}`: SQLite returns only text, integer, real and blob"
                    ));
                }
                definition.returns.extend(columns);
            }
        }
        Ok(())
    }

    fn begin_definition(
        &mut self,
        signature: &str,
        start: usize,
        is_rule: bool,
    ) -> Result<(), String> {
        let (name, arguments) = split_signature(signature)?;
        let (first, arguments) = match is_rule {
            true => (self.rules.get(name), TypedName::parse_names(arguments)),
            false => (
                self.done.iter().find(|it| it.name == name),
                TypedName::parse_list(arguments),
            ),
        };
        if let Some(first) = first {
            return Err(format!(
                "'{name}' is defined on line {} already",
                first.line
            ));
        }
        self.open = Some(OpenDefinition {
            definition: Definition {
                name: name.to_owned(),
                line: self.line,
                arguments: arguments?,
                ..Definition::default()
            },
            start,
            end: start,
            is_rule,
            ..OpenDefinition::default()
        });
        Ok(())
    }

    fn end_statement(&mut self) -> Result<(), StatementsError> {
        let tokens = std::mem::take(&mut self.tokens);
        let Some(open) = self.open.as_mut().filter(|_| !tokens.is_empty()) else {
            return Ok(());
        };
        let line = self.first_line;
        let (sql, sources) =
            number_parameters(&tokens, open).map_err(|it| parse_error(line, it))?;
        let keeps = u8::try_from(open.lets.len())
            .map_err(|_| parse_error(line, "a `-- let:` takes at most 255 names"))?;
        if keeps > 0 {
            let places = open.kept_count()..;
            open.kept
                .extend(open.lets.drain(..).map(|it| it.name).zip(places));
        }
        let (only_reads, require) = (only_reads(&sql), open.require.take());
        open.definition.result = open.definition.steps.len();
        open.definition.steps.push(Step {
            sql,
            line,
            only_reads,
            require,
            keeps,
            sources,
        });
        (open.has_sql, open.ends_with_rule) = (true, false);
        Ok(())
    }

    fn end_definition(&mut self, text: &str) -> Result<(), StatementsError> {
        self.end_statement()?;
        let Some(open) = self.open.take() else {
            return Ok(());
        };
        open.check_steps(&text[open.end..])?;
        let mut definition = open.definition;
        definition.source = text[open.start..open.end].to_owned();
        let (name, line) = (&definition.name, definition.line);
        if open.is_rule {
            return self
                .rules
                .add(definition, open.rules)
                .map_err(|it| parse_error(line, it));
        }
        if definition.claims().next().is_none() && !open.is_shared && !self.shares_all {
            let reason = format!(
                "'{name}' uses no claim such as $sub, so it is the same for every user. If you mean that, put `-- shared` below its name"
            );
            return Err(parse_error(line, reason));
        }
        // In the first version, a `require` makes a write, which never sees a stale state.
        let has_require = definition.steps.iter().any(|it| it.require.is_some());
        let is_read =
            definition.steps.iter().all(|it| it.only_reads) && (self.is_version_2 || !has_require);
        for (mark, is_misplaced) in [
            ("every:", definition.every.is_some() && !is_read),
            ("public", definition.is_public && !is_read),
            ("conflict:", !definition.conflicts.is_empty() && is_read),
        ] {
            if is_misplaced {
                let kind = if is_read { "read" } else { "write" };
                return Err(parse_error(
                    line,
                    format!("'{name}' is a {kind}, so `-- {mark}` does not apply"),
                ));
            }
        }
        definition.is_read = is_read;
        if self.shares_all && !open.is_shared {
            definition.source = definition.source.replacen('\n', "\n-- shared\n", 1);
        }
        if open.needs_version_2 || (is_read && has_require) {
            let rules = self.rules.text_of(&open.rules);
            definition.source = format!("{VERSION_2}\n{rules}{}", definition.source);
        }
        self.done.push(definition);
        Ok(())
    }
}

impl OpenDefinition {
    fn take_let(&mut self, names: &str) -> Result<(), String> {
        let names = TypedName::parse_names(names)?;
        if names.is_empty() || !self.lets.is_empty() {
            return Err(
                "a statement takes one `-- let:`, with a name for each of its columns".to_owned(),
            );
        }
        if let Some(taken) = names.iter().find(|it| self.named(&it.name).is_some()) {
            return Err(format!(
                ":{} has a value already: choose another name",
                taken.name
            ));
        }
        self.lets = names;
        Ok(())
    }

    /// Returns the number of values that the steps so far keep, including those of rules.
    fn kept_count(&self) -> usize {
        self.definition
            .steps
            .iter()
            .map(|it| usize::from(it.keeps))
            .sum()
    }

    /// Returns where the value of a parameter such as `:list` comes from.
    fn source_of(&self, parameter: &str) -> Result<Source, String> {
        match parameter.split_at(1) {
            (":", name) => self.named(name).ok_or_else(|| {
                format!("{parameter} is not among the arguments behind the statement's name, nor in the `-- let:` of an earlier statement")
            }),
            ("$", name) if is_name(name) => Ok(Source::Claim(name.to_owned())),
            _ => Err(format!("{parameter} is neither an argument such as :list nor a claim such as $sub")),
        }
    }

    fn named(&self, name: &str) -> Option<Source> {
        let argument = self
            .definition
            .arguments
            .iter()
            .position(|it| it.name == name);
        let kept = self.kept.iter().find(|it| it.0 == name);
        argument
            .map(Source::Argument)
            .or(kept.map(|it| Source::Kept(it.1)))
    }

    /// Fails if a mark has no statement, or a SELECT has no effect. `rest` is the text after the definition.
    fn check_steps(&self, rest: &str) -> Result<(), StatementsError> {
        let Definition {
            name,
            line,
            steps,
            result,
            ..
        } = &self.definition;
        let may_end_with_rule = self.is_rule || steps.iter().any(|it| !it.only_reads);
        if steps.is_empty()
            || self.require.is_some()
            || !self.lets.is_empty()
            || (self.ends_with_rule && !may_end_with_rule)
        {
            return Err(parse_error(
                *line,
                format!("'{name}' must end with a statement"),
            ));
        }
        if self.ends_with_rule && rest.lines().next().is_some_and(|it| !it.trim().is_empty()) {
            let reason = format!(
                "'{name}' ends with a rule: put an empty line below it. If the rule is meant for the next definition, move it below that name"
            );
            return Err(parse_error(*line, reason));
        }
        // A call returns the last rows that were selected, which must not be those of a `let`.
        if !self.is_rule
            && steps[*result..]
                .iter()
                .any(|it| it.only_reads && it.keeps > 0)
        {
            let reason = format!(
                "'{name}' would return the row of a `-- let:`, its own or a rule's: end it with a SELECT of what the caller may see"
            );
            return Err(parse_error(*line, reason));
        }
        let earlier = &steps[..if self.is_rule {
            steps.len() - 1
        } else {
            *result
        }];
        match earlier
            .iter()
            .find(|it| it.only_reads && it.require.is_none() && it.keeps == 0)
        {
            Some(step) => Err(parse_error(
                step.line,
                "the rows of this SELECT would be dropped: put `-- require: some_word` or `-- let: some_name` above it",
            )),
            None => Ok(()),
        }
    }
}

/// Splits a text such as `notes(list text)` into the name and what is inside the parentheses.
fn split_signature(signature: &str) -> Result<(&str, &str), String> {
    let (name, rest) = signature.split_once('(').unwrap_or((signature, ")"));
    let list = rest
        .strip_suffix(')')
        .ok_or("the line must end with the `)` of the arguments")?;
    check_name(name.trim()).map(|()| (name.trim(), list))
}

/// Returns a statement's SQL with numbered parameters, and where the value of each comes from.
fn number_parameters(
    tokens: &[(TokenKind, &str)],
    open: &OpenDefinition,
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
        let source = open.source_of(text)?;
        if !sources.contains(&source) {
            sources.push(source.clone());
        }
        let number = sources.iter().take_while(|it| **it != source).count() + 1;
        let _ = write!(sql, "?{number}");
    }
    Ok((sql.trim_end().to_owned(), sources))
}
