//! The uploader completes the backup, whatever the store does and wherever the node is killed.

use super::*;

/// The backup must neither lack nor duplicate anything. The second uploader has a key, and continues what the first one left.
#[tokio::test(flavor = "multi_thread")]
async fn backup_is_the_history_however_the_store_behaves() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let orders = voter.create(None).await;
    voter.write(&orders, TABLE).await;
    let here = home.path().join("archive");
    let archive = &voter.archive;
    let memory = Arc::new(InMemory::new());
    for (seed, key) in [(0, None), (1, Some("a"))] {
        // Each iteration has a new uploader, as after a restart.
        let shaky = Fault::Shaky(Mutex::new(fastrand::Rng::with_seed(seed)));
        let store = BackupStore {
            keys: key.map(key_of),
            ..faulty(&memory, shaky)
        };
        let sound = sound(&memory, key);
        sound.check([3; 16]).await.unwrap();
        let mut uploader = Uploader::new(voter.clone(), Arc::clone(archive), &store)
            .await
            .unwrap();
        for _ in 0..2 {
            uploader.run_full_pass().await.unwrap();
            assert_backup_matches(&sound, &voter, &here).await;
            voter.write(&orders, INSERT).await;
            uploader.upload_changes().await.unwrap();
            // This is too large for a batch.
            let large = "INSERT INTO t SELECT randomblob(3000000)";
            voter.write(&orders, large).await;
            voter.write(&orders, INSERT).await;
            uploader.upload_changes().await.unwrap();
            assert_backup_matches(&sound, &voter, &here).await;
        }
    }
    for (key, said) in [(None, "is not given"), (Some("b"), "--backup-key has")] {
        let store = sound(&memory, key);
        let there = TempDir::new().unwrap();
        let restored = Download::begin(&store, there.path()).await.map(drop);
        for refused in [restored, store.admit([4; 16]).await] {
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

/// Wherever the node is killed, the next start must not take an incomplete backup for complete.
#[tokio::test(flavor = "multi_thread")]
async fn backup_is_completed_after_a_kill_at_any_upload() {
    for uploads in 0.. {
        let home = TempDir::new().unwrap();
        let voter = Voter::start(home.path()).await;
        let orders = voter.create(None).await;
        voter.write(&orders, TABLE).await;
        let memory = Arc::new(InMemory::new());
        let uploader = async |store| {
            let archive = Arc::clone(&voter.archive);
            Uploader::new(voter.clone(), archive, &store).await.unwrap()
        };
        let kill = CancellationToken::new();
        let work = async {
            let mut uploader =
                uploader(faulty(&memory, Fault::Kills(uploads.into(), kill.clone()))).await;
            uploader.run_full_pass().await.unwrap();
            for sql in [INSERT, "INSERT INTO t SELECT randomblob(1500000)", INSERT] {
                voter.write(&orders, sql).await;
                uploader.upload_changes().await.unwrap();
            }
            uploader.run_full_pass().await.unwrap();
        };
        let survived = kill.run_until_cancelled(work).await.is_some();

        voter.write(&orders, INSERT).await;
        uploader(sound(&memory, None))
            .await
            .run_full_pass()
            .await
            .unwrap();
        assert_backup_matches(&sound(&memory, None), &voter, &home.path().join("archive")).await;
        if survived {
            assert!(uploads >= 8, "{uploads} uploads");
            break;
        }
    }
}

/// Writes must not wait for a full store, and must be backed up once it has space again.
#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_while_the_store_is_full_and_are_uploaded_afterwards() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let orders = voter.create(None).await;
    voter.write(&orders, TABLE).await;
    let (memory, is_full) = (Arc::new(InMemory::new()), Arc::<AtomicBool>::default());
    let (store, requests) = counted(&memory, Fault::Full(Arc::clone(&is_full)));
    let archive = Arc::clone(&voter.archive);
    let uploader = Uploader::new(voter.clone(), archive, &store);
    let mut uploader = uploader.await.unwrap();
    uploader.run_full_pass().await.unwrap();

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
    let both = async { tokio::join!(uploader.upload_changes(), written) };
    let both = tokio::time::timeout(Duration::from_secs(60), both);
    both.await.unwrap().0.unwrap();
    uploader.upload_changes().await.unwrap();
    assert_backup_matches(&sound(&memory, None), &voter, &home.path().join("archive")).await;
}

/// If all nodes are lost during a new voter's first upload, a restore must not treat the missing databases as empty.
#[tokio::test(flavor = "multi_thread")]
async fn backup_whose_first_upload_is_unfinished_does_not_pass_for_whole() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let orders = voter.create(None).await;
    voter.write(&orders, TABLE).await;
    let archive = &voter.archive;
    let here = home.path().join("archive");
    let memory = Arc::new(InMemory::new());
    let run_full_pass = async |store| {
        let uploader = Uploader::new(voter.clone(), Arc::clone(archive), &store);
        uploader.await.unwrap().run_full_pass().await.unwrap();
    };
    let sound = sound(&memory, Some("a"));
    let is_whole = async |name: &str| {
        let there = TempDir::new().unwrap();
        let copies = Download::all(&sound, there.path()).await.unwrap();
        let backup = copies
            .into_iter()
            .find(|backup| backup.name == name)
            .unwrap();
        crate::history_is_whole(backup.fetch.unwrap().folder()).unwrap()
    };
    run_full_pass(sound.clone()).await;
    let old = archive.backup_name().await.unwrap();

    std::fs::remove_file(here.join("copy")).unwrap();
    let kill = CancellationToken::new();
    let dying = faulty(&memory, Fault::Kills(1.into(), kill.clone()));
    assert_eq!(kill.run_until_cancelled(run_full_pass(dying)).await, None);
    let new = archive.backup_name().await.unwrap();
    assert_eq!((is_whole(&old).await, is_whole(&new).await), (true, false));
    let lacking = behind_their_ends(&sound.within(&new)).await;
    assert_eq!(lacking, [orders.id()]);

    run_full_pass(sound.clone()).await;
    assert!(is_whole(&new).await);
    assert_backup_matches(&sound.within(&new), &voter, &here).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn store_that_was_emptied_is_noticed_and_filled_again() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let orders = voter.create(None).await;
    voter.write(&orders, TABLE).await;
    let store = sound(&Arc::new(InMemory::new()), Some("a"));
    let backup = store.within(&voter.archive.backup_name().await.unwrap());
    for _ in 0..2 {
        let uploader = Uploader::new(voter.clone(), Arc::clone(&voter.archive), &store);
        let mut uploader = uploader.await.unwrap();
        for _pass in 0..2 {
            uploader.run_full_pass().await.unwrap();
            uploader.check_not_emptied().await.unwrap();
        }
        assert_backup_matches(&backup, &voter, &home.path().join("archive")).await;

        let objects = backup.list().await.unwrap().into_iter();
        backup
            .remove(&Vec::from_iter(objects.map(|(name, _)| name)))
            .await;
        voter.write(&orders, INSERT).await;
        uploader.upload_changes().await.unwrap_err();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn store_of_a_jurisdiction_is_watched_from_its_first_database() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let of_us = sound(&Arc::default(), None);
    let store = BackupStore {
        jurisdictions: [("us".to_owned(), of_us.clone())].into(),
        ..sound(&Arc::default(), None)
    };
    let uploader = Uploader::new(voter.clone(), Arc::clone(&voter.archive), &store);
    let mut uploader = uploader.await.unwrap();
    uploader.run_full_pass().await.unwrap();
    voter.write(&voter.create(Some("us")).await, TABLE).await;
    uploader.upload_changes().await.unwrap();
    uploader.check_not_emptied().await.unwrap();

    let objects = of_us.list().await.unwrap().into_iter();
    of_us
        .remove(&Vec::from_iter(objects.map(|(name, _)| name)))
        .await;
    uploader.check_not_emptied().await.unwrap_err();
}

/// Store requests cost money, and an operator may have ten thousand databases but write to only ten.
#[tokio::test(flavor = "multi_thread")]
async fn requests_to_the_store_are_as_many_however_many_databases_are_idle() {
    let mut of_a_day = Vec::new();
    for idle in [0, 50] {
        let home = TempDir::new().unwrap();
        let voter = Voter::start(home.path()).await;
        let written = voter.create(None).await;
        voter.write(&written, TABLE).await;
        for _ in 0..idle {
            let orders = voter.create(None).await;
            voter.write(&orders, TABLE).await;
        }
        let (store, requests) = counted(&Arc::new(InMemory::new()), Fault::None);
        let archive = Arc::clone(&voter.archive);
        let uploader = Uploader::new(voter.clone(), archive, &store);
        let mut uploader = uploader.await.unwrap();
        uploader.run_full_pass().await.unwrap();

        requests.store(0, Ordering::Relaxed);
        for _ in 0..10 {
            voter.write(&written, INSERT).await;
            uploader.upload_changes().await.unwrap();
        }
        uploader.run_full_pass().await.unwrap();
        of_a_day.push(requests.load(Ordering::Relaxed));
    }
    assert_eq!(of_a_day[0], of_a_day[1]);
    assert!(of_a_day[0] >= 11, "{of_a_day:?}");
}

/// A backup must not move data out of its legal jurisdiction.
#[tokio::test(flavor = "multi_thread")]
async fn database_of_a_jurisdiction_is_uploaded_to_its_store_alone() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let free = voter.create(None).await;
    let bound = voter.create(Some("us")).await;
    let deleted = voter.create(Some("us")).await;
    for database in [&free, &bound, &deleted] {
        voter.write(database, TABLE).await;
    }
    let id = deleted.id();
    voter.delete(id).await;

    let [memory, of_us] = [(); 2].map(|()| Arc::new(InMemory::new()));
    let own = sound(&of_us, None);
    let store = BackupStore {
        jurisdictions: [("us".to_owned(), own)].into(),
        ..sound(&memory, None)
    };
    let archive = &voter.archive;
    let uploader = Uploader::new(voter.clone(), Arc::clone(archive), &store);
    let mut uploader = uploader.await.unwrap();
    uploader.run_full_pass().await.unwrap();
    for database in [&free, &bound] {
        voter.write(database, INSERT).await;
    }
    uploader.upload_changes().await.unwrap();
    assert_backup_matches(&store, &voter, &home.path().join("archive")).await;

    for (memory, there, not_there) in [
        (&memory, free.id(), bound.id()),
        (&of_us, bound.id(), free.id()),
    ] {
        let mut has = [false; 3];
        for (name, _) in sound(memory, None).list().await.unwrap() {
            let content = sound(memory, None).get(&name).await.unwrap();
            for (has, id) in has.iter_mut().zip([there, not_there, id]) {
                let id = format!("{id}/");
                *has |= name.contains(&id)
                    || content.windows(id.len()).any(|part| part == id.as_bytes());
            }
        }
        let is_of_us = there == bound.id();
        assert_eq!(has, [true, false, is_of_us]);
    }
    let there = TempDir::new().unwrap();
    let download = Download::begin(&sound(&memory, None), there.path()).await;
    assert_eq!(download.unwrap().elsewhere(), ["us"]);
}

