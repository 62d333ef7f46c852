//! Reads by GET.

use tidemark_protocol::contract::Past;
use tidemark_protocol::live::Precondition;
use tidemark_protocol::{FailureKind, Value, Why};

use super::*;
use crate::Copies;

#[tokio::test(start_paused = true)]
async fn a_read_runs_again_only_after_a_write_to_its_pages() {
    let fixture = Fixture::new();
    let first = fixture.get(FIRST).await;
    assert_eq!(first.body.json, r#"{"columns":["n"],"rows":[[0]]}"#);
    // This writes page 1 and the table's root, which the query has read too.
    let written = fixture
        .node
        .write("INSERT INTO t SELECT id + 200, n, pad FROM t");
    fixture.node.jump(&[]);
    let second = fixture.get(FIRST).await;
    assert_eq!(
        (&second.body, second.bookmark, fixture.runs()),
        (&first.body, written, 1)
    );
    assert_eq!((first.tally.rows_read, second.tally.rows_read), (1, 0));
    fixture.node.write("UPDATE t SET n = 7 WHERE id = 2");
    assert_eq!(
        (fixture.get(FIRST).await.body, fixture.runs()),
        (first.body, 2)
    );
}

#[tokio::test(start_paused = true)]
async fn a_failed_read_reports_the_rows_that_it_has_read_unless_it_was_cached() {
    let fixture = Fixture::new();
    let sql = "SELECT json(max(n) || 'no JSON') FROM t WHERE id <= 9";
    for has_run in [true, false] {
        let outcome = fixture.queries.read(fixture.request(sql)).await;
        let Ok(ReadOutcome::Failed(_, tally)) = outcome else {
            panic!("{outcome:?}");
        };
        assert_eq!(tally.rows_read >= 9, has_run, "{tally:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_read_is_older_than_the_state_that_has_ended_a_precondition() {
    let fixture = Fixture::new();
    fixture.get(FIRST).await;
    // The node has applied a write, and has yet to report it.
    let reported = Some(fixture.node.position());
    let written = fixture.node.write(SET_FIRST);
    fixture.node.info.lock().as_mut().unwrap().position = reported;
    let precondition = Precondition {
        statement: statement("SELECT json(iif(n = 0, '0', 'no JSON')) FROM t WHERE id = 1").into(),
        steps: Vec::new(),
        words: Vec::new(),
        hides_errors: false,
    };
    let guarded = Read {
        precondition: Some(Arc::new(precondition)),
        ..fixture.request(LAST)
    };
    assert!(Precondition::is_unmet(
        &fixture.read(guarded).await.unwrap_err()
    ));
    assert_eq!(fixture.get(FIRST).await.bookmark, written);
}

#[tokio::test(start_paused = true)]
async fn what_depends_on_more_than_pages_runs_for_each_read() {
    let fixture = Fixture::new();
    fixture.node.write("CREATE VIEW dice AS SELECT RANDOM()");
    for sql in [
        "SELECT * FROM dice",
        "SELECT CURRENT_TIMESTAMP",
        "PRAGMA page_count",
        "SELECT * FROM pragma_freelist_count()",
    ] {
        let before = fixture.runs();
        for _ in 0..2 {
            assert!(fixture.get(sql).await.is_volatile, "{sql}");
        }
        assert_eq!(fixture.runs(), before + 2, "{sql}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_types_of_parameters_and_the_form_select_the_answer() {
    let fixture = Fixture::new();
    for form in [ValueForm::D1, ValueForm::Exact] {
        for value in [
            Value::Null,
            0.into(),
            0.0.into(),
            (-0.0).into(),
            "".into(),
            b"".into(),
        ] {
            let mut request = Read {
                form,
                ..fixture.request("SELECT ?")
            };
            request.statement.params.push(value);
            fixture.read(request.clone()).await.unwrap();
            fixture.read(request).await.unwrap();
        }
    }
    assert_eq!(fixture.runs(), 12);
}

#[tokio::test(start_paused = true)]
async fn equal_reads_share_one_run_that_outlives_the_first() {
    let fixture = Fixture::new();
    for (sql, runs) in [(FIRST, 1), ("SELECT random()", 201)] {
        fixture.threads.hold();
        let mut reads: Vec<_> = (0..200)
            .map(|_| tokio::spawn(fixture.read(fixture.request(sql))))
            .collect();
        settle().await;
        reads.remove(0).abort();
        settle().await;
        assert_eq!(fixture.threads.held.lock().as_ref().unwrap().len(), 1);
        fixture.threads.release();
        for read in reads {
            assert_eq!(read.await.unwrap().unwrap().is_volatile, sql != FIRST);
        }
        assert_eq!(fixture.runs(), runs);
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_does_not_take_a_run_from_before_its_bookmark() {
    let fixture = Fixture::new();
    fixture.threads.hold();
    let early = tokio::spawn(fixture.read(fixture.request(FIRST)));
    settle().await;
    // The run has read its state, and its task has not yet ended.
    fixture.threads.release();
    let written = fixture.node.write(SET_FIRST);
    let late = fixture.get(FIRST).await;
    assert_eq!(
        (&late.body, late.bookmark),
        (&uncached(&fixture.node, FIRST), written)
    );
    assert_ne!(early.await.unwrap().unwrap().body, late.body);
}

#[tokio::test(start_paused = true)]
async fn a_past_state_is_served_only_from_the_table() {
    let fixture = Fixture::new();
    let at = |bookmark| Read {
        freshness: Freshness::At(Past::Bookmark(bookmark).into()),
        ..fixture.request(FIRST)
    };
    let (before, read) = (fixture.node.bookmark(), fixture.node.write(SET_FIRST));
    let body = fixture.read(at(read)).await.unwrap().body;
    let [equal, other, _] = [SET_LAST, SET_FIRST, SET_LAST].map(|sql| fixture.node.write(sql));
    for bookmark in [read, equal] {
        let answer = fixture.read(at(bookmark)).await.unwrap();
        assert_eq!((&answer.body, answer.bookmark), (&body, bookmark));
    }
    for bookmark in [before, other] {
        assert_eq!(
            fixture.queries.read(at(bookmark)).await,
            Ok(ReadOutcome::Past)
        );
    }
    assert_eq!(fixture.runs(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_ends_with_another_answer_or_its_time() {
    let fixture = Fixture::new();
    for (sql, write) in [
        (FIRST, SET_FIRST),
        ("PRAGMA user_version", "PRAGMA user_version = 3"),
    ] {
        let old = fixture.get(sql).await.body;
        let poll = Read {
            unless: Some(old.etag),
            ..fixture.request(sql)
        };
        assert_eq!(fixture.read(poll.clone()).await.unwrap().body, old);
        let waiting = tokio::spawn(fixture.read(poll));
        settle().await;
        fixture.node.write("UPDATE t SET n = n + 1 WHERE id = 2");
        sleep(Duration::from_secs(3)).await;
        assert!(!waiting.is_finished());
        fixture.node.write(write);
        sleep(Duration::from_secs(3)).await;
        assert!(waiting.is_finished());
        assert_eq!(
            waiting.await.unwrap().unwrap().body,
            uncached(&fixture.node, sql)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_pays_for_its_first_run() {
    let fixture = Fixture::new();
    let unless = Some(uncached(&fixture.node, FIRST).etag);
    let answer = fixture
        .read(Read {
            unless,
            ..fixture.request(FIRST)
        })
        .await
        .unwrap();
    assert_eq!((answer.tally.rows_read, fixture.runs()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_stale_copy_does_not_tell_a_long_poll_that_nothing_has_changed() {
    let fixture = Fixture::new();
    let body = fixture.get(FIRST).await.body;
    let poll = |on_miss| Read {
        unless: Some(body.etag),
        on_miss,
        ..fixture.request(FIRST)
    };
    let waiting = timeout(
        Duration::from_secs(5),
        fixture.queries.read(poll(OnMiss::Forward)),
    );
    let (outcome, ()) = tokio::join!(waiting, async {
        settle().await;
        let mut info = fixture.node.info.lock();
        let copy = info.as_mut().unwrap();
        (copy.leads, copy.stale) = (false, Some("cut off"));
    });
    assert_eq!(outcome.unwrap(), Ok(ReadOutcome::Forward(Why::Behind)));
    let failure = fixture.read(poll(OnMiss::Error)).await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::Stale);
    assert_eq!(fixture.read(poll(OnMiss::Stale)).await.unwrap().body, body);
}

#[tokio::test(start_paused = true)]
async fn only_lasting_failures_are_kept() {
    let fixture = Fixture::with(|config| config.answer_bytes_max = 1000);
    let long = "SELECT count(*) FROM t a, t b WHERE a.n = b.n";
    for (sql, run_max, kind, runs) in [
        ("SELECT * FROM missing", None, FailureKind::Sql, 1),
        ("SELECT * FROM t", None, FailureKind::TooLarge, 1),
        ("SELECT id FROM t", None, FailureKind::TooLarge, 1),
        ("SELECT 1; SELECT 2", None, FailureKind::BadRequest, 0),
        (" ; ", None, FailureKind::BadRequest, 0),
        (SET_FIRST, None, FailureKind::BadRequest, 2),
        (long, Some(Duration::ZERO), FailureKind::Deadline, 2),
    ] {
        let before = fixture.runs();
        for _ in 0..2 {
            let failure = fixture
                .read(Read {
                    run_max,
                    ..fixture.request(sql)
                })
                .await
                .unwrap_err();
            assert_eq!(failure.kind, kind, "{sql}: {failure}");
        }
        assert_eq!(fixture.runs() - before, runs, "{sql}");
    }
    assert_eq!(fixture.get(long).await.body, uncached(&fixture.node, long));
    *fixture.node.info.lock() = None;
    let outcome = fixture.queries.read(fixture.request(long)).await;
    assert_eq!(outcome, Ok(ReadOutcome::Forward(Why::UnknownDatabase)));
}

#[tokio::test(start_paused = true)]
async fn the_cache_keeps_what_is_used_and_then_leaves_nothing() {
    let sizes = Sizes {
        cached_query_bytes: 10_000,
        ..Sizes::default()
    };
    let fixture = Fixture::within(sizes, |_| ());
    for number in 0..50 {
        fixture.get(FIRST).await;
        fixture.get(&format!("SELECT {number}")).await;
        assert!(fixture.metrics().cached.bytes.used() <= 10_000);
        sleep(Duration::from_secs(2)).await;
    }
    assert_eq!(fixture.runs(), 51);
    let mut client = fixture.client(&[LAST]);
    client
        .socket
        .watch(Watch {
            every: Some(Duration::from_secs(1)),
            ..watch(1, FIRST)
        })
        .unwrap();
    client.state().await;
    drop(client);
    sleep(Duration::from_secs(70)).await;
    let metrics = fixture.metrics();
    assert_eq!(
        (
            metrics.cached.bytes.used(),
            metrics.live.bytes.used(),
            metrics.databases.get()
        ),
        (0, 0, 0)
    );
    assert!(fixture.node.listeners().is_empty());
    assert_eq!(
        tokio::runtime::Handle::current()
            .metrics()
            .num_alive_tasks(),
        0
    );
    fixture.node.write(SET_FIRST);
    assert_eq!(
        fixture.get(FIRST).await.body,
        uncached(&fixture.node, FIRST)
    );
}

#[tokio::test(start_paused = true)]
async fn a_read_is_routed_again_if_its_database_leaves_before_the_query_runs() {
    let fixture = Fixture::new();
    let mut read = std::pin::pin!(fixture.queries.read(fixture.request(FIRST)));
    // The query's task cannot run before this one yields.
    let polled =
        std::future::poll_fn(|context| std::task::Poll::Ready(read.as_mut().poll(context)));
    assert!(polled.await.is_pending());
    *fixture.node.info.lock() = None;
    assert_eq!(read.await, Ok(ReadOutcome::Forward(Why::UnknownDatabase)));
}
