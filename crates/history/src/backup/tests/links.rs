//! Branches stay whole, here and in the backup, while their parent's history is pruned.

use tidemark_archive::{Link, State};
use tidemark_protocol::catalogue::Origin;

use super::*;
use crate::PAGES;

/// Begins the history of a new branch. Returns its first state.
async fn branch(voter: &Voter, origin: Origin) -> Origin {
    let database = voter.create(Some("us")).await.id();
    let link = Link {
        database,
        origin,
        pages: 2,
    };
    let archive = &voter.archive;
    archive.link(link, archive.now_ms()).await.unwrap();
    archive.pins.forget_requests();
    Origin {
        database,
        position: origin.first(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_of_branches_outlives_the_pruning_of_its_live_parent() {
    let home = tempfile::tempdir().unwrap();
    let voter = Voter::start(home.path()).await;
    let (archive, parent) = (&voter.archive, voter.create(Some("us")).await);
    let oldest = voter.write(&parent, TABLE).await;
    voter.write(&parent, INSERT).await;
    voter.rotate(&parent).await;
    let early_ms = archive.now_ms();
    // Each look advances this clock, those of a sweep too.
    while archive.now_ms() < early_ms + 1000 {}
    let origin = Origin {
        database: parent.id(),
        position: voter.write(&parent, INSERT).await,
    };
    let mut chain = vec![branch(&voter, origin).await];
    while chain.len() < Link::ANCESTORS_MAX {
        chain.push(branch(&voter, chain[chain.len() - 1]).await);
    }
    voter.write(&parent, INSERT).await;
    voter.rotate(&parent).await;

    let store = BackupStore {
        jurisdictions: [("us".to_owned(), sound(&Arc::default(), None))].into(),
        ..sound(&Arc::default(), None)
    };
    let backup = store.within(&archive.backup_name().await.unwrap());
    let uploader = Uploader::new(voter.clone(), Arc::clone(archive), &store);
    let mut uploader = uploader.await.unwrap();
    let mut check = async |chain: &[Origin]| {
        uploader.pass().await.unwrap();
        // The parent's objects are older than the links, and go first.
        for (name, _) in backup.list().await.unwrap() {
            if let Some((file, _)) = crate::backup::object_names::part_of(&name)
                && file.starts_with(&parent.id().to_string())
                && !archive.folder().join(file).exists()
            {
                assert_eq!(backup.remove(&[name]).await.count, 0);
            }
        }
        let there = tempfile::tempdir().unwrap();
        let download = Download::begin(&store, there.path()).await.unwrap();
        for database in download.databases() {
            assert_eq!(download.database(database).await.unwrap(), [""; 0]);
        }
        for root in [archive.folder(), there.path()] {
            for first in chain {
                let history = History::open(&root.join(first.database.to_string())).unwrap();
                State::build(&history, first.position, &home.path().join("state"), PAGES).unwrap();
            }
        }
    };
    let is_kept = async |at| archive.build_state(parent.id(), at).await.is_ok();
    let is_linked = |of: Origin| {
        let folder = archive.folder().join(of.database.to_string());
        folder.join(Link::FILE).exists()
    };
    check(&chain).await;

    let kept_for = Duration::from_millis(archive.now_ms() - early_ms);
    archive.sweep_older(&*voter, kept_for).await;
    assert!(!is_kept(oldest).await && is_linked(chain[0]));
    check(&chain).await;

    archive.sweep_older(&*voter, Duration::ZERO).await;
    assert!(!is_kept(origin.position).await && !is_linked(chain[0]));
    // The chain has room again, though the backup still has its first link.
    chain.push(branch(&voter, chain[chain.len() - 1]).await);
    assert!(chain[1..].iter().copied().all(is_linked));
    check(&chain).await;
}
