//! `tidemark cells`: an operator drains and removes cells, and brings lost ones back.

mod coverage;
mod lost;
mod old_voters;
mod rehearsal;

use std::collections::BTreeMap;

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Cells, Node, Point, wait};

use crate::node_program;

/// Runs the program. Returns all that it printed, as an error if it failed.
async fn tidemark(words: &[&str]) -> Result<String, String> {
    let ran = tokio::process::Command::new(node_program())
        .args(words)
        .kill_on_drop(true)
        .output()
        .await
        .expect("run the program");
    let said = String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned();
    if ran.status.success() {
        Ok(said)
    } else {
        Err(said)
    }
}

pub(crate) async fn cells(node: &Node, words: &str) -> Result<String, String> {
    let line = format!(
        "cells {words} --url {} --cluster-secret {}",
        node.url(),
        Cells::SECRET
    );
    tidemark(&Vec::from_iter(line.split(' '))).await
}

/// Runs a command at cell 1 until the home dies at a fail point. Then kills both voters, and starts them again.
async fn interrupt(cluster: &mut Cells, words: &str, name: &'static str) {
    let (home, others) = cluster.voters.split_at_mut(1);
    let (home, other) = (&mut home[0][0], &mut others[0][0]);
    home.set_point(&Point::Crash { name, nth: 1 }).await;
    tokio::select! {
        said = cells(other, words) => panic!("{words} ended before {name}: {said:?}"),
        () = home.dies_at(name, wait::SOON) => {}
    }
    other.kill();
    other.start();
    cluster.start_cell(0).await;
}

#[track_caller]
fn assert_says(said: &str, parts: &[&str]) {
    for part in parts {
        assert!(said.contains(part), "no {part:?} in:\n{said}");
    }
}

async fn send(api: &Api, method: Method, path: &str, body: Value) -> u16 {
    let sent = api.send(
        method,
        path,
        &[("content-type", "application/json")],
        body.to_string(),
    );
    sent.await.expect("the node answers").status
}

async fn delete(api: &Api, name: &str) {
    assert_eq!(
        send(api, Method::DELETE, &Api::path(name), json!({})).await,
        200
    );
}

/// Adds a row, and returns how many the database has then.
async fn write(api: &Api, database: &str) -> usize {
    api.query(
        database,
        "CREATE TABLE IF NOT EXISTS t(n); INSERT INTO t VALUES (1)",
    )
    .ok()
    .await;
    api.query(database, "SELECT n FROM t")
        .ok()
        .await
        .rows()
        .len()
}

/// Creates a database with one row.
async fn create(cluster: &Cells, name: &str, cell: usize) -> String {
    let uuid = cluster.create(name, cell).await;
    write(&cluster.api(cell).await, name).await;
    uuid
}

/// Waits until no cell has an unfinished move, and returns the list of cells.
async fn at_rest(cluster: &Cells) -> Vec<Value> {
    wait::soon("all moves have ended", async || {
        let list = cells(&cluster.voters[0][0], "list --json")
            .await
            .expect("list the cells");
        let list: Vec<Value> = serde_json::from_str(&list).expect("JSON");
        list.iter()
            .all(|it| it["moves"] == 0 || it["state"] == "removed")
            .then_some(list)
    })
    .await
}

/// Checks that the registry and the cells have exactly these databases: each with its name, its cell and the number of its rows.
async fn check(cluster: &Cells, expected: &[(&str, usize, usize)]) {
    let list = at_rest(cluster).await;
    let places = expected
        .iter()
        .map(|(name, cell, _)| (json!(name).to_string(), json!(cell)));
    let places: BTreeMap<_, _> = places.collect();
    let home = cluster.api(0).await;
    wait::soon(&format!("the registry has {places:?}"), async || {
        let listed = home.get(&Api::path("")).await.ok()?;
        let listed = listed.json["result"].as_array()?;
        let is_right = |it: &Value| places.get(&it["name"].to_string()) == Some(&it["cell"]);
        (listed.len() == places.len() && listed.iter().all(is_right)).then_some(())
    })
    .await;
    let living = (0..list.len()).filter(|cell| list[*cell]["state"] != "removed");
    for (earlier, cell) in living.enumerate() {
        let owned = expected.iter().filter(|it| it.1 == cell).count();
        assert_eq!(list[cell]["databases"], owned, "cell {cell}");
        let api = cluster.api(cell).await;
        for (name, _, rows) in expected {
            assert_eq!(
                write(&api, name).await,
                rows + earlier + 1,
                "{name} by way of cell {cell}"
            );
        }
    }
}

