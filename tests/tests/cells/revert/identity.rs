//! A revert must not mistake one row, column or table for another that has taken its key or its name.

use serde_json::json;

use super::{PRICES, Shop, start};

const FAMILY: &str = "CREATE TABLE p (id INTEGER PRIMARY KEY, name); INSERT INTO p VALUES (1, 'one'), (2, 'two');
    CREATE TABLE log (line);
    CREATE TABLE c (id INTEGER PRIMARY KEY, p REFERENCES p (id) ON DELETE CASCADE ON UPDATE CASCADE); INSERT INTO c VALUES (1, 1), (2, 2);
    CREATE TRIGGER logged AFTER INSERT ON c BEGIN INSERT INTO log (line) VALUES (new.id); END";
const BY_NAME: &str = "CREATE TABLE p (id INTEGER PRIMARY KEY, name); CREATE UNIQUE INDEX names ON p (name); INSERT INTO p VALUES (1, 'a');
    CREATE TABLE c (name REFERENCES p (name)); INSERT INTO c VALUES ('a')";
const STRANGER: &str = "DELETE FROM p WHERE id = 2|INSERT INTO p (name) VALUES ('stranger')";
const DELETE: &str = "DELETE FROM t WHERE id = 1";
const CLEAR: &str = "UPDATE t SET note = NULL";

