//! The history of a whole voter: gaps, damage, restores and retention.

#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

mod epochs;
mod given;
mod window;

use std::sync::Arc;
use std::time::Duration;

use tidemark_history::{Archive, Databases, FOLDER};
use tidemark_host::TempDir;
use tidemark_host::budget::Holder;
use tidemark_protocol::node::Moment;
use tidemark_protocol::{Bookmark, FailureKind, Lists, Position};

use crate::calls::{Operations, call};
use crate::config::PrimaryConfig;
use crate::pipeline::DatabaseHandle;
use crate::testing::{
    INSERT, TABLE, TickingClock, database_in, serving_after, start_changed, start_ticking,
    start_with_clock, start_with_database, write,
};
use crate::voter::Primary;

fn archive(primary: &Primary) -> &Arc<Archive> {
    primary.history.archive.as_ref().unwrap()
}

async fn restored(
    primary: &Primary,
    handle: &DatabaseHandle,
    to: Position,
) -> Result<(), (FailureKind, String)> {
    let catalogue = primary.catalogue.get().unwrap();
    let bookmark = Bookmark::issue(catalogue.bookmark_key(), handle.id().uuid_if_first(), to);
    let restored = primary
        .restore(
            handle.id().uuid_if_first(),
            Moment::Bookmark(bookmark),
            None,
        )
        .await;
    restored
        .map(drop)
        .map_err(|failure| (failure.kind, failure.message))
}

