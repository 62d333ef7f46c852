//! Reads what kind a statement is from its first words. Every decision that must be made before SQLite has compiled it starts here.
//!
//! It accepts any text, and leaves the errors to SQLite. Debug builds of the engine compare the result with what SQLite has compiled.

use std::borrow::Cow;

use super::{Token, TokenKind, skip_to_statement, statements, tokens, unquoted};

/// What a statement does.
#[allow(missing_docs)] // The variants have the names of SQL's keywords.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verb {
    /// SELECT or VALUES.
    Select,
    /// INSERT or REPLACE.
    Insert,
    Update,
    Delete,
    Create,
    Alter,
    Drop,
    Analyze,
    Reindex,
    Vacuum,
    Pragma,
    Begin,
    /// COMMIT or END.
    Commit,
    Rollback,
    Savepoint,
    Release,
    RollbackTo,
    Other,
}

const VERBS: [(&str, Verb); 19] = [
    ("SELECT", Verb::Select),
    ("VALUES", Verb::Select),
    ("INSERT", Verb::Insert),
    ("REPLACE", Verb::Insert),
    ("UPDATE", Verb::Update),
    ("DELETE", Verb::Delete),
    ("CREATE", Verb::Create),
    ("ALTER", Verb::Alter),
    ("DROP", Verb::Drop),
    ("ANALYZE", Verb::Analyze),
    ("REINDEX", Verb::Reindex),
    ("VACUUM", Verb::Vacuum),
    ("PRAGMA", Verb::Pragma),
    ("BEGIN", Verb::Begin),
    ("COMMIT", Verb::Commit),
    ("END", Verb::Commit),
    ("ROLLBACK", Verb::Rollback),
    ("SAVEPOINT", Verb::Savepoint),
    ("RELEASE", Verb::Release),
];

impl Verb {
    /// Whether this is INSERT, UPDATE or DELETE.
    pub fn changes_rows(self) -> bool {
        matches!(self, Self::Insert | Self::Update | Self::Delete)
    }

    /// Whether this is CREATE, ALTER or DROP.
    pub fn changes_schema(self) -> bool {
        matches!(self, Self::Create | Self::Alter | Self::Drop)
    }

    /// Whether this is SAVEPOINT, RELEASE or ROLLBACK TO.
    pub fn is_about_savepoint(self) -> bool {
        matches!(self, Self::Savepoint | Self::Release | Self::RollbackTo)
    }
}

/// The beginning of a statement.
#[derive(Clone, Copy, Debug)]
pub struct Head<'t> {
    /// The first keyword, behind any EXPLAIN and any WITH clause.
    pub verb: Verb,
    /// Whether EXPLAIN stands before the verb.
    pub is_explained: bool,
    /// The text after the verb. It may have further statements.
    pub rest: &'t str,
}

/// The table that a statement names. Names have no quotes, and are in lower case.
#[derive(Debug)]
pub struct NamedTable<'t> {
    /// The name before the dot, such as `main`.
    pub schema: Option<String>,
    /// The table's own name.
    pub name: String,
    /// The text after the name.
    pub rest: &'t str,
}

/// A statement about a savepoint, with the name in lower case.
#[allow(missing_docs)] // The variants have the names of SQL's statements.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SavepointOp {
    Set(String),
    Release(String),
    RollBackTo(String),
}

/// Reads the beginning of the first statement of a text. It does not allocate.
pub fn head(sql: &str) -> Head<'_> {
    let sql = skip_to_statement(sql);
    let mut all = first_statement(sql);
    let mut word = all.next();
    let is_explained = word.is_some_and(|it| it.is("EXPLAIN"));
    if is_explained {
        word = all.find(|it| !it.is_any(&["QUERY", "PLAN"]));
    }
    if word.is_some_and(|it| it.is("WITH")) {
        // A list of columns is followed by AS, and a table's definition by a comma or the verb. A table may be named `replace`.
        let mut has_closed = false;
        word = all.find(|token| {
            let is_verb = has_closed && !token.is_any(&["AS", ","]);
            has_closed = token.depth == 0 && token.is(")");
            is_verb
        });
    }
    let known = word.and_then(|word| VERBS.iter().find(|(text, _)| word.is(text)));
    let mut verb = known.map_or(Verb::Other, |(_, verb)| *verb);
    if verb == Verb::Rollback && all.take(3).any(|it| it.is("TO")) {
        verb = Verb::RollbackTo;
    }
    Head {
        verb,
        is_explained,
        rest: word.map_or("", |word| &sql[word.end()..]),
    }
}

