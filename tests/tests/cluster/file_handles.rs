//! A node that may open few files.

use std::path::Path;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tidemark_client::SessionStart;
use tidemark_tests::{Cluster, Node, wait};

use crate::PROGRAM;

async fn limited(directory: &Path, role: &[&str]) -> Node {
    let shell = ["-c", r#"ulimit -n 400 && exec "$0" "$@""#, PROGRAM];
    let words = [&shell, role, &["--region", "ENAM"]].concat();
    let words = words.into_iter().map(str::to_owned).collect();
    let mut node = Node::new(role[0], "sh".as_ref(), &directory.join(role[0]), words);
    node.start();
    node.ready().await;
    node
}

/// Each open database takes five handles, and closes a second after its use at the earliest.
#[tokio::test]
async fn writes_to_more_databases_than_can_be_open_wait_and_succeed() {
    let directory = tempfile::tempdir().expect("make a directory");
    let node = limited(directory.path(), &["primary"]).await;
    let (api, names) = (node.api(), (0..120).map(|number| format!("db{number}")));
    for name in names.clone() {
        api.create(&name).await;
    }
    let write = async |name: String| {
        api.query(&name, "CREATE TABLE t AS SELECT 1").ok().await;
    };
    stream::iter(names).for_each_concurrent(4, write).await;
}

/// At stake: after a restart all subscribers come at once, and a voter exits if its log cannot open a database.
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
        for words in ["Too many open files", "unable to open", "ERROR"] {
            assert!(!node.log().contains(words), "{} logs: {words}", node.name());
        }
    }
}
