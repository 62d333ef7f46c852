//! Every bookmarked state can be restored and verified, and each restore can be undone.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value as Json, json};
use tidemark_host::{DiskPath, TempDir};
use tidemark_primary::{Primary, PrimaryConfig};
use tidemark_protocol::node::{DatabaseInfo, HistoryList, Moment, Restored};
use tidemark_protocol::{
    Bookmark, DatabaseId, Execute, Failure, FailureKind, Freshness, Incarnation, Lists, NodeId,
    Operation, RequestId, Value,
};

use crate::calls::{Operations, call};
use crate::harness::{create, request, rows, run, start, start_again, start_with};

const LIMIT: Duration = Duration::from_secs(20);

async fn write(primary: &Primary, database: DatabaseId, sql: &str) -> Bookmark {
    let written = run(primary, request(database, sql, &[])).await;
    written
        .unwrap_or_else(|failure| panic!("{sql}: {failure}"))
        .bookmark
}

async fn read(primary: &Primary, database: DatabaseId, sql: &str) -> Json {
    let answer = run(primary, request(database, sql, &[])).await;
    rows(&answer.unwrap_or_else(|failure| panic!("{sql}: {failure}")))
}

async fn restore(
    primary: &Primary,
    database: DatabaseId,
    to: Moment,
    request: Option<RequestId>,
) -> Result<Restored, Failure> {
    primary.restore(database, to, request).await
}

async fn go_back(primary: &Primary, database: DatabaseId, to: Bookmark) -> Restored {
    let restored = restore(primary, database, Moment::Bookmark(to), None).await;
    restored.unwrap_or_else(|failure| panic!("restore {to}: {failure}"))
}

async fn branch(
    primary: &Primary,
    source: DatabaseId,
    name: &str,
    at: Option<Moment>,
    request: Option<RequestId>,
) -> Result<DatabaseInfo, Failure> {
    primary.branch(source, at, name, request).await
}

/// The bookmark of the current state.
async fn now(primary: &Primary, database: DatabaseId) -> Bookmark {
    write(primary, database, "SELECT 1").await
}

/// Starts a node with history turned off, like a version that had none.
async fn start_without(directory: &DiskPath) -> Arc<Primary> {
    let config = PrimaryConfig {
        history: Duration::ZERO,
        ..PrimaryConfig::new(
            directory.to_owned(),
            NodeId(1),
            Incarnation(1),
            "ENAM".parse().unwrap(),
            "http://127.0.0.1:1".to_owned(),
        )
    };
    let primary = start_with(config, 0).await.unwrap();
    tokio::time::timeout(LIMIT, primary.wait_until_serving())
        .await
        .unwrap();
    primary
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_table_comes_back_and_the_undo_drops_it_again() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let db = create(&primary, "shop").await;
    write(&primary, db, "CREATE TABLE t(v)").await;
    let good = write(&primary, db, "INSERT INTO t VALUES (1), (2)").await;
    let bad = write(&primary, db, "DROP TABLE t").await;

    let restored = go_back(&primary, db, good).await;
    assert_eq!((restored.past, restored.previous), (good, bad));
    assert!(
        restored.bookmark.to_string() > bad.to_string(),
        "time goes on"
    );
    assert_eq!(
        read(&primary, db, "SELECT v FROM t").await,
        json!([[1], [2]])
    );
    assert!(primary.verify(db).await.unwrap().intact);

    let undone = go_back(&primary, db, restored.previous).await;
    let missing = run(&primary, request(db, "SELECT v FROM t", &[])).await;
    assert_eq!(missing.unwrap_err().kind, FailureKind::Sql);
    go_back(&primary, db, undone.previous).await;
    assert_eq!(
        read(&primary, db, "SELECT v FROM t").await,
        json!([[1], [2]])
    );
    primary.stop().await;
}

/// If only rows changed, the restored state is bit-identical to the past one, and has its checksum.
#[tokio::test(flavor = "multi_thread")]
async fn restored_rows_have_the_checksum_of_their_bookmark() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let db = create(&primary, "shop").await;
    write(&primary, db, "CREATE TABLE t(v)").await;
    let good = write(&primary, db, "INSERT INTO t VALUES (1), (2)").await;
    write(&primary, db, "UPDATE t SET v = v + 1").await;
    let restored = go_back(&primary, db, good).await;
    assert_eq!(
        restored.bookmark.claimed().checksum,
        good.claimed().checksum
    );
    let again = go_back(&primary, db, restored.bookmark).await;
    assert_eq!(
        again.bookmark, restored.bookmark,
        "nothing to do is no write"
    );
    primary.stop().await;
}

