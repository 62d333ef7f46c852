//! Readers: bounds, the pool, snapshots, exact positions across generations of the WAL.

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use tidemark_engine::{
    ApplyError, CheckpointMode, Control, ExecuteError, OpenError, Options, ReadError, Stamp,
};
use tidemark_host::budget::{Budget, Sizes};
use tidemark_protocol::render::{AnswerLimit, ResultSink};
use tidemark_protocol::transaction::TRANSACTION_BYTES_MAX;
use tidemark_protocol::{PAGE_SIZE, PageNo, RequestId, Seq, ValueRef};

use crate::support::{Node, Rows, id, soon, stamp, statement};

const FOREVER: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) \
                       SELECT count(*) FROM n";

#[test]
fn a_quick_read_that_ends_late_is_answered_unless_work_remains() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a); INSERT INTO t VALUES(7)");
    let one = statement("SELECT a FROM t");
    let read = |statements: &[_], steps_max| {
        let (deadline, mut rows) = (Instant::now(), Rows::default());
        let control = Control {
            deadline,
            steps_max,
        };
        let read = node.database.read(statements, &control, &mut rows);
        read.map(|_| rows.integer())
    };
    let (quick, alone) = (Some(u64::MAX), std::slice::from_ref(&one));
    assert_eq!(node.read(&one.sql).1.integer(), 7);
    assert_eq!(read(alone, quick).unwrap(), 7);
    for late in [
        read(alone, None),
        read(&[one.clone(), one.clone()], quick),
        read(&[statement(FOREVER)], quick),
    ] {
        assert!(matches!(late, Err(ReadError::Deadline)), "{late:?}");
    }
}

#[test]
fn a_read_over_its_steps_is_stopped_and_can_be_tried_elsewhere() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a); INSERT INTO t VALUES(1)");
    let mut rows = Rows::default();
    let control = Control {
        steps_max: Some(10_000),
        ..soon()
    };
    let result = node
        .database
        .read(&[statement(FOREVER)], &control, &mut rows);
    assert!(
        matches!(result, Err(ReadError::Budget { steps_max: 10_000 })),
        "{result:?}"
    );
    assert_eq!((rows.statements.len(), rows.resets > 0), (0, true));
    // A short read succeeds any number of times: steps are counted per request.
    for _ in 0..2000 {
        node.database
            .read(
                &[statement("SELECT a FROM t")],
                &control,
                &mut Rows::default(),
            )
            .unwrap();
    }
    // Many short statements add up.
    let many = "SELECT a FROM t;".repeat(2000);
    let result = node
        .database
        .read(&[statement(&many)], &control, &mut Rows::default());
    assert!(
        matches!(result, Err(ReadError::Budget { .. })),
        "{result:?}"
    );
    let result = node
        .owner
        .execute(&[statement(FOREVER)], &stamp(), &control, &mut rows);
    assert!(
        matches!(result, Err(ExecuteError::Budget { .. })),
        "{result:?}"
    );
}

#[test]
fn a_run_past_its_deadline_is_stopped() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a); INSERT INTO t VALUES(1)");
    let control = || Control::until(Instant::now() + Duration::from_millis(30));
    let result = node
        .database
        .read(&[statement(FOREVER)], &control(), &mut Rows::default());
    assert!(matches!(result, Err(ReadError::Deadline)), "{result:?}");
    let write = format!("DELETE FROM t; {FOREVER}");
    let result = node.owner.execute(
        &[statement(&write)],
        &stamp(),
        &control(),
        &mut Rows::default(),
    );
    assert!(matches!(result, Err(ExecuteError::Deadline)), "{result:?}");
    assert_eq!(node.execute("SELECT count(*) FROM t").1.integer(), 1);
    // The deadline of one request does not reach into the next.
    node.commit("INSERT INTO t VALUES(2)");
}

/// A sink that blocks in the middle of a row until the test signals.
struct Slow {
    reached: mpsc::Sender<()>,
    run_in_transaction: mpsc::Receiver<()>,
}

