//! A large branch while it is pending. The tests hold its content back by keeping what `list_pending` returns.

#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::time::Duration;

use serde_json::{Value as Json, json};
use tidemark_history::FOLDER;
use tidemark_protocol::node::{Moment, Undelete};
use tidemark_protocol::{
    Bookmark, DatabaseId, Execute, Executed, FailureKind, Freshness, Leader as _, Node, Position,
    ReadContract, RequestId, Term,
};

use super::*;
use crate::testing::{Ticking, database, request, serving_after, start_by, write};
use crate::voter::Primary;

const LIMIT: Duration = Duration::from_secs(20);
/// More than is spread over the log.
const LARGE: &str = "CREATE TABLE t(v); INSERT INTO t VALUES ('first'); \
                     CREATE TABLE large AS SELECT zeroblob(17000000) AS content";
const ALL: &str = "SELECT group_concat(v), (SELECT length(content) FROM large) FROM t";

/// A cell of one with a large database, which stands at this position.
async fn large(home: &Path, clock: Arc<Ticking>) -> (Arc<Primary>, DatabaseId, Position) {
    let primary = start_by(home, clock).await;
    let handle = database(&primary).await;
    let term = serving_after(&primary, Term(0)).await;
    let position = write(&handle, LARGE, term).await.unwrap();
    (primary, handle.id(), position)
}

fn branch(source: DatabaseId, name: &str, at: Option<Moment>) -> Branch {
    Branch {
        source,
        at,
        name: name.to_owned(),
        request: None,
        deadline: LIMIT,
    }
}

/// Makes a branch whose content does not come before the second part of the result is dropped.
async fn held_back(primary: &Primary, branch: Branch) -> (DatabaseId, Creation<'_>) {
    let name = branch.name.clone();
    let leader = primary.resources.leader().unwrap();
    let plan = leader.plan_branch(branch, Deadline::after(LIMIT)).await;
    let Plan::Pending(pending) = plan.unwrap() else {
        panic!("branch {name} would get its content first");
    };
    let creation = leader.list_pending(pending).await.unwrap();
    (primary.resolve(&name).unwrap(), creation)
}

/// The first row of the last statement, and the bookmark.
async fn run(primary: &Primary, request: Execute) -> Result<(Json, Bookmark), Failure> {
    let Executed::Answer(answer) = primary.execute(request).await? else {
        panic!("the only voter forwards to nobody");
    };
    let results: Json = serde_json::from_slice(&answer.results).unwrap();
    let last = results.as_array().unwrap().last().unwrap();
    Ok((last["results"]["rows"][0].clone(), answer.bookmark))
}

async fn sql(primary: &Primary, database: DatabaseId, sql: &str) -> (Json, Bookmark) {
    let ran = run(primary, request(database, sql)).await;
    ran.unwrap_or_else(|failure| panic!("{sql}: {failure}"))
}

async fn check(primary: &Primary, database: DatabaseId, values: &str) {
    let (row, _) = sql(primary, database, ALL).await;
    assert_eq!(row, json!([values, 17_000_000]), "{database}");
}