/// An idle connection keeps its cached schema while the schema version is unchanged. So after version 6, a restore to 5 and another
/// migration, the version must not be 6 again.
#[tokio::test(flavor = "multi_thread")]
async fn connections_that_slept_notice_the_schema_after_a_restore() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let db = create(&primary, "schemas").await;
    let before = write(&primary, db, "CREATE TABLE a(x)").await;
    write(
        &primary,
        db,
        "CREATE TABLE b(y, z); INSERT INTO b VALUES ('y', 'z')",
    )
    .await;
    // This read makes a reader cache the schema, as the writer already has.
    let all = "SELECT * FROM b";
    assert_eq!(read(&primary, db, all).await, json!([["y", "z"]]));
    go_back(&primary, db, before).await;
    let other = "CREATE TABLE b(one); INSERT INTO b VALUES (1)";
    write(&primary, db, other).await;
    assert_eq!(read(&primary, db, all).await, json!([[1]]));
    let insert = "INSERT INTO b SELECT one + 1 FROM b RETURNING *";
    let answer = run(&primary, request(db, insert, &[])).await.unwrap();
    assert_eq!(rows(&answer), json!([[2]]));
    primary.stop().await;
}

/// After an upgrade from a version without history, the state before the first write must be archived.
#[tokio::test(flavor = "multi_thread")]
async fn history_of_an_older_directory_begins_before_its_first_write() {
    let directory = TempDir::new().unwrap();
    let (db, good) = {
        let primary = start_without(directory.path()).await;
        let db = create(&primary, "old").await;
        let good = write(&primary, db, "CREATE TABLE t(v); INSERT INTO t VALUES (7)").await;
        let refused = restore(&primary, db, Moment::Time(0), None)
            .await
            .unwrap_err();
        assert_eq!(refused.kind, FailureKind::BadRequest, "{refused}");
        primary.stop().await;
        (db, good)
    };
    let primary = start(directory.path()).await;
    write(&primary, db, "DROP TABLE t").await;
    go_back(&primary, db, good).await;
    assert_eq!(read(&primary, db, "SELECT v FROM t").await, json!([[7]]));
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn times_name_the_state_that_was_the_newest() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let db = create(&primary, "times").await;
    let mut marks = Vec::new();
    for value in 0..4 {
        let mark = write(&primary, db, &format!("CREATE TABLE t{value}(v)")).await;
        let committed = now_ms();
        // Timestamps have millisecond resolution, so leave a gap between writes.
        wait_until(committed + 2).await;
        marks.push((committed + 1, mark));
    }
    for (time, mark) in &marks {
        let found = primary.bookmark_at(db, Moment::Time(*time)).await.unwrap();
        assert_eq!(found, *mark, "at {time}");
    }
    let (time, mark) = marks[1];
    let restored = restore(&primary, db, Moment::Time(time), None)
        .await
        .unwrap();
    assert_eq!(restored.past, mark);
    let tables = "SELECT name FROM sqlite_schema ORDER BY 1";
    assert_eq!(read(&primary, db, tables).await, json!([["t0"], ["t1"]]));
    let unborn = primary.bookmark_at(db, Moment::Time(1)).await.unwrap_err();
    assert!(unborn.message.contains("was made at"), "{unborn}");
    primary.stop().await;
}

#[expect(clippy::disallowed_methods, reason = "as the node's own clock")]
fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    u64::try_from(now.unwrap().as_millis()).unwrap()
}

