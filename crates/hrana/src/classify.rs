//! Scans SQL without SQLite: splits it into statements, detects transaction control and PRAGMAs, and lists parameters.

use tidemark_protocol::connection_state::{FOREIGN_KEYS, is_on};
use tidemark_protocol::interactive::Mode;
use tidemark_protocol::sql::{Head, TokenKind, Verb, first_statement, head, tokens};

/// SQLite's bound on the number of a parameter. One beyond it is refused when it is compiled.
const PARAMETERS_MAX: usize = 32_766;
/// The maximum number of parameters recorded per statement. No request can hold more values.
const RECORDED_MAX: usize = 1 << 21;

/// The kinds of statement that a Hrana stream handles differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// An ordinary statement, which goes to SQLite as it is.
    Plain,
    Begin(Mode),
    /// COMMIT or END.
    Commit,
    Rollback,
    /// SAVEPOINT, RELEASE or ROLLBACK TO.
    Savepoint,
    /// `PRAGMA foreign_keys` with a value: whether they are enforced from now on.
    ForeignKeys(bool),
    /// `PRAGMA journal_mode`, with a value or without.
    JournalMode,
    /// VACUUM, which cannot be part of a transaction.
    Vacuum,
}

/// One statement of a text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Statement<'t> {
    /// The statement's byte range in the text, without the semicolon.
    pub(super) start: usize,
    pub(super) end: usize,
    pub(super) kind: Kind,
    pub(super) is_explain: bool,
    /// The parameter names in SQLite's order, with their prefix character, or `None` for `?`. Set only for the first statement of a
    /// text, since a multi-statement text takes no arguments.
    pub(super) parameters: Vec<Option<&'t str>>,
}

/// Iterates lazily over the non-empty statements of `sql`, of which there can be millions.
pub(super) fn statements(sql: &str) -> impl Iterator<Item = Statement<'_>> {
    let mut tokens = tokens(sql);
    let mut is_first = true;
    std::iter::from_fn(move || {
        let first = tokens.find(|token| !token.ends_statement)?;
        let (start, mut end) = (first.start, first.start);
        let mut parameters = Vec::new();
        let rest = tokens.by_ref().take_while(|token| !token.ends_statement);
        for token in std::iter::once(first).chain(rest) {
            if is_first && token.kind == TokenKind::Parameter && parameters.len() < RECORDED_MAX {
                add_parameter(&mut parameters, token.text);
            }
            end = token.end();
        }
        is_first = false;
        let head = head(&sql[start..end]);
        Some(Statement {
            start,
            end,
            kind: kind(head),
            is_explain: head.is_explained,
            parameters,
        })
    })
}

/// Returns the only statement of `sql`, or else how many it has.
pub(super) fn only_statement(sql: &str) -> Result<Statement<'_>, usize> {
    let mut found = statements(sql);
    let first = found.next().ok_or(0_usize)?;
    match found.count() {
        0 => Ok(first),
        more => Err(1 + more),
    }
}

fn kind(head: Head<'_>) -> Kind {
    let has = |words| first_statement(head.rest).any(|it| it.is_any(words));
    match (head.action(), head.pragma()) {
        (Verb::Begin, _) if has(&["IMMEDIATE", "EXCLUSIVE"]) => Kind::Begin(Mode::Write),
        // This is libSQL's extension.
        (Verb::Begin, _) if has(&["READONLY"]) => Kind::Begin(Mode::Read),
        (Verb::Begin, _) => Kind::Begin(Mode::Deferred),
        (Verb::Commit, _) => Kind::Commit,
        (Verb::Rollback, _) => Kind::Rollback,
        (Verb::Vacuum, _) => Kind::Vacuum,
        (verb, _) if verb.is_about_savepoint() => Kind::Savepoint,
        (_, Some((name, Some(value)))) if name == FOREIGN_KEYS => Kind::ForeignKeys(is_on(&value)),
        (_, Some((name, _))) if name == "journal_mode" => Kind::JournalMode,
        _ => Kind::Plain,
    }
}

/// Whether the words of a statement show that it cannot write. SQLite still checks when it runs the statement.
pub(super) fn certainly_reads(sql: &str) -> bool {
    let head = head(sql);
    head.verb == Verb::Select || head.is_explained
}