/// Each case has the schema, the mistake, the later transactions, and the words of the refusal.
#[rustfmt::skip]
const REFUSED: [[&str; 4]; 46] = [
    [FAMILY, "DELETE FROM c WHERE p = 2", STRANGER, "whose key another row has now"],
    [FAMILY, "UPDATE c SET p = 1", STRANGER, "whose key another row has now"],
    [FAMILY, "DROP TABLE c", STRANGER, "whose key another row has now"],
    [FAMILY, "DROP TABLE c", "ALTER TABLE p RENAME TO q", r#"triggers use "p""#],
    [FAMILY, "DROP TABLE c", "ALTER TABLE p RENAME id TO k|ALTER TABLE p ADD id", r#"triggers use "p""#],
    [FAMILY, "DROP TABLE c", "DROP TABLE log", r#"triggers use "log""#],
    [FAMILY, "DELETE FROM c", "DROP TABLE p|CREATE TABLE p (id INTEGER PRIMARY KEY)|INSERT INTO p VALUES (1), (2)", "whose key another row has now"],
    [BY_NAME, "DELETE FROM c", "UPDATE p SET name = 'b'|INSERT INTO p VALUES (2, 'a')", "whose key another row has now"],
    [FAMILY, "DELETE FROM c", "DROP TABLE p|CREATE TABLE p (id INTEGER PRIMARY KEY, name); INSERT INTO p VALUES (1, 'x'), (2, 'y')", "whose key another row may have now"],
    [FAMILY, "DELETE FROM c", "DROP TABLE p; CREATE TABLE p (id INTEGER PRIMARY KEY, name); INSERT INTO p VALUES (1, 'x'), (2, 'y')", "whose key another row may have now"],
    [FAMILY, "DELETE FROM c", "DROP TABLE p; CREATE TABLE p (size, id INTEGER PRIMARY KEY); INSERT INTO p VALUES (7, 1), (8, 2)", "whose key another row may have now"],
    [BY_NAME, "DELETE FROM c", "ALTER TABLE p RENAME name TO n; UPDATE p SET n = 'b'; INSERT INTO p VALUES (2, 'a')", "whose key another row may have now"],
    [PRICES, CLEAR, "ALTER TABLE t DROP note; ALTER TABLE t ADD note", "added it again"],
    [PRICES, "DELETE FROM t", "ALTER TABLE t DROP note; ALTER TABLE t ADD note", "added it again"],
    [PRICES, "UPDATE t SET price = 0", "DROP TABLE t; CREATE TABLE t (id INTEGER PRIMARY KEY, price, note); INSERT INTO t VALUES (1, 0, 'x'), (2, 0, 'y'), (3, 0, 'z')", "another row may have this key"],
    [PRICES, CLEAR, "CREATE TABLE n (id INTEGER PRIMARY KEY, added, price, note); INSERT INTO n SELECT 4 - id, 0, price, note FROM t|DROP TABLE t|ALTER TABLE n RENAME TO t", "another row may have this key"],
    [PRICES, CLEAR, "CREATE TABLE n (id INTEGER PRIMARY KEY, cost, note); INSERT INTO n SELECT 4 - id, price, note FROM t|DROP TABLE t|ALTER TABLE n RENAME TO t", "another row may have this key"],
    [BY_NAME, "DROP TABLE c", "DROP INDEX names", "foreign key mismatch"],
    [PRICES, DELETE, "ALTER TABLE t DROP note|ALTER TABLE t ADD note", "cannot be matched"],
    [FAMILY, "DROP TABLE c", "ALTER TABLE log RENAME line TO text", r#"triggers use "log""#],
    [FAMILY, "UPDATE p SET id = id - 1", "INSERT INTO c VALUES (9, 1)", "changed primary keys"],
    [FAMILY, "DELETE FROM c", "UPDATE p SET id = 7 WHERE id = 2|INSERT INTO p VALUES (2, 'new')", "whose key another row has now"],
    [PRICES, "UPDATE t SET id = id + 100", "DELETE FROM t WHERE id = 102", "changed primary keys"],
    [PRICES, DELETE, "ALTER TABLE t RENAME note TO old; ALTER TABLE t ADD note", "cannot be matched"],
    [PRICES, CLEAR, "ALTER TABLE t RENAME note TO old; ALTER TABLE t ADD note", "cannot be matched"],
    [PRICES, CLEAR, "ALTER TABLE t DROP note; ALTER TABLE t ADD other", "cannot be matched"],
    [PRICES, DELETE, "ALTER TABLE t DROP price; ALTER TABLE t RENAME note TO price", "cannot be matched"],
    [PRICES, DELETE, "ALTER TABLE t RENAME note TO z; ALTER TABLE t RENAME price TO note; ALTER TABLE t RENAME z TO price", "cannot be matched"],
    [PRICES, DELETE, "ALTER TABLE t RENAME TO old; CREATE TABLE t (id INTEGER PRIMARY KEY, price, note)", "its name to another table"],
    [PRICES, DELETE, "DROP TABLE t; CREATE TABLE u (id INTEGER PRIMARY KEY, name, cost)", "dropped since"],
    [PRICES, DELETE, "ALTER TABLE t DROP note|ALTER TABLE t ADD note|ALTER TABLE t RENAME note TO n", "cannot be matched"],
    [FAMILY, "DROP TABLE c", "ALTER TABLE log RENAME line TO old; ALTER TABLE log ADD line", r#"triggers use "log""#],
    [PRICES, "DROP TABLE t", "CREATE TABLE t (a)", "rename it first"],
    ["CREATE TABLE t (k TEXT PRIMARY KEY, a, b); INSERT INTO t VALUES ('x', 1, 1)", "UPDATE t SET a = 0", "REPLACE INTO t VALUES ('x', 0, 2)", "another row has its key"],
    [PRICES, "UPDATE t SET price = 0", "DELETE FROM t WHERE id = 3; INSERT INTO t (price, note) VALUES (0, 'eve')", "another row may have this key"],
    [BY_NAME, "DELETE FROM c", "INSERT INTO p VALUES (0, 'b')|UPDATE p SET name = 'c' WHERE id = 1; UPDATE p SET name = 'a' WHERE id = 0", "whose key another row has now"],
    [PRICES, "UPDATE t SET price = 0", "UPDATE t SET price = 10 WHERE id = 1", "was written since"],
    [PRICES, "UPDATE t SET price = 0", "UPDATE t SET price = 1|UPDATE t SET price = 0", "was written since"],
    [PRICES, "UPDATE t SET price = 0", "CREATE TABLE n (id INTEGER PRIMARY KEY, price); INSERT INTO n SELECT 4 - id, price FROM t; DROP TABLE t; ALTER TABLE n RENAME TO t", "another row may have this key"],
    [PRICES, "UPDATE t SET id = 9 WHERE id = 1; UPDATE t SET id = 1 WHERE id = 2; UPDATE t SET id = 2 WHERE id = 9", "UPDATE t SET note = 'x' WHERE id = 1", "changed primary keys"],
    [PRICES, "UPDATE t SET id = 9, price = 0 WHERE id = 1", "UPDATE t SET note = 'x' WHERE id = 9", "changed primary keys"],
    [FAMILY, "DELETE FROM c", "DELETE FROM p WHERE id = 2; INSERT INTO p (name) VALUES ('stranger')", "whose key another row may have now"],
    [FAMILY, "UPDATE p SET name = 'x'", "INSERT INTO c VALUES (9, 1)", "refer to it"],
    [FAMILY, "UPDATE p SET name = 'x'", "CREATE TABLE d (p REFERENCES p)|INSERT INTO d VALUES (1)", "refer to it"],
    [FAMILY, "UPDATE p SET name = 'x'", "ALTER TABLE log ADD p REFERENCES p|INSERT INTO log (p) VALUES (1)", "refer to it"],
    [FAMILY, "UPDATE p SET name = 'x'", "INSERT INTO log VALUES (1)|ALTER TABLE log ALTER COLUMN line TO line REFERENCES p", "refer to it"],
];

#[tokio::test(flavor = "multi_thread")]
async fn what_may_be_another_row_column_or_table_is_refused() {
    let cells = start().await;
    for (at, [schema, mistake, later, words]) in REFUSED.into_iter().enumerate() {
        let shop = Shop::new(&cells, &format!("shop-{at}"), schema).await;
        let mistake = shop.write(mistake).await;
        for sql in later.split('|') {
            shop.write(sql).await;
        }
        shop.refuses(&mistake, words).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_migration_and_unused_new_keys_do_not_stop_a_revert() {
    let cells = start().await;
    let shop = Shop::new(&cells, "migrated", PRICES).await;
    let mistake = shop.write(CLEAR).await;
    shop.write("ALTER TABLE t RENAME note TO n; ALTER TABLE t ADD c; CREATE INDEX i ON t (c); CREATE TABLE u (a)").await;
    shop.revert(&mistake, "stop").await;
    assert_eq!(shop.rows("SELECT n FROM t").await, "a b c");

    let mistake = shop.write("UPDATE t SET n = NULL").await;
    shop.write("ALTER TABLE t RENAME n TO m; UPDATE t SET c = 1")
        .await;
    shop.refuses(&mistake, "written since").await;
    shop.revert(&mistake, "overwrite").await;
    assert_eq!(shop.rows("SELECT m, c FROM t").await, "a,1 b,1 c,1");

    let shop = Shop::new(&cells, "rekeyed", FAMILY).await;
    let mistake = shop.write("UPDATE p SET id = id + 100").await;
    shop.write("INSERT INTO p VALUES (500, 'new')").await;
    shop.revert(&mistake, "stop").await;
    assert_eq!(shop.rows("SELECT * FROM p").await, "1,one 2,two 500,new");
}

#[tokio::test(flavor = "multi_thread")]
async fn children_that_are_reverted_alone_return_only_to_their_own_parent() {
    let cells = start().await;
    let shop = Shop::new(&cells, "shop", FAMILY).await;
    let mistake = shop.write("DELETE FROM p").await;
    shop.write("INSERT INTO p VALUES (2, 'stranger')").await;
    for table in ["p", "c"] {
        let request =
            json!({ "transaction": mistake, "tables": [table], "conflicts": "overwrite" });
        assert_eq!(shop.succeed("revert", request).await["rows"]["kept"], 1);
    }
    let rows = shop.rows("SELECT name, c.id FROM p LEFT JOIN c ON c.p = p.id ORDER BY 1");
    assert_eq!(rows.await, "one,1 stranger,null");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_child_stays_away_with_its_parent_whose_unique_key_is_taken() {
    let cells = start().await;
    let shop = Shop::new(&cells, "shop", BY_NAME).await;
    let mistake = shop.write("DELETE FROM c; DELETE FROM p").await;
    shop.write("INSERT INTO p VALUES (3, 'a')").await;
    let request = json!({ "transaction": mistake, "conflicts": "keep" });
    let preview = shop.succeed("revert_preview", request).await;
    let child = &preview["tables"][0];
    assert_eq!([&child["inserted"], &child["kept"]], [0, 1], "{preview}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_a_revert_has_brought_back_can_be_overwritten() {
    let cells = start().await;
    for (name, schema) in [
        ("keyed", PRICES),
        ("keyless", &PRICES.replace("INTEGER PRIMARY KEY", "")),
    ] {
        let shop = Shop::new(&cells, name, schema).await;
        let (first, second) = (shop.write(CLEAR).await, shop.write("DELETE FROM t").await);
        shop.revert(&second, "stop").await;
        shop.refuses(&first, "an equal one inserted").await;
        shop.revert(&first, "overwrite").await;
        assert_eq!(shop.rows("SELECT note FROM t").await, "a b c");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn children_return_to_a_parent_that_was_rebuilt_with_its_rows() {
    const REBUILD: &str = "CREATE TABLE n (id INTEGER PRIMARY KEY, added, name); INSERT INTO n (id, name) SELECT * FROM p|DROP TABLE p|ALTER TABLE n RENAME TO p";
    let cells = start().await;
    let renames = "ALTER TABLE p RENAME TO q|ALTER TABLE q RENAME TO p";
    let elsewhere =
        "CREATE TABLE scratch (a); DROP TABLE scratch; UPDATE p SET name = 'new' WHERE id = 1";
    for (at, later) in [REBUILD, &REBUILD.replace('|', ";"), renames, elsewhere]
        .into_iter()
        .enumerate()
    {
        let shop = Shop::new(&cells, &format!("shop-{at}"), FAMILY).await;
        let mistake = shop.write("DELETE FROM c WHERE id = 2").await;
        for sql in later.split('|') {
            shop.write(sql).await;
        }
        shop.revert(&mistake, "stop").await;
        assert_eq!(
            shop.rows("SELECT * FROM c WHERE id = 2").await,
            "2,2",
            "{later}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn overwriting_settles_a_doubt_but_gives_no_row_another_parent() {
    let cells = start().await;
    let shop = Shop::new(&cells, "doubt", FAMILY).await;
    let mistake = shop.write("UPDATE p SET name = 'x'").await;
    shop.write("INSERT INTO c VALUES (9, 1)").await;
    let rows = &shop.revert(&mistake, "overwrite").await["rows"];
    assert_eq!([&rows["updated"], &rows["overwritten"]], [2, 1]);

    let shop = Shop::new(&cells, "reused", FAMILY).await;
    let first = shop.write("DELETE FROM p").await;
    let last = shop
        .write("INSERT INTO p (name) VALUES ('cy'), ('di')")
        .await;
    shop.write("INSERT INTO c VALUES (9, 2)").await;
    let request = json!({ "transaction": first, "through": last, "conflicts": "overwrite" });
    shop.succeed("revert", request).await;
    let rows = shop.rows("SELECT c.id, name FROM c JOIN p ON p.id = c.p ORDER BY 1");
    assert_eq!(rows.await, "1,one 9,di");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_a_rebuild_has_emptied_comes_back() {
    let cells = start().await;
    for (at, (columns, values)) in [
        ("name, size", "name, 7, 0"),
        ("size, name", "7, name, 0"),
        ("name NOT NULL", "name, 0"),
    ]
    .into_iter()
    .enumerate()
    {
        let shop = Shop::new(&cells, &format!("shop-{at}"), FAMILY).await;
        let mistake = shop.write(&format!(
            "CREATE TABLE n (id INTEGER PRIMARY KEY, {columns}, added); INSERT INTO n SELECT id, {values} FROM p; DROP TABLE p; ALTER TABLE n RENAME TO p"
        )).await;
        shop.succeed("revert", json!({ "transaction": mistake, "tables": ["c"] }))
            .await;
        assert_eq!(shop.rows("SELECT * FROM c").await, "1,1 2,2", "{columns}");
    }
}
