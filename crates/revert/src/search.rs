//! Lets search indexes, and other virtual tables, follow the reverted rows by the user's triggers.
//!
//! No stored trigger fires in a revert, but temporary ones do. So each trigger gets a temporary
//! copy with only those of its statements that write a virtual table.

use std::collections::BTreeSet;

use tidemark_engine::ExecuteError;
use tidemark_host::budget::WorkingMemory;
use tidemark_protocol::dump::quoted;
use tidemark_protocol::sql::{Token, external_content, tokens, unquoted};
use tidemark_protocol::{Failure, ValueRef};
use tidemark_rows::{Pages, Table};

use crate::decoding::read_tables;
use crate::plan::{Plan, TablePlan};
use crate::schema::{Object, is_among};
use crate::session::{self, Session};
use crate::{refusal, values};

/// The words with which a write can begin. The first three are also the events of triggers.
const VERBS: [&str; 4] = ["delete", "insert", "update", "replace"];
/// With more temporary triggers, SQLite's hash table grows, which changes their order.
const ORDERED_TRIGGERS_MAX: usize = 9;
/// How many rows one statement adds to an index that comes back.
const ROWS_PER_STATEMENT: usize = 1000;

/// A statement of a trigger that writes a virtual table.
#[derive(Clone, Copy)]
struct IndexWrite<'s> {
    trigger: &'s Object,
    /// The trigger's definition up to its first statement.
    head: &'s str,
    index: &'s String,
    sql: &'s str,
}

/// Returns what the triggers of a table write to virtual tables, in the order of the schema.
fn index_writes<'s>(table: &str, schema: &'s [Object]) -> Vec<IndexWrite<'s>> {
    let mut all = Vec::new();
    let is_its = |it: &&Object| it.kind == "trigger" && it.belongs_to(table);
    for trigger in schema.iter().filter(is_its) {
        let words = Vec::from_iter(tokens(&trigger.sql));
        let is_verb = |it: Token<'_>| it.is_any(&VERBS) || it.is_any(&["select", "values", "with"]);
        let begins = |at: &usize| words[at - 1].is("begin") && is_verb(words[*at]);
        let Some(body) = (4..words.len()).find(begins) else {
            continue;
        };
        for statement in words[body..].split(|it| it.is(";")) {
            let [first, second, .., last] = statement else {
                continue;
            };
            let at = 1 + usize::from(!first.is("update")) + 2 * usize::from(second.is("or"));
            let target = statement.get(at).filter(|_| first.is_any(&VERBS));
            let is_target = |it: &&Object| {
                it.sql.starts_with("CREATE VIRTUAL")
                    && target.is_some_and(|name| it.belongs_to(&unquoted(name.text)))
            };
            all.extend(schema.iter().find(is_target).map(|index| IndexWrite {
                trigger,
                head: &trigger.sql[..words[body].start],
                index: &index.name,
                sql: &trigger.sql[first.start..last.end()],
            }));
        }
    }
    all
}

/// Returns the virtual tables whose changes between two schemas are left to triggers: those of the
/// chosen tables or with external content, and the new ones that an older table's triggers need.
pub(crate) fn kept_by_triggers(chosen: &[String], [old, new]: [&[Object]; 2]) -> Vec<String> {
    let is_old = |name: &str| old.iter().any(|it| it.name.eq_ignore_ascii_case(name));
    let is_external =
        |name: &str| (new.iter()).any(|it| it.name == name && external_content(&it.sql).is_some());
    let tables = new.iter().filter(|it| it.is_table());
    let writes = tables.flat_map(|it| index_writes(&it.name, new));
    let kept = writes.filter(|it| match is_old(it.index) {
        true => is_among(&it.trigger.table, chosen) || is_external(it.index),
        false => is_old(&it.trigger.table),
    });
    kept.map(|it| it.index.clone()).collect()
}

/// Fails if an indexed table or a trigger of it was made anew between two schemas.
pub(crate) fn check_not_remade(table: &str, [old, new]: [&[Object]; 2]) -> Result<(), Failure> {
    let is_remade = |old: &Object| {
        let same = (new.iter()).find(|it| it.kind == old.kind && it.name == old.name);
        old.kind != "index" && old.belongs_to(table) && same.is_some_and(|it| it.place != old.place)
    };
    if index_writes(table, new).is_empty() || !old.iter().any(is_remade) {
        return Ok(());
    }
    let problem = "the transaction has made it or its triggers anew, so its search index may not have followed its rows";
    Err(refusal(table, problem))
}

/// The temporary triggers of one table.
pub(crate) struct Triggers<'s>(Vec<IndexWrite<'s>>);

