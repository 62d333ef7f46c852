//! Nodes with a low limit on open files.

use std::path::Path;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tidemark_client::SessionStart;
use tidemark_tests::{Cluster, Node, wait};
use tokio::net::TcpStream;

use crate::node_program;

async fn limited(directory: &Path, role: &[&str]) -> Node {
    let shell = ["-c", r#"ulimit -n 400 && exec "$0" "$@""#, node_program()];
    let words = [&shell, role, &["--region", "ENAM"]].concat();
    let words = words.into_iter().map(str::to_owned).collect();
    let mut node = Node::new(role[0], "sh".as_ref(), &directory.join(role[0]), words);
    node.start();
    node.ready().await;
    node
}

fn assert_has_had_handles(node: &Node) {
    for words in ["Too many open files", "unable to open", "ERROR"] {
        assert!(!node.log().contains(words), "{} logs: {words}", node.name());
    }
}

/// Each database that is written to has three files open.
#[tokio::test]
async fn writes_to_more_databases_than_can_be_open_succeed_and_outlast_a_crash() {
    let directory = tempfile::tempdir().expect("make a directory");
    let mut node = limited(directory.path(), &["primary"]).await;
    let (api, names) = (node.api(), (0..160).map(|number| format!("db{number}")));
    for name in names.clone() {
        api.create(&name).await;
    }
    let write = async |name: String| {
        api.query(&name, "CREATE TABLE t AS SELECT 1").ok().await;
    };
    stream::iter(names.clone())
        .for_each_concurrent(4, write)
        .await;
    let insert = async |name: String| {
        api.query(&name, "INSERT INTO t VALUES (2)").ok().await;
    };
    stream::iter(names.clone())
        .for_each_concurrent(4, insert)
        .await;

    // The log has both writes of each database, and most database files are already past the first.
    node.kill();
    node.start();
    node.ready().await;
    let api = node.api();
    for name in names {
        assert_eq!(
            api.query(&name, "SELECT * FROM t").ok().await.rows().len(),
            2
        );
    }
    assert_has_had_handles(&node);
}

#[tokio::test]
async fn connections_leave_handles_for_databases() {
    let directory = tempfile::tempdir().expect("make a directory");
    let node = limited(directory.path(), &["primary"]).await;
    let api = node.api();
    api.create("shop").await;
    let idle = join_all((0..420).map(|_| TcpStream::connect(node.address()))).await;
    assert!(idle.iter().all(Result::is_ok));
    // This uses the connection from before, and opens the files.
    api.query("shop", "CREATE TABLE t (a)").ok().await;
    assert_has_had_handles(&node);
}

/// These reads cannot be forwarded, so each needs its copy open.
#[tokio::test(flavor = "multi_thread")]
async fn replica_opens_no_more_copies_than_it_has_handles_for() {
    let directory = tempfile::tempdir().expect("make a directory");
    let voter = limited(directory.path(), &["primary"]).await;
    let replica = limited(directory.path(), &["replica", "--upstream", &voter.url()]).await;
    let (writer, reader) = (voter.api(), replica.api());
    let create = async |number: u32| {
        let name = format!("db{number}");
        writer.create(&name).await;
        let written = writer.query(&name, "CREATE TABLE t AS SELECT 1").ok().await;
        (name, written.bookmark())
    };
    let written: Vec<_> = stream::iter(0..200).map(create).buffered(4).collect().await;
    let read = async |(name, bookmark): &(String, String)| {
        wait::soon("the replica answers", async || {
            let read = reader.query(name, "SELECT * FROM t").bookmark(bookmark);
            let reply = read.header("tidemark-on-miss", "error").send().await;
            let reply = reply.expect("the replica lives");
            assert!([200, 412, 429].contains(&reply.status), "{}", reply.text);
            (reply.status == 200).then_some(())
        })
        .await;
    };
    stream::iter(&written).for_each_concurrent(32, read).await;
    assert_has_had_handles(&replica);
}

/// After a restart all subscribers reconnect at once. A voter exits if it has no handles left to apply its log.
#[tokio::test(flavor = "multi_thread")]
async fn burst_of_subscribers_opens_databases_in_turns() {
    let directory = tempfile::tempdir().expect("make a directory");
    let voter = limited(directory.path(), &["primary"]).await;
    let replica = limited(directory.path(), &["replica", "--upstream", &voter.url()]).await;
    let names = Vec::from_iter((0..80).map(|number| format!("db{number}")));
    for name in &names {
        voter.api().create(name).await;
        let written = voter
            .api()
            .query(name, "CREATE TABLE t AS SELECT 1")
            .ok()
            .await;
        replica
            .api()
            .query(name, "SELECT 1")
            .bookmark(&written.bookmark())
            .ok()
            .await;
    }
    for node in &mut [replica, voter] {
        node.stop().await;
        node.start();
        node.ready().await;
        let client = Cluster::client(node);
        let subscribe = async |name: &String| {
            let session = client.database(name).session(SessionStart::Unconstrained);
            wait::soon("the watch has an answer", async || {
                let mut watch = session.watch(session.prepare("SELECT * FROM t"));
                // While handles are short, a new socket gets 429.
                let answer = watch.reach().await.ok()?;
                assert_eq!(answer.typed(), Ok(vec![1]));
                Some(watch)
            })
            .await
        };
        let _watches = join_all(names.iter().map(subscribe)).await;
        assert_has_had_handles(node);
    }
}
