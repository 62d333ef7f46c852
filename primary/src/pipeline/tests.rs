//! Cases that cannot be provoked from outside: a term that ends at a certain moment, and a log with entries that only a
//! deposed leader would write.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use tidemark_consensus::testing::{close_fence, depose, wait_until};
use tidemark_consensus::{Command, Proposed, RequestTable};
use tidemark_host::budget::{Holder, Sizes};
use tidemark_host::{Deadline, DiskPath, TempDir, Threads};
use tidemark_protocol::interactive::Mode;
use tidemark_protocol::{
    Admin, Bookmark, Execute, Executed, Failure, FailureKind, Moment, Operation, Position,
    ReadContract, RequestId, Retry, Seq, Sql, Term, Transaction,
};
use tidemark_replication::After;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::handle::DatabaseHandle;
use super::interactive::{StepOutcome, StepRunner};
use crate::calls::{Operations, call, sent};
use crate::testing::{
    DEADLINE, Fixed, Gate, INSERT, TABLE, database, database_in, request, serving_after, start,
    start_on, start_ticking, start_with_database, start_within, write,
};
use crate::voter::Primary;

/// Runs a write in a task of its own.
fn spawn_write(
    handle: &Arc<DatabaseHandle>,
    sql: &'static str,
    term: Term,
    deadline: Duration,
) -> JoinHandle<Result<Position, FailureKind>> {
    let handle = Arc::clone(handle);
    let request = Execute {
        call: call(deadline),
        ..request(handle.id(), sql)
    };
    let deadline = Deadline::after(deadline);
    tokio::spawn(async move {
        let written = handle.write(request, Seq::ZERO, term, deadline).await;
        written.map(|w| w.position).map_err(|failure| failure.kind)
    })
}

/// A sequence number names one proposal. A client that has seen a refused one must not mistake another for it.
#[tokio::test(flavor = "multi_thread")]
async fn sequence_number_of_a_refused_write_is_not_used_again() {
    let (_directory, primary, handle, term) = start_with_database().await;
    let before = write(&handle, TABLE, term).await.unwrap();

    // The node still believes that it leads, and the log refuses its write.
    let newer = Term(term.0 + 1);
    close_fence(&primary.consensus, newer);
    let refused = write(&handle, INSERT, term).await;
    assert_eq!(refused, Err(FailureKind::Unavailable));
    assert!(handle.wait_drained().await);
    assert_eq!(handle.database().position(), Some(before));

    depose(&primary.consensus, newer).await;
    let later = serving_after(&primary, term).await;
    let after = write(&handle, INSERT, later).await.unwrap();
    let refused = before.seq.0 + 1;
    assert!(after.seq.0 > refused, "{before}, refused, {after}");
    let rows = write(&handle, "DELETE FROM t", later).await.unwrap();
    assert!(rows.seq > after.seq);
    assert!(
        primary
            .verify(handle.id().uuid_if_first())
            .await
            .unwrap()
            .intact
    );
    drop(handle);
    primary.stop().await;
}

