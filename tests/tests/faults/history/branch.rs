//! A large branch is never lost or seen empty, whether the voters copy it or it is pending (has no pages yet).

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Cell, Layout, Node, Point, Reply, wait};

use super::{alone, restore_out_of};
use crate::node_program;
use crate::scenarios::PATIENCE;

/// The fail point before the leader writes a pending branch's content. While it is set, new branches stay pending.
pub(crate) const BEFORE_FILL: &str = "primary::before_fill";
const BLOCK_FILL: Point = Point::Set {
    name: BEFORE_FILL,
    actions: "return",
};
const ALLOW_FILL: Point = Point::Set {
    name: BEFORE_FILL,
    actions: "off",
};
/// Makes a database too large to be branched through the Raft log.
const LARGE: &str = "CREATE TABLE t(v); INSERT INTO t VALUES ('first'); \
                     CREATE TABLE large AS SELECT zeroblob(17000000) AS content";
/// A query that also succeeds on an empty database.
const TABLES: &str = "SELECT count(*) AS tables FROM sqlite_schema";
const VALUES: &str = "SELECT group_concat(v) AS v FROM t";
const INSERT: &str = "INSERT INTO t VALUES ('own')";

async fn send(node: &Node, method: Method, path: &str, body: &Value) -> Reply {
    let headers = [("content-type", "application/json")];
    let (api, path) = (node.api(), Api::path(path));
    let body = body.as_object().map(|_| body.to_string());
    let reply = api.send(method, &path, &headers, body.unwrap_or_default());
    reply.await.expect("the node answers")
}

/// Sends a write as the API asks of clients: again under the same request id, if an election left its outcome unknown.
async fn decided(node: &Node, path: &str, headers: &[(&str, &str)], body: &Value) -> Reply {
    let id = uuid::Uuid::new_v4().to_string();
    let own = [
        ("content-type", "application/json"),
        ("tidemark-request-id", &id),
    ];
    let (api, path, headers) = (node.api(), Api::path(path), [&own[..], headers].concat());
    let mut is_in_doubt = false;
    wait::until("the write has an outcome", PATIENCE, async || {
        let reply = api.send(Method::POST, &path, &headers, body.to_string());
        let reply = reply.await.expect("the node answers");
        is_in_doubt |= reply.error().1.contains("is unknown");
        (!is_in_doubt || !matches!(reply.status, 424 | 503)).then_some(reply)
    })
    .await
}

/// Makes the branch `copy` of `shop`, as it is now.
async fn branch(node: &Node) -> Value {
    let body = json!({ "name": "copy" });
    let made = send(node, Method::POST, "shop/branch", &body).await;
    assert_eq!(made.status, 200, "{}", made.text);
    made.json["result"].clone()
}

/// Whether the files of this node have the content of `copy`. `None`: it does not know the branch yet.
async fn has_content(node: &Node) -> Option<bool> {
    let status = node.api().status().await.ok()?;
    let copy = status.databases.iter().find(|it| it.name == "copy")?;
    Some(copy.position.seq.0 > 0)
}

