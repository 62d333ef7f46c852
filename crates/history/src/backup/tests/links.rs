//! Branches stay restorable, locally and in the backup, while their ancestors are deleted and their histories expire.

use tidemark_archive::{Link, Merge, MissingTail, State};
use tidemark_protocol::catalogue::Origin;

use super::*;
use crate::{Databases as _, PAGES};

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
    archive.pins.clear_temporary_pins();
    Origin {
        database,
        position: origin.first(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_of_branches_outlives_the_pruning_of_its_live_parent() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let (archive, parent) = (&voter.archive, voter.create(Some("us")).await);
    let oldest = voter.write(&parent, TABLE).await;
    voter.write(&parent, INSERT).await;
    voter.rotate(&parent).await;
    let early_ms = archive.now_ms();
    // The test clock advances each time it is read, also by a sweep.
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
        uploader.run_full_pass().await.unwrap();
        // The parent's objects are older than the links, and are removed first.
        for (name, _) in backup.list().await.unwrap() {
            if let Some((file, _)) = crate::backup::object_names::parse_part_name(&name)
                && file.starts_with(&parent.id().to_string())
                && !archive.folder().join(file).exists()
            {
                assert_eq!(backup.remove(&[name]).await.count, 0);
            }
        }
        let there = TempDir::new().unwrap();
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
    // The chain is below its length limit again, though the backup still has its first link.
    chain.push(branch(&voter, chain[chain.len() - 1]).await);
    assert!(chain[1..].iter().copied().all(is_linked));
    check(&chain).await;
}

/// Rebuilds the first state of a branch from the histories in `root`. With `recovers`, it first copies the branch's history to
/// a folder without any other, as a recovery does.
fn assert_rebuilds(root: &DiskPath, first: Origin, recovers: bool, story: &str) {
    let (scratch, name) = (TempDir::new().unwrap(), first.database.to_string());
    let mut history = History::open(&root.join(&name)).unwrap();
    if recovers {
        let (own, staging) = (scratch.path().join(name), scratch.path().join("staging"));
        let mut merge = Merge::begin(History::open(&own).unwrap(), &staging, PAGES).unwrap();
        for missing in merge.history().missing_ranges(0, MissingTail::All) {
            merge.add_segments(&history, missing).unwrap();
        }
        merge.add_images(&history).unwrap();
        assert!(merge.take_losses().is_empty(), "{story}");
        merge.install().unwrap();
        history = History::open(&own).unwrap();
    }
    let state = State::build(
        &history,
        first.position,
        &scratch.path().join("state"),
        PAGES,
    );
    assert!(state.is_ok(), "{:?}: {story}", state.err());
}

/// An undeleted database is a branch of a deleted one. No order of deletions and sweeps may leave a dangling link, or a history that
/// never expires.
#[tokio::test(flavor = "multi_thread")]
async fn branches_outlive_any_order_of_deletion_undeletion_and_expiry() {
    let (mut detached, mut undeleted) = (0, 0);
    for seed in 0..4 {
        let (home, mut random) = (TempDir::new().unwrap(), fastrand::Rng::with_seed(seed));
        let voter = Voter::start(home.path()).await;
        let (archive, parent) = (&voter.archive, voter.create(Some("us")).await);
        let root = archive.folder();
        let folder = |of: &Origin| root.join(of.database.to_string());
        let position = voter.write(&parent, TABLE).await;
        let database = parent.id();
        // The parent's newest state, and then the first state of each branch.
        let mut states = vec![Origin { database, position }];
        let store = BackupStore {
            jurisdictions: [("us".to_owned(), sound(&Arc::default(), Some("a")))].into(),
            ..sound(&Arc::default(), Some("a"))
        };
        let backup = store.within(&archive.backup_name().await.unwrap());
        let uploader = Uploader::new(voter.clone(), Arc::clone(archive), &store);
        let mut uploader = uploader.await.unwrap();
        uploader.run_full_pass().await.unwrap();
        let (mut story, mut times) = (format!("seed {seed}"), vec![0]);
        for _ in 0..20 {
            let kept = states.iter().filter(|it| folder(it).exists());
            let Some(&chosen) = random.choice(Vec::from_iter(kept)) else {
                break;
            };
            let step = ["branch", "branch", "delete", "write", "sweep"][random.usize(..5)];
            story += &format!(", {step} {}", chosen.database);
            match step {
                "branch"
                    if Link::origins(&folder(&chosen)).unwrap().len() < Link::ANCESTORS_MAX =>
                {
                    undeleted += usize::from(!voter.has(chosen.database));
                    states.push(branch(&voter, chosen).await);
                }
                "delete" => voter.delete(chosen.database).await,
                "write" if voter.has(database) => {
                    states[0].position = voter.write(&parent, INSERT).await;
                    voter.rotate(&parent).await;
                }
                "sweep" => {
                    let horizon_ms = *random.choice(&times).unwrap();
                    let kept_ms = (archive.now_ms() - horizon_ms) * random.u64(0..=1);
                    archive
                        .sweep_older(&*voter, Duration::from_millis(kept_ms))
                        .await;
                }
                _ => {}
            }
            times.push(archive.now_ms());
            uploader.upload_changes().await.unwrap();
            if step != "sweep" {
                continue;
            }
            // The objects of removed files leave the store in any order.
            uploader.run_full_pass().await.unwrap();
            for (name, _) in backup.list().await.unwrap() {
                let file = crate::backup::object_names::parse_part_name(&name);
                let is_gone = file.is_some_and(|(file, _)| !root.join(file).exists());
                if (is_gone || crate::backup::object_names::is_batch(&name)) && random.bool() {
                    assert_eq!(backup.remove(&[name]).await.count, 0);
                }
            }
            assert_eq!(behind_their_ends(&store).await, [], "{story}");
            let there = TempDir::new().unwrap();
            let download = Download::begin(&store, there.path()).await.unwrap();
            for database in download.databases() {
                download.database(database).await.unwrap();
            }
            for first in &states[1..] {
                if voter.has(first.database) || folder(first).exists() {
                    assert_rebuilds(root, *first, false, &story);
                    assert_rebuilds(there.path(), *first, true, &story);
                    detached += usize::from(!folder(first).join(Link::FILE).exists());
                }
            }
        }
        for state in &states {
            voter.delete(state.database).await;
        }
        // Each sweep removes at least one generation.
        for _ in 0..=Link::ANCESTORS_MAX {
            archive.sweep_older(&*voter, Duration::ZERO).await;
        }
        let left = archive.histories().await.unwrap();
        assert_eq!(left, [LocalId::CATALOGUE], "{story}");
    }
    assert!(detached > 0 && undeleted > 0, "{detached}, {undeleted}");
}
