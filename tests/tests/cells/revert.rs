//! Reverts, which undo one mistake and keep the work that came after.

mod identity;
mod replay;
mod search;

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Cells, Reply};

use crate::node_program;

/// A database at a cell of its own.
struct Shop {
    api: Api,
    name: String,
}

impl Shop {
    async fn new(cells: &Cells, name: &str, schema: &str) -> Self {
        cells.create(name, 0).await;
        let (api, name) = (cells.api(0).await, name.to_owned());
        api.allow_drops(&name).await;
        let shop = Self { api, name };
        shop.write(schema).await;
        shop
    }

    /// Returns the name of the transaction.
    async fn write(&self, sql: &str) -> String {
        let written = self.api.query(&self.name, sql).ok().await;
        written.bookmark().to_string()
    }

    /// Returns the rows as text: a comma between values, and a space between rows.
    async fn rows(&self, sql: &str) -> String {
        let read = self.post("raw", &[], json!({ "sql": sql })).await;
        let rows = read.json["result"][0]["results"]["rows"].as_array();
        let rows = rows
            .unwrap_or_else(|| panic!("{sql}: {}", read.text))
            .iter();
        let rows = rows.map(|it| it.to_string().replace(['[', ']', '"'], ""));
        Vec::from_iter(rows).join(" ")
    }

    async fn post(&self, route: &str, headers: &[(&str, &str)], body: Value) -> Reply {
        let path = Api::path(&format!("{}/{route}", self.name));
        let sent = self
            .api
            .send(Method::POST, &path, headers, body.to_string());
        sent.await.expect("the node answers")
    }

    async fn succeed(&self, route: &str, body: Value) -> Value {
        let mut reply = self.post(&format!("time_travel/{route}"), &[], body).await;
        assert_eq!(reply.status, 200, "{}", reply.text);
        reply.json["result"].take()
    }

    async fn revert(&self, transaction: &str, conflicts: &str) -> Value {
        let body = json!({ "transaction": transaction, "conflicts": conflicts });
        self.succeed("revert", body).await
    }

    /// Returns the notes of a preview, as one text.
    async fn notes(&self, transaction: &str) -> String {
        let body = json!({ "transaction": transaction });
        self.succeed("revert_preview", body).await["notes"].to_string()
    }

    /// Asserts that a revert is refused with these words.
    async fn refuses(&self, transaction: &str, words: &str) {
        let body = json!({ "transaction": transaction });
        let reply = self.post("time_travel/revert", &[], body).await;
        let message = reply.json["errors"][0]["message"]
            .as_str()
            .unwrap_or_default();
        assert!(
            reply.status == 400 && message.contains(words),
            "{}",
            reply.text
        );
    }
}

async fn start() -> Cells {
    Cells::start(node_program(), &[("ENAM", 1)]).await
}

