//! Interactive transactions: what they block, and what ends them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tidemark_host::{DiskPath, TempDir};
use tidemark_primary::Primary;
use tidemark_protocol::interactive::{Action, EndReason, Mode, Run, Step, StepResult};
use tidemark_protocol::node::{Answer, Moment};
use tidemark_protocol::render::{RowShape, ValueForm};
use tidemark_protocol::{
    DatabaseId, Failure, FailureKind, ReadContract, RequestId, Right, Sql, Statement,
};
use tracing::instrument::WithSubscriber;
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::calls::{Operations, call};
use crate::harness::{create, named, request, rows, run, start};
use crate::voters::Cell;

/// A transaction and how many steps it has had.
pub(crate) struct Open<'p> {
    primary: &'p Primary,
    database: DatabaseId,
    name: RequestId,
    number: u32,
    /// Time limit of each step, including its wait in the queue.
    pub(crate) patience: Duration,
}

impl<'p> Open<'p> {
    pub(crate) fn named(name: u8, primary: &'p Primary, database: DatabaseId) -> Self {
        Self {
            primary,
            database,
            name: RequestId::from_bytes([name; 16]),
            number: 0,
            patience: Duration::from_secs(10),
        }
    }

    pub(crate) async fn begun(name: u8, primary: &'p Primary, database: DatabaseId) -> Self {
        Self::begun_to(Mode::Write, name, primary, database).await
    }

    async fn begun_to(mode: Mode, name: u8, primary: &'p Primary, database: DatabaseId) -> Self {
        let open = Self::named(name, primary, database);
        open.answered(begin(mode)).await;
        open
    }

    pub(crate) async fn take(&self, action: Action) -> Result<StepResult, Failure> {
        let step = Step {
            database: self.database,
            transaction: self.name,
            number: self.number,
            action,
            read: ReadContract::Primary,
            call: call(self.patience),
        };
        self.primary.step(step).await
    }

