//! What is left of a database that never got its name: nothing.

#![allow(clippy::unwrap_used)]

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

use tidemark_protocol::Term;
use tidemark_protocol::node::{Branch, Leader, Node};

use super::*;
use crate::pipeline::tests::{TABLE, database, serving_after, start, write};

const LIMIT: Duration = Duration::from_secs(20);

fn unfinished(primary: &Primary) -> Vec<DatabaseId> {
    let catalogue = primary.catalogue().unwrap();
    catalogue.unfinished().map(|entry| entry.uuid).collect()
}

/// Waits until only `known` is there, in the catalogue and on disk.
async fn nothing_is_left_but(primary: &Primary, known: DatabaseId) {
    let left = async {
        loop {
            let mut there = primary.databases.on_disk().unwrap();
            there.retain(|database| *database != DatabaseId::CATALOGUE);
            if unfinished(primary).is_empty() && there == [known] {
                return;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(LIMIT, left).await.unwrap();
}

fn branch(source: DatabaseId, name: &str) -> Branch {
    Branch {
        source,
        at: None,
        name: name.to_owned(),
        request: None,
        deadline: LIMIT,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_goes_away_and_a_name_that_is_taken_meanwhile_leave_nothing() {
    let home = tempfile::tempdir().unwrap();
    let primary = start(home.path()).await;
    let line = database(&primary).await;
    let term = serving_after(&primary, Term(0)).await;
    write(&line, TABLE, term).await.unwrap();
    {
        let mut branching = pin!(primary.branch(branch(line.id(), "copy")));
        // Up to where it is listed and its content is on its way.
        poll_fn(|context| {
            assert!(
                branching.as_mut().poll(context).is_pending(),
                "it waits for its content"
            );
            match unfinished(&primary).is_empty() {
                true => Poll::Pending,
                false => Poll::Ready(()),
            }
        })
        .await;
        assert_eq!(primary.resolve("copy"), None);
    }
    nothing_is_left_but(&primary, line.id()).await;

    let plan = primary
        .plan_branch(branch(line.id(), "copy"), Instant::now() + LIMIT)
        .await
        .unwrap();
    let Plan::Make(mut new) = plan else {
        panic!("nobody has made it");
    };
    new.create.name = "orders".to_owned();
    let limits = (LIMIT, Instant::now() + LIMIT);
    let refused = primary.make_new(new, limits).await.unwrap_err();
    assert_eq!(refused.kind, FailureKind::DatabaseExists);
    nothing_is_left_but(&primary, line.id()).await;
    drop(line);
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn next_leader_removes_what_the_last_one_left_unfinished() {
    let home = tempfile::tempdir().unwrap();
    let source = {
        let primary = start(home.path()).await;
        let line = database(&primary).await;
        let term = serving_after(&primary, Term(0)).await;
        write(&line, TABLE, term).await.unwrap();
        let plan = primary
            .plan_branch(branch(line.id(), "copy"), Instant::now() + LIMIT)
            .await
            .unwrap();
        let Plan::Make(new) = plan else {
            panic!("nobody has made it");
        };
        let database = new.database;
        let _making = Making::begin(&primary, database);
        let limits = (LIMIT, Instant::now() + LIMIT);
        let filled = primary.fill(database, new.create, new.content, term, limits);
        filled.await.unwrap();
        let source = line.id();
        drop(line);
        primary.stop().await;
        assert_eq!(unfinished(&primary), [database]);
        source
    };
    let primary = start(home.path()).await;
    nothing_is_left_but(&primary, source).await;
    primary.stop().await;
}