/// Returns the tokens of a text up to the end of its first statement.
pub fn first_statement(sql: &str) -> impl Iterator<Item = Token<'_>> {
    tokens(sql).take_while(|token| !token.ends_statement)
}

/// Whether all statements of this text certainly only read, and so are safe to run twice.
pub fn only_reads(sql: &str) -> bool {
    statements(sql).all(|statement| head(statement).action() == Verb::Select)
        && tokens(sql).all(|token| token.kind != TokenKind::Unclosed)
}

/// Whether the verb of a text's first statement shows that it writes.
pub fn begins_with_write(sql: &str) -> bool {
    let verb = head(sql).action();
    verb.changes_rows() || verb.changes_schema()
}

impl<'t> Head<'t> {
    /// Returns the verb, or [`Verb::Other`] if the statement is only explained.
    pub fn action(self) -> Verb {
        match self.is_explained {
            true => Verb::Other,
            false => self.verb,
        }
    }

    /// Returns the name of a PRAGMA in lower case, and its value if it has one. Neither has quotes.
    pub fn pragma(self) -> Option<(String, Option<Cow<'t, str>>)> {
        let words = self.first_words(Verb::Pragma)?;
        let (name, value) = match words[..] {
            [_, ".", name, ref value @ ..] | [name, ref value @ ..] => (name, value),
            [] => return None,
        };
        let value = match *value {
            [] => None,
            ["=", it] | ["=", "+", it] | ["(", it, ")"] | ["(", "+", it, ")"] => Some(unquoted(it)),
            ["=", "-", it] | ["(", "-", it, ")"] => Some(format!("-{it}").into()),
            _ => return None,
        };
        Some((lower_name(name), value))
    }

    /// Returns what the statement does to a savepoint, unless it is malformed.
    pub fn savepoint(self) -> Option<SavepointOp> {
        let words = self.first_words(self.verb)?;
        let (name, before) = words.split_last()?;
        let (name, before) = (lower_name(name), before.join(" ").to_ascii_lowercase());
        match (self.verb, before.trim_end_matches("savepoint").trim_end()) {
            (Verb::Savepoint, "") => Some(SavepointOp::Set(name)),
            (Verb::Release, "") => Some(SavepointOp::Release(name)),
            (Verb::RollbackTo, before) if before.ends_with("to") => {
                Some(SavepointOp::RollBackTo(name))
            }
            _ => None,
        }
    }

    /// Returns the table whose rows the statement changes, or which it creates, alters or drops. A new virtual table does not count.
    pub fn table(self) -> Option<NamedTable<'t>> {
        let (verb, mut words) = (self.action(), first_statement(self.rest).peekable());
        let mut skip = |these: &[&str]| words.next_if(|it| it.is_any(these)).is_some();
        if verb.changes_rows() {
            if skip(&["OR"]) {
                skip(&["ABORT", "FAIL", "IGNORE", "REPLACE", "ROLLBACK"]);
            }
            skip(&["INTO", "FROM"]);
        } else {
            skip(&["TEMP", "TEMPORARY"]);
            if !(verb.changes_schema() && skip(&["TABLE"])) {
                return None;
            }
            if verb != Verb::Alter && skip(&["IF"]) {
                skip(&["NOT"]);
                skip(&["EXISTS"]);
            }
        }
        let first = words.next()?;
        let (schema, name) = match words.next_if(|it| it.is(".")) {
            Some(_) => (Some(lower_name(first.text)), words.next()?),
            None => (None, first),
        };
        Some(NamedTable {
            schema,
            name: lower_name(name.text),
            rest: &self.rest[name.end()..],
        })
    }

    /// Returns more tokens after the verb than any PRAGMA or statement about a savepoint has, if the statement does this.
    fn first_words(self, verb: Verb) -> Option<Vec<&'t str>> {
        let words = first_statement(self.rest).take(8).map(|it| it.text);
        (self.action() == verb).then(|| words.collect())
    }
}