#[tokio::test]
async fn cell_is_drained_reopened_and_removed() {
    let mut cluster = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let (api, node) = (cluster.api(0).await, &cluster.voters[1][0]);
    create(&cluster, "shop", 1).await;
    let post = async |body| send(&api, Method::POST, &Api::path(""), body).await;
    assert_eq!(
        post(json!({ "name": "bound", "jurisdiction": "eu" })).await,
        200
    );
    let refusal = async |words| cells(node, words).await.expect_err(words);
    for (words, reason) in [
        ("remove 1", "drain 1` first"),
        ("remove 0", "is the home"),
        ("remove 1 --lost", "is not lost"),
        ("drain 7", "does not exist"),
        ("drain 1 --to apac", "no other cell in APAC"),
        ("rejoin", "was not recovered"),
        ("drain 1", "bound: no cell can take"),
        ("drain 0", "no other cell is open"),
        ("remove 1 --forget-history", "it still has 'bound'"),
    ] {
        assert_says(&refusal(words).await, &[reason]);
    }
    let stranger = tidemark(&[
        "cells",
        "list",
        "--url",
        &node.url(),
        "--cluster-secret",
        "a-wrong-secret-of-some-length",
    ])
    .await;
    assert_says(&stranger.expect_err("no access"), &["cluster secret"]);
    assert_eq!(post(json!({ "name": "late", "cell": 1 })).await, 400);

    cells(node, "drain 1 --undo").await.expect("undo the drain");
    create(&cluster, "late", 1).await;
    delete(&api, "bound").await;
    interrupt(&mut cluster, "drain 1", "moves::before_open").await;
    cluster.voters[1][0].ready().await;
    let node = &cluster.voters[1][0];
    let refusal = async |words| cells(node, words).await.expect_err(words);
    for _ in 0..2 {
        cells(node, "drain 1").await.expect("drain the cell");
    }
    assert_says(
        &refusal("remove 1").await,
        &["history of 'bound', 'late', 'shop'"],
    );
    for _ in 0..2 {
        cells(node, "remove 1 --forget-history")
            .await
            .expect("remove the cell");
    }
    assert_says(&refusal("drain 1 --undo").await, &["cannot return"]);
    cluster.kill_cell(1);
    check(&cluster, &[("late", 0, 1), ("shop", 0, 1)]).await;
}

#[tokio::test]
async fn moved_database_is_restored_from_a_copy_on_demand_alone() {
    let mut cluster = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let uuid = create(&cluster, "shop", 0).await;
    cluster.move_to("shop", 1).await;
    cluster.add_replica("OC", 0, &["--copies=asked"]).await;
    wait::soon("the replica has a copy", async || {
        let read = cluster.replicas[0].api().query("shop", "SELECT n FROM t");
        let read = read.bookmark("first-unconstrained").ok().await;
        (read.meta()["served_by_primary"] == false).then_some(())
    })
    .await;
    cluster.replicas[0].stop().await;
    let from = format!("--from={}", cluster.replicas[0].data().display());
    let to = format!("--data={}", cluster.directory().display());
    for name in ["shop", &uuid] {
        tidemark(&["restore", &from, &to, "--database", name])
            .await
            .expect(name);
        let file = std::fs::read(cluster.directory().join(format!("{name}.db")));
        assert_says(
            &String::from_utf8_lossy(&file.expect(name)),
            &["CREATE TABLE t(n)"],
        );
    }
}
