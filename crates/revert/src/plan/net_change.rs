//! Makes a plan from the states before and after the transactions to revert.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use tidemark_engine::{Spill, table_layout};
use tidemark_protocol::dump::quoted;
use tidemark_protocol::sql::external_content;
use tidemark_protocol::{Failure, PageNo, ValueRef};
use tidemark_rows::{Change, Counter, Decoder, Pages, Table};

use super::{Entry, Fate, Plan, ROW_BYTES, TablePlan};
use crate::alterations::columns;
use crate::decoding::{decode, options, read_tables, table_of};
use crate::parents::Parent;
use crate::schema::{Object, Reference, is_among};
use crate::states::{Resources, undecoded, unwritable};
use crate::{Request, refusal, values};

/// The memory for each page of the database: its hashes, and its place in the decoder's maps.
const PAGE_BYTES: usize = 56;
const SEQUENCE: &str = "sqlite_sequence";

impl Plan {
    /// Returns the plan, and a decoder at the state `new` that reports the plan's tables.
    pub(crate) fn decode(
        old: &dyn Pages,
        new: &dyn Pages,
        written: &[PageNo],
        request: &Request,
        resources: &Resources,
    ) -> Result<(Self, Decoder), Failure> {
        let mut memory = resources.memory();
        memory.grow(old.page_count().max(new.page_count()) as usize * PAGE_BYTES)?;
        let (before, after) = (Object::all_of(old)?, Object::all_of(new)?);
        let [olds, news] =
            [&before, &after].map(|all| BTreeSet::from_iter(all.iter().map(|it| &it.sql)));
        let is_edited = |it: &&Object| !(olds.contains(&it.sql) && news.contains(&it.sql));
        let edited = Vec::from_iter(before.iter().chain(&after).filter(is_edited));
        // A decoder first reads its tables whole, so it gets only the changed ones, and the names that these may have by now.
        let counted = Counter::new(Arc::new(table_layout), None).count(old, new, written);
        let mut names = Vec::from_iter(counted.map_err(undecoded)?.into_iter().map(|it| it.name));
        names.extend(
            edited
                .iter()
                .filter(|it| it.kind == "table")
                .map(|it| it.name.clone()),
        );
        let chosen = choose(&request.tables, &names, &before)?;
        let is_new = |name: &&String| !after.iter().any(|it| it.name == **name);
        names.extend(request.present_tables.iter().filter(is_new).cloned());
        let tables = || before.iter().filter(|it| it.kind == "table");
        let parents = tables()
            .filter(|it| is_among(&it.name, &chosen))
            .flat_map(Object::parents);
        let parents = BTreeSet::from_iter(parents);
        names.extend(parents.iter().map(|it| it.table.clone()));

        let mut plan = Self {
            tables: Vec::new(),
            parents: parents.into_iter().map(Parent::new).collect(),
            conflicts: request.conflicts,
            old_names: before.iter().map(|it| it.name.clone()).collect(),
            notes: Vec::new(),
            later_transactions: 0,
            file: Spill::new(&resources.folder).map_err(|it| unwritable(&it))?,
            unwritten: Vec::new(),
            memory,
        };
        let open = |pages, names| {
            Decoder::open(pages, Arc::new(table_layout), options(names)).map_err(undecoded)
        };
        let mut decoder = open(old, names.clone())?;
        let mut others = BTreeSet::new();
        decode(
            |sink| decoder.advance(old, new, written.iter().copied(), sink),
            |change| match table_of(change) {
                table if is_among(&table.name, &chosen) => plan.add(change, &before),
                table => {
                    if table.has_rows() && !others.contains(&table.name) {
                        others.insert(table.name.clone());
                    }
                    plan.note_parents(change, old)
                }
            },
        )?;
        plan.add_dropped_rows(old)?;
        plan.flush()?;
        for at in 0..plan.tables.len() {
            if plan.has_new_keys(at)? {
                let table = &mut plan.tables[at];
                let children = tables().filter(|it| {
                    it.parents()
                        .iter()
                        .any(|to| to.table.eq_ignore_ascii_case(&table.then.name))
                });
                let children = Vec::from_iter(children.map(|it| it.name.clone()));
                if !children.iter().all(|it| is_among(it, &names)) {
                    names.extend(children.iter().cloned());
                    decoder = open(new, names.clone())?;
                }
                table.children_if_rekeyed = Some(children);
            }
        }
        let stays = |it: &String| {
            format!(
                "The transaction has also changed table {}, which was not chosen.",
                quoted(it)
            )
        };
        plan.notes.extend(others.iter().map(stays));
        plan.note_definitions(&edited, &chosen);
        Ok((plan, decoder))
    }

