//! The rules of `docs/internals/moves.md` that depend on the order in which a writer runs its jobs.

#![allow(clippy::unwrap_used)]

use std::pin::pin;
use std::time::Duration;

use tidemark_catalogue::{answers, statement, text};
use tidemark_consensus::{RequestTable, RestoredRequests};
use tidemark_host::{Deadline, TempDir};
use tidemark_protocol::catalogue::HiddenReason;
use tidemark_protocol::node::{DatabaseInfo, EditDatabase, Outcome};
use tidemark_protocol::placement::Cells;
use tidemark_protocol::{CellId, Failure, FailureKind, Operation, RequestId, Seq};

use super::*;
use crate::calls::Operations;
use crate::testing::{
    DEADLINE, INSERT, TABLE, TickingClock, database, request, serving_after, start_with_clock,
    start_with_database, write,
};
use crate::voter::Primary;

/// Hides the row of the only database, as the decision of a move does.
async fn give(primary: &Primary, database: LocalId, term: Term) {
    let name = text(HiddenReason::Given(CellId(1)).name(database, "orders"));
    let hide = vec![statement("UPDATE databases SET name = ?", [name])];
    primary.catalogue.write(hide, None, term).await.unwrap();
    primary.catalogue.refresh().await.unwrap();
    primary
        .databases
        .close_moved(&primary.catalogue.get().unwrap());
}

