//! Makes a plan from the states before and after the transactions to revert.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidemark_engine::{Spill, table_layout};
use tidemark_protocol::dump::quoted;
use tidemark_protocol::sql::external_content;
use tidemark_protocol::{Failure, PageNo, ValueRef};
use tidemark_rows::{Change, Counter, Decoder, Pages, Table};

use super::{Fate, Plan, TablePlan};
use crate::alterations::columns;
use crate::decoding::{decode, header, open, read_tables, table_of};
use crate::parents::Parent;
use crate::schema::{Object, Reference, is_among};
use crate::search::{self, DroppedIndex};
use crate::states::{Resources, undecoded, unwritable};
use crate::{Request, refusal, values};

/// The memory for each page of the database: its hashes, and its place in the decoder's maps.
const PAGE_BYTES: usize = 56;
/// The numbers that a user can set in the file's header, with their offsets.
const NUMBERS: [(&str, usize); 2] = [("user_version", 60), ("application_id", 68)];

impl Plan {
    /// Returns the plan, and a decoder at the state `old` for the tables that matter to it.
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
                .filter(|it| it.is_table())
                .map(|it| it.name.clone()),
        );
        let mut chosen = choose(&request.tables, &names)?;
        let indexes = search::kept_by_triggers(&chosen, [&before, &after]);
        chosen.retain(|it| !is_among(it, &indexes));
        let left = Vec::from_iter(names.iter().filter(|it| !is_among(it, &chosen)).cloned());
        let is_new = |name: &&String| !after.iter().any(|it| it.name == **name);
        names.extend(request.present_tables.iter().filter(is_new).cloned());
        let tables = || before.iter().filter(|it| it.is_table());
        let parents = tables()
            .filter(|it| is_among(&it.name, &chosen))
            .flat_map(Object::parents);
        let parents = BTreeSet::from_iter(parents);
        names.extend(parents.iter().map(|it| it.table.clone()));
        let children = after.iter().filter(|it| it.refers_to(&chosen));
        names.extend(children.map(|it| it.name.clone()));
        let decoder = open(old, &names)?;

        let mut plan = Self {
            tables: Vec::new(),
            left,
            followed: names,
            parents: parents.into_iter().map(Parent::new).collect(),
            conflicts: request.conflicts,
            old_names: before.iter().map(|it| it.name.clone()).collect(),
            notes: Vec::new(),
            later_transactions: 0,
            file: Spill::new(&resources.folder).map_err(|it| unwritable(&it))?,
            unwritten: Vec::new(),
            memory,
        };
        let mut others = BTreeSet::new();
        decode(
            |sink| (decoder.clone()).advance(old, new, written.iter().copied(), sink),
            |change| {
                let name = &table_of(change).name;
                if is_among(name, &chosen) {
                    plan.add(change, &before)?;
                } else if !others.contains(name) {
                    others.insert(name.clone());
                }
                Ok(())
            },
        )?;
        let old_counters = counters(old)?;
        plan.add_dropped_rows(old, &old_counters)?;
        plan.flush()?;
        for table in plan.tables.iter().filter(|it| !it.entries.is_empty()) {
            search::check_not_remade(&table.then.name, [&before, &after])?;
        }
        let stays = |it: &String| {
            let (name, fate) = match is_among(it, &indexes) {
                true => (quoted(it), "goes back only as far as triggers write it"),
                false => (quoted(it), "was not chosen"),
            };
            format!("The transaction has also changed table {name}, which {fate}.")
        };
        plan.notes.extend(others.iter().map(stays));
        for index in after.iter().filter(|it| !is_among(&it.name, &indexes)) {
            if external_content(&index.sql).is_some_and(|it| is_among(&it, &chosen)) {
                plan.notes.push(format!(
                    "No trigger keeps the index {}. If it should change with the reverted rows, rebuild it.",
                    quoted(&index.name)
                ));
            }
        }
        plan.note_definitions(&edited, &chosen);
        let new_counters = counters(new)?;
        for (name, was) in &old_counters {
            if new_counters.get(name).unwrap_or(&0) < was && after.iter().any(|it| it.name == *name)
            {
                plan.notes.push(format!(
                    "The AUTOINCREMENT counter of {} was lowered from {was}. That stays, so old keys may be used again.",
                    quoted(name)
                ));
            }
        }
        for (name, at) in NUMBERS {
            let [was, is] = [header(old, at)?, header(new, at)?].map(u32::cast_signed);
            let stays = || format!("The {name} was changed from {was} to {is}. That stays.");
            plan.notes.extend((was != is).then(stays));
        }
        Ok((plan, decoder))
    }

    fn add(&mut self, change: Change<'_>, old_schema: &[Object]) -> Result<(), Failure> {
        match change {
            Change::Drop(table) => {
                check_decodable(table, true)?;
                let objects = old_schema
                    .iter()
                    .filter(|it| !it.is_table() && it.belongs_to(&table.name));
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
                    .filter(|it| it.is_table() && it.name == table.name);
                let needs = needs.chain(own.flat_map(Object::parents));
                self.table(table).fate = Fate::Dropped {
                    objects: objects.map(|it| it.sql.clone()).collect(),
                    needs: needs.collect(),
                    sequence: None,
                    index: DroppedIndex::default(),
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
            Change::Touched(table) => {
                check_decodable(table, !is_among(&table.name, &self.old_names))?;
            }
            Change::Read(row) | Change::Delete(row) => self.add_row(Some(row), None)?,
            Change::Create(row) => self.add_row(None, Some(row))?,
            Change::Update { before, after } => self.add_row(Some(before), Some(after))?,
        }
        Ok(())
    }

    /// A decoder reports the drop of a table, but not its rows.
    fn add_dropped_rows(&mut self, old: &dyn Pages, counters: &Counters) -> Result<(), Failure> {
        let mut names = Vec::new();
        for TablePlan { then, fate, .. } in &mut self.tables {
            if let Fate::Dropped {
                sequence, index, ..
            } = fate
            {
                *sequence = counters.get(&then.name).copied();
                *index = DroppedIndex::read(old, then, &mut self.memory)?;
                names.push(then.name.clone());
            }
        }
        read_tables(old, names, |row| self.add_row(Some(row), None))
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
        let left = left.filter(|it| !it.is_table() || is_among(&it.name, chosen));
        let left = BTreeSet::from_iter(left.map(|it| format!("{} {}", it.kind, quoted(&it.name))));
        let stays = |object| {
            format!("The definition of {object} was made, changed or dropped too. That stays.")
        };
        self.notes.extend(left.into_iter().map(stays));
    }
}

/// The counter of each table with AUTOINCREMENT.
type Counters = BTreeMap<String, i64>;

fn counters(pages: &dyn Pages) -> Result<Counters, Failure> {
    let mut all = Counters::new();
    read_tables(pages, vec!["sqlite_sequence".to_owned()], |row| {
        if let [name, ValueRef::Integer(counter)] = *row.values {
            all.extend(values::text(name).zip(Some(counter)));
        }
        Ok(())
    })?;
    Ok(all)
}

/// Returns the tables to revert.
fn choose(asked: &[String], changed: &[String]) -> Result<Vec<String>, Failure> {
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
    let is_chosen = |name: &&String| asked.is_empty() || is_among(name, asked);
    Ok(changed.iter().filter(is_chosen).cloned().collect())
}

/// Fails for a virtual table whose rows cannot be decoded. An index of external content passes if
/// it was created or dropped, which `is_whole` says.
fn check_decodable(table: &Table, is_whole: bool) -> Result<(), Failure> {
    let stores_nothing = (table.layout.shadows.as_ref()).is_some_and(|it| it.tables.is_empty());
    if table.has_rows() || stores_nothing || (is_whole && external_content(&table.sql).is_some()) {
        return Ok(());
    }
    let problem = "the rows of such a virtual table cannot be read from the history, and no trigger of a reverted table writes them";
    Err(refusal(&table.name, problem))
}
