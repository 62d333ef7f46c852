//! Compares a revert with a replay of all other transactions, for random histories.

use std::collections::BTreeSet;

use fastrand::Rng;
use serde_json::json;

use super::{Shop, start};

const SCHEMA: &str =
    "CREATE TABLE t0 (k INTEGER PRIMARY KEY, a, b); CREATE TABLE t1 (k TEXT PRIMARY KEY, a, b);
    CREATE TABLE t2 (a, k, b, PRIMARY KEY (k DESC)) WITHOUT ROWID";
const CONTENT: &str = "SELECT 0, k, a, b FROM t0 UNION ALL SELECT 1, k, a, b FROM t1 UNION ALL SELECT 2, k, a, b FROM t2 ORDER BY 1, 2";
const HISTORIES: usize = 60;

/// A table and a key.
type Row = (u8, u8);

#[derive(Clone, Copy, PartialEq, Debug)]
enum Write {
    Insert,
    Set(char),
    Delete,
}

/// Returns transactions whose writes all change something, and the rows that are left after them.
fn history(random: &mut Rng) -> (Vec<Vec<(Row, Write)>>, BTreeSet<Row>) {
    let mut present = BTreeSet::new();
    let mut transaction = |size| {
        let rows = BTreeSet::from_iter((0..size).map(|_| (random.u8(..3), random.u8(..5))));
        let write = |row| match random.u8(..5) {
            _ if present.insert(row) => (row, Write::Insert),
            0 if present.remove(&row) => (row, Write::Delete),
            column => (row, Write::Set(if column % 2 == 0 { 'a' } else { 'b' })),
        };
        Vec::from_iter(rows.into_iter().map(write))
    };
    let all = [20, 3, 3, 2, 1, 2].map(&mut transaction).into();
    (all, present)
}

/// Each transaction writes a value of its own.
fn sql(value: usize, writes: &[(Row, Write)]) -> String {
    let statement = |&((table, key), write): &(Row, Write)| match write {
        Write::Insert => {
            format!("INSERT INTO t{table} (k, a, b) VALUES ({key}, {value}, {value});")
        }
        Write::Set(column) => format!("UPDATE t{table} SET {column} = {value} WHERE k = {key};"),
        Write::Delete => format!("DELETE FROM t{table} WHERE k = {key};"),
    };
    writes.iter().map(statement).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revert_equals_a_replay_of_the_others_or_has_conflicts() {
    let (cells, seed) = (start().await, tidemark_tests::Seed::of("revert").number());
    let (mut random, mut compared) = (Rng::with_seed(seed), 0);
    let shop = Shop::new(&cells, "reverted", SCHEMA).await;
    let replayed = Shop::new(&cells, "replayed", SCHEMA).await;
    for _ in 0..HISTORIES {
        let (transactions, present) = history(&mut random);
        let (mistake, mut names) = (random.usize(1..transactions.len()), Vec::new());
        let context = format!("seed {seed}, transaction {mistake} of {transactions:?}");
        for it in [&shop, &replayed] {
            it.write("DELETE FROM t0; DELETE FROM t1; DELETE FROM t2")
                .await;
        }
        for (at, writes) in transactions.iter().enumerate() {
            names.push(shop.write(&sql(at, writes)).await);
        }
        let conflicts = transactions[mistake].iter().filter(|(row, write)| {
            let mut later = transactions[mistake + 1..]
                .iter()
                .flatten()
                .filter(|it| it.0 == *row);
            match write {
                Write::Insert => later.count() > 0 && present.contains(row),
                Write::Set(_) => later.any(|(_, it)| it == write || !matches!(it, Write::Set(_))),
                Write::Delete => later.count() > 0,
            }
        });
        let preview = shop
            .succeed("revert_preview", json!({ "transaction": names[mistake] }))
            .await;
        let tables = preview["tables"].as_array().expect("a list");
        let kept: u64 = tables.iter().filter_map(|it| it["kept"].as_u64()).sum();
        assert_eq!(kept, conflicts.count() as u64, "{context}: {preview}");
        if kept > 0 {
            shop.refuses(&names[mistake], "conflicts").await;
            continue;
        }
        if !tables.is_empty() {
            shop.revert(&names[mistake], "stop").await;
        }
        for (at, writes) in transactions.iter().enumerate().filter(|it| it.0 != mistake) {
            replayed.write(&sql(at, writes)).await;
        }
        assert_eq!(
            shop.rows(CONTENT).await,
            replayed.rows(CONTENT).await,
            "{context}"
        );
        compared += 1;
    }
    assert!(
        (1..HISTORIES).contains(&compared),
        "seed {seed}: {compared} histories had no conflict"
    );
}
