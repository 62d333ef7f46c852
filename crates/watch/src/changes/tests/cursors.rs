//! Where streams begin, continue and end, and what a node does with a cursor that it cannot serve.

use futures_util::FutureExt as _;
use tidemark_host::budget::Holder;
use tidemark_protocol::{BookmarkKey, LocalId};
use tokio::time::Instant;

use tidemark_protocol::changes::Inside;

use super::*;
use crate::changes::buffer::{Buffer, Lookup};
use crate::changes::entry::{EntryBuilder, Header};
use crate::changes::selection::heartbeat;

#[tokio::test(start_paused = true)]
async fn each_debezium_row_has_the_cursor_that_resumes_after_it() {
    let fixture = Fixture::with_table();
    let server = fixture.voter(|_| ());
    fixture.insert(12);
    let request = |since: &Json| json!({"since": since, "format": "debezium", "tables": "t"});
    let mut client = server.open(request(&json!("snapshot"))).await;
    fixture.write("CREATE TABLE a AS SELECT 1; UPDATE t SET v = k WHERE k < 4");
    let end = fixture.write("DROP TABLE t");
    let rows = changes(&client.read_to(end).await);
    let ops = String::from_iter(rows.iter().map(|row| row["op"].as_str().unwrap()));
    assert_eq!(ops, "rrrrrrrrrrrruuudddddddddddd");
    for server in [server, fixture.voter(|config| config.part_bytes = 1 << 20)] {
        for (index, row) in rows.iter().enumerate() {
            let mut client = server.open(request(&row["source"]["cursor"])).await;
            assert_eq!(changes(&client.read_to(end).await), rows[index + 1..]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn table_that_is_renamed_into_the_selection_comes_with_its_rows() {
    let fixture = Fixture::with_table();
    let server = fixture.voter(|_| ());
    let mut client = server.open(json!({"tables": "orders"})).await;
    fixture.insert(2);
    fixture.write("ALTER TABLE t RENAME TO Orders");
    let end = fixture.write("ALTER TABLE orders RENAME TO t");
    let changes = changes(&client.read_to(end).await);
    assert_eq!(
        Vec::from_iter(changes.iter().map(|it| &it["op"])),
        ["schema", "c", "c", "drop"]
    );
}

/// 0.2.0 took the dropped column for a renamed one, and sent `schema` and an update for each row.
#[tokio::test(start_paused = true)]
async fn cursor_of_0_2_0_inside_a_guessed_rename_gets_the_rest_of_those_changes() {
    let fixture = Fixture::with_table();
    let server = fixture.voter(|config| config.part_bytes = 1);
    let since = fixture.insert(2);
    let mut live = server.open(json!({"since": since})).await;
    let migrated = fixture.write("ALTER TABLE t DROP v; ALTER TABLE t ADD w");
    let end = fixture.write("DELETE FROM t WHERE k = 1");
    let ops =
        |messages: &[String]| Vec::from_iter(changes(messages).iter().map(|it| it["op"].clone()));
    let messages = live.read_to(end).await;
    assert_eq!(ops(&messages), ["truncate", "schema", "c", "c", "d"]);

    let first: Json = messages[0].parse().unwrap();
    let new: Cursor = first["cursor"].as_str().unwrap().parse().unwrap();
    let mut old = new;
    old.inside.as_mut().unwrap().state_check = Inside::check_of(migrated.claimed());
    for server in [server, fixture.voter(|_| ())] {
        for (cursor, rest) in [
            (new, &["schema", "c", "c", "d"][..]),
            (old, &["u", "u", "d"]),
        ] {
            let mut client = server.open(json!({"since": cursor})).await;
            assert_eq!(ops(&client.read_to(end).await), rest);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn messages_have_the_size_that_is_asked_for_and_are_cut_alike_after_resuming() {
    let fixture = Fixture::with_table();
    let server = fixture.voter(|config| config.part_bytes = 1 << 20);
    let since = fixture.node.bookmark();
    let end = fixture.insert(40);
    for format in ["tidemark", "debezium"] {
        let request = |since: &Json| json!({"since": since, "format": format, "part_bytes": 2000});
        let messages = server.open(request(&json!(since))).await.read_to(end).await;
        assert_eq!(changes(&messages).len(), 40);
        assert!(messages.iter().all(|it| it.len() <= 2000), "{messages:?}");
        let first: Json = messages[0].parse().unwrap();
        let mut resumed = server.open(request(&first["cursor"])).await;
        assert_eq!(resumed.read_to(end).await, messages[1..]);
    }
}

#[tokio::test(start_paused = true)]
async fn stream_from_a_moment_ends_at_until() {
    let fixture = Fixture::with_table();
    let server = fixture.voter(|_| ());
    let [first, _, third, _] = [1, 2, 3, 4].map(|count| fixture.insert(count));
    let mut client = server.open(json!({"since": "1.2", "until": third})).await;
    assert_eq!(client.item().await, heartbeat(first.into()));
    assert_eq!((client.event().await.1, client.event().await.1), (2, 3));
    assert_eq!(client.item().await, Item::End(third.into()));
    let backwards = server.refusal(json!({"since": third, "until": first}));
    assert_eq!(backwards.await, FailureKind::BadRequest);
}

#[tokio::test(start_paused = true)]
async fn net_change_resumes_inside() {
    let fixture = Fixture::with_table();
    let server = fixture.voter(|_| ());
    let [since, _, until, _] = [1, 30, 30, 1].map(|count| fixture.insert(count));
    let request = |since: Cursor| json!({"since": since, "until": until, "net": true});
    let mut client = server.open(request(since.into())).await;
    client.event().await;
    let (inside, count, _) = client.event().await;
    let rest = changes(&server.open(request(inside)).await.read_to(until).await);
    assert_eq!(rest, changes(&client.read_to(until).await));
    assert_eq!(count + rest.len() as u64, 60);
}

#[tokio::test(start_paused = true)]
async fn state_that_the_database_never_had_is_lost() {
    let fixture = Fixture::with_table();
    let server = fixture.voter(|_| ());
    let [in_history, _] = [1, 1].map(|count| fixture.insert(count));
    let mut client = server.open(json!({})).await;
    let [in_buffer, head] = [100, 1].map(|count| fixture.insert(count));
    for bookmark in [in_history, in_buffer, head] {
        let since = fixture.other(bookmark, |at| at.checksum.0 ^= 1);
        assert_eq!(
            server.refusal(json!({"since": since})).await,
            FailureKind::LostCursor
        );
        let since = fixture.other(bookmark, |at| at.epoch.0 -= 1);
        assert_eq!(
            server.refusal(json!({"since": since})).await,
            FailureKind::LostCursor
        );
    }
    client.event().await;
    let mut cursor = client.event().await.0;
    let until = fixture.other(in_buffer, |at| at.checksum.0 ^= 1);
    assert_eq!(
        server
            .refusal(json!({"since": cursor, "until": until}))
            .await,
        FailureKind::LostCursor
    );
    cursor.inside.as_mut().unwrap().count = 100;
    assert_eq!(
        server.refusal(json!({"since": cursor})).await,
        FailureKind::BadRequest
    );
    // The cursor's bookmark was kept, but another transaction follows it.
    cursor.inside.as_mut().unwrap().state_check ^= 1;
    assert_eq!(
        server.refusal(json!({"since": cursor})).await,
        FailureKind::LostCursor
    );
    let forged = Bookmark::issue(&BookmarkKey::new([0; 16]), fixture.node.id, head.claimed());
    assert_eq!(
        server.refusal(json!({"since": forged})).await,
        FailureKind::BadBookmark
    );
}

/// At stake: a replica that outlives a recovery must not serve the writes that were lost.
#[test]
fn buffer_forgets_the_entries_of_an_earlier_epoch() {
    let fixture = Fixture::with_table();
    let server = fixture.replica();
    let context = &server.changes.context;
    let [base, next, mut later] = [1, 1, 1].map(|count| fixture.insert(count).claimed());
    let mut buffer = Buffer::new(context, Holder::NODE);
    buffer.jump(base);
    let entry = EntryBuilder::new(context, Header::between(base, next));
    buffer.push(entry.finish().unwrap(), context);
    buffer.jump(later);
    assert!(matches!(buffer.after(base), Lookup::Entry(_)));
    later.epoch.0 += 1;
    buffer.jump(later);
    assert!(matches!(buffer.after(base), Lookup::Gap));
}

#[tokio::test(start_paused = true)]
async fn replica_forwards_what_needs_a_history_and_the_leader_does_not() {
    let fixture = Fixture::with_table();
    let server = fixture.replica();
    let [old, head] = [1, 100].map(|count| fixture.insert(count));
    assert_eq!(server.forward(json!({"since": old})).await, Some(head));
    let ahead = fixture.other(head, |at| at.seq.0 += 1);
    for request in [
        json!({"since": ahead}),
        json!({"since": "5m ago"}),
        json!({"since": old, "until": head, "net": true}),
    ] {
        assert_eq!(server.forward(request).await, None);
    }
    let (inside, count, _) = server
        .open(json!({"since": "snapshot"}))
        .await
        .event()
        .await;
    let rest = server
        .open(json!({"since": inside}))
        .await
        .read_to(head)
        .await;
    assert_eq!(count + changes(&rest).len() as u64, 102);
    fixture.insert(1);
    assert!(server.forward(json!({"since": inside})).await.is_some());
    fixture.edit(|copy| copy.leads = true);
    assert_eq!(
        server.refusal(json!({"since": old})).await,
        FailureKind::Gone
    );
}

/// A branch is listed at a replica before its content arrives, and was never empty.
#[tokio::test(start_paused = true)]
async fn only_the_leader_begins_a_stream_on_a_copy_without_content() {
    let fixture = Fixture::new();
    let replica = fixture.replica();
    for since in ["snapshot", "now"] {
        assert_eq!(replica.forward(json!({"since": since})).await, None);
    }
    fixture.edit(|copy| copy.leads = true);
    let mut at_leader = replica.open(json!({"since": "snapshot"})).await;
    assert_eq!(at_leader.event().await.1, 0);
}

#[tokio::test(start_paused = true)]
async fn jump_is_replayed_by_a_voter_and_forwarded_by_a_replica() {
    let fixture = Fixture::with_table();
    let (voter, replica) = (fixture.voter(|_| ()), fixture.replica());
    let mut at_voter = voter.open(json!({"since": "snapshot"})).await;
    let mut at_replica = replica.open(json!({})).await;
    // Closing and reopening the copy at the same position does not interrupt the streams.
    fixture.node.jump(&[]);
    at_replica.read_to(fixture.insert(1)).await;
    settle().await;
    for missed in fixture
        .node
        .jump(&["UPDATE t SET v = 1", "UPDATE t SET v = 2"])
    {
        fixture.past.record(missed);
    }
    let until = Some(fixture.node.bookmark());
    assert_eq!(at_replica.item().await, Item::Forward(Forward { until }));
    let mut mirror = Mirror::default();
    at_voter.mirror_to(fixture.insert(1), &mut mirror).await;
    at_voter.mirror_to(fixture.insert(1), &mut mirror).await;
    fixture.check(&mirror);
    assert_eq!(
        (voter.metrics().jumps.get(), voter.metrics().replays.get()),
        (1, 1)
    );
}

#[tokio::test(start_paused = true)]
async fn heartbeats_name_the_present_unless_the_copy_is_stale() {
    let fixture = Fixture::with_table();
    let server = fixture.replica();
    let mut client = server.open(json!({"tables": "other"})).await;
    let mut expect = async |item: &Item, seconds| {
        let began = Instant::now();
        assert_eq!(client.item().await, *item);
        assert_eq!(began.elapsed().as_secs(), seconds);
    };
    expect(&heartbeat(fixture.node.bookmark().into()), 0).await;
    let (present, stale) = (
        heartbeat(fixture.insert(1).into()),
        Item::Stale("cut off".to_owned()),
    );
    expect(&present, 15).await;
    fixture.edit(|copy| copy.stale = Some("cut off"));
    expect(&stale, 0).await;
    expect(&stale, 15).await;
    fixture.edit(|copy| copy.stale = None);
    expect(&present, 0).await;
    fixture.edit(|copy| copy.id = LocalId::REGISTRY);
    expect(&Item::Forward(Forward::default()), 0).await;
    assert_eq!(server.metrics().decoders.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_lose_nothing() {
    struct Later;
    impl Threads for Later {
        fn run(&self, job: Box<dyn FnOnce() + Send>) {
            tokio::spawn(async { job() });
        }
    }
    let fixture = Fixture::with_table();
    let server = fixture.server(Some(&fixture.past), Arc::new(Later), |it| {
        it.buffer_bytes = 0
    });
    let mut client = server.open(json!({"since": "snapshot"})).await;
    for count in [100, 1, 100] {
        fixture.insert(count);
    }
    let mut mirror = Mirror::default();
    for _ in 0..100 {
        if let Some((_, _, json)) = client.event().now_or_never() {
            mirror.apply_json(json.as_bytes()).unwrap();
        }
        settle().await;
    }
    fixture.check(&mirror);
}
