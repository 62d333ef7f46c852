//! How the databases are made durable before the log is cut.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use futures_util::FutureExt;
use tidemark_protocol::Term;
use tokio::time::Instant;

use super::{AT_ONCE_MIN, TURNS_WITHIN, in_turns};
use crate::pipeline::Line;
use crate::pipeline::tests::{TABLE, database_in, serving_after, start, write};

const DEADLINE: Duration = Duration::from_secs(20);

async fn hold(lines: &[Arc<Line>]) -> Vec<Sender<()>> {
    let mut held = Vec::new();
    for line in lines {
        held.push(line.hold_writer().await);
    }
    held
}

fn is_asked(line: &Line) -> bool {
    line.has_queued(1).now_or_never().is_some()
}

/// Waits until so many of the writers that are held have a job waiting. Returns how many have one a moment later.
async fn asked(lines: &[Arc<Line>], at_least: usize) -> usize {
    let count = || lines.iter().filter(|line| is_asked(line)).count();
    let reached = async {
        while count() < at_least {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(DEADLINE, reached).await.unwrap();
    tokio::time::sleep(Duration::from_millis(50)).await;
    count()
}

#[tokio::test(flavor = "multi_thread")]
async fn databases_take_turns_and_go_all_at_once_after_a_deletion_made_that_fail() {
    let directory = tempfile::tempdir().unwrap();
    let primary = start(directory.path()).await;
    let term = serving_after(&primary, Term(0)).await;
    let mut lines = Vec::new();
    for number in 0..3 * AT_ONCE_MIN {
        let line = database_in(&primary, &format!("d{number}"), None).await;
        write(&line, TABLE, term).await.unwrap();
        lines.push(line);
    }
    let cut = || {
        let primary = Arc::clone(&primary);
        tokio::spawn(async move { primary.consensus.snapshot(DEADLINE).await })
    };

    let held = hold(&lines).await;
    let first = cut();
    assert_eq!(asked(&lines, AT_ONCE_MIN).await, AT_ONCE_MIN);
    let waiting = lines.iter().position(|line| !is_asked(line)).unwrap();
    let deleted = lines.remove(waiting).id();
    let removed = primary.databases.remove(deleted);
    drop(held);
    let refused = first.await.unwrap().unwrap_err().to_string();
    assert!(refused.contains(&deleted.to_string()), "{refused}");
    removed.await.unwrap();

    let held = hold(&lines).await;
    let (begun, second) = (Instant::now(), cut());
    assert_eq!(asked(&lines, lines.len()).await, lines.len());
    assert!(begun.elapsed() < TURNS_WITHIN, "they took turns first");
    drop(held);
    assert!(second.await.unwrap().unwrap().is_some());
    drop(lines);
    primary.stop().await;
}

#[tokio::test(start_paused = true)]
async fn turns_that_take_long_are_given_up_and_nobody_is_left_out() {
    let (begun, each) = (Instant::now(), TURNS_WITHIN.mul_f64(0.4));
    let turns = (0..100).map(|_| async {
        let began = begun.elapsed();
        tokio::time::sleep(each).await;
        began
    });
    let mut expected = [[Duration::ZERO; 2], [each; 2], [2 * each; 2]].concat();
    expected.resize(100, TURNS_WITHIN);
    assert_eq!(in_turns(turns, 2).await, expected);
}
