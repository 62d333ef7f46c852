//! Streams that wait: for a thread, for the history, or for each other.

use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::join_all;

use super::*;
use crate::changes::selection::heartbeat;

/// Runs each job after a delay, in milliseconds.
struct Slow(AtomicU64);

impl Threads for Slow {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        let delay = Duration::from_millis(self.0.load(Ordering::Relaxed));
        tokio::spawn(async move {
            sleep(delay).await;
            job();
        });
    }
}

fn slow_voter(fixture: &Fixture) -> (Server, Arc<Slow>) {
    let threads = Arc::new(Slow(200.into()));
    let server = fixture.server(Some(&fixture.past), threads.clone(), |_| ());
    (server, threads)
}

/// Returns `last` of each heartbeat before the next changes.
async fn heartbeats(client: &mut Client) -> Vec<bool> {
    let mut lasts = Vec::new();
    while let (_, 0, json) = client.event().await {
        lasts.push(json.contains(r#""last":true"#));
        assert!(lasts.len() < 10, "{lasts:?}");
    }
    lasts
}

#[tokio::test(start_paused = true)]
async fn late_decoder_or_replay_does_not_look_like_no_change() {
    let fixture = Fixture::with_table();
    let [since, _] = [1, 1].map(|count| fixture.insert(count));
    let (server, threads) = slow_voter(&fixture);
    let mut client = server.open(json!({})).await;
    threads.0.store(32_000, Ordering::Relaxed);
    let end = fixture.insert(1);
    assert_eq!(heartbeats(&mut client).await, [true, false, false]);
    assert_eq!(client.item().await, heartbeat(end.into()));

    let mut client = server.open(json!({"since": since})).await;
    assert_eq!(heartbeats(&mut client).await, [false, false]);
}

#[tokio::test(start_paused = true)]
async fn changes_of_a_stale_copy_say_so() {
    let fixture = Fixture::with_table();
    let server = fixture.replica();
    fixture.edit(|copy| copy.stale = Some("cut off"));
    let mut client = server.open(json!({})).await;
    let reason = |json: String| json.parse::<Json>().unwrap()["stale"].take();
    assert_eq!(reason(client.event().await.2), "cut off");
    assert_eq!(client.item().await, Item::Stale("cut off".to_owned()));
    let end = fixture.insert(1);
    assert_eq!(reason(client.event().await.2), "cut off");
    fixture.edit(|copy| copy.stale = None);
    assert_eq!(client.item().await, heartbeat(end.into()));
}

/// Without a shared replay, each consumer would read all tables after a restart, two consumers at a time.
#[tokio::test(start_paused = true)]
async fn consumers_that_lack_the_same_transactions_share_a_replay() {
    let fixture = Fixture::with_table();
    let [since, _, _, end] = [1, 1, 100, 1].map(|count| fixture.insert(count));
    let (server, _) = slow_voter(&fixture);
    let read = |_| async {
        server
            .open(json!({"since": since}))
            .await
            .read_to(end)
            .await
    };
    let all = join_all((0..100).map(read)).await;
    assert_eq!(changes(&all[0]).len(), 102);
    assert!(all.iter().all(|messages| *messages == all[0]));
    assert_eq!(server.metrics().replays.get(), 2);
}

#[tokio::test(start_paused = true)]
async fn waiting_consumers_of_some_tables_share_a_replay_but_for_a_rename() {
    // Two replays begin before any stream waits. The third has all tables.
    for (sql, consumers, replays) in [
        ("CREATE TABLE u AS SELECT * FROM t", 100, 4),
        ("ALTER TABLE t RENAME TO u", 6, 7),
    ] {
        let fixture = Fixture::with_table();
        let [since, _] = [1, 2].map(|count| fixture.insert(count));
        let end = fixture.write(sql);
        let (server, _) = slow_voter(&fixture);
        let request = || json!({"since": since, "tables": "u"});
        let read = |_| async { server.open(request()).await.read_to(end).await };
        let all = join_all((0..consumers).map(read)).await;
        assert_eq!(changes(&all[0]).len(), 4);
        assert!(all.iter().all(|it| changes(it) == changes(&all[0])));
        assert_eq!(server.metrics().replays.get(), replays, "{sql}");
    }
}

#[tokio::test(start_paused = true)]
async fn consumers_with_an_older_cursor_share_a_further_replay() {
    let fixture = Fixture::with_table();
    let [older, newer, end] = [1, 1, 1].map(|count| fixture.insert(count));
    let (server, _) = slow_voter(&fixture);
    for (since, rows, replays) in [(newer, 1, 4), (older, 2, 8)] {
        let request = || json!({"since": since, "tables": "t"});
        let read = |_| async { server.open(request()).await.read_to(end).await.len() };
        assert_eq!(join_all((0..50).map(read)).await, [rows; 50]);
        assert_eq!(server.metrics().replays.get(), replays);
    }
}

#[tokio::test(start_paused = true)]
async fn replay_of_some_tables_is_not_shared() {
    let fixture = Fixture::with_table();
    let [since, end] = [1, 1].map(|count| fixture.insert(count));
    let server = fixture.voter(|_| ());
    server
        .open(json!({"since": since, "tables": "other"}))
        .await;
    let mut client = server.open(json!({"since": since})).await;
    assert_eq!(client.read_to(end).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn long_replays_take_turns() {
    let fixture = Fixture::with_table();
    let [since, .., end] = [15; 51].map(|count| fixture.insert(count));
    let (server, _) = slow_voter(&fixture);
    let request = || json!({"since": since, "tables": "t"});
    let read = |_| async { server.open(request()).await.read_to(end).await.len() };
    assert_eq!(join_all((0..4).map(read)).await, [50; 4]);
    assert!(server.metrics().replays.get() > 4);
}