impl ResultSink for Slow {
    fn cell(&mut self, _index: usize, _value: ValueRef<'_>) {}
    fn end_row(&mut self) -> Result<(), AnswerLimit> {
        self.reached.send(()).unwrap();
        self.run_in_transaction.recv().unwrap();
        Ok(())
    }
    fn reset(&mut self) {}
}

#[test]
fn readers_are_bounded_and_waited_for() {
    let mut node = Node::with(&Options {
        readers_max: 1,
        ..Options::default()
    });
    node.commit("CREATE TABLE t(a); INSERT INTO t VALUES(1)");
    let (reached, is_reached) = mpsc::channel();
    let (run_in_transaction, may_go_on) = mpsc::channel();
    let database = node.database.clone();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut slow = Slow {
                reached,
                run_in_transaction: may_go_on,
            };
            database
                .read(&[statement("SELECT a FROM t")], &soon(), &mut slow)
                .unwrap();
        });
        is_reached.recv().unwrap();
        let now = Control::until(Instant::now());
        let result = node
            .database
            .read(&[statement("SELECT 1")], &now, &mut Rows::default());
        assert!(
            matches!(result, Err(ReadError::Busy { readers_max: 1 })),
            "{result:?}"
        );
        // The open reader blocks neither writes nor a checkpoint. It only keeps the WAL from restarting.
        node.commit("INSERT INTO t VALUES(2)");
        let report = node.owner.checkpoint(CheckpointMode::Truncate).unwrap();
        assert!(report.busy && report.durable.is_none(), "{report:?}");
        let waiting = scope.spawn(|| {
            node.database
                .read(&[statement("SELECT 1")], &soon(), &mut Rows::default())
        });
        run_in_transaction.send(()).unwrap();
        waiting.join().unwrap().unwrap();
    });
    node.bytes();
}

#[test]
fn positions_stay_exact_through_every_generation_of_the_wal() {
    let mut node = Node::new();
    let mut last = node
        .commit("CREATE TABLE t(a); INSERT INTO t VALUES(0)")
        .header()
        .next;
    let check = |node: &Node, last| {
        assert_eq!(node.read("SELECT a FROM t").0, last);
        // A snapshot opens a new connection.
        assert_eq!(node.database.snapshot().unwrap().position(), last);
    };
    for round in 0..30 {
        check(&node, last);
        let mode = match round % 3 {
            0 => CheckpointMode::Passive,
            1 => CheckpointMode::Restart,
            _ => CheckpointMode::Truncate,
        };
        let report = node.owner.checkpoint(mode).unwrap();
        assert_eq!(report.durable, Some(last));
        assert_eq!(node.owner.durable(), last);
        check(&node, last);
        for _ in 0..3 {
            last = node.commit("UPDATE t SET a = a + 1").header().next;
        }
    }
}

#[test]
fn a_read_that_touches_nothing_is_at_the_acknowledged_position() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a)");
    node.read("SELECT a FROM t");
    let last = node.commit("INSERT INTO t VALUES(1)").header().next;
    assert_eq!(node.read("SELECT 1").0, last);
    assert_eq!(node.read("SELECT 1; SELECT 2").0, last);
}

#[test]
fn a_snapshot_stays_while_the_database_goes_on() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a); INSERT INTO t VALUES(zeroblob(50000))");
    let taken = node.database.position().unwrap();
    let mut snapshot = node.database.snapshot().unwrap();
    node.commit("DELETE FROM t; CREATE TABLE u(a)");
    node.owner.checkpoint(CheckpointMode::Passive).unwrap();
    node.commit("INSERT INTO u VALUES(zeroblob(90000))");
    assert_eq!(snapshot.position(), taken);
    assert_eq!(snapshot.checksum().unwrap(), taken.checksum);
    let beyond = PageNo(snapshot.page_count() + 1);
    assert!(snapshot.page(beyond, &mut [0; PAGE_SIZE]).is_err());
    assert!(snapshot.page(PageNo(0), &mut [0; PAGE_SIZE]).is_err());
    drop(snapshot);
    node.bytes();
}

