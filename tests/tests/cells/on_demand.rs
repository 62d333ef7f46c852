//! Replicas that fetch copies on demand: without a catalogue, under a disk budget, and from several cells.

use std::path::PathBuf;
use std::process::Command;

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Cells, Claims, Node, Point, Reply, SigningKey, flip_bit, wait};

use crate::node_program;

const ASKED: &str = "--copies=asked";
const ANY: &str = "first-unconstrained";
const READ: &str = "SELECT v FROM t";

async fn one_cell() -> (Cells, Api) {
    let cluster = Cells::start(node_program(), &[("WEUR", 1)]).await;
    let api = cluster.api(0).await;
    (cluster, api)
}

/// Creates a database whose one value is its name. Returns its UUID.
async fn create(api: &Api, name: &str, padding: usize) -> String {
    let uuid = api.create(name).await;
    let sql = format!(
        "CREATE TABLE t AS SELECT '{name}' AS v; CREATE TABLE padding AS SELECT randomblob({padding})"
    );
    api.query(name, &sql).ok().await;
    uuid
}

async fn set(api: &Api, database: &str, value: &str) -> String {
    api.query(database, &format!("UPDATE t SET v = '{value}'"))
        .ok()
        .await
        .bookmark()
}

async fn call(api: &Api, method: Method, database: &str, body: Value) {
    let (path, headers) = (Api::path(database), [("content-type", "application/json")]);
    let reply = api
        .send(method, &path, &headers, body.to_string())
        .await
        .expect("an answer");
    assert_eq!(reply.status, 200, "{}", reply.text);
}

async fn read(replica: &Node, database: &str, bookmark: &str) -> Reply {
    let query = replica.api().query(database, READ).bookmark(bookmark);
    query.send().await.expect("an answer")
}

/// Returns whether the replica served the read locally. The answer must have this value.
#[track_caller]
fn is_local(reply: &Reply, value: &str) -> bool {
    assert_eq!(reply.status, 200, "{}", reply.text);
    assert_eq!(reply.rows()[0]["v"], value);
    reply.meta()["served_by_primary"] == false
}

/// Reads until the replica serves the read locally. Every answer on the way must have the value.
async fn until_local(replica: &Node, database: &str, bookmark: &str, value: &str) {
    let local = async || is_local(&read(replica, database, bookmark).await, value).then_some(());
    wait::soon(&format!("{database} is read locally"), local).await;
}

async fn metric(replica: &Node, name: &str) -> f64 {
    let value = replica
        .api()
        .metric(&format!("tidemark_replica_{name}"))
        .await;
    value.expect("metrics").unwrap_or_default()
}

async fn until_metric(replica: &Node, name: &str, value: u32) {
    let reached = async || (metric(replica, name).await == f64::from(value)).then_some(());
    wait::soon(&format!("{name} is {value}"), reached).await;
}

fn folder(replica: &Node, id: &str) -> PathBuf {
    replica.data().join("databases").join(id)
}

async fn until_gone(replica: &Node, id: &str) {
    wait::soon("the files are gone", async || {
        (!folder(replica, id).exists()).then_some(())
    })
    .await;
}

async fn start(node: &mut Node) {
    node.start();
    node.ready().await;
}

