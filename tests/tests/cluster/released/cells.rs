//! Two cells, two replicas and both backups, as the third and the fourth release left them. They answer what that release did,
//! about the present, the past and the changes in between, and all of them go on from there.
//!
//! `tests/released/README.md` says what is in them. With less than 2 GiB of free disk a node forgets its past, and this
//! test fails.

mod files;
mod kept;
mod streams;

use std::time::UNIX_EPOCH;

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Node, wait};

use self::kept::{CELLS, Kept, REPLICAS};
use super::examiner::{Examiner, TOKEN, assert_has, list, own_copy, word};
use super::{FOURTH, THIRD, unpacked};

/// The voters' addresses are stored, so the clusters cannot run side by side.
#[tokio::test(flavor = "multi_thread")]
async fn cells_of_the_third_and_fourth_release_answer_as_they_did_and_go_on() {
    for (release, end) in [
        (THIRD, "killed"),
        (THIRD, "clean"),
        (FOURTH, "cells/killed"),
    ] {
        eprintln!("checking the cluster {release}/{end}");
        let (directory, expected) = unpacked(release, end);
        check(&Kept(directory.path()), &expected).await;
    }
}

async fn check(kept: &Kept<'_>, expected: &Value) {
    files::untouched_files_are_restored(kept, expected).await;
    files::clip_a_history(kept, &expected["clipped"]);

    let mut replicas = REPLICAS.map(|name| kept.replica(name));
    for replica in &mut replicas {
        replica_answers_without_voters(replica, expected).await;
    }
    let mut voters = CELLS.map(|cell| kept.voter(cell));
    for voter in &mut voters {
        voter.start();
        voter.ready().await;
    }
    for voter in &voters {
        voter_answers(voter, expected).await;
    }
    let [home, far] = &voters;
    cluster_answers(kept, home, expected).await;
    for node in voters.iter().chain(&replicas) {
        streams::cursors_resume(&Examiner::of(node), expected).await;
    }
    let printed = [list(&expected["printed"]), &streams::follow(kept, far)].concat();
    assert_eq!(printed, list(&expected["followed"]), "the cursor file");

    migrations_go_on(kept, home, expected).await;
    history_is_usable(home, far, expected).await;
    let news = writes_reach_the_replicas(far, &replicas, expected).await;
    let now = UNIX_EPOCH.elapsed().expect("a clock").as_secs_f64();
    let bookmark = &news[0]["bookmark"];
    let followed = streams::follow(kept, home);
    let followed: Vec<_> = followed.iter().map(|change| &list(change)[..3]).collect();
    let wanted = ["schema", "c"].map(|op| [bookmark.clone(), json!(op), json!("upgraded")]);
    assert_eq!(followed, wanted);
    for voter in &mut voters {
        Examiner::of(voter).backup_has(now).await;
        voter.kill();
    }
    for (query, cell) in news.iter().zip(["far", "far", "home", "home"]) {
        files::check_file(kept, &kept.backup(cell), query, &[]);
    }
}

async fn replica_answers_without_voters(replica: &mut Node, expected: &Value) {
    replica.start();
    let examiner = Examiner::when_up(replica).await;
    let held = list(&expected["held"][replica.name()]);
    for query in list(&expected["queries"]) {
        if held.contains(&query["database"]) {
            let bookmark = word(&expected["bookmarks"][word(&query["database"])]);
            examiner.query(query, &own_copy(bookmark)).await;
        }
    }
    check_tokens(
        &examiner,
        expected,
        &[("x-d1-bookmark", "first-unconstrained")],
    )
    .await;
}

async fn voter_answers(voter: &Node, expected: &Value) {
    let examiner = Examiner::of(voter);
    let trail = examiner.get("/tidemark/v1/audit?limit=1000").await;
    for row in list(&expected["audit"][voter.name()]) {
        assert!(list(&trail).contains(row), "{}: {row}", voter.name());
    }
    examiner.present(expected).await;
    let deleted = format!("{}?deleted=true&per_page=100", Api::path(""));
    assert_has(&examiner.get(&deleted).await, &expected["deleted"]);
    check_tokens(&examiner, expected, &[]).await;
}

/// Checks what one node can say for the whole cluster.
async fn cluster_answers(kept: &Kept<'_>, home: &Node, expected: &Value) {
    let examiner = Examiner::of(home);
    let mut cells = kept
        .cells(&["list", "--json"])
        .parse::<Value>()
        .expect("JSON");
    for cell in cells.as_array_mut().expect("a list") {
        let voters = list(&cell["voters"]).iter();
        cell["voters"] = voters.map(|it| json!([it["node"], it["url"]])).collect();
    }
    assert_has(&cells, &expected["cells"]);
    let revoked = examiner.get("/tidemark/v1/tokens/revoked").await;
    assert_eq!(revoked, expected["revoked"]);
    for (name, cell) in [("native", 0), ("shop", 1)] {
        let create = json!({ "name": name, "cell": cell }).to_string();
        let path = Api::path("");
        let taken = examiner.send(Method::POST, &path, TOKEN, &[], create).await;
        assert_eq!(taken.error().0, 7502, "{}", taken.text);
    }
    for repeat in list(&expected["repeats"]) {
        examiner.repeat(repeat).await;
    }

    for query in list(&expected["past"]) {
        examiner.past(query, "bookmark").await;
        examiner.past(query, "time").await;
    }
    for (database, listed) in expected["transactions"].as_object().expect("histories") {
        let path = Api::path(&format!("{database}/time_travel/history?limit=100"));
        assert_has(&examiner.get(&path).await, listed);
    }

    // The token is in the saved connection.
    let listed = kept
        .run(&["db", "list", "--json", "--url", &home.url()])
        .parse::<Value>()
        .expect("JSON");
    assert_eq!(list(&listed).len(), list(&expected["databases"]).len());
}