#[test]
fn a_directory_is_opened_once() {
    let node = Node::new();
    let open = || tidemark_engine::Database::open(&node.path, id(), &Options::default());
    assert!(matches!(open(), Err(OpenError::AlreadyOpen { .. })));
    let Node {
        database,
        owner,
        path,
        ..
    } = node;
    drop(owner);
    assert!(tidemark_engine::Database::open(&path, id(), &Options::default()).is_err());
    assert_eq!(Arc::strong_count(&database), 1);
    drop(database);
    // The temporary directory was removed with the node; opening makes a new one.
    tidemark_engine::Database::open(&path, id(), &Options::default()).unwrap();
    std::fs::remove_dir_all(&path).unwrap();
}

#[test]
fn stamps_become_part_of_the_record() {
    let mut node = Node::new();
    let request = RequestId::new(uuid::Uuid::from_u128(99));
    let stamp = Stamp {
        request: Some(request),
        proposed_at_ms: 1234,
        after: Seq(1000),
    };
    let sql = [statement("CREATE TABLE t(a)")];
    let made = node
        .owner
        .execute(&sql, &stamp, &soon(), &mut Rows::default())
        .unwrap()
        .unwrap();
    let header = *made.header();
    assert_eq!(
        (header.request, header.proposed_at_ms),
        (Some(request), 1234)
    );
    assert_eq!((header.base.seq, header.next.seq), (Seq(0), Seq(1001)));
    assert_eq!(header.database, id());
    let decoded = tidemark_protocol::Transaction::decode(made.encoded().copy()).unwrap();
    assert_eq!(decoded, made);
}

