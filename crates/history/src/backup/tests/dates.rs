//! The time up to which a backup or its metric claims to be complete holds for every database.

use super::*;
use crate::backup::ends;
use crate::backup::key_record::KeyRecord;
use crate::backup::object_names::{COMPLETE, is_ends};

async fn uploader(voter: &Arc<Voter>, store: &BackupStore) -> Uploader {
    let uploader = Uploader::new(voter.clone(), Arc::clone(&voter.archive), store);
    uploader.await.unwrap()
}

/// Returns the time that a recovery from this store reports, or zero.
async fn date_of(store: &BackupStore) -> u64 {
    let there = TempDir::new().unwrap();
    let Ok(download) = Download::begin(store, there.path()).await else {
        return 0;
    };
    let (ends, _) = download.ends().await.unwrap();
    ends.complete_ms * u64::from(ends.is_whole)
}

fn with_us(main: BackupStore, of_us: &BackupStore) -> BackupStore {
    BackupStore {
        jurisdictions: [("us".to_owned(), of_us.clone())].into(),
        ..main
    }
}

/// A restarted voter uploads new writes while its first pass has not yet reached the databases that were written before.
#[tokio::test(flavor = "multi_thread")]
async fn date_stands_still_while_a_restarted_voter_catches_up() {
    for jurisdiction in [None, Some("us")] {
        let home = TempDir::new().unwrap();
        let voter = Voter::start(home.path()).await;
        let of_us = sound(&Arc::default(), None);
        let store = with_us(sound(&Arc::default(), None), &of_us);
        let idle = voter.create(jurisdiction).await;
        voter.write(&idle, TABLE).await;
        uploader(&voter, &store)
            .await
            .run_full_pass()
            .await
            .unwrap();
        let before_ms = date_of(&store).await;
        assert_ne!(before_ms, 0);

        voter.write(&idle, INSERT).await;
        let written_ms = voter.archive.now_ms();
        let mut restarted = uploader(&voter, &store).await;
        restarted.begin_pass().await.unwrap();
        voter.write(&voter.create(jurisdiction).await, TABLE).await;
        restarted.upload_changes().await.unwrap();
        assert_eq!(date_of(&store).await, before_ms);
        assert!(date_of(&of_us).await <= before_ms);

        restarted.run_full_pass().await.unwrap();
        assert!(date_of(&store).await > written_ms);
        assert_backup_matches(&store, &voter, voter.archive.folder()).await;
    }
}

