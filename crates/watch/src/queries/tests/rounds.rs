//! The cost of rerunning watched queries, and which client is charged for it.

use super::*;

/// A query that reads at least 40,000 rows, and whose answer `SET_FIRST` does not change.
const SCAN: &str = "SELECT count(*) FROM t a, t b WHERE a.n + b.n < 0";

#[tokio::test(start_paused = true)]
async fn only_two_slow_runs_in_a_row_end_a_watch() {
    let fixture = Fixture::new();
    let mut client = fixture.client(&[FIRST]);
    for n in 0..3 {
        COLD_RUNS.set(1);
        client.state().await;
        assert_eq!(client.rows(0), json!([[n]]));
        fixture.node.write(SET_FIRST);
    }
    COLD_RUNS.set(2);
    assert!(client.refusal().await.1.message.contains("takes more than"));
}

#[tokio::test(start_paused = true)]
async fn subscribers_pay_for_each_run_once_even_if_the_answer_stays() {
    for every in [None, Some(Duration::from_secs(1))] {
        let fixture = Fixture::new();
        let rows = fixture.get(SCAN).await.tally.rows_read;
        assert!(rows >= 40_000);
        let mut clients = [fixture.client(&[]), fixture.client(&[])];
        for client in &mut clients {
            client
                .socket
                .watch(Watch {
                    every,
                    ..watch(0, SCAN)
                })
                .unwrap();
            client.state().await;
            assert_eq!((client.poll().await, client.rows_read), (None, 0));
        }
        fixture.node.write(SET_FIRST);
        sleep(Duration::from_secs(2)).await;
        for client in &mut clients {
            assert_eq!(client.poll().await, None);
        }
        let paid = if every.is_some() {
            [rows, 0]
        } else {
            [rows / 2; 2]
        };
        assert_eq!(clients.map(|it| it.rows_read), paid);
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_pays_for_the_rounds_while_it_waits() {
    let fixture = Fixture::new();
    let first = fixture.get(SCAN).await;
    let unless = Some(first.body.etag);
    let poll = tokio::spawn(fixture.read(Read {
        unless,
        ..fixture.request(SCAN)
    }));
    for _ in 0..2 {
        settle().await;
        fixture.node.write(SET_FIRST);
    }
    let rows = poll.await.unwrap().unwrap().tally.rows_read;
    assert_eq!(rows, 2 * first.tally.rows_read);
}

#[tokio::test(start_paused = true)]
async fn a_round_gives_way_after_its_turn_and_keeps_its_state() {
    let fixture = Fixture::with(|config| config.turn = Duration::ZERO);
    let mut client = fixture.client(&[FIRST, LAST]);
    while client.answers.len() < 2 {
        client.state().await;
    }
    fixture.threads.hold();
    let written = fixture.node.write("UPDATE t SET n = 1");
    settle().await;
    // Queue for a turn, as another database's round of queries would.
    let turn = fixture.queries.0.turns.reserve(1);
    let (turn, ()) = tokio::join!(turn, fixture.threads.step());
    fixture.node.write("UPDATE t SET n = 2");
    fixture.threads.step().await;
    assert_eq!((client.poll().await, fixture.runs()), (None, 3));
    drop(turn);
    fixture.threads.step().await;
    client.state().await;
    assert_eq!(
        (client.rows(0), client.rows(1), client.bookmark),
        (json!([[1]]), json!([[1]]), Some(written))
    );
    fixture.threads.release();
    client.state().await;
    assert_eq!(
        (client.rows(0), client.rows(1)),
        (json!([[2]]), json!([[2]]))
    );
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_pins_a_snapshot_hits_every_answer() {
    let fixture = Fixture::new();
    let small = fixture.node.pages();
    fixture
        .node
        .write("CREATE TABLE big AS SELECT zeroblob(90000) AS b FROM t");
    let mut client = fixture.client(&[FIRST, LAST]);
    client.state().await;
    fixture.node.write(&format!(
        "UPDATE big SET b = randomblob(90000); {SET_FIRST}"
    ));
    assert_eq!(client.state().await.len(), 1);
    // After a smaller batch, `LAST` would not have run.
    assert_eq!((client.rows(0), fixture.runs()), (json!([[1]]), 4));
    fixture.node.restore(&small);
    client.state().await;
    assert_eq!(client.rows(0), json!([[0]]));
}

#[tokio::test(start_paused = true)]
async fn every_state_says_so_while_a_round_waits_long() {
    let fixture = Fixture::new();
    let mut clients = [fixture.client(&[FIRST]), fixture.client(&[LAST])];
    for client in &mut clients {
        client.state().await;
    }
    let turn = fixture.queries.0.turns.reserve(1).await;
    let written = fixture.node.write(SET_FIRST);
    sleep(fixture.queries.0.config.lag_max / 2).await;
    assert_eq!(clients[0].poll().await, None);
    for client in &mut clients {
        assert_eq!(client.state().await, []);
        assert!(client.stale.is_some());
        assert_eq!(client.poll().await, None);
        let heartbeat = client.message().await;
        client.apply(&heartbeat);
        assert!(client.stale.as_ref().unwrap().contains("too busy"));
    }
    let lagging = &fixture.queries.0.metrics.lagging;
    assert_eq!(lagging.get(), 1);
    drop(turn);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(lagging.get(), 0);
    // The second client's answer is unchanged, so it gets a state message only because the lag has ended.
    for (client, answers) in clients.iter_mut().zip([1, 0]) {
        assert_eq!(client.state().await.len(), answers);
        assert_eq!((&client.stale, client.bookmark), (&None, Some(written)));
    }
}
