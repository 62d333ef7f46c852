//! Read contracts: a session's guarantees, what happens when the replica cannot meet them, and what is always forwarded.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Instant;

use futures_util::FutureExt;
use tidemark_protocol::{
    Bookmark, BookmarkKey, DatabaseId, Epoch, Execute, Executed, FailureKind, Freshness, LocalId,
    OnMiss, Position, ReadContract, RequestId, Seq, Sql, Why,
};

use crate::source::KEY;
use crate::world::{
    DB, PATIENCE, World, at_least, ends_before, eventually, first_value, here_at_least, ms,
    request, sent, unconstrained,
};

#[tokio::test(flavor = "multi_thread")]
async fn bookmark_ahead_is_waited_for() {
    let world = World::new().await;
    world.source.pause();
    world.write("INSERT INTO t VALUES (1, 'one')");
    let waiting = here_at_least("SELECT v FROM t", world.source.bookmark(DB));
    let (value, ()) = tokio::join!(world.value(waiting), async {
        eventually("nothing yet", async || {
            world.read("SELECT count(*) FROM t").await == 0
        })
        .await;
        world.source.resume();
    });
    assert_eq!(value, "one");
    assert_eq!(world.waits("met"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn bookmark_missed_follows_the_rule_of_the_request() {
    let mut world = World::without_replica().await;
    // Without freshness probes the replica cannot predict the stream's lag.
    world.source.state().asks = false;
    world.start().await;
    world.caught_up(DB).await;
    world.source.pause();
    let reached = world.source.position(DB);
    let wanted = world.write("INSERT INTO t VALUES (1, 'one')");
    let mut request = at_least("SELECT count(*) FROM t", world.source.bookmark(DB));
    request.call.limit = ms(1000);

    request.on_miss = OnMiss::Forward;
    let started = Instant::now();
    let behind = Ok(Executed::Forward(Why::Behind));
    // The wait ends early enough to leave time for forwarding.
    let outcome = ends_before(ms(800), world.execute(request.clone())).await;
    assert_eq!(outcome, behind);
    let waited = started.elapsed();
    assert!(waited >= ms(500), "gave up after {waited:?}");

    request.on_miss = OnMiss::Stale;
    let missed = world.waits("missed");
    let mut read = pin!(world.answer(request.clone()));
    // Time is left for the read itself, which may need another thread.
    let wait_ends = poll_fn(|context| match read.poll_unpin(context) {
        Poll::Pending if world.waits("missed") == missed => Poll::Pending,
        answer @ (Poll::Pending | Poll::Ready(_)) => Poll::Ready(answer),
    });
    let answer = match ends_before(ms(950), wait_ends).await {
        Poll::Ready(answer) => answer,
        Poll::Pending => read.await,
    };
    assert_eq!(first_value(&answer), 0);
    assert_eq!(
        answer.bookmark,
        Bookmark::issue_local(&KEY, DB, reached),
        "says how old it is"
    );

    request.on_miss = OnMiss::Error;
    let failure = world.execute(request).await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::Stale);
    for position in [reached, wanted] {
        assert!(failure.message.contains(&position.to_string()), "{failure}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_stream_a_bookmark_ahead_is_forwarded_at_once() {
    let mut world = World::new().await;
    world.source.silence();
    world.write("INSERT INTO t VALUES (1, 'one')");
    let request = at_least("SELECT v FROM t", world.source.bookmark(DB));
    eventually("forwarded at once", async || {
        // Until the replica has noticed the loss, it waits or finds the stream late.
        let late = Ok(Executed::Forward(Why::Predicted));
        let outcome = world.at_once(request.clone()).filter(|it| *it != late);
        let behind = Ok(Executed::Forward(Why::Behind));
        outcome.inspect(|it| assert_eq!(*it, behind)).is_some()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_belongs_to_the_primary_is_forwarded() {
    let world = World::new().await;
    let unknown = LocalId::from_bytes([9; 16]);
    let here = [
        (request("SELECT 1", ReadContract::Primary), Why::Contract),
        (
            request("SELECT 1", ReadContract::FirstPrimary),
            Why::Contract,
        ),
        (
            Execute {
                freshness: Freshness::Linearizable,
                ..unconstrained("SELECT 1")
            },
            Why::Contract,
        ),
        (unconstrained("INSERT INTO t VALUES (5, 'x')"), Why::Write),
        (
            unconstrained("SELECT * FROM only_the_primary_has_this"),
            Why::Sql,
        ),
        (
            Execute {
                database: unknown.uuid_if_first(),
                ..unconstrained("SELECT 1")
            },
            Why::UnknownDatabase,
        ),
        (
            Execute {
                database: DatabaseId::CATALOGUE,
                ..unconstrained("SELECT * FROM settings")
            },
            Why::UnknownDatabase,
        ),
    ];
    for (request, why) in here {
        assert_eq!(
            world.execute(request.clone()).await,
            Ok(Executed::Forward(why)),
            "{request:?}"
        );
    }
    // Nothing of the write happened here.
    assert_eq!(world.read("SELECT count(*) FROM t").await, 0);
}

/// SQLite says that a statement writes only once it has compiled it, against a schema that may be old here.
#[tokio::test(flavor = "multi_thread")]
async fn statement_that_fails_at_the_state_asked_for_is_forwarded_unless_nobody_can_be_asked() {
    let mut world = World::new().await;
    let bookmark = world.source.bookmark(DB);
    for on_miss in [OnMiss::Forward, OnMiss::Stale, OnMiss::Error] {
        for sql in ["INSERT INTO later VALUES (1)", "SELECT * FROM later"] {
            let mut request = at_least(sql, bookmark);
            request.on_miss = on_miss;
            let outcome = world.execute(request).await;
            assert_eq!(outcome, Ok(Executed::Forward(Why::Sql)), "{sql}, {on_miss}");
        }
    }
    world.source.silence();
    let request = at_least("SELECT * FROM nowhere", bookmark);
    eventually("refused here", async || {
        match world.execute(request.clone()).await {
            Ok(outcome) => {
                assert_eq!(outcome, Executed::Forward(Why::Sql));
                false
            }
            Err(failure) => {
                assert_eq!(failure.kind, FailureKind::Sql);
                let said = &failure.message;
                assert!(said.contains("no such table: nowhere"), "{said}");
                true
            }
        }
    })
    .await;
}

/// If the replica answered this no-op itself, a trigger that only the leader has would survive its acknowledged DROP.
#[tokio::test(flavor = "multi_thread")]
async fn ddl_that_finds_nothing_to_do_here_is_forwarded() {
    let world = World::new().await;
    let outcome = world
        .execute(unconstrained("DROP TRIGGER IF EXISTS later"))
        .await;
    assert_eq!(outcome, Ok(Executed::Forward(Why::Write)));
}

/// A retried write may fail on the replica because its first try succeeded. The primary returns the first try's answer.
#[tokio::test(flavor = "multi_thread")]
async fn statement_that_fails_and_may_be_the_retry_of_a_write_is_forwarded_by_every_rule() {
    let world = World::new().await;
    for on_miss in [OnMiss::Forward, OnMiss::Stale, OnMiss::Error] {
        for sql in ["CREATE TABLE t(x)", "ALTER TABLE t DROP COLUMN gone"] {
            let mut request = at_least(sql, world.source.bookmark(DB));
            request.on_miss = on_miss;
            request.call.request = Some(RequestId::from_bytes([3; 16]));
            let outcome = world.execute(request).await;
            assert_eq!(outcome, Ok(Executed::Forward(Why::Sql)), "{sql}, {on_miss}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn virtual_table_that_contradicts_itself_is_an_sql_error_here() {
    let world = World::new().await;
    for sql in [
        "CREATE VIRTUAL TABLE f USING fts5(v, content='t', content_rowid='id')",
        "INSERT INTO f(rowid, v) VALUES (1, 'a row that t does not have')",
    ] {
        world.write(sql);
    }
    let request = here_at_least(
        "SELECT v FROM f WHERE f MATCH 'row'",
        world.source.bookmark(DB),
    );
    let failure = world.execute(request).await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::Sql, "{failure}");
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_and_foreign_bookmarks_are_refused_by_name() {
    let world = World::new().await;
    let position = world.source.position(DB);
    let forged = Bookmark::issue_local(&BookmarkKey::new([8; 16]), DB, position);
    let foreign = Bookmark::issue_local(&KEY, LocalId::CATALOGUE, position);
    for bookmark in [forged, foreign] {
        let mut request = at_least("SELECT 1", bookmark);
        request.on_miss = OnMiss::Error;
        let failure = world.execute(request).await.unwrap_err();
        assert_eq!(failure.kind, FailureKind::BadBookmark);
        assert!(failure.message.contains(&bookmark.to_string()), "{failure}");
    }
    // The bookmark may belong to a newer database of the same name, so the primary decides.
    let forwarded = world.execute(at_least("SELECT 1", foreign)).await;
    assert_eq!(forwarded, Ok(Executed::Forward(Why::Bookmark)));
}

#[tokio::test(flavor = "multi_thread")]
async fn bookmark_of_another_history_is_lost_and_of_a_later_epoch_is_ahead() {
    let world = World::new().await;
    let here = world.source.position(DB);
    let other = Position {
        checksum: tidemark_protocol::StateChecksum(1),
        ..here
    };
    let mut request = at_least("SELECT 1", Bookmark::issue_local(&KEY, DB, other));
    let lost = Ok(Executed::Forward(Why::Bookmark));
    assert_eq!(world.execute(request.clone()).await, lost);
    request.on_miss = OnMiss::Error;
    let failure = world.execute(request).await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::LostBookmark);

    let later = Position {
        epoch: Epoch(2),
        seq: Seq(1),
        ..here
    };
    let mut request = at_least("SELECT 1", Bookmark::issue_local(&KEY, DB, later));
    request.call.limit = ms(100);
    request.on_miss = OnMiss::Error;
    assert_eq!(
        world.execute(request).await.unwrap_err().kind,
        FailureKind::Stale
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn long_read_leaves_the_thread_it_came_on_and_keeps_its_deadline() {
    let world = World::awake().await;
    let count = |n: u64| {
        format!(
            "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {n}) \
             SELECT count(*) FROM c"
        )
    };
    assert_eq!(world.value(unconstrained(&count(100_000))).await, 100_000);
    let mut endless = unconstrained(&count(1_000_000_000_000));
    endless.call.limit = ms(200);
    let read = world.node().execute(sent(endless));
    let failure = ends_before(ms(300), read).await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::Deadline);
}

/// A session's reads are monotonic under other clients' writes, lost connections and resyncs.
#[tokio::test(flavor = "multi_thread")]
async fn session_never_goes_back() {
    let world = World::new().await;
    world.write("INSERT INTO t VALUES (0, '0')");
    let mut bookmark = world.source.bookmark(DB);
    let mut last = 0;
    let mut answered = 0;
    let begun = Instant::now();
    for round in 1_u64.. {
        if round > 200 {
            if answered > 20 {
                break;
            }
            let is_late = begun.elapsed() > 4 * PATIENCE;
            assert!(!is_late, "only {answered} reads were answered here");
        }
        world.write(&format!("UPDATE t SET v = '{round}' WHERE id = 0"));
        match round % 50 {
            20 => world.source.hang_up(),
            40 => {
                world.source.forget();
                world.source.hang_up();
            }
            _ => {}
        }
        if round % 3 == 0 {
            bookmark = world.source.bookmark(DB);
            last = round;
        }
        match world
            .execute(at_least("SELECT CAST(v AS INTEGER) FROM t", bookmark))
            .await
            .unwrap()
        {
            Executed::Answer(answer) => {
                let value = first_value(&answer).as_u64().unwrap();
                assert!(value >= last, "went back from {last} to {value}");
                last = value;
                assert!(answer.bookmark.claimed().reached(&bookmark.claimed()));
                bookmark = answer.bookmark;
                answered += 1;
            }
            // Simulate the round trip to the primary.
            Executed::Forward(_) => tokio::time::sleep(ms(5)).await,
        }
    }
}