    /// Whether the transactions seem to have given rows other keys: a deleted row's values are now under another key, and an
    /// inserted row's were under another before.
    fn has_new_keys(&mut self, table: usize) -> Result<bool, Failure> {
        let layout = &self.tables[table].then.layout;
        let is_value = |at: &usize| !layout.key.contains(at) && !layout.columns[*at].is_generated;
        let columns = Vec::from_iter((0..layout.columns.len()).filter(is_value));
        let [has_deleted, has_inserted] = [
            self.tables[table].has_deleted_rows,
            self.tables[table].has_inserted_rows,
        ];
        if layout.key.is_empty() || columns.is_empty() || !(has_deleted && has_inserted) {
            return Ok(false);
        }
        self.memory
            .grow(self.tables[table].entries.len() * ROW_BYTES / 2)?;
        let table = &self.tables[table];
        let hashes = || {
            table.entries.iter().map(|offset| {
                let Entry { before, after, .. } = self.entry(table, *offset);
                [before, after]
                    .map(|it| it.map(|row| values::hash(columns.iter().map(|at| row.values[*at]))))
            })
        };
        let moves = |from: usize, to: usize| {
            let only = HashSet::<_>::from_iter(
                hashes()
                    .filter(|it| it[to].is_none())
                    .filter_map(|it| it[from]),
            );
            hashes()
                .filter_map(|it| it[to])
                .any(|it| only.contains(&it))
        };
        Ok(moves(0, 1) && moves(1, 0))
    }

    fn add(&mut self, change: Change<'_>, old_schema: &[Object]) -> Result<(), Failure> {
        match change {
            Change::Drop(table) => {
                check_decodable(table)?;
                let objects = old_schema
                    .iter()
                    .filter(|it| it.kind != "table" && it.belongs_to(&table.name));
                let triggers = Vec::from_iter(objects.clone().filter(|it| it.kind == "trigger"));
                let is_named = |name: &String| triggers.iter().any(|it| it.mentions(name));
                let others = old_schema
                    .iter()
                    .filter(|it| it.belongs_to(&it.name) && is_named(&it.name));
                let needs = others.map(|it| Reference {
                    table: it.name.clone(),
                    columns: columns(it).into_iter().filter(is_named).collect(),
                });
                let own = old_schema
                    .iter()
                    .filter(|it| it.kind == "table" && it.name == table.name);
                let needs = needs.chain(own.flat_map(Object::parents));
                self.table(table).fate = Fate::Dropped {
                    objects: objects.map(|it| it.sql.clone()).collect(),
                    needs: needs.collect(),
                    sequence: None,
                };
            }
            Change::Schema {
                before: None,
                after,
                ..
            } => self.table(after).fate = Fate::Created,
            Change::Schema { .. } | Change::Rename { .. } => {}
            Change::Truncate(table) => {
                return Err(refusal(
                    &table.name,
                    "the transaction has dropped, renamed or rebuilt its columns",
                ));
            }
            Change::Touched(table) => check_decodable(table)?,
            Change::Read(row) | Change::Delete(row) => self.add_row(Some(row), None)?,
            Change::Create(row) => self.add_row(None, Some(row))?,
            Change::Update { before, after } => self.add_row(Some(before), Some(after))?,
        }
        Ok(())
    }

