//! Search indexes follow a revert as they follow ordinary writes. `replay` tries them at random.

use serde_json::json;
use tidemark_tests::{Api, Cells};

use super::{Shop, start};
use crate::node_program;

/// Only the documents with a price are in the index.
const DOCS: &str = "
    CREATE TABLE docs (id INTEGER PRIMARY KEY, body, price);
    CREATE VIRTUAL TABLE search USING fts5(body, content=docs, content_rowid=id);
    CREATE TRIGGER added AFTER INSERT ON docs WHEN new.price BEGIN INSERT INTO search (rowid, body) VALUES (new.id, new.body); END;
    CREATE TRIGGER removed AFTER DELETE ON docs WHEN old.price BEGIN INSERT INTO search (search, rowid, body) VALUES ('delete', old.id, old.body); END;
    INSERT INTO docs VALUES (1, 'tea', 1), (2, 'tea', 0), (3, 'tea', 1)";
const FOUND: &str = "SELECT rowid FROM search('tea')";

#[tokio::test(flavor = "multi_thread")]
async fn search_indexes_follow_their_content() {
    let cells = start().await;
    let fill = "CREATE TABLE t (id INTEGER PRIMARY KEY, body);
        CREATE VIRTUAL TABLE outer_index USING fts5(body, content='t', content_rowid='id');
        CREATE VIRTUAL TABLE own_index USING fts5(body);
        CREATE VIRTUAL TABLE boxes USING rtree(id, low, high);
        CREATE TRIGGER added AFTER INSERT ON t BEGIN
            INSERT INTO outer_index (rowid, body) VALUES (new.id, new.body); INSERT INTO own_index (rowid, body) VALUES (new.id, new.body); END;
        CREATE TRIGGER changed AFTER UPDATE ON t BEGIN
            INSERT INTO outer_index (outer_index, rowid, body) VALUES ('delete', old.id, old.body);
            INSERT INTO outer_index (rowid, body) VALUES (new.id, new.body); UPDATE own_index SET body = new.body WHERE rowid = new.id; END;
        INSERT INTO t VALUES (1, 'bread'), (2, 'jam')";
    let shop = Shop::new(&cells, "shop", fill).await;
    let mistake = shop
        .write("UPDATE t SET body = 'cheese'; INSERT INTO boxes VALUES (1, 0, 1)")
        .await;
    shop.write("INSERT INTO t VALUES (3, 'bread')").await;
    shop.refuses(&mistake, r#"table "boxes" cannot be reverted"#)
        .await;
    shop.succeed("revert", json!({ "transaction": mistake, "tables": ["T"] }))
        .await;
    for index in ["outer_index", "own_index"] {
        assert_eq!(
            shop.rows(&format!("SELECT rowid FROM {index}('bread OR cheese')"))
                .await,
            "1 3"
        );
        shop.write(&format!(
            "INSERT INTO {index} ({index}, rank) VALUES ('integrity-check', 1)"
        ))
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_row_writes_few_pages_of_a_large_index() {
    let cells = Cells::with_flags(node_program(), &[("ENAM", 1)], &["--sql-limits=d1"]).await;
    let shop = Shop::new(&cells, "shop", DOCS).await;
    shop.write("WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000) INSERT INTO docs (body, price) SELECT hex(randomblob(32)), 1 FROM n").await;
    let mistake = shop.write("DELETE FROM docs WHERE id = 1").await;
    assert!(shop.notes(&mistake).await.contains("by its triggers"));
    shop.revert(&mistake, "stop").await;
    assert_eq!(shop.rows(FOUND).await, "1 3");
    let history = shop.api.get(&Api::path("shop/time_travel/history")).await;
    let history = history.expect("the node answers").json;
    let pages = history["result"][0]["pages"].as_u64();
    assert!(pages.is_some_and(|it| it <= 10), "{history}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_index_comes_back_with_its_own_rows_and_options() {
    let cells = start().await;
    let mistakes = [
        "DROP TABLE search",
        "DROP TABLE docs",
        "DROP TABLE search; DROP TABLE docs",
    ];
    for (at, mistake) in mistakes.into_iter().enumerate() {
        let shop = Shop::new(&cells, &format!("shop-{at}"), DOCS).await;
        shop.write(
            "INSERT INTO search (search, rank) VALUES ('rank', 'bm25(9)'), ('secure-delete', 1)",
        )
        .await;
        shop.revert(&shop.write(mistake).await, "stop").await;
        assert_eq!(shop.rows(FOUND).await, "1 3", "{mistake}");
        let options = shop.rows("SELECT * FROM search_config WHERE k != 'version'");
        assert_eq!(options.await, "rank,bm25(9) secure-delete,1");
        shop.write("DELETE FROM docs WHERE id = 1").await;
        assert_eq!(shop.rows(FOUND).await, "3", "{mistake}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_that_the_mistake_has_not_reached_stays_as_it_is() {
    let cells = start().await;
    let shop = Shop::new(&cells, "shop", &format!("{DOCS}; DROP TRIGGER removed")).await;
    let totals = "SELECT hex(block) FROM search_data WHERE id = 1";
    let before = shop.rows(totals).await;
    let mistake = shop.write("DELETE FROM docs").await;
    shop.revert(&mistake, "stop").await;
    assert_eq!(shop.rows(totals).await, before);
    assert_eq!(shop.rows(FOUND).await, "1 3");

    shop.write("DROP TRIGGER added").await;
    let notes = shop.notes(&shop.write("DELETE FROM docs").await).await;
    assert!(notes.contains("No trigger keeps the index"), "{notes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_that_its_triggers_cannot_keep_right_stops_the_revert() {
    const READS: &str =
        "CREATE TABLE tags (doc, tag); CREATE TRIGGER tagged AFTER UPDATE ON docs BEGIN
        INSERT INTO search (rowid, body) SELECT doc, tag FROM tags WHERE doc = new.id; END";
    const SKIPS: &str = "CREATE TRIGGER edited AFTER UPDATE ON docs BEGIN
        SELECT raise(IGNORE) WHERE NOT new.price; INSERT INTO search (rowid, body) VALUES (new.id, new.body); END";
    const REMAKES: &str = "DROP TRIGGER added; INSERT INTO docs VALUES (4, 'tea', 1);
        CREATE TRIGGER added AFTER INSERT ON docs BEGIN INSERT INTO search (rowid, body) VALUES (new.id, new.body); END";
    let many = String::from_iter((0..8).map(|it| {
        format!("CREATE TRIGGER t{it} AFTER UPDATE ON docs BEGIN INSERT INTO search (rowid, body) VALUES (new.id, '{it}'); END;")
    }));
    #[rustfmt::skip]
    let cases = [
        (&*many, "UPDATE docs SET price = 2", "in another order"),
        ("DROP TRIGGER removed", "INSERT INTO docs VALUES (4, 'tea', 1)", "has no opposite"),
        (READS, "UPDATE docs SET price = 2; INSERT INTO tags VALUES (9, 'x')", "may read another reverted table"),
        (SKIPS, "UPDATE docs SET price = 0", "may skip statements"),
        ("DROP TRIGGER added", "DELETE FROM docs", "has no opposite"),
        ("SELECT 1", REMAKES, "anew"),
        ("DROP TRIGGER added; DROP TRIGGER removed", "INSERT INTO search (search) VALUES ('delete-all')", "no trigger of a reverted table"),
    ];
    let cells = start().await;
    for (at, (schema, mistake, words)) in cases.into_iter().enumerate() {
        let shop = Shop::new(&cells, &format!("shop-{at}"), &format!("{DOCS}; {schema}")).await;
        shop.refuses(&shop.write(mistake).await, words).await;
    }
}