async fn wait_until(time_ms: u64) {
    while now_ms() < time_ms {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_restore_counts_once() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let db = create(&primary, "once").await;
    let good = write(&primary, db, "CREATE TABLE t(v)").await;
    let before = write(&primary, db, "INSERT INTO t VALUES (1)").await;
    let name = Some(RequestId::from_bytes([9; 16]));
    let first = restore(&primary, db, Moment::Bookmark(good), name)
        .await
        .unwrap();
    write(&primary, db, "INSERT INTO t VALUES (2)").await;
    let again = restore(&primary, db, Moment::Bookmark(good), name)
        .await
        .unwrap();
    assert_eq!(again, first);
    assert_eq!(first.previous, before);
    assert_eq!(read(&primary, db, "SELECT v FROM t").await, json!([[2]]));
    primary.stop().await;
}

/// A database of the model, with the bookmark and content of every state that it had.
struct Modelled {
    id: DatabaseId,
    states: Vec<(Bookmark, Json)>,
}

/// Random writes, restores, undos, restarts and nested branches. Every bookmark must restore its content, and a branch from it must
/// have its checksum.
#[tokio::test(flavor = "multi_thread")]
async fn every_bookmark_brings_back_what_was_there() {
    let mut random = 0x2545_F491_4F6C_DD1D_u64;
    let mut draw = move |below: usize| {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        usize::try_from(random % below as u64).unwrap()
    };
    let directory = TempDir::new().unwrap();
    let mut primary = start(directory.path()).await;
    let all = "SELECT (SELECT group_concat(sql) FROM sqlite_schema), \
               (SELECT group_concat(id || ':' || hex(v)) FROM t)";
    let id = create(&primary, "model").await;
    let table = "CREATE TABLE t(id INTEGER PRIMARY KEY, v BLOB)";
    let first = write(&primary, id, table).await;
    let states = vec![(first, read(&primary, id, all).await)];
    let mut databases = vec![Modelled { id, states }];
    for round in 0..150 {
        let chosen = draw(databases.len());
        let Modelled { id, states } = &mut databases[chosen];
        let (past, then) = states[draw(states.len())].clone();
        let mark = match draw(14) {
            0 | 1 => {
                // Half of the restores are undone at once.
                let restored = go_back(&primary, *id, past).await;
                assert_eq!(read(&primary, *id, all).await, then, "{past}");
                assert_eq!(restored.previous, states.last().unwrap().0);
                match draw(2) {
                    0 => go_back(&primary, *id, restored.previous).await.bookmark,
                    _ => restored.bookmark,
                }
            }
            2 => write(&primary, *id, &format!("CREATE TABLE x{round}(v)")).await,
            3 => {
                primary.stop().await;
                drop(primary);
                primary = start_again(directory.path(), round + 1).await;
                continue;
            }
            4 | 5 => {
                let (name, at) = (format!("branch-{round}"), Some(Moment::Bookmark(past)));
                let id = branch(&primary, *id, &name, at, None).await.unwrap().uuid;
                let first = now(&primary, id).await;
                assert_eq!(first.claimed().checksum, past.claimed().checksum, "{past}");
                let states = vec![(first, then)];
                databases.push(Modelled { id, states });
                continue;
            }
            6 => write(&primary, *id, "DELETE FROM t WHERE id % 3 = 0").await,
            _ => {
                let insert = "INSERT INTO t(v) VALUES (randomblob(?))";
                let size = Value::Integer(i64::try_from(draw(9000)).unwrap());
                let written = run(&primary, request(*id, insert, &[size])).await;
                written.unwrap().bookmark
            }
        };
        let there = read(&primary, *id, all).await;
        states.push((mark, there));
    }
    assert!(databases.len() > 5, "{} databases", databases.len());
    for Modelled { id, states } in databases {
        for (mark, there) in states {
            go_back(&primary, id, mark).await;
            assert_eq!(read(&primary, id, all).await, there, "{mark}");
        }
        assert!(primary.verify(id).await.unwrap().intact);
    }
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn past_states_are_read_beside_the_present_one() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let db = create(&primary, "past").await;
    let old = write(&primary, db, "CREATE TABLE t(v); INSERT INTO t VALUES (1)").await;
    write(&primary, db, "DROP TABLE t").await;
    let at = |sql| Execute {
        freshness: Freshness::At(Moment::Bookmark(old)),
        ..request(db, sql, &[])
    };
    for _ in 0..2 {
        let answer = run(&primary, at("SELECT v FROM t")).await.unwrap();
        assert_eq!((rows(&answer), answer.bookmark), (json!([[1]]), old));
    }
    let refused = run(&primary, at("INSERT INTO t VALUES (2)")).await;
    assert_eq!(refused.unwrap_err().kind, FailureKind::BadRequest);
    let present = run(&primary, request(db, "SELECT v FROM t", &[])).await;
    assert_eq!(present.unwrap_err().kind, FailureKind::Sql);
    primary.stop().await;
}

/// Writes to a branch must not affect its parent, nor the other way round.
#[tokio::test(flavor = "multi_thread")]
async fn branch_has_the_state_of_its_bookmark_and_goes_its_own_way() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let shop = create(&primary, "shop").await;
    let good = write(
        &primary,
        shop,
        "CREATE TABLE t(v); INSERT INTO t VALUES (1)",
    )
    .await;
    write(&primary, shop, "DROP TABLE t").await;

    let at = Some(Moment::Bookmark(good));
    let made = branch(&primary, shop, "copy", at, None).await.unwrap();
    assert_eq!((&*made.name, made.num_tables), ("copy", 1));
    let copy = made.uuid;
    let first = now(&primary, copy).await;
    assert_eq!(first.claimed().checksum, good.claimed().checksum);
    write(&primary, copy, "INSERT INTO t VALUES (2)").await;
    let all = "SELECT v FROM t";
    assert_eq!(read(&primary, copy, all).await, json!([[1], [2]]));
    let gone = run(&primary, request(shop, all, &[])).await;
    assert_eq!(gone.unwrap_err().kind, FailureKind::Sql);

    // The branch has its own history, which begins at its creation.
    let of_shop = restore(&primary, copy, Moment::Bookmark(good), None).await;
    assert_eq!(of_shop.unwrap_err().kind, FailureKind::BadBookmark);
    let unborn = primary
        .bookmark_at(copy, Moment::Time(1))
        .await
        .unwrap_err();
    assert!(unborn.message.contains("was made at"), "{unborn}");
    go_back(&primary, copy, first).await;
    assert_eq!(read(&primary, copy, all).await, json!([[1]]));
    assert!(primary.verify(copy).await.unwrap().intact);

    // A branch that was never written to can be undeleted under its name.
    let twig = branch(&primary, copy, "twig", None, None)
        .await
        .unwrap()
        .uuid;
    primary.delete(twig, None).await.unwrap();
    let back = primary.undelete(twig).await.unwrap();
    assert_eq!(back.name, "twig");
    assert_eq!(read(&primary, back.uuid, all).await, json!([[1]]));
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_branch_counts_once_and_a_taken_name_is_refused() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let shop = create(&primary, "shop").await;
    // The parent was never written to, so its history is empty.
    let empty = branch(&primary, shop, "empty", None, None).await.unwrap();
    assert_eq!(
        now(&primary, empty.uuid).await.claimed(),
        now(&primary, shop).await.claimed()
    );

    write(&primary, shop, "CREATE TABLE t(v)").await;
    let name = Some(RequestId::from_bytes([9; 16]));
    let first = branch(&primary, shop, "copy", None, name).await.unwrap();
    write(&primary, first.uuid, "INSERT INTO t VALUES (1)").await;
    let again = branch(&primary, shop, "copy", None, name).await.unwrap();
    assert_eq!(again.uuid, first.uuid);
    assert_eq!(
        read(&primary, first.uuid, "SELECT v FROM t").await,
        json!([[1]])
    );
    for taken in ["copy", "shop"] {
        let refused = branch(&primary, shop, taken, None, None).await.unwrap_err();
        assert_eq!(refused.kind, FailureKind::DatabaseExists);
        assert!(refused.message.contains(&format!("'{taken}'")), "{refused}");
    }
    let nobody = DatabaseId::from_bytes([1; 16]);
    let missing = branch(&primary, nobody, "other", None, None).await;
    assert_eq!(missing.unwrap_err().kind, FailureKind::NoDatabase);
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_deleted_without_a_history_does_not_come_back_as_something_older() {
    let directory = TempDir::new().unwrap();
    let primary = start_again(directory.path(), 1).await;
    let [shop, older] = [create(&primary, "shop").await, create(&primary, "x").await];
    for database in [shop, older] {
        write(&primary, database, "CREATE TABLE t(v)").await;
    }
    assert!(!primary.delete(older, None).await.unwrap().lacks_last_state);
    primary.stop().await;
    drop(primary);

    let primary = start_without(directory.path()).await;
    let newer = create(&primary, "x").await;
    for database in [shop, newer] {
        write(&primary, database, "CREATE TABLE u(v)").await;
        assert!(
            primary
                .delete(database, None)
                .await
                .unwrap()
                .lacks_last_state
        );
    }
    primary.stop().await;
    drop(primary);

    let primary = start_again(directory.path(), 2).await;
    let named = primary.deleted(call(LIMIT), Some("x")).await.unwrap();
    assert_eq!(named[0].uuid, newer);
    for (database, said) in [
        (shop, "lacks the last writes"),
        (newer, "has nothing of it"),
    ] {
        let refusal = primary.undelete(database).await.unwrap_err().message;
        assert!(refusal.contains(said), "{refusal}");
    }
    primary.stop().await;
}

/// After an upgrade from a version without history, a database can be branched before its next write.
#[tokio::test(flavor = "multi_thread")]
async fn present_state_that_is_in_no_history_yet_can_be_branched() {
    let directory = TempDir::new().unwrap();
    let old = {
        let primary = start_without(directory.path()).await;
        let old = create(&primary, "old").await;
        write(&primary, old, "CREATE TABLE t(v); INSERT INTO t VALUES (7)").await;
        let refused = branch(&primary, old, "copy", None, None).await.unwrap_err();
        assert!(refused.message.contains("history = 0s"), "{refused}");
        primary.stop().await;
        old
    };
    let primary = start(directory.path()).await;
    let copy = branch(&primary, old, "copy", None, None)
        .await
        .unwrap()
        .uuid;
    assert_eq!(read(&primary, copy, "SELECT v FROM t").await, json!([[7]]));
    primary.stop().await;
}

/// The schema grows beyond one page, and some definitions beyond one page each.
#[tokio::test(flavor = "multi_thread")]
async fn history_says_what_each_transaction_did_to_the_schema() {
    use tidemark_protocol::node::HistoryQuery;
    use tidemark_protocol::node::SchemaEditKind::{Altered, Created, Dropped};

    let home = TempDir::new().unwrap();
    let primary = start(home.path()).await;
    let db = create(&primary, "shop").await;
    let list = async |until, schema_only, limit| {
        let query = HistoryQuery {
            until,
            schema_only,
            limit,
        };
        primary
            .ask::<HistoryList>(Operation::History(db, query), None)
            .await
            .unwrap()
            .entries
    };
    assert_eq!(list(None, false, 9).await, []);
    let mut expected = Vec::new();
    for round in 0..12 {
        let (name, text) = (format!("tä{round}"), "x".repeat(round * 1001));
        let steps = [
            (
                format!("CREATE TABLE {name}(a UNIQUE DEFAULT '{text}')"),
                Some(Created),
            ),
            (format!("INSERT INTO {name} VALUES (zeroblob(9000))"), None),
            (format!("ALTER TABLE {name} ADD b"), Some(Altered)),
            (format!("DROP TABLE {name}"), Some(Dropped)),
        ];
        for (sql, change) in steps.into_iter().take(1 + round % 4) {
            let before = now(&primary, db).await;
            let after = write(&primary, db, &sql).await;
            let edits = Vec::from_iter(change.map(|change| (change, name.clone())));
            expected.insert(0, (before, after, edits));
        }
        // This also ends a block of the history.
        assert_eq!(list(None, false, 1).await[0].bookmark, expected[0].1);
    }
    let undone = go_back(&primary, db, expected[0].0).await;
    expected.insert(
        0,
        (
            undone.previous,
            undone.bookmark,
            vec![(Created, "tä11".to_owned())],
        ),
    );

    let mut all = list(None, false, 100).await;
    let seen = all.iter().map(|entry| {
        let edits = entry.schema.iter().map(|it| (it.change, it.name.clone()));
        (
            entry.previous_bookmark,
            entry.bookmark,
            Vec::from_iter(edits),
        )
    });
    assert_eq!(Vec::from_iter(seen), expected);
    for (index, entry) in all.iter().enumerate() {
        let short = Moment::Short(entry.bookmark.claimed().into());
        assert_eq!(list(Some(short), false, 1).await, all[index..=index]);
    }
    all.retain(|entry| !entry.schema.is_empty());
    assert_eq!(list(None, true, 7).await, all[..7]);
    let future = primary.bookmark_at(db, "9.1".parse().unwrap()).await;
    assert!(future.unwrap_err().message.contains("9.1 does not exist"));
    primary.stop().await;
}
