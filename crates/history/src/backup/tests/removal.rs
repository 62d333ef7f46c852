//! The uploader removes old objects, and never one that is still needed.

use super::*;

/// What is at stake: the copy loses what is still needed, has a part of a history that passes for the whole, or keeps the rest for ever.
#[tokio::test(flavor = "multi_thread")]
async fn copy_is_whole_after_a_kill_at_any_removal() {
    let home = tempfile::tempdir().unwrap();
    let here = home.path().join("archive");
    let voter = Voter::start(home.path()).await;
    let archive = &voter.archive;
    let kept = voter.create(None).await;
    let deleted = voter.create(None).await;
    let copier = async |place| {
        let copier = Copier::new(voter.clone(), Arc::clone(archive), &place);
        copier.await.unwrap()
    };
    // Both databases are in batches and in several objects of their own.
    let full = Arc::new(InMemory::new());
    let mut first = copier(sound(&full, None)).await;
    let mut last = None;
    for sql in [TABLE, INSERT, INSERT] {
        first.pass().await.unwrap();
        voter.write(&kept, sql).await;
        last = Some(voter.write(&deleted, sql).await);
        first.copy_changes().await.unwrap();
    }
    first.pass().await.unwrap();
    voter.write(&kept, INSERT).await;
    let id = deleted.id();
    voter.delete(id).await;
    first.copy_changes().await.unwrap();
    archive.sweep_older(&*voter, Duration::ZERO).await;
    assert!(!archive.histories().await.unwrap().contains(&id));

    for removals in 0.. {
        let store = Arc::new(full.fork());
        // An object goes at the second pass that finds its file gone.
        let is_killed = async |removals: usize| {
            let kill = CancellationToken::new();
            let fault = Fault::KillsAtRemoval(Arc::new(removals.into()), kill.clone());
            let mut copier = copier(place(&store, fault)).await;
            let passes = async {
                copier.pass().await.unwrap();
                copier.pass().await.unwrap();
            };
            kill.run_until_cancelled(passes).await.is_none()
        };
        let was_killed = is_killed(removals).await;
        let sound = sound(&store, None);
        is_the_same(&sound, &voter, &here).await;
        let there = tempfile::tempdir().unwrap();
        let fetch = Download::begin(&sound, there.path()).await.unwrap();
        fetch.database(id).await.unwrap();
        let left = History::open(&there.path().join(id.to_string())).unwrap();
        let newest = left.stretches().pop().map(|stretch| stretch.last);
        assert!(newest.is_none() || newest == last, "{removals}: {newest:?}");

        assert!(!is_killed(usize::MAX).await);
        is_the_same(&sound, &voter, &here).await;
        let listed = sound.list().await.unwrap();
        let mut names = listed.iter().map(|(name, _)| name);
        assert_eq!(names.find(|name| name.contains(&id.to_string())), None);
        if !was_killed {
            assert!(removals >= 8, "{removals} removals");
            break;
        }
    }
}

/// What is at stake: a lock against ransomware ends the backup.
#[tokio::test(flavor = "multi_thread")]
async fn copy_goes_on_and_removes_what_it_can_while_the_store_locks_objects() {
    let home = tempfile::tempdir().unwrap();
    let voter = Voter::start(home.path()).await;
    let orders = voter.create(None).await;
    voter.write(&orders, TABLE).await;
    let archive = &voter.archive;
    let store = Arc::new(InMemory::new());
    let copy = sound(&store, None).within(&archive.copy_name().await.unwrap());
    let old = "files/gone/old.log/0-1";
    copy.create(old, "x".into()).await.unwrap();

    let locked = place(&store, Fault::LocksBatches);
    let copier = Copier::new(voter.clone(), Arc::clone(archive), &locked);
    let mut copier = copier.await.unwrap();
    for _ in 0..2 {
        copier.pass().await.unwrap();
        voter.write(&orders, INSERT).await;
        copier.copy_changes().await.unwrap();
    }
    assert!(archive.copy_status().unremoved.get() > 0);
    copy.get(old).await.unwrap_err();
    is_the_same(&sound(&store, None), &voter, &home.path().join("archive")).await;
}
