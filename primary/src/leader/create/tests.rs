//! An unfinished creation of a database leaves no files and no catalogue entry.

#![allow(clippy::unwrap_used)]

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tidemark_host::TempDir;
use tidemark_protocol::{Names, Term};

use super::*;
use crate::calls::{Operations, call};
use crate::testing::{TABLE, database, serving_after, start, start_with_database, write};
use crate::voter::Primary;

const LIMIT: Duration = Duration::from_secs(20);

fn unfinished(primary: &Primary) -> Vec<LocalId> {
    let catalogue = primary.catalogue.get().unwrap();
    catalogue.unfinished().map(|entry| entry.id).collect()
}

/// Waits until `known` is the only database in the catalogue and on disk.
async fn nothing_is_left_but(primary: &Primary, known: LocalId) {
    let left = async {
        loop {
            let mut there = primary.databases.on_disk().unwrap();
            there.retain(|database| *database != LocalId::CATALOGUE);
            if unfinished(primary).is_empty() && there == [known] {
                return;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(LIMIT, left).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_goes_away_and_a_name_that_is_taken_meanwhile_leave_nothing() {
    let (_home, primary, handle, term) = start_with_database().await;
    write(&handle, TABLE, term).await.unwrap();
    {
        let mut branching = pin!(primary.branch(handle.id().uuid_if_first(), None, "copy", None));
        // Poll until the branch is in the catalogue and is waiting for its content.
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
    nothing_is_left_but(&primary, handle.id()).await;

    let (leader, deadline) = (primary.resources.leader().unwrap(), Deadline::after(LIMIT));
    let plan = leader
        .plan_branch(handle.uuid(), None, "copy".to_owned(), call(LIMIT))
        .await
        .unwrap();
    let Plan::Create(mut new) = plan else {
        panic!("nobody has made it");
    };
    new.create.name = "orders".to_owned();

    let refused = leader.create_with_content(new, deadline).await.unwrap_err();
    assert_eq!(refused.kind, FailureKind::DatabaseExists);
    nothing_is_left_but(&primary, handle.id()).await;
    drop(handle);
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn next_leader_removes_what_the_last_one_left_unfinished() {
    let home = TempDir::new().unwrap();
    let source = {
        let primary = start(home.path()).await;
        let handle = database(&primary).await;
        let term = serving_after(&primary, Term(0)).await;
        write(&handle, TABLE, term).await.unwrap();
        let (leader, deadline) = (primary.resources.leader().unwrap(), Deadline::after(LIMIT));
        let plan = leader
            .plan_branch(handle.uuid(), None, "copy".to_owned(), call(LIMIT))
            .await
            .unwrap();
        let Plan::Create(new) = plan else {
            panic!("nobody has made it");
        };
        let (creation, _) = leader.fill(&new, deadline).await.unwrap();
        let database = creation.database;
        let source = handle.id();
        drop(handle);
        primary.stop().await;
        assert_eq!(unfinished(&primary), [database]);
        source
    };
    let primary = start(home.path()).await;
    nothing_is_left_but(&primary, source).await;
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_beside_its_first_try_is_answered_with_the_database_that_exists() {
    let (_home, primary, handle, _) = start_with_database().await;
    let entry = primary
        .catalogue
        .get()
        .unwrap()
        .get(handle.id())
        .unwrap()
        .clone();
    let leader = primary.resources.leader().unwrap();
    for number in 1..=20 {
        let (name, request) = (format!("new-{number}"), RequestId::from_bytes([number; 16]));
        let create = || {
            leader.create(
                with_settings_of(&entry, name.clone(), Default::default()),
                Some(request),
            )
        };
        let (first, retry) = tokio::join!(create(), create());
        let uuid = primary.resolve(&name).unwrap();
        assert_eq!((first.unwrap().uuid, retry.unwrap().uuid), (uuid, uuid));
    }
    drop(handle);
    primary.stop().await;
}
