//! Rewrites a migration's SQL so that rebuilding a table does not delete rows of its child tables.
//!
//! Migrations often alter a table by copying it and dropping the original. With foreign keys on, that `DROP TABLE` triggers
//! `ON DELETE CASCADE`, even under `defer_foreign_keys`, and drizzle-kit turns them off only for a file's first rebuild. So this
//! module turns foreign keys off around such drops. The node still checks all foreign keys before it commits.
//!
//! Rebuilds are detected heuristically. As a safeguard, `PRAGMA check_drops` makes the node check for lost or duplicated rows.

use anyhow::ensure;
use tidemark_protocol::connection_state::{FOREIGN_KEYS, is_on};
use tidemark_protocol::dump::{FIRST_LINE, SECOND_LINE};
use tidemark_protocol::sql::{
    Verb, comment_closer, first_statement, head, is_complete, lower_name, tokens, unquoted,
};

/// What a statement does, as far as it matters here. The names of tables are in lower case.
#[derive(PartialEq, Eq, Debug)]
enum Step {
    Begin,
    Commit,
    ForeignKeys(bool),
    Create(String),
    RenameTo(String),
    Drop(String),
    /// The statement is an `INSERT … SELECT`.
    CopyInto(String),
    Other,
}

/// Returns a migration's SQL, terminated so that more statements can be appended. Line numbers are preserved.
pub fn prepare(text: &str) -> anyhow::Result<String> {
    // Catch an export that is truncated within its header. The import detects later truncation by the missing last line.
    ensure!(
        text.is_empty() || ![FIRST_LINE, SECOND_LINE].concat().starts_with(text),
        "the file has only the beginning of an export, so it seems to be cut off: copy or export it again"
    );
    let mut text = format!("{text}{}", comment_closer(text).unwrap_or_default());
    if !is_complete(&text) {
        text.push(';');
    }
    ensure!(
        is_complete(&text),
        "the file ends inside a quoted text or a trigger"
    );
    let statements: Vec<&str> = statements(&text).collect();
    let steps: Vec<Step> = statements.iter().map(|sql| Step::of(sql)).collect();

    let mut sql = String::with_capacity(text.len());
    let (mut has_keys, mut has_begun) = (true, false);
    for (index, statement) in statements.iter().copied().enumerate() {
        let step = &steps[index];
        has_begun = *step == Step::Begin || (has_begun && *step != Step::Commit);
        if let (Step::ForeignKeys(is_on), false) = (step, has_begun) {
            has_keys = *is_on;
        }
        if has_keys && must_not_cascade(&statements, &steps, index) {
            // The PRAGMA has no effect after the file's BEGIN, so COMMIT first. The import still runs as one real transaction.
            let (before, after) = match has_begun {
                true => ("COMMIT;", "BEGIN;"),
                false => ("", ""),
            };
            let (off, on) = ("PRAGMA foreign_keys=OFF;", "PRAGMA foreign_keys=ON;");
            sql.extend([before, off, statement, on, after]);
        } else {
            sql.push_str(statement);
        }
    }
    // sqlx wraps each file in a transaction, so its files may use `COMMIT; … BEGIN;`. Close that last BEGIN.
    let mut frame = steps
        .iter()
        .filter(|step| [Step::Begin, Step::Commit].contains(step));
    if has_begun && frame.next() == Some(&Step::Commit) {
        return Ok(sql + "COMMIT;");
    }
    ensure!(
        !has_begun,
        "the file has a BEGIN without a COMMIT: a migration must commit, and cannot end with ROLLBACK"
    );
    Ok(sql)
}

/// Goes before a migration, so that the node refuses its misspelt columns in any database.
pub const CHECK_DOUBLE_QUOTES: &str = "PRAGMA check_double_quotes;";

/// Returns what must go before a script, so that the node checks the rows of the other tables if it drops one.
pub fn drop_check(sql: &str) -> Option<&'static str> {
    drops_table(sql).then_some("PRAGMA check_drops;")
}

pub fn drops_table(sql: &str) -> bool {
    let mut pairs = tokens(sql).zip(tokens(sql).skip(1));
    pairs.any(|(first, second)| first.is("drop") && second.is("table"))
}

fn statements(text: &str) -> impl Iterator<Item = &str> {
    let mut start = 0;
    let ends = tokens(text).filter(|token| token.ends_statement);
    ends.map(move |end| &text[std::mem::replace(&mut start, end.end())..end.end()])
}

/// Whether a step drops a table, and the rows that refer to it are meant to stay.
fn must_not_cascade(statements: &[&str], steps: &[Step], index: usize) -> bool {
    let Step::Drop(table) = &steps[index] else {
        return false;
    };
    let later = &steps[index..];
    let is_rebuilt = steps.contains(&Step::RenameTo(table.clone()))
        || later.contains(&Step::Create(table.clone()));
    // Some migrations expect the cascade: they save the child rows and reinsert them. Disabling it would duplicate those rows.
    let copies_back = later.iter().zip(&statements[index..]).any(|(step, copy)| {
        let Step::CopyInto(child) = step else {
            return false;
        };
        let saves_child = |(step, save): (&Step, &&str)| {
            matches!(step, Step::Create(saved) | Step::CopyInto(saved)
                if saved != child && selects_from(save, child) && selects_from(copy, saved))
        };
        child != table
            && !steps.contains(&Step::Create(child.clone()))
            && steps[..index].iter().zip(statements).any(saves_child)
    });
    steps.contains(&Step::ForeignKeys(false)) || (is_rebuilt && !copies_back)
}

