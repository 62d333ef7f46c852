//! The resources that slow consumers may hold, and their release when the consumers disconnect.

use tidemark_engine::CheckpointMode;

use super::*;
use crate::Copies as _;

fn assert_wal_starts_over(fixture: &Fixture) {
    let mut opened = fixture.node.opened.lock();
    let owner = &mut opened.as_mut().unwrap().owner;
    assert!(!owner.checkpoint(CheckpointMode::Truncate).unwrap().busy);
    assert_eq!(owner.wal_frames(), 0);
    assert_eq!(fixture.past.snapshot_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn hundred_consumers_that_read_nothing_hold_up_nothing() {
    let fixture = Fixture::new();
    let server = fixture.voter(|config| config.buffer_bytes = 20_000);
    let empty = fixture.node.bookmark();
    fixture.write("CREATE TABLE t(k INTEGER PRIMARY KEY, v)");
    for _ in 0..4 {
        fixture.insert(30);
    }
    let mut idle = Vec::new();
    for since in [json!("snapshot"), json!(empty), json!("now")]
        .iter()
        .cycle()
        .take(100)
    {
        idle.push(server.open(json!({"since": since})).await);
    }
    let mut reader = server.open(json!({})).await;
    settle().await;
    let metrics = server.metrics();
    let held = || (metrics.spool_bytes.used(), metrics.replays.get());
    let before = held();
    for round in 0..100 {
        assert_eq!(reader.read_to(fixture.insert(10)).await.len(), 1);
        assert!(metrics.buffer_bytes.used() <= 20_000);
        assert_eq!((metrics.inbox_bytes.used(), held()), (0, before));
        if round % 40 == 0 {
            assert_wal_starts_over(&fixture);
        }
    }
    assert_eq!(metrics.decoded.get(), 100);
    for client in &mut idle[..2] {
        let mut mirror = Mirror::default();
        client.mirror_to(fixture.node.bookmark(), &mut mirror).await;
        fixture.check(&mirror);
    }

    drop((idle, reader));
    sleep(Duration::from_secs(290)).await;
    assert_eq!(
        (metrics.consumers.used(), metrics.spool_bytes.used()),
        (0, 0)
    );
    assert_eq!(metrics.decoders.used(), 1);
    sleep(Duration::from_secs(11)).await;
    assert_eq!(
        (metrics.decoders.used(), metrics.buffer_bytes.used()),
        (0, 0)
    );
    assert!(fixture.node.listeners().is_empty());
}

#[tokio::test(start_paused = true)]
async fn third_replay_is_refused_while_two_run() {
    let fixture = Fixture::with_table();
    let server = fixture.voter(|config| config.replay_idle *= 100);
    let [since, ..] = [30; 5].map(|count| fixture.insert(count));
    let request = || json!({"since": since, "tables": "t"});
    let (first, _second) = (server.open(request()).await, server.open(request()).await);
    assert_eq!(server.refusal(request()).await, FailureKind::Overloaded);
    drop(first);
    server.open(request()).await;
}

#[tokio::test(start_paused = true)]
async fn snapshots_leave_room_in_the_spool_for_transactions() {
    let small_spool = Sizes {
        change_spool_bytes: 50_000,
        ..Sizes::default()
    };
    let fixture = Fixture::with_table();
    let server = fixture.voter_within(small_spool);
    fixture.insert(100);
    let request = || json!({"since": "snapshot"});
    let unread = (server.open(request()).await, server.open(request()).await);
    assert_eq!(server.refusal(request()).await, FailureKind::Overloaded);
    let mut client = server.open(json!({})).await;
    let parts = client.read_to(fixture.insert(100)).await;
    assert!(parts.len() > 3 && parts.iter().all(|part| part.len() <= 4096));
    drop(unread);
    sleep(Duration::from_secs(62)).await;
    assert_eq!(server.metrics().spool_bytes.used(), 0);

    // An oversized transaction ends only the streams that select its table.
    let mut other = server.open(json!({"tables": "other"})).await;
    let [since, small, _] = [1, 1, 400].map(|count| fixture.insert(count));
    assert_eq!(
        other
            .read_to(fixture.write("CREATE TABLE other(a)"))
            .await
            .len(),
        1
    );
    let second = fixture.voter_within(small_spool);
    for mut client in [client, second.open(json!({"since": since})).await] {
        client.read_to(small).await;
        assert_eq!(
            client.0.next().await.unwrap_err().kind,
            FailureKind::TooLarge
        );
    }
}

#[tokio::test(start_paused = true)]
async fn decoders_share_the_limits_of_the_node() {
    let fixture = Fixture::with_table();
    let server = fixture.voter_within(Sizes {
        change_buffer_bytes: 10_000,
        change_inbox_bytes: 100_000,
        ..Sizes::default()
    });
    let mut clients = [
        server.open(json!({})).await,
        server.open(json!({"format": "debezium"})).await,
    ];
    for round in 0..60 {
        fixture.insert(3);
        assert!(server.metrics().inbox_bytes.used() < 200_000);
        if round >= 30 {
            sleep(Duration::from_secs(1)).await;
            assert!(server.metrics().buffer_bytes.used() <= 10_000);
        }
    }
    assert_eq!(server.metrics().jumps.get(), 2);
    for client in &mut clients {
        assert_eq!(client.read_to(fixture.node.bookmark()).await.len(), 60);
    }
    drop(server);
    assert_eq!(
        clients[0].0.next().await.unwrap_err().kind,
        FailureKind::Unavailable
    );
    settle().await;
    assert!(fixture.node.listeners().is_empty());
}

#[tokio::test(start_paused = true)]
async fn definitions_of_tables_keep_to_their_pool_and_replaced_ones_leave_it() {
    let fixture = Fixture::with_table();
    let server = fixture.voter_within(Sizes {
        change_table_bytes: 100_000,
        ..Sizes::default()
    });
    let columns = Vec::from_iter((0..100).map(|it| format!("c{it}"))).join(",");
    let mut client = server.open(json!({})).await;
    for number in 0..10 {
        fixture.write(&format!(
            "DROP TABLE IF EXISTS wide; CREATE TABLE wide(n{number}, {columns})"
        ));
        assert!(!client.read_to(fixture.node.bookmark()).await.is_empty());
    }
    assert_eq!(server.metrics().jumps.get(), 0);
    fixture.write(&String::from_iter(
        (0..10).map(|it| format!("CREATE TABLE wide{it}({columns});")),
    ));
    let failure = server
        .try_open(json!({"since": "snapshot"}))
        .await
        .unwrap_err();
    assert_eq!(failure.kind, FailureKind::Overloaded);
    assert!(failure.message.contains("definitions"), "{failure}");
}

#[tokio::test(start_paused = true)]
async fn decoder_without_consumers_ends_at_once_if_definitions_take_half_of_their_pool() {
    let fixture = Fixture::with_table();
    let columns = Vec::from_iter((0..100).map(|it| format!("c{it}"))).join(",");
    fixture.write(&format!("CREATE TABLE wide({columns})"));
    for (change_table_bytes, decoders) in [(1_000_000, 1), (30_000, 0)] {
        let server = fixture.voter_within(Sizes {
            change_table_bytes,
            ..Sizes::default()
        });
        drop(server.open(json!({})).await);
        sleep(Duration::from_secs(3)).await;
        assert_eq!(server.metrics().decoders.used(), decoders);
    }
}

#[tokio::test(start_paused = true)]
async fn long_rows_keep_to_the_memory_of_statements_and_answers() {
    let fixture = Fixture::with_table();
    fixture.write("INSERT INTO t VALUES (1, printf('%.*c', 1000000, char(1)))");
    let snapshot = async |statement_bytes, answer_bytes| {
        let server = fixture.voter_within(Sizes {
            statement_bytes,
            answer_bytes,
            ..Sizes::default()
        });
        let OpenOutcome::Stream(mut stream) = server.try_open(json!({"since": "snapshot"})).await?
        else {
            panic!("a voter forwards nothing")
        };
        while !matches!(stream.next().await?, Item::Changes { json, .. } if json.len() > 6_000_000)
        {
        }
        Ok::<_, Failure>(())
    };
    snapshot(7_100_000, 6_100_000).await.unwrap();
    for (statements, answers, kind) in [
        (900_000, 6_100_000, FailureKind::TooLarge),
        (6_100_000, 6_100_000, FailureKind::TooLarge),
        (7_100_000, 5_900_000, FailureKind::TooLarge),
    ] {
        assert_eq!(snapshot(statements, answers).await.unwrap_err().kind, kind);
    }
}

#[tokio::test(start_paused = true)]
async fn files_leave_the_reserve_of_the_disk() {
    let fixture = Fixture::with_table();
    let server = fixture.voter(|it| (it.free_bytes_min, it.free_part_min) = (u64::MAX, 1));
    let [old, _] = [100, 1].map(|count| fixture.insert(count));
    for since in [json!("snapshot"), json!(old)] {
        let failure = server.try_open(json!({"since": since})).await.unwrap_err();
        assert_eq!(failure.kind, FailureKind::Overloaded);
        assert!(failure.message.contains("kept for the log"), "{failure}");
    }
    let mut client = server.open(json!({})).await;
    assert_eq!(client.read_to(fixture.insert(1)).await.len(), 1);
}

/// For a batch this large, the owner connection pins a snapshot instead of copying the old pages.
#[tokio::test(start_paused = true)]
async fn batch_that_pins_a_snapshot_is_decoded_and_dropped() {
    let fixture = Fixture::with_table();
    let server = fixture.voter(|_| ());
    let small = fixture.node.pages();
    fixture.write("CREATE TABLE big AS SELECT zeroblob(17 << 20); INSERT INTO t VALUES (1, 2)");
    let mut client = server.open(json!({})).await;
    fixture.node.restore(&small);
    let changes = changes(&client.read_to(fixture.node.bookmark()).await);
    assert_eq!(changes[1]["before"], json!({"k": 1, "v": 2}));
    assert_wal_starts_over(&fixture);
}
