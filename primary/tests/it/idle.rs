//! Idle databases close their files, and their answers stay the same.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tidemark_host::{DiskPath, TempDir};
use tidemark_primary::{Primary, PrimaryConfig};
use tidemark_protocol::{
    DatabaseId, FailureKind, Incarnation, Lists, Node, NodeId, ReadContract, Value,
};

use crate::calls::Operations;
use crate::harness::{create, named, request, rows, run, start, start_with};
use crate::voters::eventually;

/// Longest that anything here may take.
const DEADLINE: Duration = Duration::from_secs(20);
const COUNT: &str = "SELECT count(*), max(n) FROM t";

/// A primary whose databases sleep after a second or two.
async fn sleepy(directory: &DiskPath) -> Arc<Primary> {
    sleepy_with(directory, |_| {}).await
}

async fn sleepy_with(directory: &DiskPath, tune: impl FnOnce(&mut PrimaryConfig)) -> Arc<Primary> {
    let mut config = PrimaryConfig::new(
        directory.to_owned(),
        NodeId(1),
        Incarnation(1),
        "ENAM".parse().unwrap(),
        "http://127.0.0.1:1".to_owned(),
    );
    config.databases.idle_wait = Duration::from_secs(1);
    tune(&mut config);
    let primary = start_with(config, 0).await.unwrap();
    let serving = tokio::time::timeout(DEADLINE, primary.wait_until_serving());
    serving.await.unwrap();
    primary
}

fn files(directory: &DiskPath, database: DatabaseId) -> DiskPath {
    directory.join("databases").join(database.to_string())
}

