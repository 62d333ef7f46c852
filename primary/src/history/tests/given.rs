//! The history of a copy that was moved to another cell.

use tidemark_catalogue::deletions::Deletion;
use tidemark_catalogue::{Tables, statement, text};
use tidemark_moves::past::{CellHistory, End, Stay};
use tidemark_protocol::catalogue::HiddenReason;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{LocalId, Statement};

use super::*;
use crate::calls::{Operations, call};
use crate::testing::{DEADLINE, TickingClock, start_with_clock};

/// An undelete must not create a second owner, and a time whose history has expired must not resolve to the last state.
#[tokio::test(flavor = "multi_thread")]
async fn given_copy_answers_until_it_expires_and_is_undeleted_only_when_revealed() {
    let (home, clock) = (TempDir::new().unwrap(), Arc::new(TickingClock::default()));
    let primary = start_with_clock(home.path(), Arc::clone(&clock)).await;
    let term = serving_after(&primary, Default::default()).await;
    let handle = database_in(&primary, "shop", Some("us")).await;
    let (id, history) = (handle.id(), &*primary.history);
    let first = write(&handle, TABLE, term).await.unwrap();
    let then_ms = archive(&primary).now_ms();
    clock.pass(Duration::from_secs(1));
    write(&handle, INSERT, term).await.unwrap();
    // The history misses the last write.
    archive(&primary).pause();
    let last = write(&handle, INSERT, term).await.unwrap();
    archive(&primary).resume().await;
    drop(handle);

    let commit = async |statements: Vec<Statement>| {
        let written = Tables::write(
            &*primary.catalogue,
            term,
            LocalId::CATALOGUE,
            statements,
            None,
        );
        written.await.unwrap();
    };
    let late_deletion = history
        .record_deletion(id, history.archive().unwrap().now_ms(), true)
        .unwrap();
    let hidden = text(HiddenReason::Given(CellId(1)).name(id, "shop"));
    commit(vec![statement("UPDATE databases SET name = ?", [hidden])]).await;
    commit(late_deletion).await;
    let mut removal = history.record_removal(id).await.unwrap();
    removal.push(statement("DELETE FROM databases", []));
    commit(removal).await;

    let stay = Stay {
        cell: CellId::HOME,
        id,
        uuid: id.uuid_if_first(),
        created_at: String::new(),
        arrival: None,
        end: End::Moved(last),
    };
    assert_eq!(history.position_at(&stay, then_ms).await, Ok(first));
    let now_ms = archive(&primary).now_ms();
    assert_eq!(history.position_at(&stay, now_ms).await, Ok(last));
    assert_eq!(history.jurisdiction(id).await.unwrap().unwrap(), "us");
    let undelete = || primary.undelete(id.uuid_if_first());
    assert_eq!(primary.deleted(call(DEADLINE), None).await.unwrap(), []);
    assert_eq!(undelete().await.unwrap_err().kind, FailureKind::NoDatabase);
    commit(Deletion::reveal(id).into()).await;
    assert_eq!(
        primary.deleted(call(DEADLINE), None).await.unwrap().len(),
        1
    );
    let back = undelete().await.unwrap();
    assert!(back.name == "shop" && back.may_lack_writes, "{back:?}");

    archive(&primary).pins.clear_temporary_pins();
    archive(&primary).sweep_older(history, Duration::ZERO).await;
    let expired = history.position_at(&stay, now_ms).await.unwrap_err();
    assert!(expired.message.contains("not in its history"), "{expired}");
    primary.stop().await;
}