/// The stores have all that the voter has in each of these cases, but the voter lacks writes of its cell.
#[tokio::test(flavor = "multi_thread")]
async fn backup_of_a_voter_that_lacks_writes_is_not_dated() {
    for has_gap in [false, true] {
        let home = TempDir::new().unwrap();
        let voter = Voter::start(home.path()).await;
        voter.is_cut_off.store(!has_gap, Ordering::Relaxed);
        if has_gap {
            voter.archive.skip_to(None).await;
        }
        let store = sound(&Arc::default(), None);
        let mut uploader = uploader(&voter, &store).await;
        uploader.run_full_pass().await.unwrap();
        voter.write(&voter.create(None).await, TABLE).await;
        uploader.upload_changes().await.unwrap();
        let claims = (date_of(&store).await, voter.archive.uploaded_until());
        assert_eq!(claims, (0, 1), "gap: {has_gap}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn store_that_is_emptied_takes_the_date_with_it() {
    for is_of_us in [false, true] {
        let home = TempDir::new().unwrap();
        let voter = Voter::start(home.path()).await;
        voter.write(&voter.create(Some("us")).await, TABLE).await;
        let (main, of_us) = (sound(&Arc::default(), None), sound(&Arc::default(), None));
        let store = with_us(main.clone(), &of_us);
        let empty = async || {
            let emptied = if is_of_us { &of_us } else { &main };
            let names = emptied.list().await.unwrap().into_iter();
            let names = Vec::from_iter(names.map(|(name, _)| name));
            assert_eq!(emptied.remove(&names).await.count, 0);
        };
        uploader(&voter, &store)
            .await
            .run_full_pass()
            .await
            .unwrap();
        assert!(voter.archive.uploaded_until() > 1);

        empty().await;
        let mut restarted = uploader(&voter, &store).await;
        restarted.begin_pass().await.unwrap();
        assert_eq!(voter.archive.uploaded_until(), 1);
        // The store is emptied again during the pass.
        empty().await;
        restarted.upload_changes().await.unwrap_err();
    }
}

/// Version 0.4.0 wrote the present time into every object.
#[tokio::test(flavor = "multi_thread")]
async fn time_of_an_earlier_release_counts_only_after_a_pass_of_the_same_run() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let store = sound(&Arc::default(), Some("a"));
    uploader(&voter, &store)
        .await
        .run_full_pass()
        .await
        .unwrap();
    let backup = store.within(&voter.archive.backup_name().await.unwrap());
    let names = backup.list().await.unwrap().into_iter().map(|it| it.0);
    let names = names.filter(|name| is_ends(name) || name.starts_with(COMPLETE));
    backup.remove(&Vec::from_iter(names)).await;
    let date_after = async |run, complete_ms, is_whole| {
        let record = Ends {
            complete_ms,
            is_whole,
            ..Ends::default()
        };
        let name = ends::name(run, complete_ms, &record);
        backup.create(&name, record.encode().into()).await.unwrap();
        date_of(&store).await
    };
    assert_eq!(date_after("01-aa", 1, true).await, 1);
    assert_eq!(date_after("01-aa", 2, false).await, 1, "the first upload");
    assert_eq!(date_after("01-aa", 3, true).await, 3);
    backup.create(COMPLETE, "".into()).await.unwrap();
    assert_eq!(date_after("01-aa", 4, false).await, 4);
    assert_eq!(date_after("02-bb", 5, false).await, 4, "after a restart");
    assert_eq!(date_after("02-bb", 6, true).await, 6);
    assert_eq!(date_after("02-bb", 7, false).await, 7);
}

/// A recovery reports a backup that was never complete. One that a cut-off voter has continued is not such a backup.
#[tokio::test(flavor = "multi_thread")]
async fn pass_without_a_time_keeps_that_of_an_earlier_pass() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let store = sound(&Arc::default(), None);
    let backup = store.within(&voter.archive.backup_name().await.unwrap());
    voter.is_cut_off.store(true, Ordering::Relaxed);
    uploader(&voter, &store)
        .await
        .run_full_pass()
        .await
        .unwrap();
    for (run, complete_ms, expected) in [("f1-aa", 0, 0), ("f2-aa", 5, 5), ("f3-aa", 0, 5)] {
        let record = Ends {
            complete_ms,
            is_confirmed: true,
            is_whole: true,
            ..Ends::default()
        };
        let name = ends::name(run, 0, &record);
        backup.create(&name, record.encode().into()).await.unwrap();
        let there = TempDir::new().unwrap();
        let download = Download::begin(&store, there.path()).await.unwrap();
        let (ends, _) = download.ends().await.unwrap();
        assert_eq!((ends.complete_ms, ends.is_confirmed), (expected, true));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upgraded_voter_that_may_not_upload_to_its_emptied_store_has_no_date() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let mut before = uploader(&voter, &sound(&Arc::default(), None)).await;
    before.run_full_pass().await.unwrap();
    assert!(voter.archive.uploaded_until() > 1);
    KeyRecord::Unknown
        .save(&KeyRecord::path(&voter.archive))
        .unwrap();
    let mut upgraded = uploader(&voter, &sound(&Arc::default(), None)).await;
    upgraded.record_key().await.unwrap_err();
    assert_eq!(voter.archive.uploaded_until(), 1);
}
