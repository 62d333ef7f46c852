//! Restore tests find damage in the backup, within their allowance of downloads.

use tidemark_archive::Link;
use tidemark_host::DiskPath;
use tidemark_protocol::catalogue::Origin;

use super::*;

/// Runs a round of tests while the uploader runs.
async fn test_round(tester: &mut RestoreTester, uploader: &mut Uploader) {
    let copied = async {
        loop {
            uploader.upload_changes().await.unwrap();
        }
    };
    tokio::select! {
        proved = tester.run_round() => assert!(proved.unwrap()),
        () = copied => unreachable!("it goes on for ever"),
    }
}

/// Returns the first entry of a folder.
fn first(folder: &DiskPath) -> DiskPath {
    folder.list().unwrap().remove(0)
}

/// A corrupt backup must be detected before it is needed, and old objects must be kept until it is repaired.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_backup_is_found_and_keeps_everything_until_it_is_repaired() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let orders = voter.create(None).await;
    voter.write(&orders, TABLE).await;
    let archive = &voter.archive;
    let there = TempDir::new().unwrap();
    let url = format!("file://{}", there.path().display());
    let store = BackupStore::open(Folder::new(&url), [], None, None).unwrap();
    let backup = there.path().join(archive.backup_name().await.unwrap());
    std::fs::create_dir_all(backup.join("log")).unwrap();
    let old = backup.join("log/old");
    let made = std::fs::File::create(&old).unwrap();
    made.set_modified(std::time::UNIX_EPOCH).unwrap();

    let mut uploader = Uploader::new(voter.clone(), Arc::clone(archive), &store)
        .await
        .unwrap();
    let mut tester = RestoreTester::new(Arc::clone(archive), store, Allowance::new(0, 1 << 30));
    // Record a failed restore test, or the first pass would remove the old object.
    let database = orders.id().to_string();
    let doubt = [(database.clone(), "as if".to_owned())];
    archive.save_failed_backups(doubt.into()).await.unwrap();
    uploader.run_full_pass().await.unwrap();
    test_round(&mut tester, &mut uploader).await;
    assert!(archive.failed_backups().await.unwrap().is_empty());

    let object = first(&first(&backup.join("files").join(&database)));
    let good = std::fs::read(&object).unwrap();
    let mut turned = good.clone();
    *turned.last_mut().unwrap() ^= 4;
    for damaged in [Some(&turned[..]), Some(&good[..good.len() - 1]), None] {
        match damaged {
            Some(content) => std::fs::write(&object, content).unwrap(),
            None => std::fs::remove_file(&object).unwrap(),
        }
        test_round(&mut tester, &mut uploader).await;
        let found = archive.failed_backups().await.unwrap();
        assert!(found.keys().eq([&database]), "{found:?}");
        uploader.run_full_pass().await.unwrap();
        assert!(old.exists(), "{found:?}");
    }
    // The last pass has uploaded the removed object again.
    test_round(&mut tester, &mut uploader).await;
    assert!(archive.failed_backups().await.unwrap().is_empty());
    uploader.run_full_pass().await.unwrap();
    assert!(!old.exists());
}

/// Downloads cost money, and a bucket that never removes objects still has every batch ever written.
#[tokio::test(flavor = "multi_thread")]
async fn tests_of_the_backup_download_what_is_allowed_and_no_old_batch() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let orders = voter.create(None).await;
    voter.write(&orders, TABLE).await;
    let large = "INSERT INTO t SELECT randomblob(3000000)";
    voter.write(&orders, large).await;
    let archive = &voter.archive;
    let memory = Arc::new(InMemory::new());
    let sound = sound(&memory, None);
    let uploader = Uploader::new(voter.clone(), Arc::clone(archive), &sound);
    let mut uploader = uploader.await.unwrap();
    uploader.run_full_pass().await.unwrap();
    let backup = sound.within(&archive.backup_name().await.unwrap());
    for number in 0..100 {
        let name = format!("log/0000000000000000-{number}");
        backup.create(&name, "old".into()).await.unwrap();
    }

    let (store, requests) = counted(&memory, Fault::None);
    let mut tester = RestoreTester::new(Arc::clone(archive), store.clone(), Allowance::new(0, 0));
    assert!(!tester.run_round().await.unwrap());
    assert_eq!(requests.load(Ordering::Relaxed), 0);

    // The allowance covers the large database once. The second round tests only the catalogue.
    let mut tester = RestoreTester::new(Arc::clone(archive), store, Allowance::new(0, 5_000_000));
    test_round(&mut tester, &mut uploader).await;
    let first = requests.swap(0, Ordering::Relaxed);
    let listed = backup.list().await.unwrap().into_iter();
    for (name, _) in listed.filter(|(name, _)| name.contains(&orders.id().to_string())) {
        assert_eq!(backup.remove(&[name]).await.count, 0);
    }
    test_round(&mut tester, &mut uploader).await;
    assert!(first < 100, "{first} requests");
    assert!(archive.failed_backups().await.unwrap().is_empty());
}

/// At stake: the backup has a branch's first state only among the files of its parent.
#[tokio::test(flavor = "multi_thread")]
async fn backup_of_a_branch_needs_its_parent_until_the_origin_expires() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let (parent, branch) = (voter.create(None).await, voter.create(None).await.id());
    let origin = Origin {
        database: parent.id(),
        position: voter.write(&parent, TABLE).await,
    };
    let (archive, link) = (
        &voter.archive,
        Link {
            database: branch,
            origin,
            pages: 2,
        },
    );
    archive.link(link, archive.now_ms()).await.unwrap();
    let store = sound(&Arc::new(InMemory::new()), None);
    let mut uploader = Uploader::new(voter.clone(), Arc::clone(archive), &store)
        .await
        .unwrap();
    uploader.run_full_pass().await.unwrap();
    let backup = store.within(&archive.backup_name().await.unwrap());
    let mut tester = RestoreTester::new(Arc::clone(archive), store, Allowance::new(0, 1 << 30));
    let mut passes = async || {
        test_round(&mut tester, &mut uploader).await;
        !archive
            .failed_backups()
            .await
            .unwrap()
            .contains_key(&branch.to_string())
    };
    assert!(passes().await);

    let listed = backup.list().await.unwrap().into_iter();
    for (name, _) in listed.filter(|(name, _)| name.contains(&parent.id().to_string())) {
        assert_eq!(backup.remove(&[name]).await.count, 0);
    }
    assert!(!passes().await);

    voter.delete(parent.id()).await;
    archive.pins.clear_temporary_pins();
    // The first sweep notices the deletion.
    for is_kept in [true, false] {
        archive.sweep_older(&*voter, Duration::ZERO).await;
        assert_eq!(
            archive.histories().await.unwrap().contains(&parent.id()),
            is_kept
        );
    }
    assert!(passes().await);
}