/// Gives a parameter its number, as SQLite does.
fn add_parameter<'t>(parameters: &mut Vec<Option<&'t str>>, text: &'t str) {
    let number = text.strip_prefix('?').map(str::parse::<usize>);
    match number {
        Some(Ok(number)) if number > PARAMETERS_MAX => {}
        Some(Ok(number)) => {
            if parameters.len() < number {
                parameters.resize(number, None);
            }
            if let Some(named) = number.checked_sub(1) {
                // A parameter that has a name keeps it.
                parameters[named].get_or_insert(text);
            }
        }
        Some(Err(_)) => parameters.push(None),
        None if parameters.contains(&Some(text)) => {}
        None => parameters.push(Some(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(sql: &str) -> Vec<&str> {
        let found = statements(sql);
        found.map(|one| &sql[one.start..one.end]).collect()
    }

    #[track_caller]
    fn check_kind(sql: &str, want: Kind) {
        assert_eq!(only_statement(sql).map(|one| one.kind), Ok(want), "{sql}");
    }

    #[test]
    fn statements_end_at_semicolons_outside_of_quotes_and_comments() {
        assert_eq!(texts(""), [""; 0]);
        assert_eq!(texts(" ; -- nothing ;\n /* ; "), [""; 0]);
        assert_eq!(
            texts("SELECT ';' AS \"a;\"\"b\" ; -- c;\n SELECT [;], `;`;"),
            ["SELECT ';' AS \"a;\"\"b\"", "SELECT [;], `;`"]
        );
        assert_eq!(texts("SELECT 'open; SELECT 2"), ["SELECT 'open; SELECT 2"]);
        assert_eq!(texts("SELECT 1 -- é"), ["SELECT 1"]);
    }

    #[test]
    fn triggers_have_semicolons_inside() {
        let trigger = "CREATE TEMP TRIGGER t AFTER INSERT ON a BEGIN UPDATE b SET c = CASE 1 WHEN 1 THEN 2 END; \
                       DELETE FROM d; END";
        let sql = format!("{trigger}; SELECT 1");
        assert_eq!(texts(&sql), [trigger, "SELECT 1"]);
        assert_eq!(
            texts("CREATE TABLE t (a); END"),
            ["CREATE TABLE t (a)", "END"]
        );
    }

    #[test]
    fn kinds_are_known_in_any_spelling() {
        check_kind("/* a */ begin immediate;", Kind::Begin(Mode::Write));
        check_kind("BEGIN EXCLUSIVE TRANSACTION", Kind::Begin(Mode::Write));
        check_kind("BEGIN TRANSACTION READONLY", Kind::Begin(Mode::Read));
        check_kind("BEGIN", Kind::Begin(Mode::Deferred));
        check_kind("begin deferred", Kind::Begin(Mode::Deferred));
        check_kind("end transaction", Kind::Commit);
        check_kind("COMMIT", Kind::Commit);
        check_kind("ROLLBACK", Kind::Rollback);
        check_kind("ROLLBACK TRANSACTION TO SAVEPOINT a", Kind::Savepoint);
        check_kind("release a", Kind::Savepoint);
        check_kind("PRAGMA foreign_keys=off", Kind::ForeignKeys(false));
        check_kind("pragma main.foreign_keys ( 'ON' )", Kind::ForeignKeys(true));
        check_kind("PRAGMA foreign_keys", Kind::Plain);
        check_kind("PRAGMA journal_mode = WAL", Kind::JournalMode);
        check_kind("EXPLAIN SELECT 1", Kind::Plain);
        check_kind("SELECT 'BEGIN'", Kind::Plain);
    }

    #[test]
    fn what_may_write_is_not_taken_for_a_read() {
        for sql in [
            "select 1",
            "VALUES (1)",
            "WITH a AS (SELECT 'delete') SELECT * FROM a",
            "WITH a AS (SELECT replace(1, 2, 3)) SELECT replace(4, 5, 6) FROM a",
        ] {
            assert!(certainly_reads(sql), "{sql}");
        }
        for sql in [
            "INSERT INTO t VALUES (1)",
            "WITH a AS (SELECT 1) DELETE FROM t",
            "PRAGMA optimize",
            "",
        ] {
            assert!(!certainly_reads(sql), "{sql}");
        }
    }

    #[test]
    fn parameters_are_numbered_as_sqlite_does() {
        let names = |sql| only_statement(sql).expect("one").parameters;
        assert_eq!(
            names("SELECT ?, :a, '?', $b, :a, @a, ?"),
            [None, Some(":a"), Some("$b"), Some("@a"), None]
        );
        assert_eq!(names("SELECT ?3, ?"), [None, None, Some("?3"), None]);
        assert_eq!(
            names("SELECT $a::b(c), a:b"),
            [Some("$a::b(c)"), Some(":b")]
        );
        assert_eq!(names("SELECT :b, :a, ?1"), [Some(":b"), Some(":a")]);
        assert_eq!(names("SELECT ?99999"), []);
        assert_eq!(names("SELECT a$b, 1"), []);
    }
}
