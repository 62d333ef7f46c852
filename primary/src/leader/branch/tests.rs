//! Large branches: those that the voter copies, and pending ones that an earlier version left.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value as Json, json};
use tidemark_archive::Link;
use tidemark_history::FOLDER;
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::node::{HistoryQuery, Moment};
use tidemark_protocol::{
    Bookmark, Call, Execute, Executed, FailureKind, Freshness, LocalId, Names, Position,
    ReadContract, RequestId, Sql, Term,
};

use super::*;
use crate::calls::{Operations, call, sent};
use crate::leader::create::Creation;
use crate::testing::{TickingClock, database, request, serving_after, start_with_clock, write};
use crate::voter::Primary;

const LIMIT: Duration = Duration::from_secs(20);
/// Creates a database that is large enough for its branches to be copied outside the log.
const LARGE: &str = "CREATE TABLE t(v); INSERT INTO t VALUES ('first'); \
                     CREATE TABLE large AS SELECT zeroblob(17000000) AS content";
const ALL: &str = "SELECT group_concat(v), (SELECT length(content) FROM large) FROM t";

/// Starts a single-voter cell with a large database. Returns the voter, the database and its position.
async fn large(home: &DiskPath, clock: Arc<TickingClock>) -> (Arc<Primary>, LocalId, Position) {
    let primary = start_with_clock(home, clock).await;
    let handle = database(&primary).await;
    let term = serving_after(&primary, Term(0)).await;
    let position = write(&handle, LARGE, term).await.unwrap();
    (primary, handle.id(), position)
}

/// Creates a pending branch. Its content is held back until the returned guard is dropped.
async fn held_back<'p>(
    primary: &'p Primary,
    source: LocalId,
    name: &str,
    at: Option<Moment>,
    request: Option<RequestId>,
) -> (LocalId, Creation<'p>) {
    let leader = primary.resources.leader().unwrap();
    let call = Call {
        request,
        ..call(LIMIT)
    };
    let plan = leader
        .plan_branch(source.uuid_if_first(), at, name.to_owned(), call)
        .await;
    let Plan::Create(new) = plan.unwrap() else {
        panic!("branch {name} exists");
    };
    let database = leader.new_database_id();
    let creation = Creation::begin(&primary.resources, database);
    leader
        .add_to_catalogue(database, new.create, new.request, new.origin)
        .await
        .unwrap();
    (database, creation)
}

/// The first row of the last statement, and the bookmark.
async fn run(primary: &Primary, request: Execute) -> Result<(Json, Bookmark), Failure> {
    let Executed::Answer(answer) = primary.execute(sent(request)).await? else {
        panic!("the only voter forwards to nobody");
    };
    let results: Json = serde_json::from_slice(&answer.results).unwrap();
    let last = results.as_array().unwrap().last().unwrap();
    Ok((last["results"]["rows"][0].clone(), answer.bookmark))
}

async fn sql(primary: &Primary, database: LocalId, sql: &str) -> (Json, Bookmark) {
    let ran = run(primary, request(database, sql)).await;
    ran.unwrap_or_else(|failure| panic!("{sql}: {failure}"))
}

async fn check(primary: &Primary, database: LocalId, values: &str) {
    let (row, _) = sql(primary, database, ALL).await;
    assert_eq!(row, json!([values, 17_000_000]), "{database}");
}

