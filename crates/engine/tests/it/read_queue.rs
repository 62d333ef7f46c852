//! The queue of long reads: endless reads do not starve others, and abandoned reads are cancelled.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_engine::{Database, Options, ReadError, ReadPermit};
use tidemark_host::budget::Holder;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::{Node, Rows, statement};

const PATIENCE: Duration = Duration::from_secs(30);

/// Runs a query that counts to `last`, through the read queue.
async fn count(database: Arc<Database>, last: u64, deadline: Duration) -> Result<i64, ReadError> {
    count_after(Duration::ZERO, database, last, deadline).await
}

/// Like [`count`], but the thread of the first try stands still for a while, as on a busy machine.
#[expect(
    clippy::disallowed_methods,
    reason = "the thread itself must stand still"
)]
async fn count_after(
    mut stall: Duration,
    database: Arc<Database>,
    last: u64,
    deadline: Duration,
) -> Result<i64, ReadError> {
    let sql = format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {last}) \
         SELECT count(*) FROM n"
    );
    let source = Arc::clone(&database);
    let read = move |turn: &ReadPermit| {
        std::thread::sleep(std::mem::take(&mut stall));
        let mut rows = Rows::default();
        source.read_in(turn, None, &[statement(&sql)], &mut rows)?;
        Ok(rows.integer())
    };
    let deadline = Instant::now() + deadline;
    let outcome = database.queue_read(&Spawn, deadline, read).await;
    outcome.expect("the read does not panic")
}

/// Holds for any limit of two or more readers.
#[tokio::test]
async fn endless_reads_leave_room_for_others_until_their_callers_go() {
    for readers_max in [2, 3, 8] {
        let node = Node::with(&Options {
            readers_max,
            ..Options::default()
        });
        let mut endless = JoinSet::new();
        for _ in 0..readers_max + 4 {
            endless.spawn(count(Arc::clone(&node.database), u64::MAX, 4 * PATIENCE));
        }
        // Once this read is refused, all permits for long reads are taken.
        let long = || {
            count(
                Arc::clone(&node.database),
                3_000_000,
                Duration::from_secs(1),
            )
        };
        let refused = async { while !matches!(long().await, Err(ReadError::Busy { .. })) {} };
        timeout(PATIENCE, refused).await.unwrap();
        let short = count(Arc::clone(&node.database), 1000, PATIENCE).await;
        assert_eq!(short.unwrap(), 1000, "{readers_max} readers");
        let stall = Duration::from_millis(150);
        let starved = count_after(stall, Arc::clone(&node.database), 1000, PATIENCE).await;
        assert_eq!(starved.unwrap(), 1000, "{readers_max} readers");

        drop(endless);
        let all_ended = async {
            while Arc::strong_count(&node.database) > 1 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(PATIENCE, all_ended).await.unwrap();
    }
}

#[tokio::test]
async fn the_last_places_for_requests_are_not_for_reads_that_would_wait() {
    let options = Options {
        readers_max: 3,
        ..Options::default()
    };
    let (noisy, quiet) = (Node::with(&options), Node::with(&options));
    let mut endless = pin!(count(Arc::clone(&noisy.database), u64::MAX, 4 * PATIENCE));
    // One poll takes the only permit for long reads.
    assert!(timeout(Duration::ZERO, &mut endless).await.is_err());
    let requests = &options.budget.requests;
    let _others = requests.reserve_anyway(Holder::NODE, requests.size() - 10);
    let refused = count(Arc::clone(&noisy.database), 1000, PATIENCE).await;
    assert!(
        matches!(refused, Err(ReadError::Busy { .. })),
        "{refused:?}"
    );
    let counted = count(Arc::clone(&quiet.database), 1000, PATIENCE).await;
    assert_eq!(counted.unwrap(), 1000);
}

#[tokio::test]
async fn read_in_its_turn_ends_at_its_deadline() {
    let node = Node::new();
    let database = Arc::clone(&node.database);
    let outcome = count(database, u64::MAX, Duration::from_millis(200)).await;
    assert!(matches!(outcome, Err(ReadError::Deadline)), "{outcome:?}");
}

/// Runs each job on a thread of its own.
struct Spawn;

impl tidemark_host::Threads for Spawn {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        std::thread::spawn(job);
    }
}

#[tokio::test]
async fn deletion_ends_running_and_waiting_reads() {
    let node = Node::with(&Options {
        readers_max: 2,
        ..Options::default()
    });
    let mut endless = JoinSet::new();
    for _ in 0..4 {
        endless.spawn(count(Arc::clone(&node.database), u64::MAX, 4 * PATIENCE));
    }
    let early = timeout(Duration::from_millis(300), endless.join_next()).await;
    assert!(early.is_err(), "{early:?}");
    node.database.end_reads();
    for ended in timeout(PATIENCE, endless.join_all()).await.unwrap() {
        assert!(matches!(ended, Err(ReadError::Deleted)), "{ended:?}");
    }
}