/// A branch must not show later writes to its parent, and its first bookmarks must stay valid.
#[tokio::test(flavor = "multi_thread")]
async fn branch_is_read_before_its_content_comes_and_its_bookmarks_stay_valid() {
    let home = tempfile::tempdir().unwrap();
    let (primary, parent, stood) = large(home.path(), Arc::default()).await;
    let asked = Branch {
        request: Some(RequestId::from_bytes([9; 16])),
        ..branch(parent, "present", None)
    };
    let (present, creation) = held_back(&primary, asked.clone()).await;
    let (_, before) = sql(&primary, parent, "SELECT 1").await;
    let change = "UPDATE t SET v = 'later'; CREATE TABLE more AS SELECT randomblob(20000)";
    sql(&primary, parent, change).await;
    let at = Some(Moment::Bookmark(before));
    let (past, creation_past) = held_back(&primary, branch(parent, "past", at)).await;
    let shown = primary
        .databases
        .handle(past)
        .await
        .unwrap()
        .database()
        .shown();
    let shown = format!("{:?}", shown.unwrap());
    assert!(shown.starts_with("BranchView"), "no copy is made");
    sql(&primary, parent, "DROP TABLE t").await;
    let meanwhile = primary.context.environment.clock.unix_ms();

    let mut marks = Vec::new();
    for branch in [present, past] {
        check(&primary, branch, "first").await;
        let (checked, _) = sql(&primary, branch, "PRAGMA quick_check").await;
        assert_eq!(checked, json!(["ok"]));
        // It touches no page.
        let (_, mark) = sql(&primary, branch, "SELECT 1").await;
        assert_eq!(mark.claimed().checksum, stood.checksum);
        let in_session = |sql| Execute {
            read: ReadContract::Bookmark(mark),
            deadline: Duration::from_millis(50),
            ..request(branch, sql)
        };
        let read = Execute {
            deadline: LIMIT,
            ..in_session(ALL)
        };
        assert_eq!(run(&primary, read).await.unwrap().1, mark);
        let refused = run(&primary, in_session("INSERT INTO t VALUES ('early')")).await;
        assert!(refused.unwrap_err().kind.retryable());
        let info = primary
            .database(&branch.to_string())
            .await
            .unwrap()
            .unwrap();
        assert!(
            info.num_tables == 2 && info.file_size > 17_000_000,
            "{info:?}"
        );
        assert_eq!(primary.databases.position(branch).unwrap().seq, Seq::ZERO);
        marks.push((branch, mark));
    }
    assert_eq!(primary.branch(asked).await.unwrap().uuid, present);

    drop((creation, creation_past));
    for (branch, mark) in marks {
        let insert = Execute {
            read: ReadContract::Bookmark(mark),
            ..request(branch, "INSERT INTO t VALUES ('own')")
        };
        run(&primary, insert).await.unwrap();
        check(&primary, branch, "first,own").await;
        let found = primary
            .bookmark_at(branch, Moment::Time(meanwhile), LIMIT)
            .await;
        assert_eq!(found.unwrap(), mark);
        assert!(primary.verify(branch).await.unwrap().intact);
    }

    // Its past is the same after a deletion.
    primary.delete(present, None).await.unwrap();
    assert_eq!(primary.catalogue.get().unwrap().origin(present), None);
    let undelete = Undelete {
        database: present,
        new_name: None,
        request: None,
        deadline: LIMIT,
    };
    let back = primary.undelete(undelete).await.unwrap().uuid;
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
    let home = tempfile::tempdir().unwrap();
    let clock = Arc::new(Ticking::default());
    let (primary, parent, _) = large(home.path(), Arc::clone(&clock)).await;
    let folder = home.path().join(FOLDER).join(parent.to_string());
    let sweep = async |primary: &Primary| {
        let archive = primary.history.archive.as_ref().unwrap();
        archive.pins.forget_requests();
        archive.sweep_older(&*primary.history, Duration::ZERO).await;
        folder.exists()
    };
    let (kept, creation) = held_back(&primary, branch(parent, "kept", None)).await;
    let (unwanted, creation_unwanted) = held_back(&primary, branch(parent, "unwanted", None)).await;
    primary.delete(parent, None).await.unwrap();
    check(&primary, kept, "first").await;
    assert!(sweep(&primary).await);

    let insert = request(unwanted, "INSERT INTO t VALUES ('own')");
    let (refused, deleted) = tokio::join!(run(&primary, insert), primary.delete(unwanted, None));
    deleted.unwrap();
    assert_eq!(refused.unwrap_err().kind, FailureKind::NoDatabase);
    primary.stop().await;
    drop((creation, creation_unwanted));
    drop(primary);

    let primary = start_by(home.path(), clock).await;
    check(&primary, kept, "first").await;
    sql(&primary, kept, "INSERT INTO t VALUES ('own')").await;
    assert!(!sweep(&primary).await, "nothing needs it any more");
    check(&primary, kept, "first,own").await;
    assert_eq!(primary.resolve("unwanted"), None);
    primary.stop().await;
}
