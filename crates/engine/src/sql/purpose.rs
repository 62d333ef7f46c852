//! Tells from a transaction's statements whether it deletes rows or is a migration. Both may pass a database's size limit.

use tidemark_protocol::sql::{Head, TokenKind, Verb, head, lower_name, tokens};
use tidemark_protocol::{Right, Rules};

use super::RunOptions;
use crate::ffi::Prepared;

/// Migration tools record their work in a table whose name has a part that begins with one of these words.
const MIGRATION_TABLES: [&str; 3] = ["migration", "efmigration", "alembic_version"];
/// The command for a full-text index stands within so many tokens of its `INSERT`.
const COMMAND_TOKENS_MAX: usize = 200;

/// What the statements of a transaction were for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Purpose {
    deletes: bool,
    inserts: bool,
    /// An administrator has changed the schema.
    has_new_schema: bool,
    /// An administrator has recorded a migration, or has called the transaction one.
    pub(super) is_migration: bool,
}

impl Purpose {
    /// Whether a statement has deleted rows, and none has inserted any. Triggers may have done both.
    pub fn is_deletion(self) -> bool {
        self.deletes && !self.inserts
    }

    /// Whether an administrator has recorded a migration, or has changed the schema without inserting rows.
    pub fn is_migration(self) -> bool {
        self.is_migration || (self.has_new_schema && !self.inserts)
    }

    /// Notes a statement that has changed rows or the schema.
    pub(super) fn note(&mut self, prepared: &Prepared, has_new_schema: bool, run: &RunOptions<'_>) {
        let facts = prepared.facts();
        // An import creates tables too, so a script is a migration only if it says so, with `PRAGMA ignore_size_limit`.
        if run.rules == Rules::Request && run.rights.has(Right::Administer) {
            self.is_migration |= facts.writes_migrations;
            self.has_new_schema |= has_new_schema;
        }
        if facts.schema {
            self.inserts |= creates_table_from_select(head(prepared.sql()));
        } else if !self.inserts {
            let verb = verb(prepared.sql());
            self.deletes |= verb == Verb::Delete;
            self.inserts = verb == Verb::Insert;
        }
    }
}

pub(super) fn is_migration_table(name: &str) -> bool {
    // A part follows a sign, as in `knex_migrations`, or has a capital, as in `DbMigrations`.
    let begins_part = |at: usize, found: &[u8]| {
        !name[..at].ends_with(char::is_alphabetic)
            || (found[0].is_ascii_uppercase() && found[1].is_ascii_lowercase())
    };
    let has = |word: &str| {
        let mut windows = name.as_bytes().windows(word.len()).enumerate();
        windows.any(|(at, found)| {
            found.eq_ignore_ascii_case(word.as_bytes()) && begins_part(at, found)
        })
    };
    MIGRATION_TABLES.into_iter().any(has)
}

pub(super) fn creates_table_from_select(head: Head<'_>) -> bool {
    let table = head.table().filter(|_| head.verb == Verb::Create);
    table.is_some_and(|table| tokens(table.rest).next().is_some_and(|it| it.is("AS")))
}

/// Returns a statement's verb. `INSERT INTO search(search, rowid, body) VALUES ('delete', …)` is how FTS5 removes a row.
fn verb(sql: &str) -> Verb {
    let head = head(sql);
    let Some(table) = head.table().filter(|_| head.verb == Verb::Insert) else {
        return head.verb;
    };
    let mut rest = tokens(table.rest).take(COMMAND_TOKENS_MAX);
    let is_deletion = rest.next().is_some_and(|it| it.is("("))
        && rest
            .next()
            .is_some_and(|it| lower_name(it.text) == table.name)
        && rest.any(|it| it.kind == TokenKind::Literal && it.text == "'delete'");
    if is_deletion {
        Verb::Delete
    } else {
        Verb::Insert
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_word_migration_counts_only_where_a_part_of_the_name_begins() {
        for name in [
            "MIGRATIONS",
            "d1_migrations",
            "__efmigrationshistory",
            "dbMigration",
            "emigration_migrations",
            "alembic_version",
        ] {
            assert!(is_migration_table(name), "{name}");
        }
        for name in [
            "immigration_cases",
            "IMMIGRATION",
            "Emigrations",
            "émigration",
        ] {
            assert!(!is_migration_table(name), "{name}");
        }
    }

    #[test]
    fn statements_are_told_apart_by_their_verb() {
        for (sql, expected) in [
            ("/* old */ delete FROM t", Verb::Delete),
            (
                "WITH old(id) AS (SELECT replace(1, 2, 3)) DELETE FROM t",
                Verb::Delete,
            ),
            (
                "INSERT INTO main.\"s\"(s, rowid, a) VALUES ('delete', 1, ?)",
                Verb::Delete,
            ),
            (
                "INSERT INTO s(s, rowid, a) SELECT 'delete', id, a FROM t",
                Verb::Delete,
            ),
            ("INSERT INTO log(action) VALUES ('delete')", Verb::Insert),
            ("INSERT INTO tag(tag) VALUES (?)", Verb::Insert),
            (
                "WITH n AS (SELECT 1) REPLACE INTO t SELECT * FROM n",
                Verb::Insert,
            ),
            ("UPDATE OR REPLACE t SET a = replace(a, 1, 2)", Verb::Update),
        ] {
            assert_eq!(verb(sql), expected, "{sql}");
        }
    }
}
