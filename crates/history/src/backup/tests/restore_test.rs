//! Restore tests find damage in the backup, within their allowance of downloads.

use super::*;

/// A round of proofs, while the history is copied.
async fn prove(prover: &mut Prover, copier: &mut Copier) {
    let copied = async {
        loop {
            copier.copy_changes().await.unwrap();
        }
    };
    tokio::select! {
        proved = prover.round() => assert!(proved.unwrap()),
        () = copied => unreachable!("it goes on for ever"),
    }
}

/// The first thing in a folder.
fn first(folder: &Folder) -> PathBuf {
    let mut entries = std::fs::read_dir(folder).unwrap();
    entries.next().unwrap().unwrap().path()
}

/// What is at stake: a copy that turns out to be worthless when it is all that is left, and the old objects that would have helped.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_copy_is_found_and_keeps_everything_until_it_is_mended() {
    let home = tempfile::tempdir().unwrap();
    let voter = Voter::start(home.path()).await;
    let orders = voter.create(None).await;
    voter.write(&orders, TABLE).await;
    let archive = &voter.archive;
    let there = tempfile::tempdir().unwrap();
    let url = format!("file://{}", there.path().display());
    let place = BackupStore::open(Folder::new(&url), [], None, None).unwrap();
    let copy = there.path().join(archive.copy_name().await.unwrap());
    std::fs::create_dir_all(copy.join("log")).unwrap();
    let old = copy.join("log/old");
    let made = std::fs::File::create(&old).unwrap();
    made.set_modified(std::time::UNIX_EPOCH).unwrap();

    let mut copier = Copier::new(voter.clone(), Arc::clone(archive), &place)
        .await
        .unwrap();
    let mut prover = Prover::new(Arc::clone(archive), place, Allowance::new(0, 1 << 30));
    // The first pass would remove it.
    let database = orders.id().to_string();
    let doubt = [(database.clone(), "as if".to_owned())];
    archive.note_copies(doubt.into()).await.unwrap();
    copier.pass().await.unwrap();
    prove(&mut prover, &mut copier).await;
    assert!(archive.unproved_copies().await.unwrap().is_empty());

    let object = first(&first(&copy.join("files").join(&database)));
    let good = std::fs::read(&object).unwrap();
    let mut turned = good.clone();
    *turned.last_mut().unwrap() ^= 4;
    for damaged in [Some(&turned[..]), Some(&good[..good.len() - 1]), None] {
        match damaged {
            Some(content) => std::fs::write(&object, content).unwrap(),
            None => std::fs::remove_file(&object).unwrap(),
        }
        prove(&mut prover, &mut copier).await;
        let found = archive.unproved_copies().await.unwrap();
        assert!(found.keys().eq([&database]), "{found:?}");
        copier.pass().await.unwrap();
        assert!(old.exists(), "{found:?}");
    }
    // What is lost altogether was copied again by that.
    prove(&mut prover, &mut copier).await;
    assert!(archive.unproved_copies().await.unwrap().is_empty());
    copier.pass().await.unwrap();
    assert!(!old.exists());
}

/// What is at stake: the bill for downloads. A bucket that removes nothing has all batches that there ever were.
#[tokio::test(flavor = "multi_thread")]
async fn tests_of_the_copy_download_what_is_allowed_and_no_old_batch() {
    let home = tempfile::tempdir().unwrap();
    let voter = Voter::start(home.path()).await;
    let orders = voter.create(None).await;
    voter.write(&orders, TABLE).await;
    let large = "INSERT INTO t SELECT randomblob(3000000)";
    voter.write(&orders, large).await;
    let archive = &voter.archive;
    let store = Arc::new(InMemory::new());
    let sound = sound(&store, None);
    let copier = Copier::new(voter.clone(), Arc::clone(archive), &sound);
    let mut copier = copier.await.unwrap();
    copier.pass().await.unwrap();
    let copy = sound.within(&archive.copy_name().await.unwrap());
    for number in 0..100 {
        let name = format!("log/0000000000000000-{number}");
        copy.create(&name, "old".into()).await.unwrap();
    }

    let (place, requests) = counted(&store, Fault::None);
    let mut prover = Prover::new(Arc::clone(archive), place.clone(), Allowance::new(0, 0));
    assert!(!prover.round().await.unwrap());
    assert_eq!(requests.load(Ordering::Relaxed), 0);

    // That is enough for the large database once. The second round has the catalogue alone.
    let mut prover = Prover::new(Arc::clone(archive), place, Allowance::new(0, 5_000_000));
    prove(&mut prover, &mut copier).await;
    let first = requests.swap(0, Ordering::Relaxed);
    let listed = copy.list().await.unwrap().into_iter();
    for (name, _) in listed.filter(|(name, _)| name.contains(&orders.id().to_string())) {
        assert_eq!(copy.remove(&[name]).await.count, 0);
    }
    prove(&mut prover, &mut copier).await;
    assert!(first < 100, "{first} requests");
    assert!(archive.unproved_copies().await.unwrap().is_empty());
}