/// An acknowledged branch must not appear empty at any node, or be lost with its leader.
#[tokio::test(flavor = "multi_thread")]
async fn pending_branch_is_empty_at_no_node_and_completed_by_the_next_leader() {
    let mut cell = Cell::start(node_program()).await;
    let leader = cell.leader().await;
    let api = cell.voters[leader].api();
    api.create("shop").await;
    api.query("shop", LARGE).ok().await;
    cell.verified(wait::SOON).await;
    // On a busy machine the large write may have cost the leader its lease.
    let leader = cell.leader().await;
    let api = cell.voters[leader].api();
    for voter in &mut cell.voters {
        voter.set_point(&BLOCK_FILL).await;
    }
    branch(&cell.replicas[0]).await;
    api.query("shop", "UPDATE t SET v = 'later'").ok().await;

    for node in cell.nodes() {
        let (api, name) = (node.api(), node.name());
        let has = wait::soon("the node knows the branch", async || {
            has_content(node).await
        });
        assert!(!has.await, "{name}");
        if name != cell.voters[leader].name() {
            for on_miss in ["stale", "error"] {
                let read = api.query("copy", TABLES).bookmark("first-unconstrained");
                let read = read.header("tidemark-on-miss", on_miss);
                let read = read.header("tidemark-deadline", "200ms").send().await;
                let read = read.expect("the node answers");
                assert!(matches!(read.status, 408 | 412), "{name}: {}", read.text);
            }
        }
    }
    for sql in [TABLES, INSERT] {
        let early = api.query("copy", sql).header("tidemark-deadline", "300ms");
        let refused = early.send().await.expect("the node answers");
        assert_eq!(refused.status, 503, "{}", refused.text);
        assert!(refused.error().1.contains("still being copied"));
        assert!(refused.header("retry-after").is_some());
    }

    let crash = Point::Crash {
        name: BEFORE_FILL,
        nth: 1,
    };
    cell.voters[leader].set_point(&crash).await;
    cell.voters[leader].dies_at(BEFORE_FILL, wait::SOON).await;
    let successor = cell.successor(leader).await;
    assert_eq!(has_content(&cell.voters[successor]).await, Some(false));
    // Either surviving voter may lead from here on: if one is slow with the large write, the leader loses its majority.
    let alive: Vec<_> = cell.members().filter(|at| *at != leader).collect();
    for at in &alive {
        cell.voters[*at].set_point(&ALLOW_FILL).await;
    }
    let insert = json!({ "sql": INSERT });
    let headers = [("tidemark-deadline", "30s")];
    let written = decided(&cell.voters[successor], "copy/query", &headers, &insert).await;
    assert_eq!(written.status, 200, "{}", written.text);

    let body = json!({ "name": "twig", "bookmark": "1.1" });
    let twig = decided(&cell.voters[successor], "copy/branch", &[], &body).await;
    assert_eq!(twig.status, 200, "{}", twig.text);
    let own = decided(&cell.voters[successor], "twig/query", &[], &insert).await;
    assert_eq!(own.status, 200, "{}", own.text);

    cell.voters[leader].start();
    cell.voters[leader].ready().await;
    cell.verified(wait::SOON).await;
    for node in cell.nodes() {
        let read = node
            .api()
            .query("copy", VALUES)
            .bookmark(&written.bookmark());
        let read = read.header("tidemark-on-miss", "error").ok().await;
        assert_eq!(read.rows()[0]["v"], "first,own", "{}", node.name());
    }
}

/// If only a follower has a branch's origin state, the branch is refused until that voter leads, and then gets its content.
#[tokio::test(flavor = "multi_thread")]
async fn pending_branch_waits_for_a_leader_that_has_its_origin() {
    let layout = Layout {
        replicas: 0,
        ..Layout::default()
    };
    let mut cell = Cell::of(node_program(), layout).await;
    let leader = cell.leader().await;
    let api = cell.voters[leader].api();
    let parent = api.create("shop").await;
    api.query("shop", LARGE).ok().await;
    cell.voters[leader].set_point(&BLOCK_FILL).await;
    branch(&cell.voters[leader]).await;
    let deleted = send(&cell.voters[leader], Method::DELETE, &parent, &Value::Null).await;
    assert_eq!(deleted.status, 200, "{}", deleted.text);
    for other in cell.members().filter(|at| *at != leader) {
        let history = cell.voters[other].data().join("archive").join(&parent);
        std::fs::remove_dir_all(history).expect("the history of the parent");
    }
    cell.voters[leader].kill();
    let successor = cell.successor(leader).await;
    let read = cell.voters[successor].api().query("copy", TABLES);
    let read = read.header("tidemark-deadline", "200ms").send().await;
    let read = read.expect("the node answers");
    assert_eq!(read.status, 503, "{}", read.text);

    cell.voters[leader].start();
    cell.voters[leader].ready().await;
    wait::until("the voter with the origin leads", PATIENCE, async || {
        cell.transfer(leader).await.status.success().then_some(())
    })
    .await;
    for voter in &cell.voters {
        wait::soon("the content comes", async || {
            has_content(voter).await.filter(|has| *has)
        })
        .await;
    }
    let read = api.query("copy", VALUES).ok().await;
    assert_eq!(read.rows()[0]["v"], "first");
}

