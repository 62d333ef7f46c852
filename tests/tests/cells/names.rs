//! A name belongs to one database in the whole cluster, whichever cells create and delete it.

#![allow(clippy::unwrap_used)]

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_protocol::crc::MessageCrc;
use tidemark_protocol::headers::{CELL, CRC_HEADER, FORWARDED_BY};
use tidemark_tests::{Api, Cells, Point, Reply, wait};

use crate::node_program;

const TWO: &[(&str, usize)] = &[("ENAM", 1), ("WEUR", 1)];

fn id(number: u32) -> String {
    format!("00000000-0000-4000-8000-{number:012}")
}

/// Sends a request to a path under the databases endpoint, with a request id derived from a number.
pub(crate) async fn send(
    api: &Api,
    method: Method,
    rest: &str,
    body: Value,
    request: u32,
) -> Reply {
    let (path, request) = (Api::path(rest), id(request));
    let headers = [
        ("content-type", "application/json"),
        (tidemark_protocol::headers::REQUEST_ID, &request),
    ];
    api.send(method, &path, &headers, body.to_string())
        .await
        .unwrap()
}

async fn create(api: &Api, name: &str, cell: u32, request: u32) -> Reply {
    send(
        api,
        Method::POST,
        "",
        json!({ "name": name, "cell": cell }),
        request,
    )
    .await
}

/// Creates a database in the cell of the node that is asked, so that a retry at another node meets another cell.
async fn create_nearby(api: &Api, name: &str, request: u32) -> Reply {
    send(api, Method::POST, "", json!({ "name": name }), request).await
}

async fn delete(api: &Api, name: &str, request: u32) {
    result(&send(api, Method::DELETE, name, json!({}), request).await);
}

#[track_caller]
pub(crate) fn result(reply: &Reply) -> Value {
    assert_eq!(reply.status, 200, "{}", reply.text);
    reply.json["result"].clone()
}

/// Lists the databases as `NAME@CELL`.
pub(crate) async fn listed(api: &Api, query: &str) -> Vec<String> {
    let list = result(&api.get(&format!("{}{query}", Api::path(""))).await.unwrap());
    let line = |it: &Value| format!("{}@{}", it["name"].as_str().unwrap(), it["cell"]);
    list.as_array().unwrap().iter().map(line).collect()
}

/// Sends a request with the cluster secret, as a peer node does. Uses POST if there is a body.
pub(crate) async fn as_node(url: &str, path: &str, body: Option<Value>) -> (u16, Value) {
    let (path, secret) = (
        format!("/tidemark/v1/{path}"),
        format!("Bearer {}", Cells::SECRET),
    );
    let (method, body) = body.map_or((Method::GET, String::new()), |it| {
        (Method::POST, it.to_string())
    });
    let reply = Api::new(url)
        .send(method, &path, &[("authorization", &secret)], body)
        .await
        .unwrap();
    (
        reply.status,
        serde_json::from_str(&reply.text).unwrap_or(reply.text.into()),
    )
}