    async fn answered(&self, action: Action) -> Answer {
        match self.take(action).await {
            Ok(StepResult::Answer(answer)) => answer,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn run(&mut self, sql: &str) -> serde_json::Value {
        let answer = self.answered(statement(sql)).await;
        self.number += 1;
        rows(&answer)
    }
}

pub(crate) fn begin(mode: Mode) -> Action {
    Action::Begin { mode }
}

fn statement(sql: &str) -> Action {
    Action::Run(Run {
        tables: None,
        hides_traces: false,
        statements: vec![Statement {
            sql: sql.to_owned(),
            params: vec![],
        }],
        shape: RowShape::Arrays.into(),
        form: ValueForm::Exact,
        connection: tidemark_protocol::ConnectionState::default(),
    })
}

pub(crate) async fn begun(directory: &DiskPath) -> (Arc<Primary>, DatabaseId) {
    let primary = start(directory).await;
    let database = create(&primary, "orders").await;
    let table = request(database, "CREATE TABLE t(n PRIMARY KEY)", &[]);
    run(&primary, table).await.unwrap();
    (primary, database)
}

pub(crate) async fn numbers(primary: &Primary, database: DatabaseId) -> serde_json::Value {
    let read = request(database, "SELECT group_concat(n) FROM t", &[]);
    rows(&run(primary, read).await.unwrap())[0][0].clone()
}

/// Another client's write neither joins an open transaction nor overtakes it, and runs once the transaction ends.
#[tokio::test(flavor = "multi_thread")]
async fn writes_wait_for_the_end_and_see_it() {
    let directory = TempDir::new().unwrap();
    let (primary, database) = begun(directory.path()).await;
    let mut open = Open::begun(1, &primary, database).await;
    open.run("INSERT INTO t VALUES (1)").await;
    let write = tokio::spawn({
        let primary = Arc::clone(&primary);
        let copy = request(database, "INSERT INTO t SELECT max(n) + 1 FROM t", &[]);
        async move { run(&primary, copy).await }
    });
    let mut hasty = request(database, "INSERT INTO t VALUES (100)", &[]);
    hasty.call.limit = Duration::from_millis(200);
    let late = run(&primary, hasty).await.unwrap_err();
    assert_eq!(late.kind, FailureKind::Deadline, "{late}");
    assert!(!write.is_finished());
    open.run("INSERT INTO t VALUES (5)").await;
    open.answered(Action::Commit).await;
    write.await.unwrap().unwrap();
    assert_eq!(numbers(&primary, database).await, "1,5,6");
    // A client that lost the answer and asks again gets the same one.
    open.answered(Action::Commit).await;
    assert_eq!(
        open.take(Action::RollBack).await,
        Ok(StepResult::Ended(EndReason::Committed))
    );
    assert_eq!(
        open.take(statement("DELETE FROM t")).await,
        Ok(StepResult::Ended(EndReason::Committed))
    );
    let again = open.take(begin(Mode::Write)).await;
    assert_eq!(again.unwrap_err().kind, FailureKind::BadRequest);
    assert_eq!(numbers(&primary, database).await, "1,5,6");
    primary.stop().await;
}

/// Transactions run one at a time in order of arrival, and each sees the result of the previous one.
#[tokio::test(flavor = "multi_thread")]
async fn transactions_that_want_to_begin_queue() {
    let directory = TempDir::new().unwrap();
    let (primary, database) = begun(directory.path()).await;
    let counts = (1..9).map(|name| {
        let primary = &primary;
        async move {
            let mut open = Open::begun(name, primary, database).await;
            let count = open.run("SELECT count(*) FROM t").await;
            open.run(&format!("INSERT INTO t VALUES ({})", count[0][0]))
                .await;
            open.answered(Action::Commit).await;
        }
    });
    futures_util::future::join_all(counts).await;
    assert_eq!(numbers(&primary, database).await, "0,1,2,3,4,5,6,7");
    primary.stop().await;
}

/// A step that comes twice, because its answer was lost, must not do its work twice.
#[tokio::test(flavor = "multi_thread")]
async fn a_step_is_taken_once() {
    let directory = TempDir::new().unwrap();
    let (primary, database) = begun(directory.path()).await;
    let mut open = Open::begun(1, &primary, database).await;
    open.run("INSERT INTO t VALUES (1)").await;
    open.number = 0;
    let twice = open
        .take(statement("INSERT INTO t SELECT n + 1 FROM t"))
        .await;
    assert_eq!(twice, Ok(StepResult::OutOfOrder));
    open.number = 1;
    assert_eq!(open.run("SELECT count(*) FROM t").await[0][0], 1);
    let refused = open.take(statement("INSERT INTO t VALUES (1)")).await;
    assert!(
        matches!(refused, Ok(StepResult::Refused { is_open: true, .. })),
        "{refused:?}"
    );
    open.number = 3;
    open.answered(Action::Commit).await;
    assert_eq!(numbers(&primary, database).await, "1");
    primary.stop().await;
}

/// Counts the warnings and errors that are logged.
#[derive(Default)]
struct Warnings(AtomicUsize);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::WARN
    }

