//! Limits a client's statements to what its token allows on each table.
//!
//! SQLite's authorizer cannot decide that: it misses the tables of a `JOIN … USING` and of `INSERT … SELECT *`, and the rows that a
//! `REPLACE` deletes. So such a client's statement is compiled anew each time, and checked in three ways.
//!
//! 1. The authorizer names the changes of the schema.
//! 2. The compiled program names every table that it may read or write, also through views, triggers and foreign keys. The check
//!    of a foreign key may read any table. The same statement compiled without foreign keys shows which reads are not of that kind.
//! 3. If a written table allows only some actions, a hook watches its rows. A change that is not allowed undoes the transaction.
//!
//! A shadow table counts as its owner. Reading a full-text index with external content also needs the right to read that content.

use std::collections::BTreeSet;
use std::ffi::{CStr, CString};

use tidemark_libsql as c;
use tidemark_protocol::TableAction::{
    DataAdd, DataDelete, DataRead, DataUpdate, SchemaAdd, SchemaDelete, SchemaUpdate,
};
use tidemark_protocol::dump::{quote_text, quoted};
use tidemark_protocol::sql::{Verb, external_content, head, lower_name, tokens};
use tidemark_protocol::{Failure, Right, TableAction, TableRights};

use super::RunError;
use super::authorizer::StatementFacts;
use super::errors::own_error;
use super::table_drops::{Step, texts};
use super::vectors::{SHADOW, is_shadow};
use crate::error::{FORBIDDEN, SqlError};
use crate::ffi::{Code, Connection, OpenedTable, Prepared};
use crate::sabotage;
use crate::tools::export::KEEP_HIGHEST;

/// The table-valued functions that read no table's rows. So do those of PRAGMAs, but for [`READING_PRAGMAS`].
const HARMLESS_MODULES: [&str; 3] = ["generate_series", "json_each", "json_tree"];
const READING_PRAGMAS: [&str; 4] = [
    "foreign_key_check",
    "integrity_check",
    "optimize",
    "quick_check",
];
/// The content of a full-text index is followed through so many others.
pub(super) const CONTENT_DEPTH_MAX: usize = 4;
/// The names of the objects that a node itself reads, such as the view of named statements, begin with this.
const OWN_PREFIX: &str = "tidemark_";

const DEFINITION: &CStr =
    c"SELECT sql FROM sqlite_schema WHERE type = 'table' AND name = ?1 COLLATE NOCASE";
const NAMES: &CStr = c"SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = ?1 AND name NOT GLOB 'sqlite_*'";
const ENDING_WITH: &CStr =
    c"SELECT name FROM sqlite_schema WHERE type = 'table' AND lower(name) GLOB '*' || ?1";

/// The actions that the hook must not see, each with its table.
pub(super) type Watched = Vec<(String, TableAction)>;

pub(super) struct TableCheck<'c> {
    pub(super) connection: &'c Connection,
    pub(super) rights: &'c TableRights,
}

/// Returns the error of a statement that the token does not allow.
pub(super) fn forbidden(failure: &Failure, statement: usize) -> RunError {
    RunError::Sql(SqlError {
        code: FORBIDDEN,
        ..own_error(&failure.message, statement)
    })
}