    /// A decoder reports the drop of a table, but not its rows.
    fn add_dropped_rows(&mut self, old: &dyn Pages) -> Result<(), Failure> {
        let dropped = self
            .tables
            .iter()
            .filter(|it| matches!(it.fate, Fate::Dropped { .. }));
        let names = Vec::from_iter(dropped.map(|it| it.then.name.clone()));
        if names.is_empty() {
            return Ok(());
        }
        let mut counters = BTreeMap::new();
        read_tables(old, [names, vec![SEQUENCE.to_owned()]].concat(), |row| {
            if row.table.name != SEQUENCE {
                self.add_row(Some(row), None)?;
            } else if let [name, ValueRef::Integer(counter)] = *row.values {
                counters.insert(values::text(name), counter);
            }
            Ok(())
        })?;
        for table in &mut self.tables {
            if let Fate::Dropped { sequence, .. } = &mut table.fate {
                *sequence = counters.get(&Some(table.then.name.clone())).copied();
            }
        }
        Ok(())
    }

    /// Names the changes of the schema that the revert leaves.
    fn note_definitions(&mut self, edited: &[&Object], chosen: &[String]) {
        let has_whole = |plan: &TablePlan, name: &str| {
            let shadows = plan.then.layout.shadows.as_ref();
            let is_its = plan.then.name.eq_ignore_ascii_case(name)
                || shadows.is_some_and(|it| is_among(name, &it.tables));
            is_its && !matches!(plan.fate, Fate::Kept)
        };
        let left = edited
            .iter()
            .filter(|it| !self.tables.iter().any(|plan| has_whole(plan, &it.table)));
        let left = left.filter(|it| it.kind != "table" || is_among(&it.name, chosen));
        let left = BTreeSet::from_iter(left.map(|it| format!("{} {}", it.kind, quoted(&it.name))));
        let stays = |object| {
            format!("The definition of {object} was made, changed or dropped too. That stays.")
        };
        self.notes.extend(left.into_iter().map(stays));
    }
}

/// Returns the tables to revert. A search index with its own content goes with the table whose triggers write it.
fn choose(asked: &[String], changed: &[String], schema: &[Object]) -> Result<Vec<String>, Failure> {
    if let Some(unknown) = asked.iter().find(|it| !is_among(it, changed)) {
        let changed = Vec::from_iter(BTreeSet::from_iter(changed.iter().map(|it| quoted(it))));
        return Err(Failure::bad_request(format!(
            "the transaction has not changed a table {}. It has changed: {}",
            quoted(unknown),
            if changed.is_empty() {
                "none".to_owned()
            } else {
                changed.join(", ")
            }
        )));
    }
    let triggers = Vec::from_iter(
        schema
            .iter()
            .filter(|it| it.kind == "trigger" && is_among(&it.table, asked)),
    );
    let is_search = |name: &str| {
        let mut found = schema.iter().filter(|it| it.name == name);
        found.any(|it| it.sql.starts_with("CREATE VIRTUAL"))
            && triggers.iter().any(|it| it.mentions(name))
    };
    let is_chosen = |name: &&String| asked.is_empty() || is_among(name, asked) || is_search(name);
    Ok(changed.iter().filter(is_chosen).cloned().collect())
}

/// Fails for a virtual table whose rows are neither decoded nor derived from others.
fn check_decodable(table: &Table) -> Result<(), Failure> {
    let stores_nothing = table
        .layout
        .shadows
        .as_ref()
        .is_some_and(|it| it.tables.is_empty());
    match table.has_rows() || stores_nothing || external_content(&table.sql).is_some() {
        true => Ok(()),
        false => Err(refusal(
            &table.name,
            "the rows of such a virtual table cannot be read from the history",
        )),
    }
}