impl<'s> Triggers<'s> {
    /// Creates the triggers. Fails if they would not do what they do in ordinary writes.
    pub(crate) fn create(
        session: &mut Session<'_>,
        plan: &Plan,
        table: &TablePlan,
        schema: &'s [Object],
    ) -> session::Result<Self> {
        let name = &table.now.name;
        let others = plan.tables.iter().filter(|it| it.now.name != *name);
        let others = Vec::from_iter(others.map(|it| it.now.name.clone()));
        let mut writes = index_writes(name, schema);
        writes.retain(|it| !table.entries.is_empty() && !is_among(it.index, &others));
        let has = |index, event| (writes.iter()).any(|it| it.index == index && it.fires_on(event));
        // Where only inserts or only deletes reach an index, the trigger cannot undo the others.
        let (lone, writes): (Vec<_>, Vec<_>) = (writes.iter().copied()).partition(|it| {
            !it.fires_on("update") && has(it.index, "insert") != has(it.index, "delete")
        });
        if (table.has_deleted_rows || table.has_inserted_rows)
            && let Some(write) = lone.iter().find(|it| is_among(it.index, &plan.left))
        {
            return Err(write.refusal("has no opposite that could undo it"));
        }
        // SQLite fires stored triggers newest first, and temporary ones oldest first.
        let triggers = || writes.chunk_by(|one, other| one.trigger.name == other.trigger.name);
        let keeps_order = triggers().count() <= ORDERED_TRIGGERS_MAX;
        for all in triggers().rev() {
            let (trigger, head) = (all[0].trigger, all[0].head);
            let body = String::from_iter(all.iter().flat_map(|it| [it.sql, "; "]));
            let sql = format!("CREATE TEMP{}{body}END", &head["CREATE".len()..]);
            let has_rival =
                |one: &IndexWrite<'_>| writes.iter().any(|other| one.competes_with(other));
            let problem = if trigger.mentions("raise") && trigger.mentions("ignore") {
                "may skip statements"
            } else if may_read(&sql, &others, schema) {
                "may read another reverted table, so they must be reverted one by one, parents first"
            } else if !keeps_order && all.iter().any(has_rival) {
                "would fire in another order than usual among so many"
            } else {
                session.define(name, sql)?;
                continue;
            };
            return Err(all[0].refusal(problem));
        }
        Ok(Self(writes))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Drops the triggers, and returns a note for each index.
    pub(crate) fn remove(
        self,
        session: &mut Session<'_>,
        table: &str,
    ) -> session::Result<BTreeSet<String>> {
        for name in BTreeSet::from_iter(self.0.iter().map(|it| quoted(&it.trigger.name))) {
            session.define(table, format!("DROP TRIGGER temp.{name}"))?;
        }
        let note = |it: &IndexWrite<'_>| {
            let [index, table] = [it.index, table].map(quoted);
            format!("The index {index} follows the rows of {table} by its triggers.")
        };
        Ok(self.0.iter().map(note).collect())
    }
}

impl IndexWrite<'_> {
    fn fires_on(&self, event: &str) -> bool {
        let first = tokens(self.head).find(|it| it.is_any(&VERBS[..3]));
        first.is_some_and(|it| it.is(event))
    }

    /// Whether another trigger writes the same index on the same event.
    fn competes_with(&self, other: &Self) -> bool {
        let fire_both = |event: &&str| self.fires_on(event) && other.fires_on(event);
        self.index == other.index
            && self.trigger.name != other.trigger.name
            && VERBS.iter().any(fire_both)
    }

    fn refusal(&self, problem: &str) -> ExecuteError {
        let [trigger, index] = [&self.trigger.name, self.index].map(|it| quoted(it));
        let problem = format!("its trigger {trigger} writes {index}, and {problem}");
        ExecuteError::Refused(refusal(&self.trigger.table, &problem))
    }
}

/// Whether the queries in this SQL may read one of `tables`, as any view may.
fn may_read(sql: &str, tables: &[String], schema: &[Object]) -> bool {
    let words = Vec::from_iter(tokens(sql));
    let pairs = words.array_windows().filter(|[one, _]| !one.is("."));
    let names = pairs.skip_while(|[one, it]| !it.is_any(&["select", "from"]) || one.is("delete"));
    let is_view = |name: &str| (schema.iter()).any(|it| it.kind == "view" && it.belongs_to(name));
    let mut names = names.map(|[_, it]| unquoted(it.text));
    !tables.is_empty() && names.any(|it| is_among(&it, tables) || is_view(&it))
}

/// What a dropped FTS5 table had besides its rows.
#[derive(Default)]
pub(crate) struct DroppedIndex {
    /// The name and the value of each option, as [`values`] encodes them.
    options: Vec<Vec<u8>>,
    /// The rows of its external content that it had indexed.
    rowids: Vec<i64>,
}

impl DroppedIndex {
    /// Reads the shadows of a table, if it has any.
    pub(crate) fn read(
        old: &dyn Pages,
        table: &Table,
        memory: &mut WorkingMemory,
    ) -> Result<Self, Failure> {
        let [config, sizes] = ["config", "docsize"].map(|it| format!("{}_{it}", table.name));
        let mut shadows = table.layout.shadows.clone().unwrap_or_default().tables;
        let is_external = external_content(&table.sql).is_some();
        if is_external && !shadows.contains(&sizes) {
            let problem = "with columnsize=0, it does not say which rows it had indexed";
            return Err(refusal(&table.name, problem));
        }
        shadows.retain(|it| *it == config || (is_external && *it == sizes));
        let mut index = Self::default();
        read_tables(old, shadows, |row| {
            if row.table.name == sizes {
                index.rowids.push(row.stored_rowid);
            } else if !matches!(row.values[0], ValueRef::Text(b"version")) {
                let option = values::encode(row.values.iter().copied());
                index.options.push(option);
            }
            memory.grow(2 * size_of::<i64>())
        })?;
        Ok(index)
    }

    /// Call this once the table and its external content are back.
    pub(crate) fn restore(&self, session: &mut Session<'_>, table: &Table) -> session::Result<()> {
        for option in &self.options {
            let names = [&*table.name, "rank"].into_iter();
            session.insert(table, &Vec::from_iter(names.zip(values::read(option))))?;
        }
        let (name, columns) = (quoted(&table.name), session::column_list(table));
        for rowids in self.rowids.chunks(ROWS_PER_STATEMENT) {
            let rowids = Vec::from_iter(rowids.iter().map(i64::to_string)).join(", ");
            let fill = format!(
                "INSERT INTO {name} (rowid{columns}) SELECT rowid{columns} FROM {name} WHERE rowid IN ({rowids})"
            );
            session.define(&table.name, fill)?;
        }
        Ok(())
    }
}
