//! A node that may open few files.

use futures_util::{StreamExt, stream};
use tidemark_tests::Node;

use crate::PROGRAM;

/// Each open database takes five handles, and closes a second after its use at the earliest.
#[tokio::test]
async fn writes_to_more_databases_than_can_be_open_wait_and_succeed() {
    let directory = tempfile::tempdir().expect("make a directory");
    let limited = r#"ulimit -n 400 && exec "$0" "$@""#;
    let words = ["-c", limited, PROGRAM, "primary", "--region", "ENAM"].map(str::to_owned);
    let mut node = Node::new("voter", "sh".as_ref(), directory.path(), words.into());
    node.start();
    node.ready().await;
    let (api, names) = (node.api(), (0..120).map(|number| format!("db{number}")));
    for name in names.clone() {
        api.create(&name).await;
    }
    let write = async |name: String| {
        api.query(&name, "CREATE TABLE t AS SELECT 1").ok().await;
    };
    stream::iter(names).for_each_concurrent(4, write).await;
}