/// Returns a name as SQLite compares it: without quotes, and in lower case.
pub fn lower_name(name: &str) -> String {
    unquoted(name).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verb_is_found_behind_comments_explain_and_with() {
        for (sql, verb, is_explained) in [
            ("; /* a */ create table t(a)", Verb::Create, false),
            ("EXPLAIN QUERY PLAN DROP INDEX i", Verb::Drop, true),
            ("explain pragma x", Verb::Pragma, true),
            (
                "EXPLAIN WITH a(b) AS (SELECT 1) DELETE FROM t",
                Verb::Delete,
                true,
            ),
            ("ROLLBACK TRANSACTION t TO a", Verb::RollbackTo, false),
            ("ROLLBACK; TO", Verb::Rollback, false),
            ("WITH a AS (SELECT 1); DELETE FROM t", Verb::Other, false),
            ("", Verb::Other, false),
        ] {
            let head = head(sql);
            assert_eq!(
                (head.verb, head.is_explained),
                (verb, is_explained),
                "{sql}"
            );
        }
    }

    #[test]
    fn names_are_read_in_any_spelling() {
        for (sql, table) in [
            ("drop table if exists main.[Users];", Some("users")),
            ("UPDATE OR ROLLBACK \"a.b\" SET c = 1", Some("a.b")),
            (
                "WITH a AS (SELECT 1) REPLACE INTO temp SELECT 1",
                Some("temp"),
            ),
            ("CREATE TEMP TABLE IF NOT EXISTS 'if' (a)", Some("if")),
            ("DROP VIEW t", None),
            ("EXPLAIN DROP TABLE t", None),
            ("SELECT * FROM t", None),
        ] {
            assert_eq!(
                head(sql).table().map(|it| it.name).as_deref(),
                table,
                "{sql}"
            );
        }
        for (sql, value) in [
            ("pragma main.\"A\" ( 'ON' ); SELECT 1", Some(Some("ON"))),
            ("PRAGMA a = +1", Some(Some("1"))),
            ("PRAGMA a(-1)", Some(Some("-1"))),
            ("PRAGMA a", Some(None)),
            ("PRAGMA a = 1 2", None),
        ] {
            let expected = value.map(|it| ("a".to_owned(), it.map(Cow::from)));
            assert_eq!(head(sql).pragma(), expected, "{sql}");
        }
    }

    #[test]
    fn a_write_is_known_by_its_verb() {
        for sql in [
            "/* new */ create TABLE t (a)",
            "WITH q(a) AS (SELECT 1) INSERT INTO t SELECT * FROM q",
        ] {
            assert!(begins_with_write(sql), "{sql}");
        }
        for sql in [
            "",
            "PRAGMA optimize",
            "WITH replace AS (SELECT 1) SELECT * FROM replace",
        ] {
            assert!(!begins_with_write(sql), "{sql}");
        }
    }

    #[test]
    fn what_may_write_is_not_taken_for_a_read() {
        for read in [
            "SELECT 1",
            " -- a comment\n select a from t; ;",
            "VALUES (1), (2)",
            "WITH a AS (SELECT 1), replace(x) AS NOT MATERIALIZED (SELECT 2) SELECT * FROM replace",
            "SELECT 'a; DELETE FROM t', \"b;\" FROM t /* ; DROP TABLE t */; SELECT 2",
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT replace(i, 1, 2) FROM n",
            "",
        ] {
            assert!(only_reads(read), "{read}");
        }
        for other in [
            "INSERT INTO t SELECT 1",
            "SELECT 1; DELETE FROM t",
            "SELECT 1 /* /* */; DELETE FROM t -- */ */",
            "SELECT '\\'; DELETE FROM t -- '",
            "WITH a AS (SELECT 1) INSERT INTO t SELECT * FROM a",
            "WITH a AS (SELECT 1), b AS (SELECT 2) DELETE FROM t WHERE a IN b",
            "PRAGMA user_version = 5",
            "EXPLAIN SELECT 1",
            "\"SELECT\" 1",
            "SELECT 'open",
        ] {
            assert!(!only_reads(other), "{other}");
        }
    }
}