/// The metric must not report a backup as current while it lacks a database.
#[tokio::test(flavor = "multi_thread")]
async fn backup_is_not_current_while_a_database_is_left_out() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let bound = voter.create(None).await;
    voter.write(&bound, TABLE).await;
    voter.jurisdictions.lock().clear();
    let store = BackupStore {
        jurisdictions: [("us".to_owned(), sound(&Arc::default(), None))].into(),
        ..sound(&Arc::default(), None)
    };
    let archive = &voter.archive;
    let noted = archive.folder().join("copy-until");
    let uploader = Uploader::new(voter.clone(), Arc::clone(archive), &store);
    let mut uploader = uploader.await.unwrap();
    uploader.run_full_pass().await.unwrap();
    uploader.upload_changes().await.unwrap();
    assert_eq!(archive.uploaded_until(), 1);

    let us = Some("us".to_owned());
    voter.jurisdictions.lock().insert(bound.id(), us);
    uploader.run_full_pass().await.unwrap();
    let until = archive.uploaded_until();
    assert!(until > 1);
    let noted: i64 = noted.read_to_string().unwrap().trim().parse().unwrap();
    assert_eq!(noted / 60, until / 60);
    assert_backup_matches(&store, &voter, archive.folder()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn database_of_a_jurisdiction_without_a_store_is_uploaded_nowhere() {
    for has_other_store in [false, true] {
        let home = TempDir::new().unwrap();
        let voter = Voter::start(home.path()).await;
        let free = voter.create(None).await;
        let bound = voter.create(Some("eu")).await;
        let deleted = voter.create(Some("eu")).await;
        for database in [&free, &bound, &deleted] {
            voter.write(database, TABLE).await;
        }
        voter.delete(deleted.id()).await;
        let mut store = sound(&Arc::default(), None);
        if has_other_store {
            let of_us = sound(&Arc::default(), None);
            store.jurisdictions.insert("us".to_owned(), of_us);
        }
        let uploader = Uploader::new(voter.clone(), Arc::clone(&voter.archive), &store);
        let mut uploader = uploader.await.unwrap();
        uploader.run_full_pass().await.unwrap();
        voter.write(&bound, INSERT).await;
        uploader.upload_changes().await.unwrap();

        let mut all = String::new();
        for (name, _) in store.list().await.unwrap() {
            all += &name;
            all += &String::from_utf8_lossy(&store.get(&name).await.unwrap());
        }
        let has = [&free, &bound, &deleted].map(|it| all.contains(&format!("{}/", it.id())));
        assert_eq!(has, [true, false, false]);
        assert_eq!(
            voter.archive.uploaded_until(),
            1,
            "the backup is not current"
        );
    }
}