/// Every node is lost while a branch has a name but no pages. The branch must still be restored.
#[tokio::test(flavor = "multi_thread")]
async fn branch_without_its_content_is_restored_from_its_origin() {
    let mut cell = alone().await;
    let node = &mut cell.voters[0];
    let api = node.api();
    api.create("shop").await;
    api.query("shop", LARGE).ok().await;
    node.set_point(&BLOCK_FILL).await;
    let uuid = branch(node).await["uuid"].clone();
    api.query("shop", "UPDATE t SET v = 'later'").ok().await;
    assert_eq!(has_content(node).await, Some(false));
    node.stop().await;

    let lost = tempfile::tempdir_in(node.data().parent().expect("a home")).expect("a directory");
    let archive = lost.path().join("archive");
    std::fs::rename(node.data().join("archive"), &archive).expect("keep the history");
    node.lose_disk();
    let files = lost.path().join("files");
    for wanted in [
        &["--database", "copy"][..],
        &["--database", super::text(&uuid), "--at", "1.1"],
    ] {
        restore_out_of(&archive, &files, wanted).expect("a file");
        let file = std::fs::metadata(files.join(format!("{}.db", wanted[1])));
        assert!(file.expect("the file").len() > 17_000_000);
    }
    restore_out_of(&archive, &node.data(), &[]).expect("a cluster");
    node.start();
    node.ready().await;
    assert_eq!(has_content(node).await, Some(true));
    api.query("copy", INSERT).ok().await;
    let read = api.query("copy", VALUES).ok().await;
    assert_eq!(read.rows()[0]["v"], "first,own");
}

/// The number of files of this kind in a voter's history of a database.
fn kept(voter: &Node, uuid: &str, kind: &str) -> usize {
    let files = std::fs::read_dir(voter.data().join("archive").join(uuid));
    let files = files.into_iter().flatten().flatten();
    files
        .filter(|file| file.path().extension().is_some_and(|it| it == kind))
        .count()
}

/// A branch's content is not in the log, yet a voter that was down must get both its content and its history.
#[tokio::test(flavor = "multi_thread")]
async fn voters_copy_a_branch_and_one_that_was_away_fetches_it() {
    let mut cell = Cell::start(node_program()).await;
    let api = cell.voters[cell.leader().await].api();
    api.create("shop").await;
    api.query("shop", LARGE).ok().await;
    cell.verified(wait::SOON).await;
    let (gateway, name) = (&cell.replicas[0], |name| json!({ "name": name }));
    let copy = decided(gateway, "shop/branch", &[], &name("copy")).await;
    assert_eq!(copy.json["result"]["num_tables"], 2, "{}", copy.text);
    let copy = super::text(&copy.json["result"]["uuid"]);
    for voter in &cell.voters {
        assert_eq!(
            [kept(voter, copy, "origin"), kept(voter, copy, "image")],
            [1, 0]
        );
    }
    // No write follows that would wake the replicas' stream.
    for node in cell.nodes() {
        wait::soon("the content comes", async || {
            has_content(node).await.filter(|has| *has)
        })
        .await;
    }

    let leader = cell.leader().await;
    let away = cell.members().find(|at| *at != leader).expect("a follower");
    cell.voters[away].kill();
    let twig = decided(&cell.voters[leader], "copy/branch", &[], &name("twig")).await;
    assert_eq!(twig.status, 200, "{}", twig.text);
    let twig = super::text(&twig.json["result"]["uuid"]);
    assert_eq!(kept(&cell.voters[leader], twig, "origin"), 1);
    let written = decided(
        &cell.voters[leader],
        "twig/query",
        &[],
        &json!({ "sql": INSERT }),
    )
    .await;
    cell.voters[away].start();
    cell.voters[away].ready().await;
    wait::until("the voter fetches the past", PATIENCE, async || {
        (kept(&cell.voters[away], twig, "image") > 0).then_some(())
    })
    .await;
    for node in cell.nodes() {
        let read = wait::until("the node has the branch", PATIENCE, async || {
            let read = node
                .api()
                .query("twig", VALUES)
                .bookmark(&written.bookmark());
            let read = read
                .header("tidemark-on-miss", "error")
                .send()
                .await
                .expect("the node answers");
            assert_ne!(read.status, 400, "{}", read.text);
            (read.status == 200).then_some(read)
        });
        assert_eq!(read.await.rows()[0]["v"], "first,own", "{}", node.name());
    }
    cell.verified(wait::SOON).await;
}