async fn migrations_go_on(kept: &Kept<'_>, home: &Node, expected: &Value) {
    let run = |verb| kept.run(&["migrations", verb, "app", "--dir", "migrations", "--json"]);
    let listed = run("list").parse::<Value>().expect("JSON");
    let listed = list(&listed).iter();
    let listed: Value = listed
        .map(|it| json!([it["name"], it["applied_at"]]))
        .collect();
    assert_eq!(listed, expected["migrations"]);
    run("apply");
    for query in list(&expected["migrated"]) {
        Examiner::of(home).query(query, &[]).await;
    }
}

/// Undeletes, branches, restores and moves.
async fn history_is_usable(home: &Node, far: &Node, expected: &Value) {
    let (home, far, nothing) = (Examiner::of(home), Examiner::of(far), json!({}));
    for deleted in list(&expected["undelete"]) {
        let undelete = format!("{}/undelete", word(&deleted["database"]));
        far.post(&undelete, &nothing).await;
        home.query(deleted, &[]).await;
        if let Some(earlier) = deleted.get("earlier") {
            home.past(earlier, "bookmark").await;
        }
    }
    let path = Api::path("clipped/undelete");
    let clipped = home.send(Method::POST, &path, TOKEN, &[], "{}".to_owned());
    let clipped = clipped.await;
    assert!(
        clipped.error().1.contains("lacks the last writes"),
        "{}",
        clipped.text
    );

    for (number, past) in list(&expected["branch"]).iter().enumerate() {
        let mut query = past.clone();
        query["database"] = json!(format!("new-{number}"));
        let branch = json!({ "name": query["database"], "bookmark": past["bookmark"] });
        let path = format!("{}/branch", word(&past["database"]));
        home.post(&path, &branch).await;
        home.query(&query, &[]).await;
    }
    for past in list(&expected["restore"]) {
        let (database, bookmark) = (word(&past["database"]), word(&past["bookmark"]));
        let restore = format!("{database}/time_travel/restore?bookmark={bookmark}");
        home.post(&restore, &nothing).await;
        home.query(past, &[]).await;
    }
    home.post("traveller/move", &json!({ "cell": 1 })).await;
    wait::soon("the database has moved a third time", async || {
        let status = home.get(&Api::path("traveller/move")).await;
        (status["state"] == "done" && status["cell"] == 1).then_some(())
    })
    .await;
}

/// Writes to some databases. Returns the queries that find the new rows, each with the bookmark of its write.
async fn writes_reach_the_replicas(far: &Node, replicas: &[Node], expected: &Value) -> Vec<Value> {
    let mut news = Vec::new();
    for database in ["traveller", "native", "large-branch", "busy", "notes"] {
        let query = |sql| json!({ "database": database, "sql": sql, "rows": [["yes"]] });
        let write = query("CREATE TABLE upgraded AS SELECT 'yes' AS a; SELECT a FROM upgraded");
        let bookmark = Examiner::of(far).query(&write, &[]).await.bookmark();
        let mut read = query("SELECT a FROM upgraded");
        for replica in replicas {
            let has =
                |copies: &str| list(&expected[copies][replica.name()]).contains(&read["database"]);
            if has("held") || has("behind") {
                let replica = Examiner::of(replica);
                replica.wait_for_own_copy(database, &bookmark).await;
                replica.query(&read, &own_copy(&bookmark)).await;
            }
        }
        read["bookmark"] = json!(bookmark);
        news.push(read);
    }
    news
}

/// Checks the signed tokens, and those for one query.
async fn check_tokens(examiner: &Examiner, expected: &Value, headers: &[(&str, &str)]) {
    for query in list(&expected["tokens"]) {
        examiner.query(query, headers).await;
    }
    for get in list(&expected["gets"]) {
        let path = with_query("/tidemark/v1/databases/shop/query", &get["query"]);
        let reply = examiner.api.get(&path).await.expect("the node answers");
        let rows = reply.json.get("rows").cloned();
        let answer = rows.unwrap_or_else(|| json!(reply.status));
        assert_eq!(answer, get["rows"], "{}", get["what"]);
    }
}

/// Appends the strings of an object to a path, as its query string.
fn with_query(path: &str, parameters: &Value) -> String {
    let mut url = reqwest::Url::parse("http://node").expect("a URL");
    for (name, value) in parameters.as_object().expect("parameters") {
        url.query_pairs_mut().append_pair(name, word(value));
    }
    format!("{path}?{}", url.query().expect("a parameter"))
}
