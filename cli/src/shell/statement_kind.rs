//! Classifies a statement by its keywords. The kind decides how the shell sends it.

use tidemark_protocol::sql::{TokenKind, Verb, head, lower_name, tokens};

/// The SQL functions whose result depends on the connection's earlier statements.
const STATE_FUNCTIONS: [&str; 3] = ["last_insert_rowid", "changes", "total_changes"];

/// What a statement does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Begin,
    /// COMMIT or END.
    Commit,
    Rollback,
    /// SAVEPOINT, RELEASE or ROLLBACK TO.
    Savepoint,
    /// VACUUM or `PRAGMA foreign_keys=…`, which work only outside of a transaction.
    NoTransaction,
    Read,
    /// An INSERT of given values that either adds its rows or fails.
    Insert,
    /// Any other write that returns no rows.
    Write,
    /// A write that returns rows.
    Returning,
    /// Any other PRAGMA, or a text that is no SQL.
    Other,
}

impl Kind {
    pub(crate) fn of(statement: &str) -> Self {
        let has = |words: &[&str]| tokens(statement).any(|token| token.is_any(words));
        let head = head(statement);
        let is_plain_insert = || {
            tokens(statement).next().is_some_and(|it| it.is("insert"))
                && !has(&["or", "on", "select", "returning"])
        };
        match head.verb {
            _ if head.is_explained => Self::Read,
            Verb::Select => Self::Read,
            Verb::Begin => Self::Begin,
            Verb::Commit => Self::Commit,
            Verb::Rollback => Self::Rollback,
            Verb::Savepoint | Verb::Release | Verb::RollbackTo => Self::Savepoint,
            Verb::Vacuum => Self::NoTransaction,
            Verb::Pragma if pragma_name(statement).is_some_and(|it| it == "foreign_keys") => {
                Self::NoTransaction
            }
            Verb::Insert if is_plain_insert() => Self::Insert,
            Verb::Insert | Verb::Update | Verb::Delete if has(&["returning"]) => Self::Returning,
            Verb::Insert | Verb::Update | Verb::Delete => Self::Write,
            Verb::Create | Verb::Alter | Verb::Drop | Verb::Analyze | Verb::Reindex => Self::Write,
            Verb::Pragma | Verb::Other => Self::Other,
        }
    }

    /// Whether this is a transaction control statement, including those for savepoints.
    pub(crate) fn is_control(self) -> bool {
        matches!(
            self,
            Self::Begin | Self::Commit | Self::Rollback | Self::Savepoint
        )
    }

    pub(crate) fn writes(self) -> bool {
        matches!(self, Self::Insert | Self::Write | Self::Returning)
    }

    pub(crate) fn may_have_rows(self) -> bool {
        matches!(self, Self::Read | Self::Returning | Self::Other)
    }
}

/// The name, in lower case, of a PRAGMA that is given a value.
pub(crate) fn pragma_name(statement: &str) -> Option<String> {
    let (name, value) = head(statement).pragma()?;
    value.map(|_| name)
}

/// Whether a statement sets something that may change what later queries return.
pub(crate) fn affects_reads(statement: &str) -> bool {
    let irrelevant = ["foreign_keys", "info", "_list", "_check"];
    // Also true for a temporary table: later queries must use its connection, to get a clear error once the table is gone.
    is_temporary(statement)
        || pragma_name(statement)
            .is_some_and(|name| !irrelevant.iter().any(|end| name.ends_with(end)))
}

/// Whether a statement may make a temporary object.
pub(crate) fn is_temporary(statement: &str) -> bool {
    names(statement)
        .take(6)
        .any(|name| name == "temp" || name == "temporary")
}

/// Whether a statement asks for something that SQLite keeps per connection.
pub(crate) fn needs_connection(statement: &str) -> bool {
    names(statement).any(|name| name.starts_with("pragma_") || STATE_FUNCTIONS.contains(&&*name))
}

/// The keywords and names of a statement, in lower case.
pub(crate) fn names(statement: &str) -> impl Iterator<Item = String> {
    tokens(statement)
        .filter(|token| matches!(token.kind, TokenKind::Word | TokenKind::Quoted))
        .map(|token| lower_name(token.text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_known_in_any_spelling() {
        for (statement, kind) in [
            ("/* now */ Begin immediate;", Kind::Begin),
            ("END TRANSACTION;", Kind::Commit),
            ("rollback -- to the start\n;", Kind::Rollback),
            ("ROLLBACK TRANSACTION TO a", Kind::Savepoint),
            ("pragma main.\"Foreign_Keys\"(0)", Kind::NoTransaction),
            ("PRAGMA foreign_keys;", Kind::Other),
            (
                "WITH a AS (SELECT replace('x', 'y', 'z')) SELECT * FROM a",
                Kind::Read,
            ),
            (
                "WITH a AS (SELECT 1) REPLACE INTO t SELECT * FROM a",
                Kind::Write,
            ),
            ("INSERT INTO t VALUES ('or', 'returning')", Kind::Insert),
            ("INSERT OR IGNORE INTO t VALUES (1)", Kind::Write),
            ("DELETE FROM t RETURNING *", Kind::Returning),
            ("INSE", Kind::Other),
        ] {
            assert_eq!(Kind::of(statement), kind, "{statement}");
        }
    }

    #[test]
    fn state_of_the_connection_is_recognised() {
        assert!(needs_connection("SELECT 1 + Changes ()"));
        assert!(needs_connection("SELECT * FROM pragma_foreign_keys"));
        assert!(!needs_connection("SELECT 'changes()'"));
        assert!(affects_reads("PRAGMA case_sensitive_like = 1"));
        assert!(!affects_reads("PRAGMA table_info(t)"));
    }
}