    fn event(&self, _: &Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

/// An open transaction must not block a log purge or a shutdown, and none of its changes may survive.
#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_holds_up_neither_stop_nor_deletion() {
    let directory = TempDir::new().unwrap();
    let (primary, database) = begun(directory.path()).await;
    let other = create(&primary, "other").await;
    let lost = Open::begun(1, &primary, other).await;
    primary.delete(other, None).await.unwrap();
    let gone = lost.take(Action::Commit).await.unwrap_err();
    assert_eq!(gone.kind, FailureKind::NoDatabase);

    let mut open = Open::begun(2, &primary, database).await;
    open.run("INSERT INTO t VALUES (1)").await;
    let warnings = Arc::new(Warnings::default());
    primary.stop().with_subscriber(Arc::clone(&warnings)).await;
    let given_up = warnings.0.load(Ordering::Relaxed);
    assert_eq!(given_up, 0, "a stop warns of each wait that it gives up");
    drop(primary);
    let primary = start(directory.path()).await;
    assert_eq!(numbers(&primary, database).await, serde_json::Value::Null);
    let lost = Open::named(2, &primary, database);
    assert_eq!(
        lost.take(Action::Commit).await,
        Ok(StepResult::Ended(EndReason::Lost))
    );
    primary.stop().await;
}

async fn insert(primary: &Primary, database: DatabaseId, number: u32) {
    let insert = format!("INSERT INTO t VALUES ({number})");
    run(primary, request(database, &insert, &[])).await.unwrap();
}

/// A transaction that only reads blocks no other and sees one snapshot. It must not write once what it has read has
/// changed.
#[tokio::test(flavor = "multi_thread")]
async fn read_transaction_blocks_no_write_and_cannot_write_upon_outdated_reads() {
    const COUNT: &str = "SELECT count(*) FROM t";
    let directory = TempDir::new().unwrap();
    let (primary, database) = begun(directory.path()).await;
    let deferred = |name| Open::begun_to(Mode::Deferred, name, &primary, database);
    let mut first = deferred(1).await;
    let mut second = deferred(2).await;
    assert_eq!(first.run(COUNT).await[0][0], 0);
    insert(&primary, database, 1).await;
    assert_eq!(first.run(COUNT).await[0][0], 0);
    // A transaction's snapshot is taken at its first read, not at BEGIN.
    assert_eq!(second.run(COUNT).await[0][0], 1);
    let refused = first.take(statement("INSERT INTO t VALUES (2)")).await;
    let Ok(StepResult::Refused { failure, is_open }) = refused else {
        panic!("{refused:?}")
    };
    assert!(is_open && failure.message.contains("SQLITE_BUSY_SNAPSHOT"));
    first.number += 1;
    assert_eq!(first.run(COUNT).await[0][0], 0);
    first.answered(Action::Commit).await;

    second.run("SAVEPOINT a").await;
    second.run("INSERT INTO t VALUES (3)").await;
    assert_eq!(second.run(COUNT).await[0][0], 2);
    // `second` now holds the write lock, and still has its savepoint.
    let mut third = deferred(3).await;
    let mut late = request(database, "INSERT INTO t VALUES (4)", &[]);
    late.call.limit = Duration::from_millis(100);
    run(&primary, late).await.unwrap_err();
    assert_eq!(third.run(COUNT).await[0][0], 1);
    second.run("ROLLBACK TO a").await;
    second.run("INSERT INTO t VALUES (5)").await;
    second.answered(Action::Commit).await;
    second.answered(Action::Commit).await;
    assert_eq!(numbers(&primary, database).await, "1,5");
    assert_eq!(third.run(COUNT).await[0][0], 1);
    third.answered(Action::RollBack).await;
    // A transaction that has read nothing cannot conflict with a later commit.
    let mut fourth = deferred(4).await;
    insert(&primary, database, 6).await;
    fourth.run("INSERT INTO t VALUES (7)").await;
    fourth.answered(Action::Commit).await;
    assert_eq!(numbers(&primary, database).await, "1,5,6,7");
    primary.stop().await;
}

/// The other writes wait for the lock, so only the check under the lock can see them.
#[tokio::test(flavor = "multi_thread")]
async fn a_first_write_goes_on_unless_its_reads_have_changed_or_a_restore_lies_between() {
    let directory = TempDir::new().unwrap();
    let (primary, database) = begun(directory.path()).await;
    let other = request(database, "CREATE TABLE other(n)", &[]);
    let created = run(&primary, other).await.unwrap().bookmark;
    let reading = async |name| {
        let mut open = Open::begun_to(Mode::Deferred, name, &primary, database).await;
        open.run("SELECT count(*) FROM t").await;
        open
    };
    let refusal = |result| match result {
        Ok(StepResult::Refused {
            failure,
            is_open: true,
        }) => Some(failure.message),
        Ok(StepResult::Answer(_)) => None,
        other => panic!("{other:?}"),
    };
    for (name, table, is_conflict) in [(1, "other", false), (3, "t", true)] {
        let mut open = reading(name).await;
        let mut holder = Open::begun(name + 1, &primary, database).await;
        holder.run(&format!("INSERT INTO {table} VALUES (1)")).await;
        let write = open.take(statement("INSERT INTO other VALUES (2)"));
        let (written, _) = tokio::join!(write, holder.answered(Action::Commit));
        let refused = refusal(written);
        assert_eq!(
            refused.is_some_and(|it| it.contains("changed a page")),
            is_conflict
        );
        open.number += 1;
        open.answered(Action::Commit).await;
    }
    let count = request(database, "SELECT count(*) FROM other", &[]);
    assert_eq!(rows(&run(&primary, count).await.unwrap())[0][0], 2);

    let restore = async |to| {
        primary
            .restore(database, Moment::Bookmark(to), None)
            .await
            .unwrap()
    };
    restore(created).await;
    run(
        &primary,
        request(database, "INSERT INTO other VALUES (3)", &[]),
    )
    .await
    .unwrap();
    let open = reading(5).await;
    restore(created).await;
    let refused = refusal(open.take(statement("INSERT INTO t VALUES (2)")).await);
    assert!(refused.is_some_and(|it| it.contains("was restored")));
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_was_begun_to_read_never_writes() {
    let directory = TempDir::new().unwrap();
    let (primary, database) = begun(directory.path()).await;
    let mut open = Open::begun_to(Mode::Read, 1, &primary, database).await;
    for sql in [
        "INSERT INTO t VALUES (1)",
        "DELETE FROM t",
        "DROP TABLE IF EXISTS x",
    ] {
        let refused = open.take(statement(sql)).await;
        let Ok(StepResult::Refused { failure, is_open }) = refused else {
            panic!("{refused:?}")
        };
        assert!(is_open && failure.message.contains("SQLITE_READONLY"));
        open.number += 1;
    }
    assert_eq!(open.run("SELECT count(*) FROM t").await[0][0], 0);
    primary.abandon(database, open.name);
    let gone = open.take(statement("SELECT 1")).await;
    assert_eq!(gone, Ok(StepResult::Ended(EndReason::Lost)));
    primary.stop().await;
}

/// The Rust client takes "committed" for success, so a retry must not get that status while the COMMIT can still be lost.
#[tokio::test(flavor = "multi_thread")]
async fn retry_is_not_told_of_a_commit_that_no_majority_has() {
    let cell = Cell::start().await;
    let database = crate::cell::database(&cell).await;
    let (leading, leader) = cell.leader().await;
    let mut open = Open::begun(1, &leader, database).await;
    open.run("CREATE TABLE doubtful(n)").await;
    let followers = cell.running().into_iter().map(|(node, _)| node);
    for node in followers
        .filter(|node| *node != leading)
        .collect::<Vec<_>>()
    {
        cell.kill(node);
    }
    open.patience = Duration::from_millis(500);
    let retries = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        tokio::join!(
            open.take(statement("SELECT 1")),
            open.take(begin(Mode::Write))
        )
    };
    let (committed, (ran, began)) = tokio::join!(open.take(Action::Commit), retries);
    assert!(
        !matches!(committed, Ok(StepResult::Answer(_))),
        "{committed:?}"
    );
    assert_ne!(ran, Ok(StepResult::Ended(EndReason::Committed)));
    assert!(!began.is_err_and(|failure| failure.message.contains("committed the transaction")));
    drop(leader);
    cell.kill_all();
}

/// A request that waits for the write lock ends an idle transaction. Each of these would wait longer than its deadline.
#[tokio::test(flavor = "multi_thread")]
async fn requests_that_write_nothing_do_not_wait_for_the_lock() {
    let directory = TempDir::new().unwrap();
    let (primary, database) = begun(directory.path()).await;
    let hasty = |id, sql| {
        let mut request = named(id, request(database, sql, &[]));
        request.call.limit = Duration::from_secs(4);
        request
    };
    let failure = async |request| run(&primary, request).await.unwrap_err().kind;
    let insert = "INSERT INTO t VALUES (1)";
    run(&primary, hasty(2, insert)).await.unwrap();
    let mut open = Open::begun(1, &primary, database).await;
    open.run("INSERT INTO t VALUES (2)").await;

    assert_eq!(failure(hasty(3, "SELECT m FROM t")).await, FailureKind::Sql);
    assert!(run(&primary, hasty(2, insert)).await.unwrap().repeated);
    let mut forbidden = hasty(4, insert);
    forbidden.call.rights = Right::Read.into();
    assert_eq!(failure(forbidden).await, Failure::lacks(Right::Write).kind);
    let mut described = hasty(5, insert);
    described.shape = RowShape::Descriptions.into();
    run(&primary, described).await.unwrap();

    open.answered(Action::Commit).await;
    assert_eq!(numbers(&primary, database).await, "1,2");
    primary.stop().await;
}