#[test]
fn what_is_too_large_fails_cleanly() {
    let options = Options {
        overlay_bytes_max: 3 << 20,
        ..Options::default()
    };
    let mut node = Node::with(&options);
    node.commit("CREATE TABLE t(a)");
    let blobs = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 280) \
                 INSERT INTO t SELECT zeroblob(1000000) FROM n";
    match node.try_execute(&[statement(blobs)]) {
        Err(ExecuteError::TooLarge { bytes, max, .. }) => {
            assert!(bytes > max && max <= TRANSACTION_BYTES_MAX);
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(node.execute("SELECT count(*) FROM t").1.integer(), 0);
    for _ in 0..2 {
        node.execute("INSERT INTO t VALUES(zeroblob(2000000))");
    }
    match node.try_execute(&[statement("INSERT INTO t VALUES(1)")]) {
        Err(ExecuteError::Backlog { bytes, max }) => assert!(bytes >= max),
        other => panic!("{other:?}"),
    }
    let tip = node.owner.tip().unwrap();
    node.owner.apply_pending(tip.seq).unwrap();
    node.commit("INSERT INTO t VALUES(1)");
    assert_eq!(node.read("PRAGMA integrity_check").1.text(), "ok");
}

/// Each value is within the size limit and fits in memory, but all values of the statement together do not.
#[test]
fn a_statement_that_would_take_all_memory_fails_and_the_next_is_done() {
    let budget = Budget::new(Sizes {
        statement_bytes: 300 << 20,
        ..Sizes::default()
    });
    let mut node = Node::with(&Options {
        budget,
        ..Options::default()
    });
    node.commit("CREATE TABLE t(a)");
    let many = vec!["randomblob(60000000)"; 20].join(", ");
    for sql in [
        format!("SELECT length(max({many}))"),
        format!("INSERT INTO t SELECT length(max({many}))"),
        format!("INSERT INTO t VALUES(1); SELECT length(max({many}))"),
    ] {
        let message = node.refused(&sql);
        assert_eq!(
            message,
            "the statements that run now would take more than 300 MiB of this node's memory: SQLITE_NOMEM"
        );
    }
    assert_eq!(node.read("SELECT count(*) FROM t").1.integer(), 0);
    node.commit("INSERT INTO t VALUES(zeroblob(60000000))");
    assert_eq!(node.read("SELECT length(a) FROM t").1.integer(), 60_000_000);
}

/// One client's failed write must neither fail the next client's write nor leak rows into it.
#[test]
fn next_write_is_done_however_the_one_before_it_was_refused_while_it_ran() {
    let text = "x".repeat(400);
    let insert = |rest: &str| {
        format!(
            "INSERT INTO t WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) \
             SELECT '{text}' || i FROM n {rest}"
        )
    };
    let mut node = Node::with(&Options {
        cache_kib: 256,
        ..Options::default()
    });
    node.commit("CREATE TABLE t(a)");
    let within = |millis| Control::until(Instant::now() + Duration::from_millis(millis));
    let steps = Control {
        steps_max: Some(20_000),
        ..soon()
    };
    let mut written = 0;
    for (rest, control, rows_max, expected) in [
        // Few rows, so that the size limit is not reached first.
        ("WHERE i % 200 = 0", within(50), None, "deadline"),
        ("WHERE i % 200 = 0", steps, None, "steps"),
        ("LIMIT 5000 RETURNING a", soon(), Some(100), "rows"),
    ] {
        let mut sink = Rows {
            rows_max,
            ..Rows::default()
        };
        let refused =
            node.owner
                .execute(&[statement(&insert(rest))], &stamp(), &control, &mut sink);
        let refused = refused.unwrap_err().to_string();
        assert!(refused.contains(expected), "{refused}");
        node.commit("INSERT INTO t VALUES(1)");
        written += 1;
        assert_eq!(node.read("SELECT count(*) FROM t").1.integer(), written);
        assert_eq!(node.execute("PRAGMA integrity_check").1.text(), "ok");
    }
}

#[test]
fn apply_refuses_what_does_not_fit_and_changes_nothing() {
    let (mut primary, mut follower) = (Node::new(), Node::new());
    let one = primary.commit("CREATE TABLE t(a)");
    let two = primary.commit("INSERT INTO t VALUES(1)");
    let three = primary.commit("INSERT INTO t VALUES(2)");
    let genesis = follower.owner.position();

    let result = follower.owner.apply(&[one.clone(), three.clone()]);
    assert!(matches!(result, Err(ApplyError::Base { .. })), "{result:?}");
    let result = follower.owner.apply(std::slice::from_ref(&two));
    assert!(matches!(result, Err(ApplyError::Base { .. })), "{result:?}");
    assert_eq!(follower.owner.position(), genesis);

    follower.owner.apply(&[one.clone(), two.clone()]).unwrap();
    let result = follower.owner.apply(std::slice::from_ref(&two));
    assert!(matches!(result, Err(ApplyError::Base { .. })), "{result:?}");

    // A record whose pages do not give its checksum, as if this copy had diverged earlier.
    let mut pages = tidemark_protocol::TransactionBuilder::new();
    let (page, image) = three.page(three.page_count() - 1);
    let mut image = *image;
    image[4000] ^= 1;
    pages.push(page, &image);
    let lying = pages.finish(*three.header(), &[]).unwrap();
    let result = follower.owner.apply(&[lying]);
    assert!(
        matches!(result, Err(ApplyError::Checksum { .. })),
        "{result:?}"
    );
    assert_eq!(follower.read("SELECT count(*) FROM t").1.integer(), 1);
    assert_eq!(follower.read("SELECT 1").0, two.header().next);

    let mut pages = tidemark_protocol::TransactionBuilder::new();
    pages.push(page, &image);
    let header = tidemark_protocol::TransactionHeader {
        database: tidemark_protocol::LocalId::CATALOGUE,
        ..*three.header()
    };
    let foreign = pages.finish(header, &[]).unwrap();
    let result = follower.owner.apply(&[foreign]);
    assert!(
        matches!(result, Err(ApplyError::Foreign { .. })),
        "{result:?}"
    );

    // An apply is rejected while the follower has pending transactions of its own.
    follower.execute("INSERT INTO t VALUES(7)");
    let result = follower.owner.apply(std::slice::from_ref(&three));
    assert!(
        matches!(result, Err(ApplyError::Pending { count: 1, .. })),
        "{result:?}"
    );
    follower.owner.discard().unwrap();
    follower.owner.apply(std::slice::from_ref(&three)).unwrap();
    assert!(follower.bytes() == primary.bytes());
    // A follower that takes over goes on from what it applied, not from what it once read.
    assert_eq!(follower.execute("SELECT sum(a) FROM t").1.integer(), 3);
    let next = follower.commit("INSERT INTO t VALUES(4)");
    assert_eq!(next.header().base, three.header().next);
}
