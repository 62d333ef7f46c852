//! The uploader completes the backup, whatever the store does and wherever the node is killed.

use super::*;

/// What is at stake: a copy that lacks something, or has it twice, and is found out when all else is lost. The second copier has a
/// key, and goes on with what the first one left.
#[tokio::test(flavor = "multi_thread")]
async fn copy_is_the_history_however_the_store_behaves() {
    let home = tempfile::tempdir().unwrap();
    let voter = Voter::start(home.path()).await;
    let orders = voter.create(None).await;
    voter.write(&orders, TABLE).await;
    let here = home.path().join("archive");
    let archive = &voter.archive;
    let store = Arc::new(InMemory::new());
    for (seed, key) in [(0, None), (1, Some("a"))] {
        // Each time it begins anew, as after a restart.
        let shaky = Fault::Shaky(Mutex::new(fastrand::Rng::with_seed(seed)));
        let place = BackupStore {
            keys: key.map(key_of),
            ..place(&store, shaky)
        };
        let sound = sound(&store, key);
        sound.check([3; 16]).await.unwrap();
        let mut copier = Copier::new(voter.clone(), Arc::clone(archive), &place)
            .await
            .unwrap();
        for _ in 0..2 {
            copier.pass().await.unwrap();
            is_the_same(&sound, &voter, &here).await;
            voter.write(&orders, INSERT).await;
            copier.copy_changes().await.unwrap();
            // Larger than what goes together.
            let large = "INSERT INTO t SELECT randomblob(3000000)";
            voter.write(&orders, large).await;
            voter.write(&orders, INSERT).await;
            copier.copy_changes().await.unwrap();
            is_the_same(&sound, &voter, &here).await;
        }
    }
    for (key, said) in [(None, "is not given"), (Some("b"), "--archive-key has")] {
        let place = sound(&store, key);
        let there = tempfile::tempdir().unwrap();
        let restored = Download::begin(&place, there.path()).await.map(drop);
        for refused in [restored, place.admit([4; 16]).await] {
            let refused = refused.unwrap_err().to_string();
            let is_named = refused.contains(key_of("a").name()) && refused.contains(said);
            assert!(is_named, "{refused}");
        }
        let mut written = std::fs::read_dir(there.path()).unwrap();
        assert!(
            written.next().is_none(),
            "nothing is written without the key"
        );
    }
}

/// What is at stake: a copy that the next start takes for complete, because of where the last one died.
#[tokio::test(flavor = "multi_thread")]
async fn copy_is_completed_after_a_kill_at_any_upload() {
    for uploads in 0.. {
        let home = tempfile::tempdir().unwrap();
        let voter = Voter::start(home.path()).await;
        let orders = voter.create(None).await;
        voter.write(&orders, TABLE).await;
        let store = Arc::new(InMemory::new());
        let copier = async |place| {
            let archive = Arc::clone(&voter.archive);
            Copier::new(voter.clone(), archive, &place).await.unwrap()
        };
        let kill = CancellationToken::new();
        let work = async {
            let mut copier =
                copier(place(&store, Fault::Kills(uploads.into(), kill.clone()))).await;
            copier.pass().await.unwrap();
            for sql in [INSERT, "INSERT INTO t SELECT randomblob(1500000)", INSERT] {
                voter.write(&orders, sql).await;
                copier.copy_changes().await.unwrap();
            }
            copier.pass().await.unwrap();
        };
        let survived = kill.run_until_cancelled(work).await.is_some();

        voter.write(&orders, INSERT).await;
        copier(sound(&store, None)).await.pass().await.unwrap();
        is_the_same(&sound(&store, None), &voter, &home.path().join("archive")).await;
        if survived {
            assert!(uploads >= 8, "{uploads} uploads");
            break;
        }
    }
}

/// What is at stake: writes wait for the store, or the copy lacks what was written while it was full.
#[tokio::test(flavor = "multi_thread")]
async fn writes_go_on_while_the_store_is_full_and_are_copied_afterwards() {
    let home = tempfile::tempdir().unwrap();
    let voter = Voter::start(home.path()).await;
    let orders = voter.create(None).await;
    voter.write(&orders, TABLE).await;
    let (store, is_full) = (Arc::new(InMemory::new()), Arc::<AtomicBool>::default());
    let (place, requests) = counted(&store, Fault::Full(Arc::clone(&is_full)));
    let archive = Arc::clone(&voter.archive);
    let copier = Copier::new(voter.clone(), archive, &place);
    let mut copier = copier.await.unwrap();
    copier.pass().await.unwrap();

    is_full.store(true, Ordering::Relaxed);
    requests.store(0, Ordering::Relaxed);
    voter.write(&orders, INSERT).await;
    let written = async {
        // Until the store has refused twice.
        while requests.load(Ordering::Relaxed) < 3 {
            voter.write(&orders, INSERT).await;
        }
        is_full.store(false, Ordering::Relaxed);
    };
    let both = async { tokio::join!(copier.copy_changes(), written) };
    let both = tokio::time::timeout(Duration::from_secs(60), both);
    both.await.unwrap().0.unwrap();
    copier.copy_changes().await.unwrap();
    is_the_same(&sound(&store, None), &voter, &home.path().join("archive")).await;
}