async fn closed(files: &DiskPath) {
    let closed = async {
        while tidemark_engine::is_open(files) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(DEADLINE, closed).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_database_closes_its_files_and_goes_on_as_if_nothing_had_been() {
    let directory = TempDir::new().unwrap();
    let primary = sleepy(directory.path()).await;
    let db = create(&primary, "orders").await;
    let files = files(directory.path(), db);
    run(&primary, request(db, "CREATE TABLE t(n)", &[]))
        .await
        .unwrap();
    let insert = |id, n: i64| {
        let statement = request(db, "INSERT INTO t VALUES (?)", &[Value::Integer(n)]);
        run(&primary, named(id, statement))
    };
    let first = insert(1, 1).await.unwrap();
    assert!(tidemark_engine::is_open(&files));
    let position = async || {
        let status = primary.status().await.databases;
        let one = status.into_iter().find(|one| one.uuid == db).unwrap();
        assert_eq!(one.name, "orders");
        one.position
    };
    let open = position().await;
    closed(&files).await;

    // Status requests, listings and reports to replicas do not open the database.
    assert_eq!(position().await, open);
    assert!(!tidemark_engine::is_open(&files));

    let repeated = insert(1, 1).await.unwrap();
    assert!(repeated.repeated);
    assert_eq!(repeated.bookmark, first.bookmark);
    closed(&files).await;
    let second = insert(2, 2).await.unwrap();
    assert!(second.bookmark.to_string() > first.bookmark.to_string());
    closed(&files).await;
    let read = tidemark_protocol::Execute {
        read: ReadContract::Bookmark(second.bookmark),
        ..request(db, COUNT, &[])
    };
    let read = run(&primary, read).await.unwrap();
    assert_eq!(rows(&read), json!([[2, 2]]));
    assert_eq!(read.bookmark, second.bookmark);
    closed(&files).await;
    assert!(primary.verify(db).await.unwrap().intact);
    primary.stop().await;

    let primary = start(directory.path()).await;
    let read = run(&primary, request(db, COUNT, &[])).await.unwrap();
    assert_eq!(rows(&read), json!([[2, 2]]));
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn database_opens_when_it_is_needed_and_not_when_the_node_starts() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let mut databases = Vec::new();
    for n in 0..8 {
        let db = create(&primary, &format!("orders-{n}")).await;
        assert!(!files(directory.path(), db).exists(), "nobody wrote to it");
        run(&primary, request(db, "CREATE TABLE t(n)", &[]))
            .await
            .unwrap();
        databases.push(db);
    }
    let empty = create(&primary, "empty").await;
    primary.stop().await;

    let primary = start(directory.path()).await;
    for db in &databases {
        assert!(!tidemark_engine::is_open(&files(directory.path(), *db)));
    }
    assert_eq!(
        primary.status().await.databases.len(),
        10,
        "and the catalogue"
    );
    for db in &databases {
        let read = run(&primary, request(*db, COUNT, &[])).await.unwrap();
        assert_eq!(rows(&read), json!([[0, null]]));
        assert!(tidemark_engine::is_open(&files(directory.path(), *db)));
    }
    let tables = "SELECT count(*) FROM sqlite_schema";
    let read = run(&primary, request(empty, tables, &[])).await.unwrap();
    assert_eq!(rows(&read), json!([[0]]));
    primary.stop().await;
}

/// The older files are a valid state, but lack acknowledged writes.
#[tokio::test(flavor = "multi_thread")]
async fn older_files_put_in_place_of_a_closed_database_are_refused() {
    let directory = TempDir::new().unwrap();
    // Turn history off, or the voter would repair the files.
    let primary = sleepy_with(directory.path(), |config| config.history = Duration::ZERO).await;
    let db = create(&primary, "orders").await;
    let files = files(directory.path(), db);
    run(&primary, request(db, "CREATE TABLE t(n)", &[]))
        .await
        .unwrap();
    closed(&files).await;
    let older = std::fs::read(files.join("main.db")).unwrap();
    let insert = request(db, "INSERT INTO t VALUES (1)", &[]);
    run(&primary, insert.clone()).await.unwrap();
    closed(&files).await;
    std::fs::write(files.join("main.db"), &older).unwrap();

    for refused in [request(db, COUNT, &[]), insert] {
        let failure = run(&primary, refused).await.unwrap_err();
        assert_eq!(failure.kind, FailureKind::Damaged, "{failure}");
    }
    eventually("the refusal says what to do", async || {
        let failure = run(&primary, request(db, COUNT, &[])).await.unwrap_err();
        failure.message.contains("keeps no history").then_some(())
    })
    .await;
    assert!(std::fs::read(files.join("main.db")).unwrap() == older);
    primary.stop().await;
}

/// With many databases, each has its turn less often than the timer allows.
#[tokio::test(flavor = "multi_thread")]
async fn many_idle_databases_stay_open_while_there_is_room_and_are_listed_in_pages() {
    const ROOM: usize = 60;
    let directory = TempDir::new().unwrap();
    let primary = sleepy_with(directory.path(), |it| it.databases.open_max = ROOM).await;
    let mut databases = Vec::new();
    for n in 0..110 {
        databases.push(create(&primary, &format!("tenant-{n}")).await);
    }
    for db in &databases {
        let sql = "CREATE TABLE t(n); INSERT INTO t VALUES (1)";
        run(&primary, request(*db, sql, &[])).await.unwrap();
    }
    let is_open = |db: &&DatabaseId| tidemark_engine::is_open(&files(directory.path(), **db));
    let open = || databases.iter().filter(is_open).count();
    eventually("the surplus is closed", async || {
        (open() <= ROOM).then_some(())
    })
    .await;

    // This one holds memory that others may need, so the timer closes it. By then the others have been idle for longer.
    let kept = *databases.iter().find(is_open).unwrap();
    let large = "INSERT INTO t VALUES (2) RETURNING hex(zeroblob(4000))";
    for id in 1..=20 {
        run(&primary, named(id, request(kept, large, &[])))
            .await
            .unwrap();
    }
    closed(&files(directory.path(), kept)).await;
    assert_eq!(open(), ROOM - 1);

    let (mut listed, mut after) = (Vec::new(), None);
    while let page @ [.., (last, _)] = &primary.statuses(after, 7).await[..] {
        after = Some(*last);
        listed.extend(page.iter().map(|(_, status)| status.uuid));
    }
    databases.sort_unstable();
    assert_eq!(listed, [&[DatabaseId::CATALOGUE], &databases[..]].concat());
    for db in databases.into_iter().filter(|db| *db != kept) {
        let read = run(&primary, request(db, COUNT, &[])).await.unwrap();
        assert_eq!(rows(&read), json!([[1, 1]]));
    }
    primary.stop().await;
}
