//! After every random transaction and restore, a copy that is made of changes alone must equal the database.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::panic::catch_unwind;
use std::sync::Arc;

use tidemark_engine::ExecuteError;
use tidemark_protocol::layout::Layout;
use tidemark_protocol::{PageNo, Value};

use super::database::{Content, Database, Lines, differing, layout, seeds};
use crate::sabotage::{Fault, INJECTED};
use crate::testing::Generator;
use crate::{Change, Decoder, Options, Pages, Row, Sink};

#[derive(Clone, PartialEq, Debug, Default)]
struct TableCopy {
    sql: String,
    columns: Vec<String>,
    rows: BTreeMap<String, Vec<Value>>,
}

/// Applies changes, and panics if one does not fit what it has.
#[derive(Clone, Default)]
struct Mirror {
    tables: BTreeMap<String, TableCopy>,
    /// `touched` and `changed` cover only the current transaction.
    touched: BTreeSet<String>,
    changed: BTreeSet<(String, String)>,
}

impl Sink for Mirror {
    fn change(&mut self, change: Change<'_>) -> ControlFlow<()> {
        match change {
            Change::Drop(table) => drop(self.tables.remove(&table.name).unwrap()),
            Change::Rename { from, to } => {
                let table = self.tables.remove(&from.name).unwrap();
                assert!(self.tables.insert(to.name.clone(), table).is_none());
            }
            Change::Truncate(table) => self.tables.get_mut(&table.name).unwrap().rows.clear(),
            Change::Schema {
                before,
                after,
                added,
            } => {
                let table = self.tables.entry(after.name.clone()).or_default();
                assert_eq!(table.sql, before.map_or("", |before| &before.sql));
                let columns = &after.layout.columns;
                table.sql = after.sql.clone();
                table.columns = columns.iter().map(|it| it.name.clone()).collect();
                for row in table.rows.values_mut() {
                    row.extend(
                        columns[columns.len() - added..]
                            .iter()
                            .map(|it| it.default.clone()),
                    );
                }
            }
            Change::Touched(table) => assert!(self.touched.insert(table.name.clone())),
            Change::Read(row) | Change::Create(row) => self.replace(None, Some(row)),
            Change::Update { before, after } => self.replace(Some(before), Some(after)),
            Change::Delete(row) => self.replace(Some(row), None),
        }
        ControlFlow::Continue(())
    }
}

impl Mirror {
    fn replace(&mut self, before: Option<Row<'_>>, after: Option<Row<'_>>) {
        let values =
            |row: Row<'_>| -> Vec<Value> { row.values.iter().map(|it| (*it).to_owned()).collect() };
        let row = after.or(before).unwrap();
        let key: Vec<_> = row.key().map(|(_, value)| value.to_owned()).collect();
        let key = format!("{} {key:?}", row.rowid.is_some());
        assert!(
            self.changed.insert((row.table.name.clone(), key.clone())),
            "{key} changes twice"
        );
        let (before, after) = (before.map(values), after.map(values));
        // Compare the debug text too, which distinguishes -0.0 from 0.0.
        assert!(
            before != after || format!("{before:?}") != format!("{after:?}"),
            "{key} is unchanged"
        );
        let rows = &mut self.tables.get_mut(&row.table.name).unwrap().rows;
        assert_eq!(rows.remove(&key), before);
        rows.extend(after.map(|after| (key, after)));
    }

    /// Ends a transaction from the state `old` to `new`.
    fn check(&mut self, old: &State, new: &State, options: &Options) {
        let is_wanted = |name: &&String| options.tables.as_ref().is_none_or(|it| it.contains(name));
        let wanted: Vec<_> = new.tables.keys().filter(is_wanted).collect();
        assert_eq!(self.tables.keys().collect::<Vec<_>>(), wanted);
        for (name, table) in &self.tables {
            let expected = &new.tables[name];
            if name.starts_with("opaque") {
                assert!(self.touched.contains(name) || old.tables.get(name) == Some(expected));
            } else {
                assert_eq!(table, expected, "{name}");
            }
        }
        self.touched.clear();
        self.changed.clear();
    }
}

#[derive(Default)]
struct State {
    file: Arc<Vec<u8>>,
    tables: BTreeMap<String, TableCopy>,
    /// The pages that were written since the previous state.
    written: Vec<PageNo>,
}

impl State {
    fn of(database: &Database, written: Vec<PageNo>) -> Self {
        let copy = |content: Content| {
            let keyed = |mut row: Vec<Value>| {
                let rowid = row.pop().unwrap();
                let key: Vec<_> = content.key.iter().map(|at| &row[*at]).collect();
                let by_rowid = key.is_empty() || key.contains(&&Value::Null);
                (
                    format!("{by_rowid} {:?}", if by_rowid { vec![&rowid] } else { key }),
                    row,
                )
            };
            TableCopy {
                rows: content.rows.into_iter().map(keyed).collect(),
                sql: content.sql,
                columns: content.columns,
            }
        };
        let tables = database
            .content("0, 3")
            .into_iter()
            .filter(|(name, _)| !name.ends_with("_shadow"));
        Self {
            file: database.file.clone(),
            tables: tables.map(|(name, it)| (name, copy(it))).collect(),
            written,
        }
    }
}