/// Covers a crash that leaves files of a branch before it is registered, and the loss of all nodes after it is.
#[tokio::test(flavor = "multi_thread")]
async fn copy_that_a_crash_cut_short_is_removed_and_a_whole_one_is_recovered() {
    const BEFORE_INSTALL: &str = "primary::before_install";
    let mut cell = alone().await;
    let node = &mut cell.voters[0];
    let (api, data) = (node.api(), node.data());
    api.create("shop").await;
    api.query("shop", LARGE).ok().await;
    let folders = || {
        std::fs::read_dir(data.join("databases"))
            .expect("a folder")
            .count()
    };
    let before = folders();
    node.set_point(&Point::Crash {
        name: BEFORE_INSTALL,
        nth: 1,
    })
    .await;
    let (path, headers) = (
        Api::path("shop/branch"),
        [("content-type", "application/json")],
    );
    let cut = api.send(
        Method::POST,
        &path,
        &headers,
        json!({ "name": "copy" }).to_string(),
    );
    assert!(cut.await.is_err());
    node.dies_at(BEFORE_INSTALL, wait::SOON).await;
    assert_eq!(folders(), before + 1);
    node.start();
    node.ready().await;
    wait::soon("the remains go", async || {
        (folders() == before).then_some(())
    })
    .await;

    let uuid = branch(node).await["uuid"].clone();
    // Corrupt the branch. The log has none of its pages, so only the history can repair it.
    node.kill();
    let file = data.join(format!("databases/{}/main.db", super::text(&uuid)));
    let mut bytes = std::fs::read(&file).expect("the branch's file");
    bytes[10_000_000] ^= 1;
    std::fs::write(&file, bytes).expect("damage it");
    node.start();
    node.ready().await;
    wait::soon("the branch is repaired", async || {
        let answer = api.query("copy", VALUES).send().await.ok()?;
        (answer.status == 200).then_some(())
    })
    .await;
    api.query("shop", "UPDATE t SET v = 'later'").ok().await;
    api.query("copy", INSERT).ok().await;
    node.kill();
    let home = tempfile::tempdir_in(data.parent().expect("a home")).expect("a directory");
    let (lost, files) = (home.path().join("data"), home.path().join("files"));
    std::fs::rename(&data, &lost).expect("keep the disk");
    let first = ["--database", "copy", "--at", "1.1"];
    restore_out_of(&lost.join("archive"), &files, &first).expect("a file");
    let recovered = home.path().join("recovered");
    restore_out_of(&lost, &recovered, &[]).expect("a cluster");
    let inherited = recovered.join("archive").join(super::text(&uuid));
    let image = inherited.join("00000001-0000000000000001.image");
    assert!(image.exists(), "the new cell has the branch's first state");
    assert!(
        std::fs::metadata(files.join("copy.db"))
            .expect("the file")
            .len()
            > 17_000_000
    );
    // Simulate a voter that was down: it has only the parent database and the log.
    for folder in ["databases", "archive"] {
        std::fs::remove_dir_all(lost.join(folder).join(super::text(&uuid))).expect("the branch");
    }
    restore_out_of(&lost, &data, &[]).expect("a cluster");
    node.start();
    node.ready().await;
    let read = api.query("copy", VALUES).ok().await;
    assert_eq!(read.rows()[0]["v"], "first,own");
}