/// A queued write must not run in a later term, even if the same node leads it. What the leader checked may no longer
/// hold.
#[tokio::test(flavor = "multi_thread")]
async fn write_admitted_in_an_older_term_is_refused_in_a_newer_one() {
    let (_directory, primary, handle, term) = start_with_database().await;
    let before = write(&handle, TABLE, term).await.unwrap();

    depose(&primary.consensus, Term(term.0 + 1)).await;
    let later = serving_after(&primary, term).await;
    assert_eq!(later, Term(term.0 + 2), "another could have led in between");
    let stale = write(&handle, INSERT, term).await;
    assert_eq!(stale, Err(FailureKind::Unavailable));
    let nothing = write(&handle, "DELETE FROM t WHERE n = 7", later).await;
    assert_eq!(nothing, Ok(before), "nothing happened");
    drop(handle);
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_that_a_full_request_table_may_have_forgotten_does_not_run() {
    let (directory, uploads) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let primary = start_ticking(directory.path()).await;
    let handle = database(&primary).await;
    let term = serving_after(&primary, Term(0)).await;
    let empty = write(&handle, TABLE, term).await.unwrap();
    let uuid = handle.id().uuid_if_first();
    let key = *primary.catalogue.get().unwrap().bookmark_key();
    let past = Moment::Bookmark(Bookmark::issue(&key, uuid, empty));
    let file = uploads.path().join("import.sql");
    file.write(INSERT).unwrap();
    let now_ms = || primary.context.environment.clock.unix_ms();

    // Returns whether the request changed the database, and how it failed.
    let send = async |kind: &str, id: u8, age_ms: Option<u64>| {
        // This row gives a restore something to undo.
        let before = write(&handle, INSERT, term).await.unwrap();
        let mut sql = request(handle.id(), INSERT);
        let sent_ms = now_ms();
        sql.call.request = Some(RequestId::from_bytes([id; 16]));
        sql.call.retry = age_ms.map(|age_ms| Retry { age_ms, sent_ms });
        let import = Operation::Import(uuid, Arc::new(file.open().unwrap()), None);
        let restore = Operation::Restore(uuid, past, None);
        let failure = match kind {
            "import" => primary.perform(sql.call, import).await.err(),
            "restore" => primary.perform(sql.call, restore).await.err(),
            _ => primary.execute(sql).await.err(),
        };
        let changed = handle.database().position() != Some(before);
        (changed, failure.map(|it| it.kind))
    };
    let (ran, repeated) = ((true, None), (false, None));
    let unknown = (false, Some(FailureKind::Unknown));
    let late = Some(300_000);
    let kinds = [("sql", 10), ("import", 20), ("restore", 30)];
    for (kind, id) in kinds {
        assert_eq!(
            send(kind, id, late).await,
            ran,
            "{kind}: the table has room"
        );
    }

    let full = RequestTable::full_for_test(empty, now_ms() - 10_000);
    let small = handle.with_requests(|it| std::mem::replace(it, full));
    let small = small.await.unwrap();
    for (kind, id) in kinds {
        assert_eq!(send(kind, id, late).await, unknown, "{kind}: forgotten");
        assert_eq!(send(kind, id + 1, None).await, ran, "{kind}: a first try");
        assert_eq!(send(kind, id + 1, late).await, repeated, "{kind}: kept");
        assert_eq!(send(kind, id + 2, Some(0)).await, ran, "{kind}: in time");
    }
    // The voter saves the table when it stops, which takes long for a full one.
    handle.with_requests(|it| *it = small).await.unwrap();
    drop(handle);
    primary.stop().await;
}

/// The transactions of three writes to a new database, and its four positions.
async fn three_transactions(directory: &DiskPath) -> (Vec<Transaction>, Vec<Position>) {
    let primary = start(directory).await;
    let handle = database(&primary).await;
    let base = handle.database().position().unwrap();
    let term = serving_after(&primary, Term(0)).await;
    let mut positions = vec![base];
    for sql in [TABLE, INSERT, INSERT] {
        positions.push(write(&handle, sql, term).await.unwrap());
    }
    let feed = &primary.context.feed;
    // The feed gets the last transaction a moment after the writer.
    wait_until(|| (feed.newest(handle.id()) == positions.last().copied()).then_some(())).await;
    let After::Transactions(transactions) = feed.after(handle.id(), base, usize::MAX) else {
        panic!("they have just been written");
    };
    drop(handle);
    primary.stop().await;
    (transactions, positions)
}

async fn propose(primary: &Primary, term: Term, transaction: &Transaction) {
    let (done, outcome) = oneshot::channel();
    let command = Command::Transaction(transaction.clone());
    let done = move |proposed| done.send(proposed).unwrap();
    primary.consensus.propose(term, command, done);
    let outcome = tokio::time::timeout(DEADLINE, outcome).await.unwrap();
    assert!(matches!(outcome, Ok(Proposed::Committed { .. })));
}

/// Replicas may show a committed transaction. If this node fails to apply it, its older state must not pass for the newest.
#[tokio::test(flavor = "multi_thread")]
async fn wait_for_a_transaction_that_cannot_be_applied_fails() {
    let (twin, directory) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (transactions, positions) = three_transactions(twin.path()).await;
    let primary = start(directory.path()).await;
    let handle = database(&primary).await;
    let held = handle.hold_writer().await;
    // The copy lacks the first transaction, so the second does not fit.
    handle.enqueue_committed(transactions[1].clone()).await;
    assert!(!handle.is_damaged());
    let (waited, ()) = tokio::join!(biased; handle.caught_up(), async { drop(held) });
    assert_eq!(waited.unwrap_err().kind, FailureKind::Damaged);
    assert_ne!(handle.database().position(), Some(positions[2]));
}

/// The log has the third transaction before the second: its base was refused, and a retry then produced the same state. So the third
/// was refused too. After a crash the log replays all three onto files whose position now matches the third's base.
#[test]
fn refused_transaction_that_the_log_repeats_is_refused_again() {
    let (twin, directory) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let runtime = Runtime::new().unwrap();
    let (transactions, positions) = runtime.block_on(three_transactions(twin.path()));
    let [first, second, third] = &transactions[..] else {
        panic!("{} transactions", transactions.len());
    };
    let reached = positions[2];
    runtime.block_on(async {
        let primary = start(directory.path()).await;
        let handle = database(&primary).await;
        assert_eq!(
            handle.id(),
            first.header().database,
            "the twin drew the same"
        );
        let term = serving_after(&primary, Term(0)).await;
        for transaction in [first, third, second] {
            propose(&primary, term, transaction).await;
        }
        assert!(handle.wait_drained().await);
        assert_eq!(handle.database().position(), Some(reached));
    });
    // The node crashes without a persist.
    runtime.shutdown_background();

    let runtime = Runtime::new().unwrap();
    runtime.block_on(async {
        let primary = start(directory.path()).await;
        let handle = primary
            .databases
            .handle(first.header().database)
            .await
            .unwrap();
        assert!(handle.wait_drained().await);
        assert_eq!(handle.database().position(), Some(reached));
        assert!(
            primary
                .verify(handle.id().uuid_if_first())
                .await
                .unwrap()
                .intact
        );
        let term = serving_after(&primary, Term(0)).await;
        let next = write(&handle, INSERT, term).await.unwrap();
        assert!(next.seq > reached.seq);
        drop(handle);
        primary.stop().await;
    });
}

/// A writer that is slower than the log must not exhaust memory. Nor may a transaction larger than the whole budget block the log for ever.
#[tokio::test(flavor = "multi_thread")]
async fn log_waits_while_the_memory_budget_is_used_up() {
    let (twin, directory) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (transactions, positions) = three_transactions(twin.path()).await;
    let sizes = Sizes {
        committed_bytes: 1,
        ..Sizes::default()
    };
    let primary = start_within(directory.path(), sizes).await;
    let handle = database(&primary).await;
    let term = serving_after(&primary, Term(0)).await;
    let held = handle.hold_writer().await;
    propose(&primary, term, &transactions[0]).await;
    assert_eq!(handle.newest(), Some(positions[1]));
    let next = {
        let (primary, transaction) = (Arc::clone(&primary), transactions[1].clone());
        tokio::spawn(async move { propose(&primary, term, &transaction).await })
    };
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(handle.newest(), Some(positions[1]));
    drop(held);
    next.await.unwrap();
    propose(&primary, term, &transactions[2]).await;
    assert!(handle.wait_drained().await);
    assert_eq!(handle.database().position(), Some(positions[3]));
    drop(handle);
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_counts_once_though_the_node_has_no_memory_for_request_ids() {
    let directory = TempDir::new().unwrap();
    let sizes = Sizes {
        request_id_bytes: 0,
        ..Sizes::default()
    };
    let (mut first_tries, mut id) = (Vec::new(), None);
    for is_retry in [false, true] {
        let primary = start_within(directory.path(), sizes).await;
        let term = serving_after(&primary, Term(0)).await;
        let handle = match id {
            None => database(&primary).await,
            Some(id) => primary.databases.handle(id).await.unwrap(),
        };
        id = Some(handle.id());
        write(&handle, "CREATE TABLE IF NOT EXISTS t(n)", term)
            .await
            .unwrap();
        let insert = async |number: u128| {
            let mut insert = request(handle.id(), INSERT);
            insert.call.request = Some(RequestId::from_bytes((number + 1).to_le_bytes()));
            let written = handle.write(insert, Seq::ZERO, term, Deadline::after(DEADLINE));
            let written = written.await.unwrap();
            assert_eq!(written.repeated, is_retry);
            written.position
        };
        let inserts = stream::iter(0..2000).map(insert).buffered(50);
        let positions: Vec<_> = inserts.collect().await;
        if !is_retry {
            first_tries.clone_from(&positions);
        }
        assert_eq!(positions, first_tries);
        assert_eq!(handle.context.environment.budget.request_id_bytes.used(), 0);
        drop(handle);
        primary.stop().await;
    }
}

/// A follower may apply a committed transaction before its leader does, and hand out the bookmark.
#[tokio::test(flavor = "multi_thread")]
async fn bookmark_of_what_is_committed_and_not_applied_yet_is_not_lost() {
    let (twin, directory) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (transactions, positions) = three_transactions(twin.path()).await;
    let sizes = Sizes {
        committed_bytes: 1,
        ..Sizes::default()
    };
    let primary = start_within(directory.path(), sizes).await;
    let handle = database(&primary).await;
    let term = serving_after(&primary, Term(0)).await;
    let before = primary.consensus.metrics().appended.unwrap();
    let held = handle.hold_writer().await;
    propose(&primary, term, &transactions[0]).await;
    let applied = {
        let (primary, transaction) = (Arc::clone(&primary), transactions[1].clone());
        tokio::spawn(async move { propose(&primary, term, &transaction).await })
    };
    wait_until(|| {
        primary
            .consensus
            .metrics()
            .committed
            .filter(|at| at.0 >= before.0 + 2)
    })
    .await;
    let catalogue = primary.catalogue.get().unwrap();
    let bookmark = Bookmark::issue(
        catalogue.bookmark_key(),
        handle.id().uuid_if_first(),
        positions[2],
    );
    let mut read = request(handle.id(), "SELECT 1");
    read.read = ReadContract::Bookmark(bookmark);
    let mut answered = {
        let primary = Arc::clone(&primary);
        tokio::spawn(async move { primary.execute(sent(read)).await })
    };
    // The first check of the bookmark ends before the writer has the second transaction.
    handle.wait_queued(2).await;
    let behind = handle.hold_writer_next();
    drop(held);
    applied.await.unwrap();
    tokio::select! {
        early = &mut answered => panic!("it did not look again: {early:?}"),
        () = handle.wait_queued(2) => drop(behind),
    }
    let Ok(Executed::Answer(answer)) = answered.await.unwrap() else {
        panic!("no answer");
    };
    assert_eq!(answer.bookmark, bookmark);
    drop(handle);
    primary.stop().await;
}

/// The log has the client's write and then another leader's, which replaces this leader's next write. The writer receives
/// both at once.
#[tokio::test(flavor = "multi_thread")]
async fn write_that_is_committed_is_answered_though_those_behind_it_are_given_up() {
    let (twin, directory) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (transactions, positions) = three_transactions(twin.path()).await;
    let primary = start(directory.path()).await;
    let handle = database(&primary).await;
    let term = serving_after(&primary, Term(0)).await;

    let held = handle.hold_writer().await;
    let first = spawn_write(&handle, TABLE, term, DEADLINE);
    handle.wait_queued(1).await;
    let between = handle.hold_writer_next();
    let second = spawn_write(&handle, "INSERT INTO t VALUES (2)", term, DEADLINE);
    handle.wait_queued(3).await;
    let last = handle.hold_writer_next();
    drop(held);
    wait_until(|| (handle.newest() == Some(positions[1])).then_some(())).await;
    propose(&primary, term, &transactions[1]).await;
    drop(between);
    drop(last);
    assert_eq!(first.await.unwrap(), Ok(positions[1]));
    assert_eq!(second.await.unwrap(), Err(FailureKind::Unknown));
    assert!(handle.wait_drained().await);
    assert_eq!(handle.database().position(), Some(positions[2]));
    drop(handle);
    primary.stop().await;
}

/// The staleness that the answer to a read reports.
async fn staleness(primary: &Primary, read: Execute) -> Option<Duration> {
    let answer = primary.execute(sent(read)).await.unwrap();
    let Executed::Answer(answer) = answer else {
        panic!("{answer:?}");
    };
    answer.delivered.staleness
}

/// A committed transaction may be visible on a replica before the leader's readers see it.
#[tokio::test(flavor = "multi_thread")]
async fn plain_read_claims_to_miss_nothing_only_if_readers_see_all_that_was_committed() {
    let (twin, directory) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (transactions, _) = three_transactions(twin.path()).await;
    let primary = start(directory.path()).await;
    let handle = database(&primary).await;
    let term = serving_after(&primary, Term(0)).await;
    propose(&primary, term, &transactions[0]).await;
    assert!(handle.wait_drained().await);
    let plain = || request(handle.id(), "SELECT count(*) FROM t");
    assert_eq!(staleness(&primary, plain()).await, Some(Duration::ZERO));
    let held = handle.hold_writer().await;
    propose(&primary, term, &transactions[1]).await;
    assert_eq!(staleness(&primary, plain()).await, None);
    drop(held);
    assert!(handle.wait_drained().await);
    assert_eq!(staleness(&primary, plain()).await, Some(Duration::ZERO));
    drop(handle);
    primary.stop().await;
}

/// A statement that never ends.
const ENDLESS: &str =
    "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT count(*) FROM c";

/// A write's commit must not wait for later requests.
#[tokio::test(flavor = "multi_thread")]
async fn write_is_proposed_though_the_next_request_runs_and_runs() {
    let (_directory, primary, handle, term) = start_with_database().await;
    let before = write(&handle, TABLE, term).await.unwrap();
    let held = handle.hold_writer().await;
    let mut writes = Vec::new();
    for queued in 1..=2 {
        writes.push(spawn_write(&handle, INSERT, term, 2 * DEADLINE));
        handle.wait_queued(queued).await;
    }
    let ends = Instant::now() + DEADLINE;
    let endless = spawn_write(&handle, ENDLESS, term, DEADLINE);
    handle.wait_queued(3).await;
    drop(held);
    while (handle.newest()).is_none_or(|newest| newest.seq.0 < before.seq.0 + 2) {
        tokio::time::sleep(Duration::from_millis(5)).await;
        assert!(Instant::now() < ends, "the commits waited for the request");
    }
    assert_eq!(endless.await.unwrap(), Err(FailureKind::Deadline));
    for write in writes {
        write.await.unwrap().unwrap();
    }
    drop(handle);
    primary.stop().await;
}

/// The writer's state is unknown after a panic, so the node must end and recover from its files.
#[tokio::test(flavor = "multi_thread")]
async fn writer_that_panics_takes_the_node_down_and_says_so_to_those_that_wait() {
    let (_directory, primary, handle, term) = start_with_database().await;
    write(&handle, TABLE, term).await.unwrap();
    let held = handle.hold_writer().await;
    handle.break_writer();
    let behind = spawn_write(&handle, INSERT, term, DEADLINE);
    handle.wait_queued(2).await;
    drop(held);
    let behind = behind.await.unwrap();
    assert_eq!(behind, Err(FailureKind::Unavailable), "nothing happened");
    assert!(handle.is_damaged());
    assert!(primary.context.fatal.borrow().is_some());
    let next = write(&handle, INSERT, term).await;
    assert_eq!(next, Err(FailureKind::Unavailable), "no passing shortage");
}

/// A client that is gone may send the write again elsewhere, perhaps without an id.
#[tokio::test(flavor = "multi_thread")]
async fn write_whose_client_is_gone_before_it_begins_does_not_happen() {
    let (_directory, primary, handle, term) = start_with_database().await;
    let before = write(&handle, TABLE, term).await.unwrap();
    let held = handle.hold_writer().await;
    let abandoned = spawn_write(&handle, INSERT, term, DEADLINE);
    handle.wait_queued(1).await;
    let places = handle.free_permits();
    abandoned.abort();
    abandoned.await.unwrap_err();
    assert_eq!(
        handle.free_permits(),
        places,
        "its place is taken until it is its turn"
    );
    drop(held);
    let nothing = write(&handle, "DELETE FROM t WHERE n = 1", term).await;
    assert_eq!(nothing, Ok(before));
    assert!(handle.wait_drained().await);
    assert_eq!(handle.free_permits(), places + 1);
    drop(handle);
    primary.stop().await;
}

/// Otherwise each checkpoint would briefly stall all writes.
#[tokio::test(flavor = "multi_thread")]
async fn writes_are_answered_while_a_checkpoint_copies_the_wal() {
    let directory = TempDir::new().unwrap();
    let gate = Gate::new();
    let threads = Arc::clone(&gate) as Arc<dyn Threads>;
    let primary = start_on(
        directory.path(),
        Sizes::default(),
        threads,
        Arc::new(Fixed::default()),
    )
    .await;
    let handle = database(&primary).await;
    let term = serving_after(&primary, Term(0)).await;
    write(&handle, TABLE, term).await.unwrap();
    let large = "INSERT INTO t VALUES (zeroblob(3000000))";
    let asked_at = write(&handle, large, term).await.unwrap();

    // The writer already has its thread, so the next job that the gate blocks is the WAL copier.
    let held = handle.hold_writer().await;
    let persisted = handle.persist();
    gate.allow(0);
    drop(held);
    gate.wait_for_held_job().await;
    gate.allow(usize::MAX);
    for _ in 0..3 {
        write(&handle, INSERT, term).await.unwrap();
    }
    let last = write(&handle, INSERT, term).await.unwrap();
    assert_eq!(handle.database().position(), Some(last), "readers see it");
    gate.open();
    let durable = tokio::time::timeout(DEADLINE, persisted).await.unwrap();
    // The request table was written before the later writes, so the log must keep those.
    assert_eq!(durable.unwrap(), asked_at);
    assert_eq!(handle.persist().await.unwrap(), last);
    drop(handle);
    primary.stop().await;
}

/// The log must be purged even if some database always has an open transaction, or the disk fills.
#[tokio::test(flavor = "multi_thread")]
async fn purge_of_the_log_passes_an_open_transaction() {
    let (_home, primary, handle, term) = start_with_database().await;
    write(&handle, TABLE, term).await.unwrap();
    let name = RequestId::from_bytes([7; 16]);
    let step = StepRunner {
        handle: &handle,
        name,
        number: 0,
        term,
        deadline: Deadline::after(DEADLINE),
        confirm: || async { Ok(true) },
    };
    let Ok(StepOutcome::Done(_, written)) = step.begin(Mode::Write, Seq::ZERO).await else {
        panic!("the lock is free")
    };
    assert_eq!(handle.persist().await.unwrap(), written);
    let committed = step.commit(tidemark_protocol::Rights::ALL).await.unwrap();
    assert!(matches!(committed, StepOutcome::Done(..)), "{committed:?}");
    drop(handle);
    primary.stop().await;
}

/// Otherwise one slow export would let the log of all databases fill the disk.
#[tokio::test(flavor = "multi_thread")]
async fn log_is_purged_while_a_snapshot_is_held_and_the_wal_keeps_the_writes() {
    let (home, primary, handle, term) = start_with_database().await;
    write(&handle, TABLE, term).await.unwrap();
    let snapshot = handle.database().snapshot().unwrap();
    let last = write(&handle, INSERT, term).await.unwrap();
    let durable = primary.consensus.snapshot(DEADLINE).await.unwrap();
    assert_eq!(primary.consensus.metrics().purged, durable);
    let in_file = handle.ask(|writer| writer.owner.durable()).await.unwrap();
    assert!(!in_file.reached(&last), "only the WAL has it");

    // The log has nothing new, so the stop makes no checkpoint.
    let id = handle.id();
    drop((snapshot, handle));
    primary.stop().await;
    drop(primary);
    let primary = start(home.path()).await;
    let verified = primary.verify(id.uuid_if_first()).await.unwrap();
    assert_eq!((verified.position, verified.intact), (last, true));
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_places_for_requests_are_not_for_a_database_with_a_long_queue() {
    let folder = TempDir::new().unwrap();
    let primary = start(folder.path()).await;
    let term = serving_after(&primary, Term(0)).await;
    let noisy = database(&primary).await;
    let quiet = database_in(&primary, "quiet", None).await;
    // Block the writer, so that its writes queue.
    let (go_on, held) = std::sync::mpsc::channel::<()>();
    noisy.post(move |_| held.recv().unwrap());
    let mut queued = Vec::from_iter((0..16).map(|_| Box::pin(write(&noisy, "SELECT 1", term))));
    assert!(queued.iter_mut().all(|it| it.now_or_never().is_none()));

    let requests = &noisy.context.environment.budget.requests;
    let others = requests.reserve_anyway(Holder::NODE, requests.size() - 10);
    let refused = write(&noisy, TABLE, term).await;
    assert_eq!(refused, Err(FailureKind::Overloaded));
    write(&quiet, TABLE, term).await.unwrap();

    drop(others);
    queued.push(Box::pin(write(&noisy, TABLE, term)));
    assert!(queued[16].as_mut().now_or_never().is_none());
    go_on.send(()).unwrap();
    for write in queued {
        write.await.unwrap();
    }
    primary.stop().await;
}

/// Returns a request with an id.
fn with_id(handle: &DatabaseHandle, sql: &str) -> Execute {
    let mut request = request(handle.id(), sql);
    request.call.request = Some(RequestId::from_bytes([9; 16]));
    request
}

/// A client that is told of a failure may assume that its request had no effect, and has none later.
#[tokio::test(flavor = "multi_thread")]
async fn refused_retry_gets_the_outcome_of_a_first_try_that_waits_for_the_lock() {
    let (_home, primary, handle, term) = start_with_database().await;
    write(&handle, TABLE, term).await.unwrap();
    let deadline = Deadline::after(DEADLINE);
    let step = StepRunner {
        handle: &handle,
        name: RequestId::from_bytes([7; 16]),
        number: 0,
        term,
        deadline,
        confirm: || async { Ok(true) },
    };
    step.begin(Mode::Write, Seq::ZERO).await.unwrap();
    let insert = with_id(&handle, INSERT);
    let (call, failure) = (insert.call, Failure::new(FailureKind::Sql, "on a reader"));
    let mut first = Box::pin(handle.write(insert, Seq::ZERO, term, deadline));
    assert!(first.as_mut().now_or_never().is_none());
    let (retry, first, _) = tokio::join!(
        biased;
        handle.refuse(failure, call, term, deadline),
        first,
        step.roll_back(),
    );
    let (first, retry) = (first.unwrap(), retry.unwrap());
    assert_eq!((retry.position, retry.repeated), (first.position, true));
    drop(handle);
    primary.stop().await;
}

/// One statement must not let the log of all databases fill the disk. Its database still keeps its rows and its request ids.
#[tokio::test(flavor = "multi_thread")]
async fn log_is_purged_and_the_voter_stops_while_a_writer_hangs() {
    let (home, primary, handle, term) = start_with_database().await;
    write(&handle, TABLE, term).await.unwrap();
    let (id, insert) = (handle.id(), with_id(&handle, INSERT));
    let last = handle.write(insert.clone(), Seq::ZERO, term, Deadline::after(DEADLINE));
    let last = last.await.unwrap().position;
    let hangs = hang(&handle).await;

    let durable = primary.consensus.snapshot(DEADLINE).await.unwrap();
    assert!(durable.is_some());
    assert_eq!(primary.consensus.metrics().purged, durable);
    let budget = &primary.context.environment.budget;
    let files = primary.databases.directory(id);
    let saved = RequestTable::open(&files, budget, id).unwrap();
    assert_eq!(saved.newest(), Some(last));
    drop(saved);
    let stopped = tokio::time::timeout(DEADLINE, primary.stop()).await;
    stopped.expect("the stop waited for the writer");

    drop((hangs, handle, primary));
    wait_until(|| (!tidemark_engine::is_open(&files)).then_some(())).await;
    let primary = start(home.path()).await;
    let Executed::Answer(answer) = primary.execute(sent(insert)).await.unwrap() else {
        panic!("no answer");
    };
    assert!(answer.repeated);
    let verified = primary.verify(id.uuid_if_first()).await.unwrap();
    assert_eq!((verified.position, verified.intact), (last, true));
    primary.stop().await;
}

/// Blocks the writer until the result is dropped. Returns once it is blocked.
async fn hang(handle: &DatabaseHandle) -> std::sync::mpsc::Sender<()> {
    let ((hangs, released), (begins, begun)) = (std::sync::mpsc::channel(), oneshot::channel());
    handle.post(move |_| {
        begins.send(()).unwrap();
        released.recv().unwrap_err();
    });
    begun.await.unwrap();
    hangs
}

/// Until a hanging writer has applied a committed transaction, only the log has it.
#[tokio::test(flavor = "multi_thread")]
async fn log_keeps_what_a_hanging_writer_has_not_applied() {
    let (twin, home) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (transactions, positions) = three_transactions(twin.path()).await;
    let primary = start(home.path()).await;
    let handle = database(&primary).await;
    let term = serving_after(&primary, Term(0)).await;
    propose(&primary, term, &transactions[0]).await;
    let hangs = hang(&handle).await;
    propose(&primary, term, &transactions[1]).await;

    let mut persisted = Box::pin(primary.databases.persist(handle.id()));
    // This is longer than a purge waits before it tries to do without the writer.
    let early = tokio::time::timeout(Duration::from_secs(6), &mut persisted).await;
    assert!(early.is_err(), "{early:?}");
    drop(hangs);
    assert_eq!(persisted.await.unwrap(), Some(positions[2]));
    drop(handle);
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_serves_again_while_a_writer_hangs() {
    let (_home, primary, handle, term) = start_with_database().await;
    let quiet = database_in(&primary, "quiet", None).await;
    write(&handle, TABLE, term).await.unwrap();
    let hangs = hang(&handle).await;
    depose(&primary.consensus, Term(term.0 + 1)).await;
    let later = serving_after(&primary, term).await;
    write(&quiet, TABLE, later).await.unwrap();
    drop((hangs, handle, quiet));
    primary.stop().await;
}