#[tokio::test(flavor = "multi_thread")]
async fn branch_of_the_present_blames_the_disk_while_the_history_is_paused() {
    let (_home, primary, handle, term) = start_with_database().await;
    write(&handle, TABLE, term).await.unwrap();
    archive(&primary).pause();
    write(&handle, INSERT, term).await.unwrap();
    let branch = async || {
        primary
            .branch(handle.id().uuid_if_first(), None, "copy", None)
            .await
    };
    let refusal = branch().await.unwrap_err().message;
    assert!(refusal.ends_with("SQLITE_FULL"), "{refusal}");
    archive(&primary).resume().await;
    branch().await.unwrap();
    drop(handle);
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_resumes_a_paused_history_that_has_room_again() {
    let (_home, primary, handle, term) = start_with_database().await;
    write(&handle, TABLE, term).await.unwrap();
    archive(&primary).pause();
    write(&handle, INSERT, term).await.unwrap();
    let uuid = handle.uuid();
    drop(handle);
    assert!(!primary.delete(uuid, None).await.unwrap().lacks_last_state);
    primary.undelete(uuid).await.unwrap();
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_is_refused_until_the_image_after_a_gap_is_written() {
    let (_home, primary, handle, term) = start_with_database().await;
    write(&handle, TABLE, term).await.unwrap();
    archive(&primary).pause();
    write(
        &handle,
        "CREATE TABLE large AS SELECT randomblob(2000000)",
        term,
    )
    .await
    .unwrap();
    let images = &primary.databases.context.environment.budget.history_images;
    let reserve = || images.try_reserve(Holder::NODE, 1);
    let other_images = Vec::from_iter(std::iter::from_fn(reserve));
    archive(&primary).resume().await;
    let uuid = handle.uuid();
    drop(handle);
    let refusal = primary.delete(uuid, None).await.unwrap_err();
    assert_eq!(refusal.kind, FailureKind::Overloaded, "{refusal}");
    drop(other_images);
    assert!(!primary.delete(uuid, None).await.unwrap().lacks_last_state);
    primary.undelete(uuid).await.unwrap();
    primary.stop().await;
}

/// A full disk pauses the history. Only the states in that gap are unavailable, and the error names the gap's ends.
#[tokio::test(flavor = "multi_thread")]
async fn pause_is_a_gap_in_the_history_and_ends_with_it() {
    let (_home, primary, handle, term) = start_with_database().await;
    let before = write(&handle, TABLE, term).await.unwrap();
    archive(&primary).pause();
    let missed = write(&handle, INSERT, term).await.unwrap();
    let after = write(&handle, INSERT, term).await.unwrap();
    assert_eq!(
        archive(&primary).since_ms(),
        u64::MAX,
        "nothing is kept now"
    );
    archive(&primary).resume().await;
    write(&handle, INSERT, term).await.unwrap();

    let (kind, said) = restored(&primary, &handle, missed).await.unwrap_err();
    assert_eq!(kind, FailureKind::BadRequest, "{said}");
    let name = |position| {
        let catalogue = primary.catalogue.get().unwrap();
        Bookmark::issue(
            catalogue.bookmark_key(),
            handle.id().uuid_if_first(),
            position,
        )
        .to_string()
    };
    assert!(
        said.contains(&name(before)) && said.contains(&name(after)),
        "{said}"
    );
    restored(&primary, &handle, before).await.unwrap();
    restored(&primary, &handle, after).await.unwrap();
    drop(handle);
    primary.stop().await;
}

/// Corruption must be detected before the state is needed, and before the files that could replace it expire.
#[tokio::test(flavor = "multi_thread")]
async fn damage_is_found_by_the_next_proof_and_nothing_is_removed_until_it_is_mended() {
    let (home, primary, handle, term) = start_with_database().await;
    write(&handle, TABLE, term).await.unwrap();
    write(&handle, INSERT, term).await.unwrap();
    let archive = archive(&primary);
    let prove = async || archive.restore_test(&*primary.history, handle.id()).await;
    let sweep = async || {
        let swept = archive.sweep_older(&*primary.history, Duration::ZERO);
        swept.await;
    };
    assert_eq!(prove().await, Some(true));

    let folder = home.path().join(FOLDER).join(handle.id().to_string());
    let segments = std::fs::read_dir(folder).unwrap();
    let mut segments = segments.map(|entry| entry.unwrap().path());
    let segment = segments.find(|path| path.extension().is_some_and(|kind| kind == "log"));
    let segment = segment.unwrap();
    let good = std::fs::read(&segment).unwrap();
    let mut damaged = good.clone();
    *damaged.last_mut().unwrap() ^= 1;
    std::fs::write(&segment, &damaged).unwrap();
    assert_eq!(prove().await, Some(false));

    // New history does not depend on the corrupt segment.
    let after = write(&handle, INSERT, term).await.unwrap();
    write(&handle, INSERT, term).await.unwrap();
    restored(&primary, &handle, after).await.unwrap();
    assert_eq!(prove().await, Some(false));
    sweep().await;
    assert!(segment.exists(), "nothing is removed");

    std::fs::write(&segment, &good).unwrap();
    assert_eq!(prove().await, Some(true));
    sweep().await;
    assert!(!segment.exists(), "it is too old");
    assert_eq!(prove().await, Some(true));
    drop(handle);
    primary.stop().await;
}

/// The history of a deleted database must not be uploaded to a store outside its jurisdiction.
#[tokio::test(flavor = "multi_thread")]
async fn backup_learns_the_jurisdiction_of_listed_and_deleted_databases() {
    let home = TempDir::new().unwrap();
    let primary = start_ticking(home.path()).await;
    let term = serving_after(&primary, Default::default()).await;
    for (name, jurisdiction) in [("free", None), ("bound", Some("us"))] {
        let handle = database_in(&primary, name, jurisdiction).await;
        write(&handle, TABLE, term).await.unwrap();
        let id = handle.id();
        drop(handle);
        let found = async || {
            Databases::jurisdiction(&*primary.history, id)
                .await
                .unwrap()
        };
        assert_eq!(found().await.as_deref(), jurisdiction);
        primary.delete(id.uuid_if_first(), None).await.unwrap();
        assert_eq!(found().await.as_deref(), jurisdiction);
    }
    primary.stop().await;
}

/// An undelete must not succeed without the writes that were made while the history was off.
#[tokio::test(flavor = "multi_thread")]
async fn deletion_without_a_history_is_not_undone_once_its_record_has_expired() {
    let home = TempDir::new().unwrap();
    let clock = Arc::<TickingClock>::default();
    let primary = start_with_clock(home.path(), Arc::clone(&clock)).await;
    let term = serving_after(&primary, Default::default()).await;
    let other = database_in(&primary, "other", None).await.id();
    let handle = database_in(&primary, "shop", None).await;
    let shop = handle.id();
    write(&handle, TABLE, term).await.unwrap();
    drop(handle);
    primary.stop().await;
    drop(primary);

    let without = |config: &mut PrimaryConfig| config.history = Duration::ZERO;
    let primary = start_changed(home.path(), Arc::clone(&clock), without).await;
    let term = serving_after(&primary, Default::default()).await;
    let handle = primary.databases.handle(shop).await.unwrap();
    write(&handle, INSERT, term).await.unwrap();
    drop(handle);
    primary.delete(shop.uuid_if_first(), None).await.unwrap();
    // The deletion must be listed, or the name could resolve to an earlier database in another cell.
    let named = primary.deleted(call(Duration::from_secs(20)), Some("shop"));
    assert_eq!(named.await.unwrap().len(), 1);
    // The next deletion removes the record.
    clock.pass(Duration::from_secs(40 * 24 * 3600));
    primary.delete(other.uuid_if_first(), None).await.unwrap();
    primary.stop().await;
    drop(primary);

    let primary = start_with_clock(home.path(), Arc::clone(&clock)).await;
    let refusal = primary.undelete(shop.uuid_if_first()).await.unwrap_err();
    assert!(
        refusal.message.contains("may lack the last writes"),
        "{refusal}"
    );
    primary.stop().await;
}

/// An incomplete list would make the user believe that a deleted database cannot be recovered.
#[tokio::test(flavor = "multi_thread")]
async fn unreadable_history_fails_the_list_of_deletions_but_not_the_search_for_another_name() {
    let home = TempDir::new().unwrap();
    let primary = start_ticking(home.path()).await;
    serving_after(&primary, Default::default()).await;
    let id = database_in(&primary, "gone", None).await.id();
    primary.delete(id.uuid_if_first(), None).await.unwrap();
    let (other, limit) = (
        "07070707-0707-0707-0707-070707070707",
        Duration::from_secs(20),
    );
    let folder = home.path().join(FOLDER).join(other);
    std::fs::create_dir(&folder).unwrap();
    assert_eq!(primary.deleted(call(limit), None).await.unwrap().len(), 1);
    std::fs::create_dir(folder.join("00000001-0000000000000000.log")).unwrap();
    let failure = primary.deleted(call(limit), None).await.unwrap_err();
    assert!(failure.message.contains(other), "{failure}");
    assert_eq!(
        primary.deleted(call(limit), Some("gone")).await.unwrap()[0].uuid,
        id.uuid_if_first()
    );
    primary.stop().await;
}
