//! Decides what a client's statement may do, while SQLite compiles it.
//!
//! SQLite calls the authorizer for every action in a statement, including its triggers and views. It also calls it when it recompiles
//! a cached statement, and for the statements that its modules run themselves (full-text search reads `data_version`, a vector index
//! inserts its blocks). So a decision must not depend on the number of earlier calls.
//!
//! | module | question |
//! |---|---|
//! | this one, [`functions`], [`pragmas`] | Is the action permitted? |
//! | [`guards`] | Would the statement run into a known fault of SQLite? |
//! | [`statement_facts`] | What does the engine have to know in order to run it? |
//! | [`refusal`] | Which error does the client get? |
//!
//! The authorizer refuses what would reach beyond the database or outlast a request on its connection: attached databases,
//! transaction control, and functions that handle code or addresses.

mod functions;
mod guards;
pub(crate) mod pragmas;
mod refusal;
mod statement_facts;
mod volatility;

use tidemark_libsql as c;
use tidemark_protocol::Rules;

pub(crate) use self::guards::Guards;
pub(crate) use self::refusal::{Refusal, uses_d1_messages};
pub(crate) use self::statement_facts::StatementFacts;

/// Modules that `CREATE VIRTUAL TABLE` may name.
const MODULES: [&str; 4] = ["fts5", "fts5vocab", "rtree", "rtree_i32"];

/// The arguments of one call of SQLite's authorizer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Action<'a> {
    pub(crate) code: i32,
    pub(crate) first: Option<&'a str>,
    pub(crate) second: Option<&'a str>,
    pub(crate) database: Option<&'a str>,
    /// Whether the action is inside a trigger or a view.
    pub(crate) is_indirect: bool,
}

impl Action<'_> {
    /// Whether the action writes to the database `temp`. Creating an object counts, since it inserts a schema row.
    fn writes_temp(&self) -> bool {
        let is_header = |name| matches!(pragmas::find(name), pragmas::Pragma::Header);
        let fills = match self.code {
            c::SQLITE_PRAGMA => self.second.is_some() && self.first.is_some_and(is_header),
            code => code == c::SQLITE_INSERT,
        };
        fills && self.database == Some("temp")
    }

    /// Whether the statement itself creates, alters, writes or drops a temporary table.
    fn targets_temp_table(&self) -> bool {
        match self.code {
            c::SQLITE_CREATE_TEMP_TABLE | c::SQLITE_DROP_TEMP_TABLE => true,
            c::SQLITE_ALTER_TABLE => self.first == Some("temp"),
            c::SQLITE_DROP_VTABLE => self.database == Some("temp"),
            // Dropping or altering another table may change the schema rows of its temporary triggers.
            c::SQLITE_INSERT | c::SQLITE_UPDATE | c::SQLITE_DELETE => {
                !self.is_indirect
                    && self.database == Some("temp")
                    && self.first.is_some_and(|it| !it.starts_with("sqlite_"))
            }
            _ => false,
        }
    }
}

/// The settings that decide what the authorizer allows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Policy {
    pub(crate) rules: Rules,
    /// The node refuses what D1 refuses.
    pub(crate) as_d1: bool,
    /// The transaction stays open between requests.
    pub(crate) stays_open: bool,
    /// Whether the client keeps connection state between requests, as libSQL's clients and the shell do.
    pub(crate) is_connected: bool,
}

/// The authorizer's result for an action that is not refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// SQLite performs the action.
    Allow,
    /// SQLite compiles a statement that does nothing, or reads NULL for a column.
    Ignore,
}

/// Authorizes one action. `is_pragma` is true while compiling a client's PRAGMA, which the engine may answer itself.
pub(crate) fn check_action(
    action: &Action<'_>,
    policy: Policy,
    is_pragma: bool,
) -> Result<Verdict, Refusal> {
    let first = action.first.unwrap_or_default();
    let second = action.second.unwrap_or_default();
    let is_file = policy.rules == Rules::Script;
    match action.code {
        // Ignore BEGIN and COMMIT in a script, which runs as one transaction already.
        c::SQLITE_TRANSACTION if is_file && first != "ROLLBACK" => Ok(Verdict::Ignore),
        c::SQLITE_SAVEPOINT if is_file || policy.stays_open => Ok(Verdict::Allow),
        c::SQLITE_TRANSACTION | c::SQLITE_SAVEPOINT => Err(Refusal::Transaction),
        c::SQLITE_ATTACH | c::SQLITE_DETACH => Err(Refusal::Attach),
        _ if policy.as_d1 && action.writes_temp() => {
            Err(Refusal::NotInD1("temporary objects".to_owned()))
        }
        // Hide the database file's path from clients.
        c::SQLITE_READ if second == "file" && first.eq_ignore_ascii_case(pragmas::DATABASES) => {
            Ok(Verdict::Ignore)
        }
        c::SQLITE_FUNCTION if !functions::is_permitted(second) => {
            Err(Refusal::Function(second.to_owned()))
        }
        c::SQLITE_FUNCTION if policy.as_d1 && second == functions::ALTER_COLUMN => {
            Err(Refusal::NotInD1("ALTER COLUMN".to_owned()))
        }
        c::SQLITE_FUNCTION if policy.as_d1 && functions::is_sqld_function(second) => {
            Err(Refusal::FunctionNotInD1(second.to_owned()))
        }
        c::SQLITE_PRAGMA => pragmas::check_action(first, action.second, policy, is_pragma),
        c::SQLITE_CREATE_VTABLE if !is_permitted_module(second) => Err(Refusal::Module {
            table: first.to_owned(),
            module: second.to_owned(),
        }),
        _ => Ok(Verdict::Allow),
    }
}

/// Whether `CREATE VIRTUAL TABLE` may name this module.
pub(crate) fn is_permitted_module(name: &str) -> bool {
    among(&MODULES, name)
}

fn among(list: &[&str], name: &str) -> bool {
    list.iter().any(|known| name.eq_ignore_ascii_case(known))
}