fn run(words: &[&str]) -> String {
    let ran = Command::new(node_program())
        .args(words)
        .output()
        .expect("run the program");
    assert!(ran.status.success(), "{words:?}: {ran:?}");
    String::from_utf8_lossy(&ran.stdout).trim().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_holds_what_is_read_and_allowed_and_restarts_without_its_cell() {
    let (mut cluster, api) = one_cell().await;
    let (shop, other) = (
        create(&api, "shop", 0).await,
        create(&api, "other", 0).await,
    );
    create(&api, "unread", 0).await;
    call(
        &api,
        Method::POST,
        "",
        json!({ "name": "bound", "jurisdiction": "eu" }),
    )
    .await;
    api.query("bound", "CREATE TABLE t AS SELECT 'bound' AS v")
        .ok()
        .await;
    cluster.add_replica("ENAM", 0, &[ASKED]).await;
    let replica = &mut cluster.replicas[0];
    set(&replica.api(), "unread", "written").await;
    assert!(!is_local(
        &read(replica, "unread", "first-primary").await,
        "written"
    ));
    assert!(!is_local(&read(replica, "bound", ANY).await, "bound"));
    assert!(!is_local(&read(replica, "shop", ANY).await, "shop"));
    assert_eq!(read(replica, "none", ANY).await.status, 404);
    until_metric(replica, "copies_serving", 1).await;
    assert!(is_local(&read(replica, &shop, ANY).await, "shop"));
    until_local(replica, &other, ANY, "other").await;
    assert_eq!(folder(replica, "").read_dir().expect("a folder").count(), 2);

    call(
        &api,
        Method::PATCH,
        "other",
        json!({ "read_replication": { "mode": "disabled" } }),
    )
    .await;
    until_gone(replica, &other).await;
    assert!(!is_local(&read(replica, "other", ANY).await, "other"));

    let bookmark = set(&replica.api(), "shop", "new").await;
    until_local(replica, "shop", &bookmark, "new").await;
    let bounded = replica.api();
    let bounded = || {
        bounded
            .query("shop", READ)
            .bookmark(ANY)
            .header("tidemark-read", "max-staleness=5s")
            .header("tidemark-on-miss", "error")
    };
    assert!(is_local(&bounded().ok().await, "new"));
    cluster.voters[0][0].kill();
    replica.kill();
    // The first read after the start finds the copy, even if the disk is slow.
    replica.set_point_at_start(&Point::Set {
        name: "replica::before_begin",
        actions: "sleep(1000)",
    });
    start(replica).await;
    assert!(is_local(&read(replica, "shop", &bookmark).await, "new"));
    let unproved = bounded()
        .header("tidemark-deadline", "200ms")
        .send()
        .await
        .expect("an answer");
    assert!(
        unproved.text.contains("may lack what was committed"),
        "{}",
        unproved.text
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn budget_removes_the_least_recently_read_copy_and_none_that_is_pinned_or_in_use() {
    let (mut cluster, api) = one_cell().await;
    let mut ids = Vec::new();
    for name in ["pinned-1", "old", "recent", "next"] {
        ids.push(create(&api, name, 200_000).await);
    }
    cluster
        .add_replica(
            "ENAM",
            0,
            &[ASKED, "--copies-disk=780KiB", "--pin=pinned-*"],
        )
        .await;
    let replica = &mut cluster.replicas[0];
    until_metric(replica, "copies_serving", 1).await;
    until_local(replica, "old", ANY, "old").await;
    until_local(replica, "recent", ANY, "recent").await;
    assert!(!is_local(&read(replica, "next", ANY).await, "next"));
    until_metric(replica, "copies_without_room_total", 1).await;
    assert_eq!(metric(replica, "copies_evicted_total").await, 0.0);

    replica.stop().await;
    replica.add_arguments(["--idle-wait=1s".to_owned()]);
    start(replica).await;
    until_local(replica, "recent", ANY, "recent").await;
    until_local(replica, "next", ANY, "next").await;
    until_gone(replica, &ids[1]).await;
    assert_eq!(metric(replica, "copies_evicted_total").await, 1.0);

    api.query(
        "pinned-1",
        "INSERT INTO padding VALUES (randomblob(800000))",
    )
    .ok()
    .await;
    until_gone(replica, &ids[2]).await;
    until_gone(replica, &ids[3]).await;
    assert!(is_local(&read(replica, "pinned-1", ANY).await, "pinned-1"));
    wait::soon("the pins are reported", async || {
        replica.log().find("exceed --copies-disk")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_copy_answers_nothing_old_and_gives_its_name_up() {
    let (mut cluster, api) = one_cell().await;
    cluster
        .add_replica("ENAM", 0, &[ASKED, "--copies-idle=1s", "--pin=late*"])
        .await;
    let replica = &cluster.replicas[0];
    let mut ids = Vec::new();
    for name in ["written", "renewed", "deleted"] {
        ids.push(create(&api, name, 0).await);
        until_local(replica, name, ANY, name).await;
    }
    create(&api, "late", 0).await;
    until_metric(replica, "copies_paused", 3).await;
    until_metric(replica, "copies_serving", 1).await;
    for name in ["renewed", "deleted"] {
        call(&api, Method::DELETE, name, json!({})).await;
    }
    create(&api, "renewed", 0).await;
    for name in ["written", "renewed"] {
        set(&api, name, "new").await;
        until_local(replica, name, ANY, "new").await;
    }
    until_gone(replica, &ids[1]).await;
    until_gone(replica, &ids[2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_outlives_changes_of_its_kind_and_damaged_listings() {
    let (mut cluster, api) = one_cell().await;
    let shop = create(&api, "shop", 100_000).await;
    let mut renewed = create(&api, "renewed", 0).await;
    cluster.add_replica("ENAM", 0, &[]).await;
    let replica = &mut cluster.replicas[0];
    until_local(replica, "shop", ANY, "shop").await;
    until_local(replica, "renewed", ANY, "renewed").await;
    for (kind, is_damaged) in [("asked", false), ("asked", true), ("all", false)] {
        replica.stop().await;
        if is_damaged {
            flip_bit(&folder(replica, &shop).join("listing"), 40);
            flip_bit(&replica.data().join("settings"), 40);
            let verified = Command::new(node_program())
                .args(["verify", "--data"])
                .arg(replica.data())
                .output();
            let said = verified.expect("run the program").stderr;
            assert!(String::from_utf8_lossy(&said).contains("2 findings"));
        }
        call(&api, Method::DELETE, "renewed", json!({})).await;
        let former = std::mem::replace(&mut renewed, create(&api, "renewed", 0).await);
        replica.variables = vec![("TIDEMARK_COPIES".to_owned(), kind.to_owned())];
        start(replica).await;
        until_gone(replica, &former).await;
        until_local(replica, "shop", ANY, "shop").await;
        let has_listing = async || {
            (folder(replica, &shop).join("listing").exists() == (kind == "asked")).then_some(())
        };
        wait::soon("only a copy on demand has a listing", has_listing).await;
        if kind == "asked" {
            assert_eq!(metric(replica, "applied_transactions_total").await, 0.0);
            assert_eq!(metric(replica, "resync_pages_received_total").await, 0.0);
            until_gone(
                replica,
                &tidemark_protocol::DatabaseId::CATALOGUE.to_string(),
            )
            .await;
        }
        until_local(replica, "renewed", ANY, "renewed").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cell_that_lost_data_is_refused_until_it_is_recovered() {
    let (mut cluster, api) = one_cell().await;
    let shop = create(&api, "shop", 0).await;
    let kept = set(&api, "shop", "kept").await;
    cluster.voters[0][0].stop().await;
    cluster.voters[0][0].save_disk();
    cluster.start_cell(0).await;
    cluster.add_replica("ENAM", 0, &[ASKED]).await;
    let (voter, replica) = (&mut cluster.voters[0][0], &cluster.replicas[0]);
    let late = create(&api, "late", 0).await;
    let lost = set(&api, "shop", "lost").await;
    until_local(replica, "late", ANY, "late").await;
    until_local(replica, "shop", &lost, "lost").await;

    let losses = [
        (Node::lose_disk as fn(&Node), "another cluster"),
        (Node::roll_back_disk, "old copy of its disk"),
    ];
    for (lose, reason) in losses {
        voter.kill();
        lose(voter);
        start(voter).await;
        let refuses = async || {
            replica
                .api()
                .get("/tidemark/v1/status")
                .await
                .ok()?
                .text
                .find(reason)
        };
        wait::soon("the replica refuses the cell", refuses).await;
        assert!(is_local(&read(replica, "late", ANY).await, "late"));
        assert!(is_local(&read(replica, "shop", &lost).await, "lost"));
    }

    voter.stop().await;
    let paths = [voter.data(), voter.data().with_file_name("old")];
    let [data, old] = paths.map(|path| path.display().to_string());
    std::fs::rename(&data, &old).expect("move the directory");
    run(&["recover", &old, "--data", &data, "--accept-loss"]);
    start(voter).await;
    let new = set(&api, "shop", "new").await;
    until_gone(replica, &late).await;
    until_local(replica, "shop", &new, "new").await;
    let refused = async || read(replica, "shop", &lost).await.text.contains("was lost");
    assert!(refused().await);
    until_local(replica, "shop", &kept, "new").await;
    voter.kill();
    assert!(refused().await);
    let mut folders = replica
        .data()
        .join("set-aside")
        .read_dir()
        .expect("a folder")
        .flatten();
    let aside = folders
        .next()
        .expect("one recovery")
        .path()
        .join("databases");
    assert!(
        [shop, late]
            .iter()
            .all(|id| aside.join(id).join("main.db").exists())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_token_is_refused_after_a_change_of_leader_and_after_a_restart() {
    let mut cluster = Cells::start(node_program(), &[("WEUR", 3)]).await;
    create(&cluster.api(0).await, "shop", 0).await;
    let key = SigningKey::generate();
    let public = cluster.directory().join("public").display().to_string();
    std::fs::write(&public, key.public_pem()).expect("write the key");
    let token = key.sign(&Claims {
        jti: Some("lost".to_owned()),
        ..Claims::default()
    });
    cluster
        .add_replica("ENAM", 0, &[ASKED, "--token-key-file", &public])
        .await;
    let first = cluster.leader(0).await;
    cluster.voters[0][first].stop().await;
    let leader = cluster.voters[0][cluster.leader(0).await].url();
    let replica = &mut cluster.replicas[0];
    let read = async |replica: &Node| {
        let query = replica.api().query("shop", READ).bookmark(ANY);
        query
            .header("authorization", &format!("Bearer {token}"))
            .send()
            .await
            .expect("an answer")
    };
    wait::soon("a local read", async || {
        is_local(&read(replica).await, "shop").then_some(())
    })
    .await;
    let urls = format!("{leader},{leader}");
    run(&["token", "revoke", "--jti", "lost", "--url", &urls]);
    wait::soon("a refusal", async || {
        (read(replica).await.status == 401).then_some(())
    })
    .await;
    cluster.voters[0].iter_mut().for_each(Node::kill);
    replica.kill();
    start(replica).await;
    assert_eq!(read(replica).await.status, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_of_both_kinds_follow_a_database_from_cell_to_cell_and_keep_their_pages() {
    let mut cluster = Cells::start(node_program(), &[("WEUR", 1), ("ENAM", 1)]).await;
    let api = cluster.api(0).await;
    let uuid = create(&api, "shop", 400_000).await;
    for (cell, kind) in [(0, "--copies=all"), (1, "--copies=all"), (1, ASKED)] {
        let at = cluster.add_replica("APAC", cell, &[kind]).await;
        until_local(&cluster.replicas[at], "shop", ANY, "shop").await;
    }
    for (cell, is_away) in [(1, false), (0, false), (1, true)] {
        let mut before = [0.0; 3];
        for (replica, before) in cluster.replicas.iter_mut().zip(&mut before) {
            if is_away {
                replica.kill();
            } else {
                *before = metric(replica, "resync_pages_kept_total").await;
            }
        }
        cluster.move_to("shop", cell).await;
        let value = format!("{cell} {is_away}");
        let bookmark = set(&api, "shop", &value).await;
        for (replica, before) in cluster.replicas.iter_mut().zip(before) {
            if is_away {
                start(replica).await;
            }
            let kept = async || {
                (metric(replica, "resync_pages_kept_total").await >= before + 90.0).then_some(())
            };
            wait::soon(
                &format!("{} keeps its pages, with no read ({value})", replica.name()),
                kept,
            )
            .await;
            until_local(replica, &uuid, &bookmark, &value).await;
            until_gone(replica, &uuid).await;
            assert!(replica.api().verify("shop").await.intact);
            let held = replica.api().status().await.expect("a status").databases;
            let named = held.iter().filter(|it| !it.name.is_empty());
            assert_eq!(
                named.map(|it| it.uuid.to_string()).collect::<Vec<_>>(),
                [&*uuid]
            );
        }
    }
    call(&api, Method::DELETE, "shop", json!({})).await;
    for (replica, catalogues) in cluster.replicas.iter().zip([1, 1, 0]) {
        let is_empty =
            async || (folder(replica, "").read_dir().ok()?.count() == catalogues).then_some(());
        wait::soon("no copy is left", is_empty).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_copy_is_dropped_if_its_database_came_to_the_own_cell_while_the_catalogue_was_gone()
{
    let mut cluster = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let api = cluster.api(0).await;
    let first_id = cluster.create("shop", 1).await;
    api.query("shop", "CREATE TABLE t AS SELECT 'old' AS v")
        .ok()
        .await;
    cluster.add_replica("ENAM", 0, &[]).await;
    until_local(&cluster.replicas[0], "shop", ANY, "old").await;
    cluster.replicas[0].stop().await;
    let catalogue = tidemark_protocol::LocalId::CATALOGUE.to_string();
    std::fs::remove_dir_all(folder(&cluster.replicas[0], &catalogue))
        .expect("remove the catalogue");

    cluster.move_to("shop", 0).await;
    let bookmark = set(&api, "shop", "new").await;
    // With cell 1 down, the replica is not notified that its copy is stale.
    cluster.kill_cell(1);
    start(&mut cluster.replicas[0]).await;
    until_local(&cluster.replicas[0], "shop", &bookmark, "new").await;
    until_gone(&cluster.replicas[0], &first_id).await;
}