/// A branch must not show later writes to its parent, and its first bookmarks must stay valid.
#[tokio::test(flavor = "multi_thread")]
async fn pending_branch_is_never_read_empty_and_its_bookmarks_stay_valid() {
    let home = TempDir::new().unwrap();
    let (primary, parent, stood) = large(home.path(), Arc::default()).await;
    let id = Some(RequestId::from_bytes([9; 16]));
    let (present, creation) = held_back(&primary, parent, "present", None, id).await;
    let (_, before) = sql(&primary, parent, "SELECT 1").await;
    let change = "UPDATE t SET v = 'later'; CREATE TABLE more AS SELECT randomblob(20000)";
    sql(&primary, parent, change).await;
    let at = Some(Moment::Bookmark(before));
    let (past, creation_past) = held_back(&primary, parent, "past", at, None).await;
    sql(&primary, parent, "DROP TABLE t").await;
    let meanwhile = primary.context.environment.clock.unix_ms();

    let mut marks = Vec::new();
    for branch in [present, past] {
        let catalogue = primary.catalogue.get().unwrap();
        let first = catalogue.origin(branch).unwrap().first();
        assert_eq!(first.checksum, stood.checksum);
        let mark = Bookmark::issue_local(catalogue.bookmark_key(), branch, first);
        for sql in [
            "SELECT count(*) FROM sqlite_schema",
            "CREATE TABLE early(v)",
        ] {
            let early = Execute {
                call: call(Duration::from_millis(50)),
                ..request(branch, sql)
            };
            assert!(run(&primary, early).await.unwrap_err().kind.retryable());
        }
        assert_eq!(primary.databases.position(branch).unwrap().seq, Seq::ZERO);
        marks.push((branch, mark));
    }

    drop((creation, creation_past));
    assert_eq!(
        primary
            .branch(parent.uuid_if_first(), None, "present", id)
            .await
            .unwrap()
            .uuid,
        present.uuid_if_first()
    );
    for (branch, mark) in marks {
        let insert = Execute {
            read: ReadContract::Bookmark(mark),
            ..request(branch, "INSERT INTO t VALUES ('own')")
        };
        run(&primary, insert).await.unwrap();
        check(&primary, branch, "first,own").await;
        let found = primary
            .bookmark_at(branch.uuid_if_first(), Moment::Time(meanwhile))
            .await;
        assert_eq!(found.unwrap(), mark);
        assert!(primary.verify(branch.uuid_if_first()).await.unwrap().intact);
    }

    // The branch's history survives a delete and an undelete.
    primary.delete(present.uuid_if_first(), None).await.unwrap();
    assert_eq!(primary.catalogue.get().unwrap().origin(present), None);
    let back = LocalId::first(
        primary
            .undelete(present.uuid_if_first())
            .await
            .unwrap()
            .uuid,
    );
    let then = Execute {
        freshness: Freshness::At(Moment::Time(meanwhile)),
        ..request(back, ALL)
    };
    let (row, _) = run(&primary, then).await.unwrap();
    assert_eq!(row, json!(["first", 17_000_000]));
    primary.stop().await;
}

/// The content of an acknowledged branch may exist only in the history of a deleted database.
#[tokio::test(flavor = "multi_thread")]
async fn origin_outlives_its_parent_and_its_age_until_the_branch_has_it() {
    let home = TempDir::new().unwrap();
    let clock = Arc::new(TickingClock::default());
    let (primary, parent, _) = large(home.path(), Arc::clone(&clock)).await;
    let folder = home.path().join(FOLDER).join(parent.to_string());
    let sweep = async |primary: &Primary| {
        let archive = primary.history.archive.as_ref().unwrap();
        archive.pins.clear_temporary_pins();
        archive.sweep_older(&*primary.history, Duration::ZERO).await;
        folder.exists()
    };
    let (kept, creation) = held_back(&primary, parent, "kept", None, None).await;
    let (unwanted, creation_unwanted) = held_back(&primary, parent, "unwanted", None, None).await;
    primary.delete(parent.uuid_if_first(), None).await.unwrap();
    assert!(sweep(&primary).await);

    let insert = request(unwanted, "INSERT INTO t VALUES ('own')");
    let (refused, deleted) = tokio::join!(
        run(&primary, insert),
        primary.delete(unwanted.uuid_if_first(), None)
    );
    deleted.unwrap();
    assert_eq!(refused.unwrap_err().kind, FailureKind::NoDatabase);
    primary.stop().await;
    drop((creation, creation_unwanted));
    drop(primary);

    let primary = start_with_clock(home.path(), clock).await;
    check(&primary, kept, "first").await;
    sql(&primary, kept, "INSERT INTO t VALUES ('own')").await;
    assert!(!sweep(&primary).await, "nothing needs it any more");
    check(&primary, kept, "first,own").await;
    assert_eq!(primary.resolve("unwanted"), None);
    primary.stop().await;
}