fn history(seed: u64, length: usize) -> Vec<State> {
    eprintln!("TIDEMARK_SEED={seed}");
    let (mut generator, mut random) = (Generator::new(seed), fastrand::Rng::with_seed(!seed));
    let mut database = Database::new("SELECT 1");
    let mut states = vec![State::of(&database, Vec::new())];
    while states.len() < length {
        let written = match random.u8(..12) {
            0 => Ok(database.restore(
                &states[random.usize(states.len().saturating_sub(12)..states.len())].file,
            )),
            _ => database.write(&generator.transaction()),
        };
        match written {
            Ok(written) if written.is_empty() => {}
            Ok(written) => states.push(State::of(&database, written)),
            Err(error) => assert!(matches!(error, ExecuteError::Sql(_)), "{error}"),
        }
    }
    states
}

/// Takes a snapshot of the first state, and follows the others. `spoil` changes each layout.
fn follow(states: &[State], options: &Options, spoil: fn(&mut Layout)) -> (Decoder, Mirror) {
    let layouts = Arc::new(move |name: &str, sql: &str| {
        let mut layout = layout(name, sql)?;
        spoil(&mut layout);
        Ok(layout)
    });
    let mut mirror = Mirror::default();
    let mut decoder =
        Decoder::snapshot(&*states[0].file, layouts, options.clone(), &mut mirror).unwrap();
    mirror.check(&State::default(), &states[0], options);
    for (old, new) in states.iter().zip(&states[1..]) {
        decoder
            .advance(&*old.file, &*new.file, new.written.clone(), &mut mirror)
            .unwrap();
        mirror.check(old, new, options);
    }
    (decoder, mirror)
}

#[test]
fn a_copy_made_of_changes_equals_the_database() {
    for seed in seeds() {
        let (states, all) = (history(seed, 200), Options::default());
        let tables = Some(["t1", "t2", "search"].map(String::from).into());
        follow(
            &states[100..],
            &Options {
                tables,
                ..all.clone()
            },
            |_| (),
        );
        let (mut decoder, mut mirror) = follow(&states, &all, |_| ());

        // Apply net changes backwards. Their order must not depend on the decoder's history, its memory, or pages rewritten unchanged.
        let mut old = states.last().unwrap();
        for new in states.iter().rev().step_by(13) {
            let (from, to) = (&*old.file, &*new.file);
            let (mut one, mut other) = (Lines::default(), Lines::default());
            let small = Options {
                key_bytes_max: 1500,
                ..all.clone()
            };
            let mut fresh = Decoder::open(from, Arc::new(layout), small).unwrap();
            fresh
                .advance(from, to, (1..=to.page_count()).rev().map(PageNo), &mut one)
                .unwrap();
            let mut both = |change: Change<'_>| {
                other.change(change)?;
                mirror.change(change)
            };
            decoder
                .advance(from, to, differing(from, to), &mut both)
                .unwrap();
            mirror.check(old, new, &all);
            assert_eq!(one.0, other.0);
            old = new;
        }
    }
}

#[test]
fn every_planted_fault_is_found() {
    let states = history(1, 150);
    let is_found = |spoil| catch_unwind(|| follow(&states, &Options::default(), spoil)).is_err();
    assert!(!is_found(|_| ()));
    let mut missed = Vec::new();
    let mut plant = |name: &str, spoil| missed.extend((!is_found(spoil)).then(|| name.to_owned()));
    plant("key columns are not first", |it| it.fields.sort());
    plant("REAL stays an integer", |it| {
        it.columns.iter_mut().for_each(|it| it.is_real = false)
    });
    plant("no defaults", |it| {
        it.columns
            .iter_mut()
            .for_each(|it| it.default = Value::Null)
    });
    plant("no alias", |it| it.rowid_alias = None);
    plant("DESC is an alias", |it| {
        if let [at] = it.key[..]
            && it.columns[at].declared_type == "INTEGER"
            && !it.is_without_rowid
        {
            it.rowid_alias = Some(at);
        }
    });
    plant("a VIRTUAL column is stored", |it| {
        if it.columns.iter().any(|it| it.is_generated) {
            it.fields.insert(0, None);
        }
    });
    plant("FTS5 has no rows", |it| {
        it.shadows.iter_mut().for_each(|it| it.content = None)
    });
    plant("shadow tables show", |it| {
        it.shadows.iter_mut().for_each(|it| drop(it.tables.pop()))
    });
    for fault in [
        Fault::IgnoresOverflowPages,
        Fault::SkipsUnwrittenPages,
        Fault::RemembersFreedPages,
        Fault::ReadsOnlyLeaves,
        Fault::PairsOnlyNeighbours,
        Fault::TakesNullAsKey,
        Fault::NeverResets,
        Fault::HidesRenames,
        Fault::ShowsInternalTables,
    ] {
        INJECTED.set(Some(fault));
        plant(&format!("{fault:?}"), |_| ());
    }
    INJECTED.set(None);
    assert!(missed.is_empty(), "not found: {missed:?}");
}