/// What is at stake: all nodes are lost while a new voter uploads its first copy, and the restore takes the databases that it
/// lacks for empty.
#[tokio::test(flavor = "multi_thread")]
async fn copy_whose_first_upload_is_unfinished_does_not_pass_for_whole() {
    let home = tempfile::tempdir().unwrap();
    let voter = Voter::start(home.path()).await;
    let orders = voter.create(None).await;
    voter.write(&orders, TABLE).await;
    let archive = &voter.archive;
    let here = home.path().join("archive");
    let store = Arc::new(InMemory::new());
    let pass = async |place| {
        let copier = Copier::new(voter.clone(), Arc::clone(archive), &place);
        copier.await.unwrap().pass().await.unwrap();
    };
    let sound = sound(&store, Some("a"));
    let is_whole = async |name: &str| {
        let there = tempfile::tempdir().unwrap();
        let copies = Download::all(&sound, there.path()).await.unwrap();
        let copy = copies.into_iter().find(|copy| copy.name == name).unwrap();
        crate::history_is_whole(copy.fetch.unwrap().folder()).unwrap()
    };
    pass(sound.clone()).await;
    let old = archive.copy_name().await.unwrap();

    std::fs::remove_file(here.join("copy")).unwrap();
    let kill = CancellationToken::new();
    let dying = place(&store, Fault::Kills(1.into(), kill.clone()));
    assert_eq!(kill.run_until_cancelled(pass(dying)).await, None);
    let new = archive.copy_name().await.unwrap();
    assert_eq!((is_whole(&old).await, is_whole(&new).await), (true, false));

    pass(sound.clone()).await;
    assert!(is_whole(&new).await);
    is_the_same(&sound.within(&new), &voter, &here).await;
}

/// What is at stake: the store's bill of whoever has ten thousand databases and writes to ten.
#[tokio::test(flavor = "multi_thread")]
async fn requests_to_the_store_are_as_many_however_many_databases_are_idle() {
    let mut of_a_day = Vec::new();
    for idle in [0, 50] {
        let home = tempfile::tempdir().unwrap();
        let voter = Voter::start(home.path()).await;
        let written = voter.create(None).await;
        voter.write(&written, TABLE).await;
        for _ in 0..idle {
            let orders = voter.create(None).await;
            voter.write(&orders, TABLE).await;
        }
        let (place, requests) = counted(&Arc::new(InMemory::new()), Fault::None);
        let archive = Arc::clone(&voter.archive);
        let copier = Copier::new(voter.clone(), archive, &place);
        let mut copier = copier.await.unwrap();
        copier.pass().await.unwrap();

        requests.store(0, Ordering::Relaxed);
        for _ in 0..10 {
            voter.write(&written, INSERT).await;
            copier.copy_changes().await.unwrap();
        }
        copier.pass().await.unwrap();
        of_a_day.push(requests.load(Ordering::Relaxed));
    }
    assert_eq!(of_a_day[0], of_a_day[1]);
    assert!(of_a_day[0] >= 11, "{of_a_day:?}");
}

/// What is at stake: data that the law keeps in one place, in another one.
#[tokio::test(flavor = "multi_thread")]
async fn database_of_a_jurisdiction_is_copied_to_its_place_alone() {
    let home = tempfile::tempdir().unwrap();
    let voter = Voter::start(home.path()).await;
    let free = voter.create(None).await;
    let bound = voter.create(Some("us")).await;
    let deleted = voter.create(Some("us")).await;
    for database in [&free, &bound, &deleted] {
        voter.write(database, TABLE).await;
    }
    let id = deleted.id();
    voter.delete(id).await;

    let [store, of_us] = [(); 2].map(|()| Arc::new(InMemory::new()));
    let own = sound(&of_us, None);
    let place = BackupStore {
        jurisdictions: [("us".to_owned(), own)].into(),
        ..sound(&store, None)
    };
    let archive = &voter.archive;
    let copier = Copier::new(voter.clone(), Arc::clone(archive), &place);
    let mut copier = copier.await.unwrap();
    copier.pass().await.unwrap();
    for database in [&free, &bound] {
        voter.write(database, INSERT).await;
    }
    copier.copy_changes().await.unwrap();
    is_the_same(&place, &voter, &home.path().join("archive")).await;

    for (store, there, not_there) in [
        (&store, free.id(), bound.id()),
        (&of_us, bound.id(), free.id()),
    ] {
        let mut has = [false; 3];
        for (name, _) in sound(store, None).list().await.unwrap() {
            let content = sound(store, None).get(&name).await.unwrap();
            for (has, id) in has.iter_mut().zip([there, not_there, id]) {
                let id = format!("{id}/");
                *has |= name.contains(&id)
                    || content.windows(id.len()).any(|part| part == id.as_bytes());
            }
        }
        let is_of_us = there == bound.id();
        assert_eq!(has, [true, false, is_of_us]);
    }
    let there = tempfile::tempdir().unwrap();
    let fetch = Download::begin(&sound(&store, None), there.path()).await;
    assert_eq!(fetch.unwrap().elsewhere(), ["us"]);
}