/// A branch's content must be written only once, and its history must outlive its parent's.
#[tokio::test(flavor = "multi_thread")]
async fn copies_stay_out_of_log_and_history_and_their_past_outlives_the_parent() {
    let home = TempDir::new().unwrap();
    let clock = Arc::new(TickingClock::default());
    let (primary, parent, _) = large(home.path(), Arc::clone(&clock)).await;
    let folder = |database: LocalId| home.path().join(FOLDER).join(database.to_string());
    let is_linked = |database| folder(database).join(Link::FILE).exists();
    let has_image = |database| {
        folder(database)
            .join(Link::FILE)
            .with_extension("image")
            .exists()
    };
    let (_, before) = sql(&primary, parent, "SELECT 1").await;
    sql(
        &primary,
        parent,
        "UPDATE t SET v = 'later'; CREATE TABLE more AS SELECT randomblob(20000)",
    )
    .await;
    // The parent's file now has pages that are too new, and too many.
    primary.consensus.snapshot(LIMIT).await.unwrap();
    let logged = primary.consensus.metrics().written_bytes;

    let past = primary.branch(
        parent.uuid_if_first(),
        Some(Moment::Bookmark(before)),
        "past",
        None,
    );
    let past = LocalId::first(past.await.unwrap().uuid);
    // After this write, the branch's own file lacks some of its pages.
    sql(
        &primary,
        past,
        "INSERT INTO t VALUES ('own'); CREATE TABLE own(v)",
    )
    .await;
    let twig = primary
        .branch(past.uuid_if_first(), None, "twig", None)
        .await
        .unwrap()
        .uuid;
    let local = LocalId::first(twig);
    primary.delete(twig, None).await.unwrap();
    let back = LocalId::first(primary.undelete(twig).await.unwrap().uuid);
    check(&primary, back, "first,own").await;
    let (_, first) = sql(&primary, back, "SELECT 1").await;
    sql(&primary, back, "DROP TABLE t").await;
    assert!(primary.consensus.metrics().written_bytes - logged < 1 << 20);
    assert!(
        [past, local, back]
            .iter()
            .all(|it| is_linked(*it) && !has_image(*it))
    );
    // The schema before this transaction is three links away.
    let query = HistoryQuery {
        until: None,
        limit: 9,
        schema_only: true,
    };
    let archive = primary.history.archive().unwrap();
    assert_eq!(
        archive.commits(back, (None, None), query).await.unwrap()[0]
            .schema
            .len(),
        1
    );
    for database in [parent, past] {
        primary
            .delete(database.uuid_if_first(), None)
            .await
            .unwrap();
    }
    primary.stop().await;
    drop(primary);

    let primary = start_with_clock(home.path(), clock).await;
    let archive = primary.history.archive().unwrap();
    // One sweep notices the deletions, and each further one removes at least one generation.
    for sweep in 0..4 {
        assert!(sweep > 1 || folder(parent).exists());
        archive.sweep_older(&*primary.history, Duration::ZERO).await;
    }
    assert!(!folder(parent).exists() && !is_linked(back) && has_image(back));
    let then = Execute {
        freshness: Freshness::At(Moment::Bookmark(first)),
        ..request(back, ALL)
    };
    assert_eq!(
        run(&primary, then).await.unwrap().0,
        json!(["first,own", 17_000_000])
    );
    assert!(primary.verify(back.uuid_if_first()).await.unwrap().intact);
    primary.stop().await;
}