/// Whether a statement names a table behind its first FROM.
fn selects_from(statement: &str, table: &str) -> bool {
    let mut sources = tokens(statement).skip_while(|token| !token.is("from"));
    sources.any(|token| unquoted(token.text).eq_ignore_ascii_case(table))
}

impl Step {
    fn of(statement: &str) -> Self {
        let head = head(statement);
        if let Some((name, Some(value))) = head.pragma()
            && name == FOREIGN_KEYS
        {
            return Self::ForeignKeys(is_on(&value));
        }
        match (head.action(), head.table()) {
            (Verb::Begin, _) => Self::Begin,
            (Verb::Commit, _) => Self::Commit,
            (Verb::Create, Some(table)) => Self::Create(table.name),
            (Verb::Drop, Some(table)) => Self::Drop(table.name),
            (Verb::Alter, Some(table)) => match Vec::from_iter(first_statement(table.rest))[..] {
                [rename, to, name] if rename.is("rename") && to.is("to") => {
                    Self::RenameTo(lower_name(name.text))
                }
                _ => Self::Other,
            },
            (Verb::Insert, Some(table)) if tokens(statement).any(|it| it.is("select")) => {
                Self::CopyInto(table.name)
            }
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn files_that_expect_the_cascade_stay_as_they_are() {
        for text in [
            "DELETE FROM users; DROP TABLE users;",
            "CREATE TABLE scratch (a); DROP TABLE scratch;",
            "CREATE TABLE kept AS SELECT * FROM posts; DROP TABLE users; ALTER TABLE new RENAME TO users;
             INSERT INTO posts SELECT * FROM kept;",
        ] {
            assert_eq!(prepare(text).unwrap(), text);
        }
    }

    #[test]
    fn other_inserts_after_a_rebuild_do_not_bring_the_cascade_back() {
        let rebuild = "CREATE TABLE new (id); INSERT INTO new SELECT id FROM users;\
                       DROP TABLE users; ALTER TABLE new RENAME TO users;";
        for insert in [
            "INSERT INTO users SELECT 2;",
            "INSERT INTO log SELECT count(*) FROM users;",
            "INSERT INTO posts SELECT id, 'welcome' FROM users;",
        ] {
            let sql = prepare(&format!("{rebuild}{insert}")).unwrap();
            assert!(sql.contains("foreign_keys=OFF;DROP TABLE users;"), "{sql}");
        }
    }

    #[test]
    fn a_rebuilt_table_is_recognised_in_any_spelling() {
        let (drop, rename) = (
            "drop table if exists main.[Users];",
            "ALTER TABLE main.x RENAME TO `users`;",
        );
        assert_eq!(
            prepare(&format!("{drop}{rename}")).unwrap(),
            format!("PRAGMA foreign_keys=OFF;{drop}PRAGMA foreign_keys=ON;{rename}")
        );
    }

    #[test]
    fn only_a_file_that_ends_its_tools_transaction_may_leave_one_open() {
        let text = "COMMIT; BEGIN; DELETE FROM t; COMMIT; BEGIN;";
        assert_eq!(prepare(text).unwrap(), format!("{text}COMMIT;"));
        assert!(prepare("BEGIN; DELETE FROM t; COMMIT; BEGIN;").is_err());
    }

    #[test]
    fn the_beginning_of_an_export_is_refused() {
        let head = [FIRST_LINE, SECOND_LINE].concat();
        for end in 1..=head.len() {
            assert!(prepare(&head[..end]).is_err(), "{end}");
        }
        assert!(prepare("").is_ok());
        assert!(prepare(&format!("{FIRST_LINE}DELETE FROM t;")).is_ok());
    }

    /// If a file swallowed the appended INSERT that records it, it would be applied again and again.
    #[test]
    fn no_file_swallows_the_statement_that_follows_it() {
        let pieces =
            "DROP TABLE t|CREATE TABLE t|CREATE TRIGGER|BEGIN|END|;|;|'|\"|[|--|/*|*/|*|-|\n| |é|.";
        let pieces: Vec<&str> = pieces.split('|').collect();
        let mut random = fastrand::Rng::with_seed(1);
        let mut accepted = 0;
        for _ in 0..3000 {
            let text: String = (0..6).map(|_| *random.choice(&pieces).unwrap()).collect();
            let Ok(sql) = prepare(&text) else { continue };
            let sql = format!("{sql}\nINSERT");
            let tokens: Vec<_> = tokens(&sql).collect();
            let is_apart =
                matches!(tokens[..], [.., end, last] if end.ends_statement && last.is("insert"));
            assert!(is_apart, "{text:?}");
            accepted += 1;
        }
        assert!(accepted > 500, "{accepted}");
    }
}
