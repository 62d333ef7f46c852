//! The counts from pages must equal those from reading both states by SQL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidemark_engine::ExecuteError;
use tidemark_protocol::Value;

use super::cases::LARGE;
use super::database::{Content, Database, differing, layout, seeds};
use crate::testing::Generator;
use crate::{Counter, Detail, compare};

/// For each table that differs: the numbers of rows only in `now`, only in `then`, and changed.
type Counts = BTreeMap<String, [u64; 3]>;

fn by_pages(now: &Database, then: &Database) -> Counts {
    let found = compare(
        now,
        then,
        &differing(&now.file, &then.file),
        &layout,
        Detail::default(),
    );
    let counts = found.unwrap().into_iter().map(|it| {
        (
            it.name,
            [it.counts.inserted, it.counts.deleted, it.counts.updated],
        )
    });
    counts.filter(|(_, counts)| *counts != [0; 3]).collect()
}

fn by_sql(now: &Database, then: &Database) -> Counts {
    let (now, mut then) = (now.content("0"), then.content("0"));
    for (name, past) in &mut then {
        let Some(present) = now.get(name) else {
            continue;
        };
        let names = past.columns.clone();
        for (old, new) in past.columns.iter_mut().zip(&present.columns) {
            if !names.contains(new) && !present.columns.contains(old) {
                old.clone_from(new);
            }
        }
    }
    let length = |table: Option<&Content>| table.map_or(0, |it| it.rows.len() as u64);
    let names = now.keys().chain(then.keys());
    let names: BTreeSet<_> = names.filter(|name| !name.ends_with("_shadow")).collect();
    let counts = names
        .into_iter()
        .map(|name| match (now.get(name), then.get(name)) {
            (Some(now), Some(then)) => (name.clone(), count(now, then)),
            (now, then) => (name.clone(), [length(now), length(then), 0]),
        });
    counts.filter(|(_, counts)| *counts != [0; 3]).collect()
}

/// Whether the rows of a table can be read from its pages.
fn has_rows(table: &Content) -> bool {
    !table.is_virtual || (table.sql.contains("fts5") && !table.sql.contains("content="))
}

fn count(now: &Content, then: &Content) -> [u64; 3] {
    let shared: BTreeSet<_> = now
        .columns
        .iter()
        .filter(|it| then.columns.contains(it))
        .cloned()
        .collect();
    let key_of = |table: &Content| {
        BTreeSet::from_iter(table.key.iter().map(|at| table.columns[*at].clone()))
    };
    let rowid = BTreeSet::from(["_rowid_".to_owned()]);
    let has_same_key = !now.key.is_empty() && key_of(now) == key_of(then);
    let key = if !has_rows(now) {
        shared.clone()
    } else if has_same_key {
        key_of(now)
    } else if now.has_rowid && then.has_rowid {
        rowid.clone()
    } else {
        shared.clone()
    };
    let pick = |table: &Content, row: &[Value], names: &BTreeSet<String>| -> Vec<Value> {
        let place = |name| {
            table
                .columns
                .iter()
                .position(|it| it == name)
                .unwrap_or(row.len() - 1)
        };
        names.iter().map(|name| row[place(name)].clone()).collect()
    };
    let mut rows = BTreeMap::<String, [Vec<Vec<Value>>; 2]>::new();
    for (side, table) in [now, then].into_iter().enumerate() {
        for row in &table.rows {
            let mut values = pick(table, row, &key);
            if has_same_key && values.contains(&Value::Null) {
                values = [vec![Value::Null; 5], pick(table, row, &rowid)].concat();
            }
            rows.entry(format!("{values:?}")).or_default()[side].push(pick(table, row, &shared));
        }
    }
    let differs = |pair: (&Value, &Value)| match pair {
        (Value::Real(now), Value::Real(then)) => now.to_bits() != then.to_bits(),
        (now, then) => now != then,
    };
    let mut counts = [0; 3];
    for [now, then] in rows.values() {
        counts[0] += now.len().saturating_sub(then.len()) as u64;
        counts[1] += then.len().saturating_sub(now.len()) as u64;
        counts[2] += u64::from(now.iter().flatten().zip(then.iter().flatten()).any(differs));
    }
    counts
}

#[test]
fn random_states_give_the_same_counts_as_sql() {
    for seed in seeds() {
        let (mut now, mut then) = (Database::new("SELECT 1"), Database::new("SELECT 1"));
        let mut generator = Generator::new(seed);
        for step in 0..30 {
            then.restore(&now.file);
            for _ in 0..[20, 1, 4][step % 3] {
                let written = now.write(&generator.transaction());
                assert!(matches!(written, Ok(_) | Err(ExecuteError::Sql(_))));
            }
            let (now, then) = if step % 2 == 0 {
                (&now, &then)
            } else {
                (&then, &now)
            };
            assert_eq!(
                by_pages(now, then),
                by_sql(now, then),
                "seed {seed}, step {step}"
            );
        }
    }
}

