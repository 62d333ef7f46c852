//! A database's setting `reads` decides whether a client without bookmarks can miss a write at a replica.

use std::process::Output;

use serde_json::{Value, json};
use tidemark_tests::{Api, Cluster, LaggingCluster, Node};

use super::socket::{self, Socket};
use super::wire::{execute, pipeline, value};
use crate::node_program;

const SELECT: &str = "SELECT v FROM t";

async fn command(node: &Node, line: &str) -> Output {
    node.command("/".as_ref(), &Vec::from_iter(line.split(' ')))
        .await
}

async fn run(node: &Node, line: &str) {
    let ran = command(node, line).await;
    assert!(ran.status.success(), "{line}: {ran:?}");
}

async fn write(node: &Node, text: &str) {
    let sql = format!("UPDATE t SET v = '{text}'");
    node.api().query("shop", &sql).ok().await;
}

async fn read_over_http(node: &Node, baton: &mut Value) -> Value {
    let answer = pipeline(node, baton, &json!([execute(SELECT)])).await;
    *baton = answer["baton"].clone();
    value(&answer, 0).clone()
}

async fn read_over_socket(open: &mut Socket) -> Value {
    let answers = open.ask(&[socket::execute(SELECT)]).await;
    answers[0]["response"]["result"]["rows"][0][0]["value"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_that_is_held_back_misses_a_write_unless_reads_are_fresh() {
    let cluster = LaggingCluster::start(node_program(), 0).await;
    let (primary, replica) = (&cluster.primary, &cluster.replicas[0]);
    let proxy = &cluster.links[0].proxy;
    primary.api().create("shop").await;
    let table = "CREATE TABLE t AS SELECT 'old' AS v";
    primary.api().query("shop", table).ok().await;
    run(primary, "db edit shop --reads session").await;
    cluster.verified().await;
    let (mut baton, mut open) = (Value::Null, Socket::open(replica).await);
    assert_eq!(read_over_http(replica, &mut baton).await, "old");
    assert_eq!(read_over_socket(&mut open).await, "old");

    proxy.hold_streams(true);
    write(primary, "missed").await;
    assert_eq!(read_over_http(replica, &mut baton).await, "old");
    assert_eq!(read_over_socket(&mut open).await, "old");

    let ran = command(primary, "db edit shop --reads fresh --wait 0s").await;
    assert!(!ran.status.success(), "{ran:?}");
    let error = String::from_utf8_lossy(&ran.stderr);
    assert!(error.contains("in WEUR: it is cut off, lags"), "{error}");
    proxy.hold_streams(false);
    run(primary, "db edit shop --reads fresh").await;

    // The replica catches up before each read. Otherwise the bookmark of the read before would send it to the leader.
    let write_unseen = async |text: &str| {
        proxy.hold_streams(false);
        cluster.verified().await;
        proxy.hold_streams(true);
        write(primary, text).await;
    };
    write_unseen("http").await;
    assert_eq!(read_over_http(replica, &mut baton).await, "http");
    write_unseen("socket").await;
    assert_eq!(read_over_socket(&mut open).await, "socket");
    write_unseen("dumped").await;
    let dump = Api::new(&replica.url()).get("/db/shop/dump").await;
    let dump = dump.expect("the node answers").text;
    assert!(dump.contains("'dumped'"), "{dump}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_way_to_read_a_new_database_misses_a_write_at_a_replica_that_is_held_back() {
    let cluster = LaggingCluster::start(node_program(), 0).await;
    let (primary, replica) = (&cluster.primary, &cluster.replicas[0]);
    primary.api().create("shop").await;
    let table = "CREATE TABLE t AS SELECT 'old' AS v";
    primary.api().query("shop", table).ok().await;
    cluster.verified().await;
    assert_eq!(read_over_http(replica, &mut Value::Null).await, "old");
    cluster.links[0].proxy.hold_streams(true);
    write(primary, "unseen").await;

    let path = "/tidemark/v1/databases/shop/query?sql=SELECT+v+FROM+t";
    let got = replica.api().get(path).await.expect("the node answers");
    assert_eq!(got.json["rows"], json!([["unseen"]]));
    for words in [&["shell", "shop", SELECT][..], &["export", "shop"]] {
        let ran = replica.command("/".as_ref(), words).await;
        let printed = String::from_utf8_lossy(&ran.stdout);
        assert!(printed.contains("unseen"), "{words:?}: {ran:?}");
    }
    assert_eq!(read_over_http(replica, &mut Value::Null).await, "unseen");
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_inherit_reads_and_empty_databases_get_the_default() {
    let cluster = Cluster::start(node_program(), &[]).await;
    let node = &cluster.primary;
    for (line, name, reads) in [
        ("db create a", "a", Some("fresh")),
        ("db create b --reads session", "b", None),
        ("db create c --template a", "c", Some("fresh")),
        ("db create d --template b", "d", None),
        ("db create e --template a --reads session", "e", None),
        ("db branch a f", "f", Some("fresh")),
        ("db branch b g", "g", None),
        ("db edit a --size-limit 1GiB", "a", Some("fresh")),
        ("db edit a --reads session", "a", None),
    ] {
        run(node, line).await;
        let shown = node.api().get(&Api::path(name)).await;
        let shown = shown.expect("the node answers").json;
        assert_eq!(shown["result"]["name"], name, "{line}");
        assert_eq!(shown["result"]["reads"].as_str(), reads, "{line}");
    }
}
