//! How the databases are made durable before the log is purged.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use futures_util::FutureExt;
use tidemark_host::TempDir;
use tidemark_protocol::Term;
use tokio::time::Instant;

use super::{CONCURRENCY_MAX, CONCURRENCY_MIN, FULL_CONCURRENCY_DELAY, run_throttled};
use crate::pipeline::DatabaseHandle;
use crate::testing::{TABLE, database_in, serving_after, start, write};

const DEADLINE: Duration = Duration::from_secs(20);

async fn hold(handles: &[Arc<DatabaseHandle>]) -> Vec<Sender<()>> {
    let mut held = Vec::new();
    for handle in handles {
        held.push(handle.hold_writer().await);
    }
    held
}

fn is_asked(handle: &DatabaseHandle) -> bool {
    handle.wait_queued(1).now_or_never().is_some()
}

/// Sleeps in real time, which passes while the runtime's clock is paused.
#[expect(clippy::disallowed_methods, reason = "no other clock runs")]
async fn rest(time: Duration) {
    let rest = tokio::task::spawn_blocking(move || std::thread::sleep(time));
    rest.await.unwrap();
}

/// Waits until `at_least` blocked writers have a queued job. Returns how many have one a moment later.
///
/// The clock is paused meanwhile, so no checkpoint round times out. The blocked writers keep it from auto-advancing.
async fn asked(handles: &[Arc<DatabaseHandle>], at_least: usize) -> usize {
    let count = || handles.iter().filter(|handle| is_asked(handle)).count();
    tokio::time::pause();
    let begun = std::time::Instant::now();
    while count() < at_least {
        assert!(begun.elapsed() < DEADLINE, "{} of {at_least}", count());
        rest(Duration::from_millis(1)).await;
    }
    rest(Duration::from_millis(50)).await;
    tokio::time::resume();
    count()
}

#[tokio::test]
async fn databases_checkpoint_in_rounds_and_a_deletion_meanwhile_does_not_keep_the_log() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let term = serving_after(&primary, Term(0)).await;
    let mut handles = Vec::new();
    for number in 0..3 * CONCURRENCY_MIN {
        let handle = database_in(&primary, &format!("d{number}"), None).await;
        write(&handle, TABLE, term).await.unwrap();
        handles.push(handle);
    }
    let cut = || {
        let primary = Arc::clone(&primary);
        tokio::spawn(async move { primary.consensus.snapshot(DEADLINE).await })
    };

    let held = hold(&handles).await;
    let first = cut();
    assert_eq!(asked(&handles, CONCURRENCY_MIN).await, CONCURRENCY_MIN);
    let waiting = handles.iter().position(|handle| !is_asked(handle)).unwrap();
    let deleted = handles.remove(waiting).id();
    let removed = primary.databases.remove(deleted);
    drop(held);
    assert!(first.await.unwrap().unwrap().is_some());
    assert!(!primary.databases.directory(deleted).exists());
    removed.await.unwrap();
    drop(handles);
    primary.stop().await;
}

#[tokio::test(start_paused = true)]
async fn slow_rounds_grow_to_their_bound_and_no_database_is_left_out() {
    let (begun, each) = (Instant::now(), FULL_CONCURRENCY_DELAY.mul_f64(0.4));
    let rounds = (0..100).map(|_| async {
        let began = begun.elapsed();
        tokio::time::sleep(each).await;
        began
    });
    let mut expected = [[Duration::ZERO; 2], [each; 2], [2 * each; 2]].concat();
    expected.resize(expected.len() + CONCURRENCY_MAX - 2, FULL_CONCURRENCY_DELAY);
    let began = run_throttled(rounds, 2).await;
    assert_eq!((&began[..expected.len()], began.len()), (&*expected, 100));
    let at_once = |first: &Duration| {
        began
            .iter()
            .filter(|it| (*first..*first + each).contains(it))
            .count()
    };
    assert_eq!(began.iter().map(at_once).max(), Some(CONCURRENCY_MAX));
}
