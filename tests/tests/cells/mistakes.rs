//! A mistake is found in the history, shown as a difference, or prevented by drop protection.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidemark_client::{
    Bookmark, Client, CompareQuery, HistorySearch, Moment, NewDatabase, Past, RowCounts,
};
use tidemark_tests::{Cells, Node, Seed, rounds};

use crate::node_program;

const TWO: &[(&str, usize)] = &[("ENAM", 1), ("WEUR", 1)];
const SHOP: &str = "CREATE TABLE orders (id INTEGER PRIMARY KEY, total);
    CREATE TABLE items (id TEXT PRIMARY KEY, total, of REFERENCES orders ON DELETE CASCADE)";

fn client(node: &Node) -> Client {
    Client::builder(node.url()).build().unwrap()
}

/// Runs a command, and returns whether it succeeded, and all that it printed.
async fn tidemark(cluster: &Cells, line: &str) -> (bool, String) {
    let words = Vec::from_iter(line.split(' '));
    let ran = cluster.voters[0][0]
        .command(cluster.directory(), &words)
        .await;
    let text = String::from_utf8([ran.stdout, ran.stderr].concat()).unwrap();
    (ran.status.success(), text)
}

async fn prints(cluster: &Cells, line: &str, expected: &[&str]) -> String {
    let (_, text) = tidemark(cluster, line).await;
    assert!(
        expected.iter().all(|it| text.contains(it)),
        "{line}:\n{text}"
    );
    text
}

/// `TIDEMARK_ROUNDS` is the number of transactions, in hundreds.
#[tokio::test(flavor = "multi_thread")]
async fn the_delete_without_its_condition_is_found_from_before_a_move() {
    let cluster = Cells::start(node_program(), TWO).await;
    cluster.create("shop", 0).await;
    let shop = client(&cluster.voters[0][0]).database("shop");
    shop.exec(SHOP).await.unwrap();
    let work = async |count: usize| {
        let writer = async |_| {
            for step in 0..count / 10 {
                let sql = match step % 5 {
                    4 => "DELETE FROM orders WHERE id = (SELECT min(id) FROM orders)",
                    _ => "INSERT INTO orders (total) VALUES (random())",
                };
                shop.exec(sql).await.unwrap();
            }
        };
        join_all((0..10).map(writer)).await;
    };
    work(200).await;
    let mistake = shop.exec("DELETE FROM orders").await.unwrap().bookmark;
    work(rounds(14) * 50).await;
    cluster.move_to("shop", 1).await;
    work(rounds(14) * 50).await;

    let search = "db history shop --table ORDERS --kind delete --min-rows 2";
    let found: Value =
        serde_json::from_str(&prints(&cluster, &format!("{search} --json"), &[]).await).unwrap();
    assert_eq!(found.as_array().unwrap().len(), 1, "{found}");
    assert_eq!(found[0]["bookmark"], json!(mistake));
    prints(
        &cluster,
        search,
        &["orders: deleted 120 rows", "1.201", "1.202"],
    )
    .await;
    let early = [
        "no such transaction",
        "looked at 1100 transactions",
        "--until",
    ];
    prints(&cluster, &format!("{search} --search 1100"), &early).await;
    prints(
        &cluster,
        "db history shop --schema --table items",
        &["created table items"],
    )
    .await;
    let listed = ["120 rows", "- \"id\" = ", "and 118 rows not listed"];
    prints(
        &cluster,
        "db diff shop --from 1.201 --to 1.202 --rows 2",
        &listed,
    )
    .await;
}

/// The totals of each table, by the rows' keys.
type Content = BTreeMap<&'static str, BTreeMap<String, i64>>;

async fn content(client: &Client, database: &str, at: Bookmark) -> Content {
    let mut tables = Content::new();
    for table in ["items", "orders"] {
        let query = client
            .database(database)
            .prepare(format!("SELECT id || '', total FROM {table}"));
        let rows = query.at(Past::Bookmark(at)).all::<(String, i64)>().await;
        tables.insert(table, rows.unwrap().rows.into_iter().collect());
    }
    tables
}