const PRICES: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, price, note); INSERT INTO t VALUES (1, 10, 'a'), (2, 20, 'b'), (3, 30, 'c')";
const ORDERS: &str = "
    CREATE TABLE orders (id INTEGER PRIMARY KEY AUTOINCREMENT, who TEXT);
    CREATE INDEX by_who ON orders (who);
    CREATE TABLE items (of REFERENCES orders ON DELETE CASCADE, what);
    CREATE TABLE log (line);
    CREATE TRIGGER logged AFTER INSERT ON orders BEGIN INSERT INTO log VALUES (new.who); END;
    INSERT INTO orders (who) VALUES ('ann'), ('bob'), ('gone');
    DELETE FROM orders WHERE id = 3;
    INSERT INTO items VALUES (1, 'tea'), (1, 'jam'), (2, 'oil')";

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_only_look_moved_can_be_overwritten() {
    let cells = start().await;
    let fill =
        "CREATE TABLE t (id INTEGER PRIMARY KEY, count); INSERT INTO t VALUES (1, 5), (2, 4)";
    let shop = Shop::new(&cells, "shop", fill).await;
    let mistake = shop.write("UPDATE t SET count = count - 1").await;
    shop.write("UPDATE t SET count = 9 WHERE id = 1").await;
    shop.refuses(&mistake, "overwrite the later values").await;
    shop.revert(&mistake, "overwrite").await;
    assert_eq!(shop.rows("SELECT * FROM t").await, "1,5 2,4");
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_go_back_unless_they_were_written_since() {
    let cells = start().await;
    for (conflicts, rows) in [
        ("keep", "1,0,x 2,25,b 4,40,d"),
        ("overwrite", "1,10,x 2,20,b 3,30,c 4,40,d"),
    ] {
        let shop = Shop::new(&cells, conflicts, PRICES).await;
        shop.write("INSERT INTO t VALUES (4, 40, 'd')").await;
        let mistake = shop.write("UPDATE t SET price = 0").await;
        shop.write("UPDATE t SET note = 'x' WHERE id = 1; UPDATE t SET price = 25 WHERE id = 2; DELETE FROM t WHERE id = 3").await;
        shop.refuses(&mistake, "conflicts in 3 of the rows").await;
        let reverted = shop.revert(&mistake, conflicts).await;
        assert_eq!(shop.rows("SELECT * FROM t").await, rows);
        shop.revert(reverted["bookmark"].as_str().expect("a bookmark"), "stop")
            .await;
        assert_eq!(shop.rows("SELECT * FROM t").await, "1,0,x 2,25,b 4,0,d");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_overwritten_that_the_preview_has_not_shown() {
    let cells = start().await;
    let shop = Shop::new(&cells, "shop", PRICES).await;
    let mistake = shop.write("UPDATE t SET price = 0").await;
    shop.write("UPDATE t SET price = 11 WHERE id = 1").await;
    let mut request = json!({ "transaction": mistake, "conflicts": "overwrite" });
    request["previewed"] = shop.succeed("revert_preview", request.clone()).await["bookmark"].take();
    shop.write("UPDATE t SET price = 22 WHERE id = 2").await;
    let rows = &shop.succeed("revert", request).await["rows"];
    assert_eq!([&rows["overwritten"], &rows["kept"]], [1, 1]);
    assert_eq!(shop.rows("SELECT price FROM t").await, "10 22 30");
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_beside_a_revert_are_all_kept() {
    let cells = start().await;
    let fill = "CREATE TABLE t (id INTEGER PRIMARY KEY, price);
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000) INSERT INTO t SELECT i, i FROM n";
    let shop = &Shop::new(&cells, "shop", fill).await;
    let mistake = shop.write("UPDATE t SET price = 0").await;
    // Each new row looks exactly like the one that it replaces.
    let replace = async |first: u64| {
        for id in (first..=400).step_by(4) {
            shop.write(&format!("DELETE FROM t WHERE id = {id}")).await;
            shop.write(&format!("INSERT INTO t VALUES ({id}, 0)")).await;
        }
    };
    tokio::join!(
        replace(1),
        replace(2),
        replace(3),
        replace(4),
        shop.revert(&mistake, "keep")
    );
    let wrong = "SELECT count(*) FROM t WHERE price != iif(id <= 400, 0, id)";
    assert_eq!(shop.rows(wrong).await, "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_table_comes_back_whole_and_a_retry_takes_effect_once() {
    let cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let shop = Shop::new(&cells, "shop", ORDERS).await;
    let schema = "SELECT name, sql FROM sqlite_schema ORDER BY name";
    let before = shop.rows(schema).await;
    let mistake = shop.write("DROP TABLE orders").await;
    cells.move_to("shop", 1).await;
    let id = [(
        "tidemark-request-id",
        "0190b9a0-0000-7000-8000-000000000001",
    )];
    let revert = || shop.post("time_travel/revert", &id, json!({ "transaction": mistake }));
    let (first, again) = (revert().await, revert().await);
    assert_eq!(
        (first.status, &first.json),
        (200, &again.json),
        "{}",
        first.text
    );
    assert_eq!(shop.rows(schema).await, before);
    assert_eq!(
        shop.rows("SELECT rowid, * FROM items").await,
        "1,1,tea 2,1,jam 3,2,oil"
    );
    shop.refuses(&mistake, "already exists").await;

    let made = first.json["result"]["bookmark"]
        .as_str()
        .expect("a bookmark");
    let dropped = shop.revert(made, "stop").await;
    assert!(!shop.rows(schema).await.contains("by_who"));
    shop.revert(dropped["bookmark"].as_str().expect("a bookmark"), "stop")
        .await;
    shop.write("INSERT INTO orders (who) VALUES ('cy')").await;
    assert_eq!(
        shop.rows("SELECT * FROM orders ORDER BY id").await,
        "1,ann 2,bob 4,cy"
    );
    assert_eq!(shop.rows("SELECT * FROM log").await, "ann bob gone cy");
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_do_not_come_back_under_another_parent_or_without_one() {
    let cells = start().await;
    let shop = Shop::new(&cells, "taken", ORDERS).await;
    let mistake = shop.write("DELETE FROM orders").await;
    shop.write("INSERT INTO orders VALUES (1, 'new'); INSERT INTO items VALUES (1, 'egg')")
        .await;
    assert_eq!(shop.revert(&mistake, "keep").await["rows"]["kept"], 3);
    assert_eq!(
        shop.rows("SELECT * FROM items ORDER BY 1").await,
        "1,egg 2,oil"
    );

    let shop = Shop::new(&cells, "missing", ORDERS).await;
    let mistake = shop
        .write("DELETE FROM items; INSERT INTO orders VALUES (7, 'new')")
        .await;
    shop.write("DELETE FROM orders WHERE id = 1; INSERT INTO items VALUES (7, 'egg')")
        .await;
    assert_eq!(shop.revert(&mistake, "overwrite").await["rows"]["kept"], 3);
    assert_eq!(
        shop.rows("SELECT * FROM items ORDER BY 1").await,
        "2,oil 7,egg"
    );
    assert_eq!(shop.rows("PRAGMA foreign_key_check").await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn unique_values_are_swapped_back_unless_a_later_row_has_one() {
    let cells = start().await;
    let fill = "CREATE TABLE t (id TEXT PRIMARY KEY, seat UNIQUE ON CONFLICT REPLACE); INSERT INTO t VALUES ('a', 1), ('b', 2), ('c', 3)";
    let shop = Shop::new(&cells, "shop", fill).await;
    let mistake = shop
        .write("UPDATE t SET seat = -seat; UPDATE t SET seat = iif(id = 'c', 9, 3 + seat)")
        .await;
    shop.write("INSERT INTO t VALUES ('d', 3)").await;
    shop.refuses(&mistake, "UNIQUE").await;
    shop.revert(&mistake, "keep").await;
    assert_eq!(
        shop.rows("SELECT rowid, * FROM t ORDER BY 1").await,
        "1,a,1 2,b,2 3,c,9 4,d,3"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn later_changes_of_the_schema_are_followed_or_refused_by_name() {
    let cells = start().await;
    let rebuild = "CREATE TABLE n (note, id INTEGER PRIMARY KEY, price)|INSERT INTO n SELECT note, id, price FROM t|DROP TABLE t|ALTER TABLE n RENAME TO t";
    let cases = [
        (
            "ALTER TABLE t ADD c DEFAULT 5|ALTER TABLE t RENAME price TO p|ALTER TABLE t RENAME TO u",
            Ok("SELECT id, p FROM u WHERE c = 5"),
        ),
        ("ALTER TABLE t DROP note|VACUUM", Ok("SELECT * FROM t")),
        (rebuild, Ok("SELECT id, price FROM t")),
        (&rebuild.replace('|', ";"), Ok("SELECT id, price FROM t")),
        ("ALTER TABLE t DROP price", Err(r#"no column "price""#)),
        (
            "DROP TABLE t",
            Err(r#"table "t" cannot be reverted: it was dropped"#),
        ),
    ];
    for (at, (later, expected)) in cases.into_iter().enumerate() {
        let shop = Shop::new(&cells, &format!("shop-{at}"), PRICES).await;
        let mistake = shop
            .write("UPDATE t SET price = 0; DELETE FROM t WHERE id = 2")
            .await;
        for sql in later.split('|') {
            shop.write(sql).await;
        }
        match expected {
            Ok(query) => {
                shop.revert(&mistake, "stop").await;
                assert_eq!(shop.rows(query).await, "1,10 2,20 3,30", "{later}");
            }
            Err(words) => shop.refuses(&mistake, words).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rowid_is_no_identity() {
    let cells = start().await;
    let fill = "CREATE TABLE t (v); INSERT INTO t VALUES (1), (2), (CAST(x'ff' AS TEXT))";
    let shop = Shop::new(&cells, "reused", fill).await;
    let mistake = shop.write("DELETE FROM t").await;
    shop.write("INSERT INTO t VALUES (4)").await;
    shop.revert(&mistake, "stop").await;
    let rows = "SELECT hex(v) FROM t WHERE typeof(v) != 'blob' ORDER BY 1";
    assert_eq!(shop.rows(rows).await, "31 32 34 FF");
    shop.refuses(&mistake, "an equal row was inserted").await;

    let shop = Shop::new(&cells, "renumbered", fill).await;
    shop.write("DELETE FROM t WHERE v = 1").await;
    let mistake = shop.write("UPDATE t SET v = 0").await;
    shop.write("CREATE TABLE n AS SELECT * FROM t; DROP TABLE t; ALTER TABLE n RENAME TO t")
        .await;
    shop.refuses(&mistake, "no primary key").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_preview_names_a_reset_counter_and_a_new_user_version() {
    let cells = start().await;
    let shop = Shop::new(&cells, "shop", ORDERS).await;
    let mistake = shop
        .write("DELETE FROM orders; DELETE FROM sqlite_sequence; PRAGMA user_version = 7")
        .await;
    let notes = shop.notes(&mistake).await;
    for words in ["was lowered from 3", "user_version was changed from 0 to 7"] {
        assert!(notes.contains(words), "{notes}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_shows_conflicts_and_reverts_a_range() {
    let cells = start().await;
    let shop = Shop::new(&cells, "shop", ORDERS).await;
    shop.write("UPDATE orders SET who = 'x'").await;
    shop.write("DELETE FROM orders WHERE id = 1").await;
    shop.write("UPDATE orders SET who = 'bo' WHERE id = 2")
        .await;
    let run = async |words: &str| {
        let words = Vec::from_iter(words.split(' '));
        let output = cells.voters[0][0].command(cells.directory(), &words).await;
        let text = [output.stdout, output.stderr].concat();
        (
            output.status.success(),
            String::from_utf8_lossy(&text).into_owned(),
        )
    };
    let (_, text) = run("db history shop --table orders --kind delete").await;
    assert!(
        text.contains("1.3 also changed other tables: items: deleted 2 rows"),
        "{text}"
    );
    let (is_done, text) = run("db revert shop 1.2..1.3").await;
    assert!(
        !is_done && text.contains("it is 'bo', and was 'bob'"),
        "{text}"
    );
    let (is_done, text) = run("db revert shop 1.2..1.3 --keep-later").await;
    assert!(
        is_done && text.contains("inserted 3 rows, left 1 conflict"),
        "{text}"
    );
    assert_eq!(
        shop.rows("SELECT * FROM orders ORDER BY id").await,
        "1,ann 2,bo"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_were_only_renumbered_do_not_differ() {
    let cells = start().await;
    let fill =
        "CREATE TABLE t (v UNIQUE); INSERT INTO t (rowid, v) VALUES (2, 'a'), (3, 'b'), (4, 'c')";
    let shop = Shop::new(&cells, "shop", fill).await;
    shop.write("DELETE FROM t; INSERT INTO t VALUES ('a'), ('b'), ('c')")
        .await;
    let compared = shop
        .api
        .get(&Api::path("shop/time_travel/compare?from=1.1"))
        .await;
    let compared = compared.expect("the node answers");
    assert_eq!(
        compared.json["result"]["differences"],
        json!([]),
        "{}",
        compared.text
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revert_obeys_the_size_limit() {
    let cells = start().await;
    let shop = Shop::new(
        &cells,
        "shop",
        "CREATE TABLE t AS SELECT zeroblob(500000) AS v",
    )
    .await;
    let mistake = shop.write("DELETE FROM t").await;
    shop.write("VACUUM").await;
    let (path, limit) = (
        Api::path("shop"),
        json!({ "size_limit": 200_000 }).to_string(),
    );
    let edited = shop.api.send(Method::PATCH, &path, &[], limit).await;
    assert_eq!(edited.expect("the node answers").status, 200);
    let refused = shop
        .post("time_travel/revert", &[], json!({ "transaction": mistake }))
        .await;
    assert!(refused.text.contains("limit"), "{}", refused.text);
    assert_eq!(shop.rows("SELECT count(*) FROM t").await, "0");
}
