//! The error for a refused statement: what it was, why it is refused, and what to do.
//!
//! The advice depends on how the statement came: in a request to D1's API, on a connection, or in a file. With `--sql-limits d1`, a
//! request gets D1's own messages, so that programs can be tested against them.

use tidemark_protocol::Rules;

use super::guards::TERMS_MAX;
use super::{MODULES, Policy, among};

/// D1's error message, verbatim. The API that it names does not exist here.
const D1_TRANSACTION: &str = "To execute a transaction, please use the state.storage.transaction() or \
    state.storage.transactionSync() APIs instead of the SQL BEGIN TRANSACTION or SAVEPOINT statements. \
    The JavaScript API is safer because it will automatically roll back on exceptions, and because it \
    interacts correctly with Durable Objects' automatic atomic write coalescing.";

/// Modules that are compiled in, but not allowed in `CREATE VIRTUAL TABLE`.
const MODULES_REFUSED: [&str; 5] = ["dbstat", "fts3", "fts3tokenize", "fts4", "fts4aux"];

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Refusal {
    /// The statement begins or ends a transaction or a savepoint where the client may not.
    Transaction,
    /// The statement attaches or detaches a database.
    Attach,
    /// The statement creates a vector index on a temporary table.
    TemporaryVectors,
    /// The statement creates a vector index whose name needs quotes.
    VectorIndexName,
    /// The statement calls this function, which is not on the list of permitted ones.
    Function(String),
    /// The statement makes a virtual table of a module that is refused or unknown.
    Module { table: String, module: String },
    /// The statement reads or sets a PRAGMA that is refused for this reason.
    Pragma { name: String, why: &'static str },
    /// The statement uses this feature, which is refused only under D1's limits.
    NotInD1(String),
    /// The statement calls this function, which D1 does not have.
    FunctionNotInD1(String),
    /// The statement has more aggregate terms than SQLite can number.
    Terms,
    /// The statement's triggers and foreign key actions nest too deeply to compile.
    Depth,
    /// The statement calls this FTS5 function with a first argument other than the table's name.
    Table(&'static str),
}

impl Refusal {
    /// Returns D1's replacement for SQLite's message, if D1 has one and the client gets D1's messages.
    pub(crate) fn d1_message(&self, policy: Policy) -> Option<&'static str> {
        (*self == Self::Transaction && uses_d1_messages(policy)).then_some(D1_TRANSACTION)
    }

    /// Whether the refusal is reported as a plain SQLITE_ERROR, rather than as "not authorized".
    pub(crate) fn is_error(&self, policy: Policy) -> bool {
        let is_unknown =
            matches!(self, Self::Module { module, .. } if !among(&MODULES_REFUSED, module));
        self.is_from_guard() || (is_unknown && !uses_d1_messages(policy))
    }

    fn is_from_guard(&self) -> bool {
        matches!(self, Self::Terms | Self::Depth | Self::Table(_))
    }

    /// Returns the message, without offset and code. `original` is SQLite's own message, which D1 uses too.
    pub(crate) fn message(&self, policy: Policy, original: &str) -> String {
        match self {
            Self::FunctionNotInD1(_) if uses_d1_messages(policy) => {
                original.replacen("not authorized to use", "no such", 1)
            }
            _ if uses_d1_messages(policy) && !self.is_from_guard() => original.to_owned(),
            Self::FunctionNotInD1(name) => {
                Self::NotInD1(format!("the function {name}")).message(policy, original)
            }
            Self::Transaction => format!("not authorized: {}", transaction(policy)),
            Self::Attach => "not authorized: ATTACH and DETACH are refused, because a statement reaches one database \
                 only; query each database by itself, or import the other's tables"
                .to_owned(),
            Self::TemporaryVectors => "not authorized: a vector index of a temporary table is refused, because the node \
                 cannot check its blocks; use an ordinary table, and drop it afterwards"
                .to_owned(),
            Self::VectorIndexName => "not authorized: libSQL cannot quote the name of a vector index; use only letters, \
                 digits and underscores"
                .to_owned(),
            Self::Function(name) => format!(
                "not authorized to use function: {name}, because {}",
                why_no_function(name)
            ),
            Self::Module { table, module } => {
                let what = if self.is_error(policy) {
                    format!("no such module: {module}")
                } else {
                    format!("not authorized: the module {module} is refused, because it is not safe with untrusted data")
                };
                let modules = MODULES.join(", ");
                format!("{what}; make the virtual table {table} with one of {modules}")
            }
            Self::Pragma { name, why } => {
                format!("not authorized: PRAGMA {name} is refused here, because {why}")
            }
            Self::NotInD1(what) => format!(
                "not authorized: D1 refuses {what}, and this node runs with --sql-limits d1; leave it out, or start \
                 the nodes without that setting"
            ),
            Self::Terms => format!(
                "too many columns and aggregate functions in one query with aggregates, {TERMS_MAX} of each at most; \
                 split the query"
            ),
            Self::Depth => "triggers and foreign keys lead this statement to too many tables, one behind the other; \
                 shorten the chain to 500"
                .to_owned(),
            // SQLite's message for a call without the table.
            Self::Table(function) => {
                format!("unable to use function {function} in the requested context")
            }
        }
    }
}

/// Whether the client gets exactly what D1 would answer.
pub(crate) fn uses_d1_messages(policy: Policy) -> bool {
    policy.as_d1 && policy.rules == Rules::Request && !policy.is_connected
}

fn transaction(policy: Policy) -> &'static str {
    match (policy.rules, policy.is_connected) {
        (Rules::Script, _) => {
            "the file has a ROLLBACK, but it runs as one transaction, so nothing of it was kept; sqlite3 ends the dump \
             of a damaged database like this: replace ROLLBACK by COMMIT to take what is there"
        }
        (Rules::Request, true) => {
            "BEGIN, COMMIT, ROLLBACK and SAVEPOINT must be statements of their own; send this one without anything \
             before it"
        }
        (Rules::Request, false) => {
            "BEGIN, COMMIT, ROLLBACK and SAVEPOINT are refused, because each request is one transaction already; send \
             the statements as one batch, or open a transaction with libSQL's clients, the Rust client or the shell"
        }
    }
}

fn why_no_function(name: &str) -> &'static str {
    match name {
        "load_extension" => {
            "a node loads no code for its clients; use the functions of PRAGMA function_list"
        }
        "fts3_tokenizer" | "matchinfo" | "offsets" | "optimize" => {
            "it belongs to FTS3 and FTS4, which are refused; use FTS5"
        }
        _ => "it reaches into the node's process; leave the call out",
    }
}