/// Sends a request to the home cell on behalf of cell 1.
async fn ask_home(cells: &Cells, epoch: u32, question: Value) -> Value {
    let url = cells.voters[0][0].url();
    let key = as_node(&url, "settings", None).await.1["bookmark_key"].take();
    let cluster = serde_json::from_value::<tidemark_protocol::BookmarkKey>(key)
        .unwrap()
        .cluster();
    let message = json!({ "cluster": cluster, "cell": 1, "epoch": epoch, "question": question });
    let (status, answer) = as_node(&url, "home", Some(message)).await;
    assert_eq!(status, 200, "{answer}");
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn two_cells_that_race_for_a_name_create_one_database() {
    let mut cells = Cells::start(node_program(), TWO).await;
    let (home, far) = (cells.api(0).await, cells.api(1).await);
    for n in 0..4 {
        let name = format!("rivals-{n}");
        let (a, b) = tokio::join!(
            create(&home, &name, 0, 10 + n),
            create(&far, &name, 1, 20 + n)
        );
        let (won, lost) = if a.status == 200 { (a, b) } else { (b, a) };
        assert_eq!((won.status, lost.error().0), (200, 7502), "{}", lost.text);

        let name = format!("retry-{n}");
        let (a, b) = tokio::join!(
            create_nearby(&home, &name, 30 + n),
            create_nearby(&far, &name, 30 + n)
        );
        assert_eq!(result(&a), result(&b));
    }
    assert_eq!(listed(&far, "").await.len(), 8);
    assert_eq!(listed(&far, "?name=try&per_page=3&page=2").await.len(), 1);
    assert!(listed(&far, "?deleted=true").await.is_empty());
    let page = as_node(
        &cells.voters[0][0].url(),
        "names?prefix=re&after=retry-1",
        None,
    )
    .await;
    assert_eq!(page, (200, json!(["retry-2", "retry-3"])));

    // Control: without the home cell's approval of the name, both cells create a database.
    let (name, actions) = ("sabotage::name", "return");
    cells.voters[1][0]
        .set_point(&Point::Set { name, actions })
        .await;
    assert_ne!(
        cells.create("twice", 0).await,
        cells.create("twice", 1).await
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_name_passes_to_another_cell_with_its_generations() {
    let cells = Cells::start(node_program(), TWO).await;
    let (home, far) = (cells.api(0).await, cells.api(1).await);
    let generation = async |api: &Api| {
        api.query("shop", "CREATE TABLE t(n)").ok().await;
        let info = api.get("/db/shop/info").await.unwrap();
        info.json["current_generation"].as_u64().unwrap()
    };
    let first = result(&create_nearby(&far, "shop", 1).await);
    assert_eq!(listed(&home, "").await, ["shop@1"]);
    let before = generation(&far).await;
    delete(&far, "shop", 2).await;
    let late_retry = create_nearby(&home, "shop", 1).await;
    assert_eq!(result(&late_retry), first);
    result(&create(&home, "shop", 0, 3).await);
    assert_eq!(generation(&home).await, before + 2);
    // A late retry of the deletion spares the new database.
    delete(&home, "shop", 2).await;
    assert_eq!(listed(&home, "").await, ["shop@0"]);

    let undelete = format!("{}/undelete", first["uuid"].as_str().unwrap());
    let taken = send(&far, Method::POST, &undelete, json!({}), 4).await;
    assert_eq!(taken.error().0, 7502, "{}", taken.text);
    result(
        &send(
            &home,
            Method::POST,
            &undelete,
            json!({ "new_name": "old" }),
            5,
        )
        .await,
    );
    let branch = async |name, request| {
        send(
            &far,
            Method::POST,
            "old/branch",
            json!({ "name": name }),
            request,
        )
        .await
    };
    assert_eq!(branch("shop", 6).await.error().0, 7502);
    assert_eq!(
        result(&branch("copy", 7).await),
        result(&branch("copy", 7).await)
    );
    home.query("copy", "SELECT * FROM t").ok().await;
    assert_eq!(listed(&home, "").await, ["copy@1", "old@1", "shop@0"]);

    let drain = ["cells", "drain", "1", "--cluster-secret", Cells::SECRET];
    let drained = cells.voters[0][0].command(cells.directory(), &drain).await;
    assert!(drained.status.success(), "{drained:?}");
    // A retry gets the first answer, although the database has moved since.
    assert_eq!(result(&branch("copy", 7).await)["cell"], 1);
    let refused = send(
        &far,
        Method::POST,
        &undelete,
        json!({ "new_name": "more" }),
        8,
    )
    .await;
    assert!(
        refused.text.contains("cell 1 is being drained"),
        "{}",
        refused.text
    );
    assert_ne!(create(&far, "more", 1, 9).await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_home_a_cell_serves_and_deletes_but_does_not_create() {
    let mut cells = Cells::start(node_program(), TWO).await;
    for name in ["kept", "gone"] {
        cells.create(name, 1).await;
    }
    cells.kill_cell(0);
    cells.voters[1][0].kill_and_restart().await;
    let (far, all) = (cells.api(1).await, Api::path(""));
    far.query("kept", "CREATE TABLE t(n)").ok().await;
    let edit = json!({ "read_replication": { "mode": "disabled" } });
    let (created, (), edited, list) = tokio::join!(
        create(&far, "new", 1, 1),
        delete(&far, "gone", 2),
        send(&far, Method::PATCH, "kept", edit, 3),
        far.get(&all),
    );
    assert_eq!(
        (created.status, edited.status, list.unwrap().status),
        (503, 200, 503)
    );
    assert!(created.text.contains("cell 0"), "{}", created.text);
    let age = far.metric("tidemark_primary_settings_age_seconds").await;
    assert!(age.unwrap() > Some(0.0));

    cells.start_cell(0).await;
    let home = cells.api(0).await;
    let heard = async || (listed(&home, "").await == ["kept@1"]).then_some(());
    wait::soon("the home hears of the deletion", heard).await;
    result(&create(&far, "new", 1, 1).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_is_not_called_taken_while_the_home_has_yet_to_hear_of_the_deletion() {
    let mut cells = Cells::start(node_program(), TWO).await;
    let (home, far) = (cells.api(0).await, cells.api(1).await);
    result(&create(&far, "shop", 1, 1).await);
    // A creation returns before the home cell is notified, so poll until the home cell reports the name as taken.
    let taken = async || {
        let refused = create(&home, "shop", 0, 4).await;
        assert_ne!(refused.status, 200);
        refused.text.contains("already exists").then_some(())
    };
    wait::soon("the home hears of the creation", taken).await;
    let name = "cells::before_tell";
    let actions = "return";
    cells.voters[1][0]
        .set_point(&Point::Set { name, actions })
        .await;
    delete(&far, "shop", 2).await;
    let early = create(&home, "shop", 0, 3).await;
    assert_eq!(early.status, 503, "{}", early.text);
    assert!(early.text.contains("yet to hear"), "{}", early.text);

    cells.kill_cell(1);
    let unknown = create(&home, "shop", 0, 3).await;
    assert_eq!(unknown.status, 503, "{}", unknown.text);
    assert!(unknown.text.contains("cell 1 has"), "{}", unknown.text);
    cells.start_cell(1).await;
    let created = async || (create(&home, "shop", 0, 3).await.status == 200).then_some(());
    wait::soon("the name is free", created).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moved_database_is_not_called_unknown_while_the_home_has_yet_to_hear_of_its_deletion() {
    let mut cells = Cells::start(node_program(), TWO).await;
    let (home, far) = (cells.api(0).await, cells.api(1).await);
    let uuid = cells.create("shop", 0).await;
    home.query("shop", "CREATE TABLE t AS SELECT 7 AS v")
        .ok()
        .await;
    let point = |actions| Point::Set {
        name: "cells::before_tell",
        actions,
    };
    cells.voters[1][0].set_point(&point("return")).await;
    cells.move_to("shop", 1).await;
    delete(&far, "shop", 1).await;
    let path = format!("{uuid}/undelete");
    let undelete = async || {
        let reply = send(&home, Method::POST, &path, json!({}), 2).await;
        assert!([200, 503].contains(&reply.status), "{}", reply.text);
        (reply.status == 200).then_some(())
    };
    undelete().await;
    cells.voters[1][0].set_point(&point("off")).await;
    wait::soon("the database is undeleted", undelete).await;
    assert_eq!(
        home.query("shop", "SELECT v FROM t").ok().await.rows()[0]["v"],
        7
    );
}

/// A node that has just started knows no cells, and so sends a creation to the home.
#[tokio::test(flavor = "multi_thread")]
async fn creation_that_reached_the_wrong_cell_may_be_tried_again() {
    let cells = Cells::start(node_program(), TWO).await;
    let (home, path) = (cells.api(0).await.undescribed(), Api::path(""));
    let mut headers = vec![(FORWARDED_BY, "WEUR/replica/0000000000000101"), (CELL, "0")];
    let sent = headers
        .iter()
        .map(|(name, value)| (*name, value.as_bytes()));
    let guard = MessageCrc::of(&["POST", &path], sent, None).to_string();
    headers.push((CRC_HEADER, &guard));
    let body = json!({ "name": "shop", "cell": 1 }).to_string();
    let refused = home.send(Method::POST, &path, &headers, body).await;
    let refused = refused.unwrap();
    assert_eq!(refused.status, 503, "{}", refused.text);
    assert!(refused.text.contains("yet to learn"), "{}", refused.text);
    assert_eq!(result(&create(&home, "shop", 1, 1).await)["cell"], 1);
}

/// The messages are written out, so that a change of their form shows here.
#[tokio::test(flavor = "multi_thread")]
async fn late_and_repeated_messages_do_not_change_the_registry() {
    let cells = Cells::start(node_program(), TWO).await;
    let home = cells.api(0).await;
    let entry = |n: u32, moves: u32| {
        json!({
            "id": id(n), "uuid": id(n), "moves": moves, "name": format!("d{n}"),
            "created_at": "2026-01-01T00:00:00.000Z", "replicated": true,
        })
    };
    let tell = async |n, state: &str, (moves, epoch, change): (u32, u32, u64)| {
        let notice = json!({ "entry": entry(n, moves), "state": state, "change": change });
        ask_home(
            &cells,
            epoch,
            json!({ "tell": { "notices": [notice], "history_ms": 0 } }),
        )
        .await;
    };
    let claim = async |n| {
        let claim = json!({ "claim": { "entry": entry(n, 0), "change": 1 } });
        ask_home(&cells, 1, claim).await["holder"]["state"].take()
    };
    tell(1, "withdrawn", (0, 1, 2)).await;
    assert_eq!(claim(1).await, Value::Null);
    assert_eq!([claim(2).await, claim(2).await], ["claimed", "claimed"]);
    tell(2, "deleted", (0, 1, 3)).await;
    tell(2, "named", (0, 1, 2)).await;
    tell(3, "deleted", (1, 1, 1)).await;
    tell(3, "named", (0, 2, 9)).await;
    assert!(listed(&home, "").await.is_empty());

    // Simulate a restored cell: it has database 2 again, has lost 4, and has moved 5 to another cell.
    tell(4, "named", (0, 1, 4)).await;
    tell(5, "named", (0, 1, 1)).await;
    tell(2, "named", (0, 2, 2)).await;
    ask_home(
        &cells,
        2,
        json!({ "sweep": { "change": 2, "except": [[id(5), 1]] } }),
    )
    .await;
    assert_eq!(listed(&home, "").await, ["d2@1", "d5@1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_may_be_deposed_answers_no_operation_from_its_own_state() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 3)]).await;
    cells.create("shop", 0).await;
    let leader = cells.leader(0).await;
    let api = cells.voters[0][leader].api();
    for follower in [leader + 1, leader + 2] {
        cells.voters[0][follower % 3].kill();
    }
    let (history, bookmark) = (
        Api::path("shop/time_travel/history"),
        Api::path("shop/time_travel/bookmark?timestamp=0s%20ago"),
    );
    let (edited, taken, matched, listed, found) = tokio::join!(
        send(&api, Method::PATCH, "shop", json!({}), 1),
        send(&api, Method::POST, "", json!({ "name": "shop" }), 2),
        api.get("/tidemark/v1/databases?pattern=s*"),
        api.get(&history),
        api.get(&bookmark),
    );
    let asked = [matched, listed, found].map(Result::unwrap);
    for reply in asked.into_iter().chain([edited, taken]) {
        assert!(matches!(reply.status, 408 | 503), "{}", reply.text);
    }
}