impl TableCheck<'_> {
    /// Fails unless the token allows the statement, whose facts must have its [`StatementFacts::actions`].
    pub(super) fn check(&self, prepared: &Prepared) -> Result<Watched, Failure> {
        let (facts, verb) = (prepared.facts(), head(prepared.sql()).verb);
        if self.restores_counter(prepared.sql()) {
            return Ok(Watched::new());
        }
        let target = self.check_actions(prepared)?;
        if matches!(verb, Verb::Create | Verb::Alter) {
            self.check_references(prepared.sql())?;
        }
        // SQLite keeps its own tables up to date for these, and no client's query can be a part of them.
        let is_upkeep = matches!(verb, Verb::Alter | Verb::Drop | Verb::Analyze);
        let (mut watched, mut closed) = (Vec::new(), Vec::new());
        for table in prepared.opened_tables() {
            let is_sabotaged =
                || sabotage::checks_one_table() && prepared.opened_tables().len() > 1;
            let is_own = table.name.starts_with("sqlite_") || table.has(OpenedTable::MODULE);
            let is_counter = table.name == "sqlite_sequence"
                && table.has(OpenedTable::WRITES | OpenedTable::PROLOGUE);
            let is_target = target.is_some_and(|it| it.eq_ignore_ascii_case(&table.name));
            if (is_own && is_upkeep)
                || is_counter
                || (is_target && table.trigger.is_none())
                || table.name == "sqlite_master"
                || is_sabotaged()
            {
                continue;
            } else if table.has(OpenedTable::WRITES) {
                self.check_write(&table, facts, &mut watched)?;
            } else if let Err(refusal) = self.check_read(&table, 0) {
                closed.push((table, refusal));
            }
        }
        if !closed.is_empty() && (verb == Verb::Drop || verb.changes_rows()) {
            // Compiling a DROP has effects of its own, and it reads other tables only for their foreign keys.
            let own = match verb == Verb::Drop {
                true => Some(BTreeSet::new()),
                false => self
                    .connection
                    .with_hidden_foreign_keys(|| self.opened_by(prepared.sql())),
            };
            // A trigger that only a cascade fires is not in that program, so all its reads count.
            let is_cascaded = |table: &OpenedTable, own: &BTreeSet<OpenedTable>| {
                table.trigger.is_some() && own.iter().all(|it| it.trigger != table.trigger)
            };
            closed.retain(|(table, _)| {
                own.as_ref()
                    .is_none_or(|own| own.contains(table) || is_cascaded(table, own))
            });
        }
        closed
            .into_iter()
            .next()
            .map_or(Ok(watched), |it| Err(it.1))
    }

    /// Whether this is a statement with which an export sets the AUTOINCREMENT counter of a table that the token may create.
    fn restores_counter(&self, sql: &str) -> bool {
        let table = head(sql).table();
        if table.is_none_or(|it| it.name != "sqlite_sequence") {
            return false;
        }
        let words = |sql| Vec::from_iter(tokens(sql).map(|it| it.text).filter(|it| *it != ";"));
        let insert = words(r#"INSERT INTO "sqlite_sequence" ("name","seq") VALUES("#);
        let all = words(sql);
        match all.strip_prefix(&*insert) {
            Some([name, ",", _, ")"]) => {
                name.starts_with('\'') && self.rights.allows(&lower_name(name), SchemaAdd)
            }
            Some(_) | None => all == words(KEEP_HIGHEST),
        }
    }

    /// Refuses a new foreign key to a closed table, because its checks and its cascades would show that table's values.
    fn check_references(&self, sql: &str) -> Result<(), Failure> {
        let own = head(sql).table();
        let mut pairs = tokens(sql).zip(tokens(sql).skip(1));
        pairs.try_for_each(|(word, parent)| {
            let parent = lower_name(parent.text);
            let is_other = own.as_ref().is_none_or(|it| it.name != parent);
            match word.text.eq_ignore_ascii_case("references") && is_other {
                true => self.rights.check(&parent, DataRead),
                false => Ok(()),
            }
        })
    }

    /// Checks what the authorizer has seen. Returns the table that the statement alters or drops.
    fn check_actions<'p>(&self, prepared: &'p Prepared) -> Result<Option<&'p str>, Failure> {
        let (rights, facts, mut target) = (self.rights, prepared.facts(), None);
        // Another token's statements may run such a definition, with that token's rights.
        let check_all_rows = |what| {
            TableAction::allowed_by(Right::Write.into())
                .try_for_each(|it| rights.check_everywhere(it, what))
        };
        let check_new_name = |name: &str| match name.to_ascii_lowercase().starts_with(OWN_PREFIX) {
            true => check_all_rows("a name that begins with tidemark_"),
            false => Ok(()),
        };
        if facts.vacuum
            || (facts.pragma && facts.schema)
            || head(prepared.sql()).verb == Verb::Reindex
        {
            rights.check_everywhere(SchemaUpdate, "a change of the whole database")?;
        }
        let mut is_first_write = !facts.schema;
        let actions = facts.actions.as_deref().unwrap_or_default();
        let drops_index = actions.iter().any(|it| it.0 == c::SQLITE_DROP_INDEX);
        for (code, first, second) in actions {
            match *code {
                c::SQLITE_CREATE_INDEX if facts.vectors.makes_index() => {
                    rights.check(second, SchemaAdd)?;
                    // The other actions are libSQL's. It takes over a table that has the name of
                    // the index's, and updates the schema table only if it makes a new one.
                    let shadow = format!("{first}{SHADOW}");
                    let is_new = (actions.iter())
                        .skip_while(|it| it.0 != c::SQLITE_CREATE_TABLE || it.1 != shadow)
                        .any(|it| it.0 == c::SQLITE_UPDATE && it.1 == "sqlite_master");
                    let mut needed = TableAction::ALL.into_iter().filter(|_| !is_new);
                    needed.try_for_each(|it| rights.check(&shadow, it))?;
                    break;
                }
                // libSQL drops the table of a vector index with that index, or with its table.
                c::SQLITE_DROP_TABLE if is_shadow(first) && (drops_index || target.is_some()) => {}
                c::SQLITE_CREATE_TABLE | c::SQLITE_CREATE_TEMP_TABLE
                    if !first.starts_with("sqlite_") =>
                {
                    rights
                        .check(first, SchemaAdd)
                        .and_then(|()| check_new_name(first))?;
                }
                c::SQLITE_CREATE_VIEW | c::SQLITE_CREATE_TEMP_VIEW | c::SQLITE_CREATE_VTABLE => {
                    rights.check(first, SchemaAdd)?;
                    check_all_rows("creating a view or a virtual table")?;
                }
                c::SQLITE_CREATE_TRIGGER | c::SQLITE_CREATE_TEMP_TRIGGER => {
                    rights.check(second, SchemaAdd)?;
                    check_all_rows("creating a trigger")?;
                }
                c::SQLITE_CREATE_INDEX | c::SQLITE_CREATE_TEMP_INDEX => {
                    rights.check(second, SchemaAdd)?
                }
                c::SQLITE_DROP_INDEX
                | c::SQLITE_DROP_TEMP_INDEX
                | c::SQLITE_DROP_TRIGGER
                | c::SQLITE_DROP_TEMP_TRIGGER => {
                    rights.check(second, SchemaDelete)?;
                }
                c::SQLITE_DROP_TABLE
                | c::SQLITE_DROP_TEMP_TABLE
                | c::SQLITE_DROP_VIEW
                | c::SQLITE_DROP_TEMP_VIEW
                | c::SQLITE_DROP_VTABLE => {
                    rights.check(first, SchemaDelete)?;
                    if ![c::SQLITE_DROP_VIEW, c::SQLITE_DROP_TEMP_VIEW].contains(code) {
                        rights.check(first, DataDelete)?;
                    }
                    target = target.or(Some(&**first));
                }
                c::SQLITE_ALTER_TABLE => {
                    // A new constraint is tried on the rows, and a new name may be an open one.
                    [SchemaUpdate, DataRead]
                        .into_iter()
                        .try_for_each(|it| rights.check(second, it))?;
                    target = target.or(Some(&**second));
                    if let Step::Rename { to, .. } = Step::of(prepared.sql()) {
                        (rights.check(&to, SchemaAdd))
                            .or_else(|_| rights.check(&to, SchemaUpdate))?;
                        check_new_name(&to)?;
                        // Foreign keys follow the table, and would show what it gets under a closed name.
                        rights.check(&to, DataRead)?;
                        let mut gained = TableAction::ALL
                            .into_iter()
                            .filter(|it| rights.allows(&to, *it));
                        gained.try_for_each(|it| rights.check(second, it))?;
                    }
                }
                c::SQLITE_ANALYZE => rights.check(first, SchemaUpdate)?,
                c::SQLITE_FUNCTION if second == "rtreecheck" => {
                    rights.check_everywhere(DataRead, "rtreecheck()")?
                }
                c::SQLITE_INSERT | c::SQLITE_UPDATE | c::SQLITE_DELETE if !facts.schema => {
                    let action = match *code {
                        c::SQLITE_INSERT => DataAdd,
                        c::SQLITE_UPDATE => DataUpdate,
                        _ => DataDelete,
                    };
                    // Connecting a virtual table looks like an update of the schema table.
                    let is_own_table = first != "sqlite_master"
                        && std::mem::take(&mut is_first_write)
                        && prepared
                            .opened_tables()
                            .iter()
                            .any(|it| it.name == *first && !it.has(OpenedTable::VIRTUAL));
                    if first.starts_with("sqlite_") && first != "sqlite_master" {
                        rights.check_everywhere(action, &format!("changing {first}"))?;
                    } else if is_own_table {
                        // The statement's own action is refused even if it would find no row.
                        rights.check(first, action)?;
                    }
                }
                _ => {}
            }
        }
        Ok(target)
    }

    fn check_write(
        &self,
        table: &OpenedTable,
        facts: &StatementFacts,
        watched: &mut Watched,
    ) -> Result<(), Failure> {
        let (rights, name) = (self.rights, &*table.name);
        let is_virtual = table.has(OpenedTable::VIRTUAL);
        let sql_of = |name: &str| definition(self.connection, name).unwrap_or_default();
        let content = is_virtual
            .then(|| sql_of(name))
            .and_then(|it| external_content(&it));
        // The triggers of a view's tables write its index, so that index must be named.
        let owner = content.filter(|it| !sql_of(it).is_empty());
        let owner = owner.as_deref().unwrap_or(name);
        let lacking = Vec::from_iter(
            TableAction::WRITES
                .into_iter()
                .filter(|it| !rights.allows(owner, *it)),
        );
        let does = |code| {
            facts
                .actions
                .iter()
                .flatten()
                .any(|it| it.0 == code && it.1 == name)
        };
        // No hook sees what happens to the rows of a virtual table, so only a trigger may write it with some actions missing.
        let needs_all = is_virtual && !table.has(OpenedTable::NESTED);
        if lacking.len() == TableAction::WRITES.len() || (needs_all && !lacking.is_empty()) {
            let done = [
                (c::SQLITE_DELETE, DataDelete),
                (c::SQLITE_UPDATE, DataUpdate),
            ];
            let done = done
                .into_iter()
                .find(|it| does(it.0) && lacking.contains(&it.1));
            return Err(done.map_or(lacking[0], |it| it.1).refusal(owner));
        } else if table.has(OpenedTable::CLEARS) {
            rights.check(name, DataDelete)?;
        }
        // A statement reads the rows that it changes through the cursor that writes them.
        if does(c::SQLITE_READ) && (does(c::SQLITE_UPDATE) || does(c::SQLITE_DELETE)) {
            self.check_read(table, 0)?;
        }
        watched.extend(lacking.into_iter().map(|it| (name.to_owned(), it)));
        Ok(())
    }

    fn check_read(&self, table: &OpenedTable, depth: usize) -> Result<(), Failure> {
        let (rights, name) = (self.rights, &table.name.to_ascii_lowercase());
        let pragma = name.strip_prefix("pragma_");
        if rights.reads_all() || name == "sqlite_master" {
            Ok(())
        } else if table.has(OpenedTable::MODULE) && name == "vector_top_k" {
            // The name of its index is known only when it runs.
            let connection = self.connection;
            let shadows = connection.internally(|| texts(connection, ENDING_WITH, SHADOW));
            for shadow in shadows.map_err(|_| DataRead.refusal(name))? {
                let owners = self.opened_by(&format!("SELECT 1 FROM main.{}", quoted(&shadow)));
                let owners = owners.ok_or_else(|| DataRead.refusal(&shadow))?;
                let mut indexed = owners.iter().filter(|it| it.name != shadow);
                indexed.try_for_each(|it| rights.check(&it.name, DataRead))?;
            }
            Ok(())
        } else if table.has(OpenedTable::MODULE) || name.starts_with("sqlite_") {
            let is_harmless = HARMLESS_MODULES.contains(&&**name)
                || pragma.is_some_and(|it| !READING_PRAGMAS.contains(&it));
            is_harmless
                .then_some(())
                .ok_or_else(|| DataRead.refusal_of(&format!("reading {name}")))
        } else if table.has(OpenedTable::VIRTUAL) {
            let sql = definition(self.connection, &table.name).unwrap_or_default();
            match external_content(&sql) {
                Some(content) => (self.check_select(&content, depth + 1))
                    .and_then(|()| rights.check(&table.name, DataRead)),
                None if sql.is_empty()
                    || tokens(&sql).any(|it| lower_name(it.text) == "fts5vocab") =>
                {
                    Err(DataRead.refusal_of(&format!("reading {}", quoted(name))))
                }
                None => rights.check(&table.name, DataRead),
            }
        } else {
            rights.check(&table.name, DataRead)
        }
    }

    /// Fails unless the token may read all that a table or a view shows.
    fn check_select(&self, name: &str, depth: usize) -> Result<(), Failure> {
        let opened = self.opened_by(&format!("SELECT * FROM main.{}", quoted(name)));
        let opened = opened
            .filter(|_| depth <= CONTENT_DEPTH_MAX)
            .ok_or_else(|| DataRead.refusal(name))?;
        opened.iter().try_for_each(|it| self.check_read(it, depth))
    }

    /// Compiles a statement that has no effect unless it runs. Returns `None` if that fails.
    fn opened_by(&self, sql: &str) -> Option<BTreeSet<OpenedTable>> {
        let prepared = self.connection.prepare_internal(&CString::new(sql).ok()?);
        Some(prepared.ok()?.opened_tables())
    }

    /// Returns the query that answers `PRAGMA table_rights`.
    pub(super) fn listing(&self) -> Result<String, Code> {
        let mut rows = Vec::new();
        for kind in ["table", "virtual", "view", "shadow"] {
            for name in self
                .connection
                .internally(|| texts(self.connection, NAMES, kind))?
            {
                let allows = |action: &TableAction| match *action == DataRead {
                    true => self.rights.reads_all() || self.check_select(&name, 0).is_ok(),
                    false => self.rights.allows(&name, *action),
                };
                let actions = Vec::from_iter(
                    TableAction::ALL
                        .into_iter()
                        .filter(allows)
                        .map(|it| it.to_string()),
                );
                rows.push(format!(
                    "({}, '{kind}', '{}')",
                    quote_text(&name),
                    actions.join(",")
                ));
            }
        }
        Ok(listing_of(&rows))
    }
}

/// Returns the statement that has created a table, or an empty text.
pub(super) fn definition(connection: &Connection, table: &str) -> Result<String, Code> {
    let found = connection.internally(|| texts(connection, DEFINITION, table));
    Ok(found?.pop().unwrap_or_default())
}

/// Returns a query with these rows, and the columns of `PRAGMA table_rights`.
pub(super) fn listing_of(rows: &[String]) -> String {
    let values = Vec::from_iter(
        rows.iter()
            .map(String::as_str)
            .chain(["(NULL, NULL, NULL)"]),
    )
    .join(", ");
    format!(
        "SELECT column1 AS name, column2 AS type, column3 AS actions FROM (VALUES {values}) WHERE name NOTNULL ORDER BY name"
    )
}