fn counts(old: &Content, new: &Content) -> Vec<(String, RowCounts)> {
    let tables = old.iter().zip(new.values()).map(|((name, old), new)| {
        let counts = RowCounts {
            inserted: new.keys().filter(|key| !old.contains_key(*key)).count() as u64,
            updated: new
                .iter()
                .filter(|(key, total)| old.get(*key).is_some_and(|it| it != *total))
                .count() as u64,
            deleted: old.keys().filter(|key| !new.contains_key(*key)).count() as u64,
            uncounted_updates: false,
        };
        ((*name).to_owned(), counts)
    });
    tables.filter(|(_, counts)| counts.total() > 0).collect()
}

fn random_write(random: &mut fastrand::Rng) -> String {
    let (id, total, step) = (random.u8(..40), random.u8(..3), random.u8(2..9));
    match random.u8(..20) {
        0..=5 => format!(
            "WITH n(i) AS (SELECT {id} UNION ALL SELECT i + {step} FROM n LIMIT 5) REPLACE INTO orders SELECT i, {total} FROM n"
        ),
        6..=11 => format!(
            "REPLACE INTO items (id, total, of) SELECT 'of ' || id, {total}, id FROM orders WHERE id % {step} = 0"
        ),
        12..=14 => format!(
            "UPDATE items SET total = {total} WHERE of < {id}; DELETE FROM orders WHERE id = {id}"
        ),
        15..=17 => format!("DELETE FROM orders WHERE id % {step} = 1"),
        18 => format!(
            "CREATE INDEX IF NOT EXISTS by_{id} ON items (total); UPDATE orders SET total = {total}"
        ),
        _ => "VACUUM".to_owned(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn history_and_differences_equal_plain_sql_on_both_states() {
    let mut random = Seed::of("history and differences").stream(0);
    let cluster = Cells::start(node_program(), TWO).await;
    cluster.create("shop", 1).await;
    let client = &client(&cluster.voters[0][0]);
    client.database("shop").exec(SHOP).await.unwrap();
    let mut states = vec![client.current_bookmark("shop").await.unwrap()];
    for step in 0..rounds(160) {
        if step == 130 {
            cluster.move_to("shop", 0).await;
        }
        if step % 50 == 49 {
            let to = Past::Bookmark(*random.choice(&states).unwrap());
            client.restore_database("shop", to).await.unwrap();
        } else {
            client
                .database("shop")
                .exec(random_write(&mut random))
                .await
                .unwrap();
        }
        states.push(client.current_bookmark("shop").await.unwrap());
    }
    states.dedup();
    let mut contents = Vec::new();
    for state in &states {
        contents.push(content(client, "shop", *state).await);
    }

    let search = HistorySearch {
        limit: states.len() - 1,
        ..HistorySearch::default()
    };
    let found = client.search_history("shop", &search).await.unwrap();
    assert_eq!(found.transactions.len(), search.limit);
    for (at, found) in found.transactions.into_iter().rev().enumerate() {
        assert_eq!(found.entry.bookmark, states[at + 1]);
        let tables = found
            .tables
            .unwrap()
            .into_iter()
            .map(|it| (it.name, it.rows.unwrap()));
        assert_eq!(
            Vec::from_iter(tables),
            counts(&contents[at], &contents[at + 1]),
            "transaction {at}"
        );
    }

    let compare = async |database: &str, query: CompareQuery| {
        let found = client
            .compare_states(
                database,
                &CompareQuery {
                    rows: 1000,
                    ..query
                },
            )
            .await;
        let tables = found
            .unwrap()
            .differences
            .into_iter()
            .filter(|it| it.kind == "table");
        let listed = tables.inspect(|it| assert_eq!(it.rows.len() as u64, it.counts.total()));
        Vec::from_iter(listed.map(|it| (it.name, it.counts)))
    };
    for round in 0..10 {
        let [one, other] = [(); 2].map(|()| random.usize(..states.len()));
        let query = CompareQuery {
            from: Some(Moment::Bookmark(states[one])),
            to: Some(Moment::Bookmark(states[other])),
            ..CompareQuery::default()
        };
        assert_eq!(
            compare("shop", query).await,
            counts(&contents[one], &contents[other])
        );

        let (name, at) = (&format!("branch-{round}"), Past::Bookmark(states[one]));
        client
            .branch_database("shop", name, Some(at))
            .await
            .unwrap();
        client
            .database(name)
            .exec(random_write(&mut random))
            .await
            .unwrap();
        let branch = content(client, name, client.current_bookmark(name).await.unwrap()).await;
        assert_eq!(
            compare(name, CompareQuery::default()).await,
            counts(contents.last().unwrap(), &branch)
        );
    }
    prints(&cluster, "db diff shop", &["is no branch"]).await;
    cluster.move_to("shop", 1).await;
    prints(
        &cluster,
        "db diff branch-0",
        &["no database in this database's cell"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drop_protection_holds_in_every_protocol_and_goes_with_the_database() {
    const DROP: &str = "DROP TABLE orders";
    const REFUSAL: &str = r#"dropping "orders" deletes rows of "items" (1 before, 0 after)"#;
    let cluster = Cells::start(node_program(), TWO).await;
    cluster.create("shop", 0).await;
    let client = &client(&cluster.voters[0][0]);
    let rows = "INSERT INTO orders VALUES (1, 0); INSERT INTO items VALUES ('a', 0, 1)";
    client
        .database("shop")
        .exec(format!("{SHOP}; {rows}"))
        .await
        .unwrap();
    client
        .database("shop")
        .exec("CREATE TABLE later (a)")
        .await
        .unwrap();
    prints(&cluster, "db restore shop --to 1.1", &["restored shop"]).await;
    cluster.move_to("shop", 1).await;
    client
        .branch_database("shop", "branch", None)
        .await
        .unwrap();
    client
        .create_database(NewDatabase::named("copy").template("shop"))
        .await
        .unwrap();

    for name in ["shop", "branch", "copy"] {
        let refused = client.database(name).exec(DROP).await.unwrap_err();
        assert!(refused.to_string().contains(REFUSAL), "{name}: {refused}");
    }
    let refused = client.run_script("shop", DROP).await.unwrap_err();
    assert!(refused.to_string().contains(REFUSAL), "{refused}");
    std::fs::write(cluster.directory().join("drop.sql"), format!("{DROP};")).unwrap();
    let (has_run, text) = tidemark(&cluster, "import shop drop.sql").await;
    assert!(!has_run && text.contains(REFUSAL), "{text}");
    let api = cluster.voters[0][0].api().undescribed();
    for statements in [
        &[DROP][..],
        &["BEGIN", DROP, "COMMIT"],
        &["SAVEPOINT a", DROP, "RELEASE a"],
    ] {
        let requests = statements
            .iter()
            .map(|sql| json!({ "type": "execute", "stmt": { "sql": sql } }));
        let body =
            json!({ "requests": Vec::from_iter(requests.chain([json!({ "type": "close" })])) });
        let reply = api
            .send(
                reqwest::Method::POST,
                "/db/shop/v3/pipeline",
                &[],
                body.to_string(),
            )
            .await
            .unwrap();
        let error = &reply.json["results"][statements.len() - 1]["error"]["message"];
        assert!(
            error.as_str().is_some_and(|it| it.contains(REFUSAL)),
            "{}",
            reply.text
        );
    }
    prints(&cluster, "db diff shop --from 1.1", &["nothing differs"]).await;

    prints(
        &cluster,
        "db edit shop --drop-protection false",
        &["shop allows"],
    )
    .await;
    cluster.move_to("shop", 0).await;
    let open = client.branch_database("shop", "open-branch", None);
    assert!(!open.await.unwrap().drop_protection);
    let open = NewDatabase::named("open-copy").template("shop");
    client.create_database(open).await.unwrap();
    for name in ["shop", "open-branch", "open-copy"] {
        client.database(name).exec(DROP).await.unwrap();
    }
}
