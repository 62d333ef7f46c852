//! Answers that could report a commit to a `global` database, although its holders have not heard of that.

#![allow(clippy::unwrap_used)]

use tidemark_protocol::interactive::{Action, Mode, Step};
use tidemark_protocol::node::{Answer, EditDatabase, Moment};
use tidemark_protocol::{ReadContract, RequestId, Rights, Term};

use super::*;
use crate::leader::Pending;
use crate::testing::{DEADLINE, TABLE, request, start_with_database};

fn call_with_id(id: u8) -> Call {
    Deadline::after(DEADLINE).call(Rights::ALL, Some(RequestId::from_bytes([id; 16])))
}

/// Sends the same write each time, under the same id.
async fn write(leader: Leader<'_>, database: LocalId) -> Result<Answer, FailureKind> {
    let mut create = request(database, TABLE);
    create.call = call_with_id(1);
    let pending = Box::pin(leader.execute(create, Deadline::after(DEADLINE))).await;
    release(leader, pending).await
}

async fn release<T>(leader: Leader<'_>, pending: Pending<T>) -> Result<T, FailureKind> {
    match leader.release(pending, &call_with_id(1)).await {
        Ok((answer, _)) => Ok(answer),
        Err(error) => Err(Failure::from(error).kind),
    }
}

async fn make_global(leader: Leader<'_>, database: LocalId) {
    let edit = EditDatabase {
        reads: Some(Reads::Global),
        ..EditDatabase::default()
    };
    Box::pin(leader.edit(database.uuid_if_first(), edit, None))
        .await
        .unwrap();
}

/// Returns the leader of a request that arrived before the present term. It can wait for no holder.
fn former(leader: Leader<'_>) -> Leader<'_> {
    Leader {
        term: Term(leader.term.0 - 1),
        ..leader
    }
}

#[tokio::test]
async fn former_leader_does_not_acknowledge_what_a_later_one_committed() {
    let (_directory, primary, handle, _) = start_with_database().await;
    let (leader, id) = (primary.resources.leader().unwrap(), handle.id());
    write(leader, id).await.unwrap();
    assert!(write(former(leader), id).await.unwrap().repeated);
    make_global(leader, id).await;
    assert_eq!(
        write(former(leader), id).await.err(),
        Some(FailureKind::Unknown)
    );
    assert!(write(leader, id).await.unwrap().repeated);
}

#[tokio::test]
async fn retried_begin_reports_an_earlier_commit_only_after_the_wait() {
    let (_directory, primary, handle, _) = start_with_database().await;
    let (leader, id) = (primary.resources.leader().unwrap(), handle.id());
    make_global(leader, id).await;
    write(leader, id).await.unwrap();
    for (leader, kind) in [
        (leader, FailureKind::BadRequest),
        (former(leader), FailureKind::Unknown),
    ] {
        let call = call_with_id(1);
        let step = Step {
            call,
            database: id.uuid_if_first(),
            transaction: call.request.unwrap(),
            number: 0,
            action: Action::Begin { mode: Mode::Write },
            read: ReadContract::Primary,
        };
        let begun = Box::pin(leader.step(step, Deadline::of(&call))).await;
        assert_eq!(release(leader, begun).await.err(), Some(kind));
    }
}

#[tokio::test]
async fn restore_that_changes_nothing_waits_before_it_stores_its_answer() {
    let (_directory, primary, handle, _) = start_with_database().await;
    let (leader, id) = (primary.resources.leader().unwrap(), handle.id());
    make_global(leader, id).await;
    let present = write(leader, id).await.unwrap().bookmark.claimed();
    let (leader, to) = (former(leader), Moment::Short(present.into()));
    let restored = Box::pin(leader.restore(id.uuid_if_first(), to, None, call_with_id(2))).await;
    // An attempt to store the answer would have failed as unavailable.
    let restored = release(leader, restored).await;
    assert_eq!(restored.err(), Some(FailureKind::Unknown));
}