/// The counter changes from comparing to decoding on the way.
#[test]
fn random_transactions_give_the_same_counts_as_sql() {
    for seed in seeds() {
        let (mut now, mut then) = (Database::new("SELECT 1"), Database::new("SELECT 1"));
        let mut generator = Generator::new(seed);
        let mut counters = [None, Some("T1")].map(|table| {
            (
                table,
                Counter::new(Arc::new(layout), table.map(str::to_owned)),
            )
        });
        for step in 0..100 {
            then.restore(&now.file);
            let old = Arc::clone(&now.file);
            let written = match now.write(&generator.transaction()) {
                Err(ExecuteError::Sql(_)) => continue,
                written => written.unwrap(),
            };
            let all = by_sql(&now, &then);
            for (table, counter) in &mut counters {
                let (mut found, mut expected) = (Counts::new(), all.clone());
                expected.retain(|name, _| table.is_none_or(|it| it.eq_ignore_ascii_case(name)));
                for changed in counter.count(&*old, &*now.file, &written).unwrap() {
                    match changed.rows {
                        Some(rows) => {
                            found.insert(changed.name, [rows.inserted, rows.deleted, rows.updated])
                        }
                        None => expected.remove(&changed.name),
                    };
                }
                assert_eq!(found, expected, "seed {seed}, step {step}");
            }
        }
    }
}

#[test]
fn listed_rows_have_their_key_and_are_bounded_for_each_kind() {
    let both = "CREATE TABLE t(k TEXT PRIMARY KEY, a, b); INSERT INTO t VALUES ('gone', 1, 2), ('it''s', 3, 4)";
    let (mut now, then) = (Database::new(both), Database::new(both));
    let since = "DELETE FROM t; INSERT INTO t VALUES ('it''s', 3, x'01'), ('new', printf('a%.150c', 'é'), NULL), ('newer', 0, 0)";
    now.write(since).unwrap();
    let detail = Detail {
        table: None,
        rows: 1,
    };
    let found = compare(
        &now,
        &then,
        &differing(&now.file, &then.file),
        &layout,
        detail,
    );
    let rows = found.unwrap().remove(0).rows.into_iter().map(|row| {
        let [before, after] = [row.before, row.after]
            .map(|it| Some(Vec::from_iter(it?.into_iter().map(|it| it.1)).join(" ")));
        format!("{} {before:?} {after:?}", row.key)
    });
    let expected = [
        format!(
            r#""k" = 'new' None Some("'new' 'a{}'… NULL")"#,
            "é".repeat(99)
        ),
        r#""k" = 'gone' Some("'gone' 1 2") None"#.to_owned(),
        r#""k" = 'it''s' Some("4") Some("X'01'")"#.to_owned(),
    ];
    assert_eq!(Vec::from_iter(rows), expected);
}

#[test]
fn writes_to_a_renamed_column_count() {
    let both =
        "CREATE TABLE t(k INTEGER PRIMARY KEY, a, b); INSERT INTO t VALUES (1, 2, 3), (4, 5, 6)";
    let (mut now, then) = (Database::new(both), Database::new(both));
    now.write("ALTER TABLE t RENAME a TO c").unwrap();
    assert_eq!(by_pages(&now, &then), Counts::new());
    now.write("UPDATE t SET c = 0 WHERE k = 1").unwrap();
    assert_eq!(by_pages(&now, &then)["t"], [0, 0, 1]);
}

#[test]
fn leaves_that_do_not_differ_are_not_read() {
    let (mut now, then) = (Database::new(LARGE), Database::new(LARGE));
    let sql =
        "UPDATE large SET n = 0 WHERE id = 500; DELETE FROM large WHERE id BETWEEN 1500 AND 1509";
    now.write(sql).unwrap();
    assert_eq!(by_pages(&now, &then)["large"], [0, 10, 1]);
    let reads = now.reads.get() + then.reads.get();
    assert!(reads < 50, "{reads} pages were read");

    let wider = Database::new(&format!("{LARGE} ALTER TABLE large ADD x"));
    assert_eq!(by_pages(&wider, &then), Counts::new());
    assert!(wider.reads.get() < 50, "{:?}", wider.reads);

    let written = now.write("UPDATE large SET v = substr(v, 2) || 'b' WHERE id = 999");
    assert_eq!(written.unwrap().len(), 1, "only an overflow page");
    assert_eq!(by_pages(&now, &then)["large"], [0, 10, 2]);
}
