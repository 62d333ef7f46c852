//! What comes by itself, and what a pause leaves.

#![allow(clippy::unwrap_used)]

mod epochs;
mod window;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use tidemark_protocol::node::{Past, Restore};
use tidemark_protocol::{Bookmark, FailureKind, Incarnation, Leader, Position};

use super::{Archive, FOLDER, history_is_whole};
use crate::cell::Primary;
use crate::pipeline::Line;
use crate::pipeline::tests::{INSERT, TABLE, database, serving_after, start, write};

fn archive(primary: &Primary) -> &Arc<Archive> {
    primary.archive.as_ref().unwrap()
}

/// What is at stake: when all nodes are lost, a database that nobody wrote to lately is in its image alone.
#[tokio::test(flavor = "multi_thread")]
async fn database_that_nobody_writes_to_is_in_the_history_as_well() {
    let home = tempfile::tempdir().unwrap();
    let folder = home.path().join(FOLDER);
    let (id, stood) = {
        let primary = start(home.path()).await;
        let line = database(&primary).await;
        let term = serving_after(&primary, Default::default()).await;
        let stood = write(&line, TABLE, term).await.unwrap();
        let id = line.id();
        drop(line);
        primary.stop().await;
        (id, stood)
    };
    // A directory of a version that kept no history has none.
    std::fs::remove_dir_all(&folder).unwrap();
    let primary = start(home.path()).await;
    assert!(!history_is_whole(&folder).unwrap());
    archive(&primary).begin_all(&primary.databases).await;
    assert!(history_is_whole(&folder).unwrap());
    let newest = archive(&primary).read(id, |history| Ok(history.stretches().last().copied()));
    assert_eq!(newest.await.unwrap().unwrap().restorable, Some(stood));
    primary.stop().await;
}

async fn restored(
    primary: &Primary,
    line: &Line,
    to: Position,
) -> Result<(), (FailureKind, String)> {
    let catalogue = primary.catalogue().unwrap();
    let bookmark = Bookmark::issue(catalogue.bookmark_key(), line.id(), to);
    let restore = Restore {
        database: line.id(),
        to: Past::Bookmark(bookmark),
        request: None,
        deadline: Duration::from_secs(20),
    };
    let restored = primary.restore(restore).await;
    restored
        .map(drop)
        .map_err(|failure| (failure.kind, failure.message))
}

/// At stake: a state that takes longer to make than a query may wait could never be read.
#[tokio::test(flavor = "multi_thread")]
async fn past_state_is_made_once_although_its_first_reader_gave_up() {
    let home = tempfile::tempdir().unwrap();
    let primary = start(home.path()).await;
    let line = database(&primary).await;
    let term = serving_after(&primary, Default::default()).await;
    let past = write(&line, TABLE, term).await.unwrap();
    let archive = archive(&primary);
    let begun = || archive.scratches.load(Ordering::Relaxed);
    let before = begun();
    let copy = || archive.copy(line.id(), past, primary.config.engine.clone());
    drop(copy().now_or_never());
    assert_eq!(copy().await.unwrap().database().position(), Some(past));
    assert_eq!(begun() - before, 1);
    drop(line);
    primary.stop().await;
}

/// While the disk is full nothing is kept: what is lost by that is refused by its ends, and no more than that.
#[tokio::test(flavor = "multi_thread")]
async fn pause_is_a_gap_in_the_history_and_ends_with_it() {
    let home = tempfile::tempdir().unwrap();
    let primary = start(home.path()).await;
    let line = database(&primary).await;
    let term = serving_after(&primary, Default::default()).await;
    let before = write(&line, TABLE, term).await.unwrap();
    archive(&primary).common.pause(true);
    let missed = write(&line, INSERT, term).await.unwrap();
    let after = write(&line, INSERT, term).await.unwrap();
    assert_eq!(
        archive(&primary).since_ms(),
        u64::MAX,
        "nothing is kept now"
    );
    archive(&primary).resume().await;
    write(&line, INSERT, term).await.unwrap();

    let (kind, said) = restored(&primary, &line, missed).await.unwrap_err();
    assert_eq!(kind, FailureKind::BadRequest, "{said}");
    let name = |position| {
        let catalogue = primary.catalogue().unwrap();
        Bookmark::issue(catalogue.bookmark_key(), line.id(), position).to_string()
    };
    assert!(
        said.contains(&name(before)) && said.contains(&name(after)),
        "{said}"
    );
    restored(&primary, &line, before).await.unwrap();
    restored(&primary, &line, after).await.unwrap();
    drop(line);
    primary.stop().await;
}

/// What is at stake: damage that nobody notices until the state is needed, when all that could have replaced it was removed
/// for its age.
#[tokio::test(flavor = "multi_thread")]
async fn damage_is_found_by_the_next_proof_and_nothing_is_removed_until_it_is_mended() {
    let home = tempfile::tempdir().unwrap();
    let primary = start(home.path()).await;
    let line = database(&primary).await;
    let term = serving_after(&primary, Default::default()).await;
    write(&line, TABLE, term).await.unwrap();
    write(&line, INSERT, term).await.unwrap();
    let archive = archive(&primary);
    let prove = async || archive.prove(&primary.databases, line.id()).await;
    let sweep = async || {
        let swept = archive.sweep_older(&primary.databases, Duration::ZERO);
        swept.await;
    };
    assert_eq!(prove().await, Some(true));

    let folder = home.path().join(FOLDER).join(line.id().to_string());
    let segments = std::fs::read_dir(folder).unwrap();
    let mut segments = segments.map(|entry| entry.unwrap().path());
    let segment = segments.find(|path| path.extension().is_some_and(|kind| kind == "log"));
    let segment = segment.unwrap();
    let good = std::fs::read(&segment).unwrap();
    let mut damaged = good.clone();
    *damaged.last_mut().unwrap() ^= 1;
    std::fs::write(&segment, &damaged).unwrap();
    assert_eq!(prove().await, Some(false));

    // What is written from now on does not rest on that.
    let after = write(&line, INSERT, term).await.unwrap();
    write(&line, INSERT, term).await.unwrap();
    restored(&primary, &line, after).await.unwrap();
    assert_eq!(prove().await, Some(false));
    sweep().await;
    assert!(segment.exists(), "nothing is removed");

    std::fs::write(&segment, &good).unwrap();
    assert_eq!(prove().await, Some(true));
    sweep().await;
    assert!(!segment.exists(), "it is too old");
    assert_eq!(prove().await, Some(true));
    drop(line);
    primary.stop().await;
}

#[test]
fn folder_of_another_node_is_refused_and_left_alone() {
    let home = tempfile::tempdir().unwrap();
    super::claim(home.path(), Incarnation(1)).unwrap();
    super::claim(home.path(), Incarnation(1)).unwrap();
    let refused = super::claim(home.path(), Incarnation(2)).unwrap_err();
    assert!(
        refused.to_string().contains("a folder of its own"),
        "{refused}"
    );
    super::claim(home.path(), Incarnation(1)).unwrap();
}
