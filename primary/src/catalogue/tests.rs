//! A catalogue in memory that is behind the log.

#![allow(clippy::unwrap_used)]

use tidemark_catalogue::{statement, text};
use tidemark_protocol::CellId;
use tidemark_protocol::catalogue::HiddenReason;

use crate::testing::start_with_database;

/// See `docs/internals/moves.md`.
#[tokio::test]
async fn rule_5_a_follower_that_has_not_read_the_decision_does_so_before_it_serves() {
    let (_directory, primary, handle, term) = start_with_database().await;
    let (view, database) = (&primary.catalogue, handle.id());
    let before = view.get();
    let name = text(HiddenReason::Given(CellId(1)).name(database, "orders"));
    let hide = vec![statement("UPDATE databases SET name = ?", [name])];
    view.write(hide, None, term).await.unwrap();
    view.refresh().await.unwrap();
    let mut read_at = view.refreshing.lock().await;
    (*view.databases.context.catalogue.write(), *read_at) = (before, None);
    assert!(view.get().unwrap().owned(database).is_some());
    drop(read_at);

    primary.resources.begin_term(term).await.unwrap();
    assert_eq!(view.get().unwrap().owned(database), None);
}