/// Runs `request` until the blocked writer has `jobs` jobs queued.
async fn queue(handle: &DatabaseHandle, request: impl Future, jobs: usize) {
    tokio::select! {
        biased;
        _ = request => panic!("the writer is blocked"),
        () = handle.wait_queued(jobs) => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_1_the_position_is_read_after_all_earlier_writes_are_committed() {
    let (_directory, _primary, handle, term) = start_with_database().await;
    let blocked = handle.hold_writer().await;
    let mut written = pin!(write(&handle, TABLE, term));
    queue(&handle, &mut written, 1).await;
    let mut held = pin!(WriterHold::take(Arc::clone(&handle), term));
    queue(&handle, &mut held, 2).await;
    drop(blocked);
    let (written, held) = (written.await, held.await);
    assert_eq!(held.unwrap().position, written.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_2_a_hold_that_ends_in_doubt_lets_no_write_run_in_its_term() {
    let (_directory, _primary, handle, term) = start_with_database().await;
    for (sql, is_in_doubt) in [(TABLE, false), (INSERT, true)] {
        let held = WriterHold::take(Arc::clone(&handle), term).await.unwrap();
        held.hold.set_in_doubt(true);
        let (written, ()) = tokio::join!(write(&handle, sql, term), async {
            assert!(handle.wait_drained().await);
            held.hold.set_in_doubt(is_in_doubt);
            drop(held);
        });
        assert_eq!(
            written.err(),
            is_in_doubt.then_some(FailureKind::Unavailable)
        );
    }
    assert_eq!(
        handle
            .context
            .write_fences
            .check(handle.id(), Term(term.0 + 1), || handle.uuid()),
        Ok(())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_3_the_writer_refuses_a_write_that_was_admitted_before_the_decision() {
    let (_directory, primary, handle, term) = start_with_database().await;
    let held = WriterHold::take(Arc::clone(&handle), term).await.unwrap();
    let (written, ()) = tokio::join!(write(&handle, TABLE, term), async {
        give(&primary, handle.id(), term).await;
        drop(held);
    });
    assert_eq!(written, Err(FailureKind::NoDatabase));
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_7_a_deletion_or_an_edit_behind_the_decision_does_nothing() {
    let (_directory, primary, handle, term) = start_with_database().await;
    let (database, catalogue) = (
        handle.id(),
        primary.databases.get(LocalId::CATALOGUE).unwrap(),
    );
    let edit = EditDatabase {
        replicated: Some(false),
        size_limit: None,
        access: None,
        unless_access: None,
        rotates_tokens: false,
        delete_protection: None,
        drop_protection: None,
        reads: None,
    };
    let cells = Cells {
        own: CellId::HOME,
        all: BTreeMap::new(),
    };
    primary.directory().set_cells(Arc::new(cells));
    let blocked = catalogue.hold_writer().await;
    let mut given = pin!(give(&primary, database, term));
    queue(&catalogue, &mut given, 1).await;
    let mut behind = pin!(async {
        tokio::join!(
            primary.ask::<DatabaseInfo>(Operation::Edit(database.uuid_if_first(), edit), None),
            primary.delete(database.uuid_if_first(), None)
        )
    });
    queue(&catalogue, &mut behind, 3).await;
    drop(blocked);
    let ((), (edited, deleted)) = tokio::join!(given, behind);
    assert_eq!(edited.unwrap_err().kind, FailureKind::NoDatabase);
    assert_eq!(deleted.unwrap_err().kind, FailureKind::NoDatabase);
    assert!(
        primary
            .catalogue
            .get()
            .unwrap()
            .get(database)
            .unwrap()
            .replicated
    );
}

/// The write precedes the deletion in the log. Unless the deletion records its id, a retry would run again after an undelete.
#[tokio::test(flavor = "multi_thread")]
async fn deletion_records_a_write_in_flight_while_the_writer_is_busy() {
    let (_directory, primary, handle, term) = start_with_database().await;
    let id = RequestId::from_bytes([7; 16]);
    let mut named = request(handle.id(), TABLE);
    named.call.request = Some(id);
    let blocked = handle.hold_writer().await;
    let mut written = pin!(handle.write(named, Seq::ZERO, term, Deadline::after(DEADLINE)));
    queue(&handle, &mut written, 1).await;
    // This job stands for a long statement. The write is proposed before it, and cannot be applied until it ends.
    let (begin, begun) = oneshot::channel();
    let (_busy, released) = std::sync::mpsc::channel::<()>();
    handle.post(move |_| _ = begin.send(()).map(|()| released.recv()));
    drop(blocked);
    begun.await.unwrap();
    primary
        .delete(handle.id().uuid_if_first(), None)
        .await
        .unwrap();
    let recorded = answers::earlier_writes(&*primary.catalogue, "orders").await;
    assert_eq!(recorded.unwrap().ids, [id]);
    // The position before the in-flight write must not be reported as the last one.
    assert_eq!(primary.history.last_position(handle.id()).await, Ok(None));
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_records_more_writes_than_one_row_holds() {
    let (directory, primary, handle, term) = start_with_database().await;
    write(&handle, TABLE, term).await.unwrap();
    let ids =
        (1..=3 * answers::WRITES_MAX as u128 + 1).map(|it| RequestId::from_bytes(it.to_be_bytes()));
    let (ids, mut requests) = (Vec::from_iter(ids), RestoredRequests::default());
    let now_ms = primary.databases.context.environment.clock.unix_ms();
    requests.add_missing(&ids, handle.durable(), now_ms);
    requests.save(directory.path()).unwrap();
    let many = RequestTable::load(directory.path()).unwrap();
    handle.with_requests(|table| *table = many).await.unwrap();
    primary
        .delete(handle.id().uuid_if_first(), None)
        .await
        .unwrap();
    let recorded = answers::earlier_writes(&*primary.catalogue, "orders").await;
    let recorded = recorded.unwrap();
    assert!(recorded.ids == ids && recorded.cut_until_ms == 0);

    // A message to another cell has room for one row's ids.
    let rows = answers::of_name(&*primary.catalogue, LocalId::CATALOGUE, "orders", 2 << 20).await;
    let rows = serde_json::to_string(&rows.unwrap()).unwrap();
    let mut sent = vec![statement("DELETE FROM answers", [])];
    sent.extend(answers::adopt(
        &serde_json::from_str::<Vec<_>>(&rows).unwrap(),
        now_ms,
    ));
    primary.catalogue.write(sent, None, term).await.unwrap();
    let arrived = answers::earlier_writes(&*primary.catalogue, "orders")
        .await
        .unwrap();
    assert_eq!(arrived.ids.len(), answers::WRITES_MAX);
    assert!(arrived.cut_until_ms > now_ms);
}

/// The deletion had no room for the id of the write that is retried.
#[tokio::test(flavor = "multi_thread")]
async fn write_with_an_id_is_refused_while_it_may_be_a_forgotten_one() {
    let (home, clock) = (TempDir::new().unwrap(), Arc::new(TickingClock::default()));
    let primary = start_with_clock(home.path(), Arc::clone(&clock)).await;
    let id = database(&primary).await.id();
    let leader = primary.resources.leader().unwrap();
    let environment = &primary.databases.context.environment;
    let (now_ms, entry) = (
        environment.clock.unix_ms(),
        primary.catalogue.get().unwrap().get(id).cloned(),
    );
    let [key, kept, forgotten] = [1, 2, 3].map(|it| RequestId::from_bytes([it; 16]));
    let row = answers::AnswerRow::new(key, &entry.unwrap(), &Outcome::Deleted, now_ms);
    let writes = answers::LastWrites {
        ids: vec![kept],
        is_cut: true,
    };
    let deletion = row.record_deletion(&writes, now_ms, &*environment.random);
    let term = serving_after(&primary, Term(0)).await;
    primary.catalogue.write(deletion, None, term).await.unwrap();

    let handle = primary.databases.handle(id).await.unwrap();
    let check = async |request| leader.check_not_written_before(&handle, request).await;
    let refusal = check(Some(forgotten)).await.unwrap_err().message;
    assert!(refusal.contains("this may be a retry"), "{refusal}");
    check(None).await.unwrap();
    clock.pass(Duration::from_secs(15 * 60));
    check(Some(forgotten)).await.unwrap();
    assert!(check(Some(kept)).await.is_err());
}

/// After a move the local id differs from the UUID, which the writer knows only from its handle.
#[tokio::test(flavor = "multi_thread")]
async fn write_that_a_deletion_stops_names_the_uuid() {
    let (_directory, primary, handle, term) = start_with_database().await;
    let (id, uuid) = (handle.id(), DatabaseId::from_bytes([7; 16]));
    primary.databases.handle_as(id, Some(uuid)).await.unwrap();
    primary.delete(id.uuid_if_first(), None).await.unwrap();
    let deadline = Deadline::after(DEADLINE);
    let written = handle.write(request(id, TABLE), Seq::ZERO, term, deadline);
    assert_eq!(written.await.map(drop), Err(Failure::no_database(uuid)));
}
