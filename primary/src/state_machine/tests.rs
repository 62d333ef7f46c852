//! How the databases are made durable before the log is purged.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use futures_util::FutureExt;
use tidemark_host::TempDir;
use tidemark_protocol::Term;
use tokio::time::Instant;

use super::{AT_ONCE_MIN, ROUNDS_WITHIN, in_rounds};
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
    handle.has_queued(1).now_or_never().is_some()
}

/// Sleeps in real time, which passes while the runtime's clock is paused.
#[expect(clippy::disallowed_methods, reason = "no other clock runs")]
async fn rest(time: Duration) {
    let rest = tokio::task::spawn_blocking(move || std::thread::sleep(time));
    rest.await.unwrap();
}

/// Waits until so many of the writers that are held have a job waiting. Returns how many have one a moment later.
///
/// Meanwhile the clock stands still, so the time for rounds never ends. The held writers keep it from jumping ahead.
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
async fn databases_checkpoint_in_rounds_and_all_at_once_after_a_deletion_made_that_fail() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let term = serving_after(&primary, Term(0)).await;
    let mut handles = Vec::new();
    for number in 0..3 * AT_ONCE_MIN {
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
    assert_eq!(asked(&handles, AT_ONCE_MIN).await, AT_ONCE_MIN);
    let waiting = handles.iter().position(|handle| !is_asked(handle)).unwrap();
    let deleted = handles.remove(waiting).id();
    let removed = primary.databases.remove(deleted);
    drop(held);
    let refused = first.await.unwrap().unwrap_err().to_string();
    assert!(refused.contains(&deleted.to_string()), "{refused}");
    removed.await.unwrap();

    let held = hold(&handles).await;
    let second = cut();
    assert_eq!(asked(&handles, handles.len()).await, handles.len());
    drop(held);
    assert!(second.await.unwrap().unwrap().is_some());
    drop(handles);
    primary.stop().await;
}

#[tokio::test(start_paused = true)]
async fn slow_rounds_end_and_no_database_is_left_out() {
    let (begun, each) = (Instant::now(), ROUNDS_WITHIN.mul_f64(0.4));
    let rounds = (0..100).map(|_| async {
        let began = begun.elapsed();
        tokio::time::sleep(each).await;
        began
    });
    let mut expected = [[Duration::ZERO; 2], [each; 2], [2 * each; 2]].concat();
    expected.resize(100, ROUNDS_WITHIN);
    assert_eq!(in_rounds(rounds, 2).await, expected);
}
