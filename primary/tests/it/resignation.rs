//! A leader that cannot serve its cell makes way for another, and keeps no client waiting.

use std::time::Duration;

use tidemark_protocol::{FailureKind, Health, Sql};
use tokio::time::timeout;

use crate::calls::sent;
use crate::cell::database;
use crate::harness::{named, request};
use crate::voters::{Cell, DEADLINE, eventually};

const INSERT: &str = "INSERT INTO t VALUES (1, 1)";

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_no_voter_reaches_is_replaced_and_the_link_is_named() {
    let cell = Cell::start().await;
    let db = database(&cell).await;
    let (old, _) = cell.leader().await;
    cell.unreachable.send_replace(Some(old));
    eventually("another voter leads, and names the link", async || {
        let (new, leader) = cell.leader().await;
        leader.broken_links().contains(&(new, old)).then_some(())
    })
    .await;
    cell.run(named(10, request(db, INSERT, &[]))).await;
    cell.unreachable.send_replace(None);
    cell.settled().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn write_at_a_leader_without_a_majority_ends_before_its_deadline_and_counts_once() {
    let cell = Cell::start().await;
    let db = database(&cell).await;
    let (node, leader) = cell.leader().await;
    let mut followers = Vec::from_iter(cell.running().into_iter().map(|(node, _)| node));
    followers.retain(|other| *other != node);
    followers.iter().for_each(|other| cell.kill(*other));
    // Wait until both have stopped, so that neither acknowledges the write.
    for other in &followers {
        let address = cell.url(*other).replace("http://", "");
        eventually("the follower has stopped", async || {
            tokio::net::TcpStream::connect(&address).await.err()
        })
        .await;
    }
    let mut write = named(10, request(db, INSERT, &[]));
    write.call.limit = Duration::from_secs(3600);
    let ended = timeout(DEADLINE, leader.execute(sent(write.clone()))).await;
    let failure = ended.unwrap().unwrap_err();

    // If the write was proposed, only the old leader has it, and only that voter can be elected.
    cell.start_voter(followers[0]).await;
    let retry = cell.run(write).await;
    assert_eq!(
        retry.repeated,
        failure.kind == FailureKind::Unknown,
        "{failure}"
    );
    cell.settled().await;
}
