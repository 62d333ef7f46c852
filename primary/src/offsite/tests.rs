//! A copy in stores that fail in every way, and in one that is none.

#![allow(clippy::unwrap_used)]

use std::path::{Path as Folder, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::try_join_all;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult,
    Result,
};
use parking_lot::Mutex;
use tidemark_archive::History;
use tidemark_protocol::Leader;
use tokio_util::sync::CancellationToken;

use super::copier::Copier;
use super::fetch::Objects;
use super::proof::{Allowance, Prover};
use super::seal::ArchiveKeys;
use super::{Fetch, OBJECT_WAIT, Offsite, OffsiteError};
use crate::cell::Primary;
use crate::pipeline::tests::{
    INSERT, TABLE, database, database_in, serving_after, start, start_in_time, write,
};

/// What is wrong with a store.
#[derive(Debug)]
enum Fault {
    /// Nothing.
    None,
    /// Every other request fails, is late, or succeeds without an answer.
    Shaky(Mutex<fastrand::Rng>),
    /// It takes no notice of conditions.
    Replaces,
    /// It takes so many objects. Then it takes one more, never answers, and has its client killed.
    Kills(AtomicUsize, CancellationToken),
    /// All that it lists is from 1970. It removes so many objects, and then has its client killed.
    KillsAtRemoval(Arc<AtomicUsize>, CancellationToken),
    /// All that it lists is from 1970. It refuses to remove batches.
    LocksBatches,
    /// It has no conditional writes.
    LacksConditions,
    /// It takes no object while this is true.
    Full(Arc<AtomicBool>),
    /// Its objects come one after the other, each in this time.
    Slow(tokio::sync::Mutex<Duration>),
}

#[derive(Debug)]
struct Faulty {
    store: Arc<InMemory>,
    fault: Fault,
    requests: Arc<AtomicUsize>,
}

impl std::fmt::Display for Faulty {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Faulty")
    }
}

fn failure() -> Error {
    Error::Generic {
        store: "Faulty",
        source: "503".into(),
    }
}

impl Faulty {
    /// Whether a request is done, and then whether its answer is lost.
    async fn luck(&self) -> Result<bool> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let Fault::Shaky(random) = &self.fault else {
            return Ok(false);
        };
        let drawn = random.lock().u8(0..8);
        match drawn {
            0 | 1 => Err(failure()),
            2 => {
                tokio::time::sleep(Duration::from_millis(5)).await;
                Ok(false)
            }
            drawn => Ok(drawn == 3),
        }
    }
}

#[async_trait]
impl ObjectStore for Faulty {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        mut options: PutOptions,
    ) -> Result<PutResult> {
        if matches!(self.fault, Fault::Replaces) {
            options.mode = PutMode::Overwrite;
        }
        if matches!(self.fault, Fault::LacksConditions) && options.mode == PutMode::Create {
            return Err(Error::NotImplemented {
                operation: "a condition".to_owned(),
                implementer: self.to_string(),
            });
        }
        let is_lost = self.luck().await?;
        if matches!(&self.fault, Fault::Full(is_full) if is_full.load(Ordering::Relaxed)) {
            return Err(failure());
        }
        let put = self.store.put_opts(location, payload, options).await;
        if let Fault::Kills(left, kill) = &self.fault
            && left.fetch_sub(1, Ordering::Relaxed) == 0
        {
            kill.cancel();
            std::future::pending::<()>().await;
        }
        if is_lost { Err(failure()) } else { put }
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.store.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.luck().await?;
        if let Fault::Slow(link) = &self.fault {
            let each = link.lock().await;
            tokio::time::sleep(*each).await;
        }
        self.store.get_opts(location, options).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        if matches!(self.fault, Fault::LocksBatches) {
            let unlocked = locations.and_then(async |location: Path| {
                let is_batch = location.as_ref().contains("/log/");
                if is_batch {
                    Err(failure())
                } else {
                    Ok(location)
                }
            });
            return self.store.delete_stream(unlocked.boxed());
        }
        let Fault::KillsAtRemoval(left, kill) = &self.fault else {
            return self.store.delete_stream(locations);
        };
        let (store, left, kill) = (Arc::clone(&self.store), Arc::clone(left), kill.clone());
        let remove = move |location: Path| {
            let (store, kill) = (Arc::clone(&store), kill.clone());
            let is_killed = left.fetch_sub(1, Ordering::Relaxed) == 0;
            async move {
                if is_killed {
                    kill.cancel();
                    std::future::pending::<()>().await;
                }
                store.delete(&location).await.map(|()| location)
            }
        };
        locations.and_then(remove).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let is_old = matches!(self.fault, Fault::KillsAtRemoval(..) | Fault::LocksBatches);
        let aged = move |mut object: ObjectMeta| {
            if is_old {
                object.last_modified = std::time::UNIX_EPOCH.into();
            }
            object
        };
        self.store.list(prefix).map_ok(aged).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.store.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.store.copy_opts(from, to, options).await
    }
}

fn place(store: &Arc<InMemory>, fault: Fault) -> Offsite {
    counted(store, fault).0
}

/// With the number of requests that it had.
fn counted(store: &Arc<InMemory>, fault: Fault) -> (Offsite, Arc<AtomicUsize>) {
    let requests = Arc::default();
    let faulty = Faulty {
        store: Arc::clone(store),
        fault,
        requests: Arc::clone(&requests),
    };
    let place = Offsite::of(Arc::new(faulty), Path::from("a/prefix"));
    (place, requests)
}

/// The same without any fault, and with this key.
fn sound(store: &Arc<InMemory>, key: Option<&str>) -> Offsite {
    let store = Arc::clone(store) as Arc<dyn ObjectStore>;
    Offsite {
        keys: key.map(key_of),
        ..Offsite::of(store, Path::from("a/prefix"))
    }
}

fn key_of(digit: &str) -> ArchiveKeys {
    ArchiveKeys::parse(&digit.repeat(64)).unwrap()
}

/// Compares what a copy comes to with the folder that it is of.
async fn is_the_same(place: &Offsite, primary: &Primary, here: &Folder) {
    let there = tempfile::tempdir().unwrap();
    let fetch = Fetch::begin(place, there.path()).await.unwrap();
    let archive = primary.archive.as_ref().unwrap();
    let mut files = vec!["reach".to_owned()];
    for database in archive.histories().await.unwrap() {
        assert_eq!(fetch.database(database).await.unwrap(), [""; 0]);
        let of_this = archive.files_of(database).await.unwrap();
        files.extend(of_this.iter().map(|(name, _)| format!("{database}/{name}")));
    }
    assert!(files.len() >= 3, "{files:?}");
    for file in files {
        let [here, there] = [here, there.path()].map(|folder| std::fs::read(folder.join(&file)));
        assert!(here.unwrap() == there.unwrap(), "{file} is another");
    }
}

/// What is at stake: a copy that lacks something, or has it twice, and is found out when all else is lost. The second copier has a
/// key, and goes on with what the first one left.
#[tokio::test(flavor = "multi_thread")]
async fn copy_is_the_history_however_the_store_behaves() {
    let home = tempfile::tempdir().unwrap();
    let primary = start(home.path()).await;
    let line = database(&primary).await;
    let term = serving_after(&primary, Default::default()).await;
    write(&line, TABLE, term).await.unwrap();
    let here = home.path().join("archive");
    let archive = primary.archive.as_ref().unwrap();
    let store = Arc::new(InMemory::new());
    for (seed, key) in [(0, None), (1, Some("a"))] {
        // Each time it begins anew, as after a restart.
        let shaky = Fault::Shaky(Mutex::new(fastrand::Rng::with_seed(seed)));
        let place = Offsite {
            keys: key.map(key_of),
            ..place(&store, shaky)
        };
        let sound = sound(&store, key);
        sound.check([3; 16]).await.unwrap();
        let mut copier = Copier::new(Arc::clone(&primary), Arc::clone(archive), &place)
            .await
            .unwrap();
        for _ in 0..2 {
            copier.pass().await.unwrap();
            is_the_same(&sound, &primary, &here).await;
            write(&line, INSERT, term).await.unwrap();
            copier.copy_changes().await.unwrap();
            // Larger than what goes together.
            let large = "INSERT INTO t SELECT randomblob(3000000)";
            write(&line, large, term).await.unwrap();
            write(&line, INSERT, term).await.unwrap();
            copier.copy_changes().await.unwrap();
            is_the_same(&sound, &primary, &here).await;
        }
    }
    for (key, said) in [(None, "is not given"), (Some("b"), "--archive-key has")] {
        let place = sound(&store, key);
        let there = tempfile::tempdir().unwrap();
        let restored = Fetch::begin(&place, there.path()).await.map(drop);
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
    drop(line);
    primary.stop().await;
}

/// What is at stake: a copy that the next start takes for complete, because of where the last one died.
#[tokio::test(flavor = "multi_thread")]
async fn copy_is_completed_after_a_kill_at_any_upload() {
    for uploads in 0.. {
        let home = tempfile::tempdir().unwrap();
        let primary = start(home.path()).await;
        let line = database(&primary).await;
        let term = serving_after(&primary, Default::default()).await;
        write(&line, TABLE, term).await.unwrap();
        let store = Arc::new(InMemory::new());
        let copier = async |place| {
            let archive = Arc::clone(primary.archive.as_ref().unwrap());
            Copier::new(Arc::clone(&primary), archive, &place)
                .await
                .unwrap()
        };
        let kill = CancellationToken::new();
        let work = async {
            let mut copier =
                copier(place(&store, Fault::Kills(uploads.into(), kill.clone()))).await;
            copier.pass().await.unwrap();
            for sql in [INSERT, "INSERT INTO t SELECT randomblob(1500000)", INSERT] {
                write(&line, sql, term).await.unwrap();
                copier.copy_changes().await.unwrap();
            }
            copier.pass().await.unwrap();
        };
        let survived = kill.run_until_cancelled(work).await.is_some();

        write(&line, INSERT, term).await.unwrap();
        copier(sound(&store, None)).await.pass().await.unwrap();
        is_the_same(&sound(&store, None), &primary, &home.path().join("archive")).await;
        drop(line);
        primary.stop().await;
        if survived {
            assert!(uploads >= 8, "{uploads} uploads");
            break;
        }
    }
}

/// What is at stake: the copy loses what is still needed, has a part of a history that passes for the whole, or keeps the rest for ever.
#[tokio::test(flavor = "multi_thread")]
async fn copy_is_whole_after_a_kill_at_any_removal() {
    let home = tempfile::tempdir().unwrap();
    let here = home.path().join("archive");
    let primary = start_in_time(home.path()).await;
    let archive = primary.archive.as_ref().unwrap();
    let kept = database(&primary).await;
    let deleted = database_in(&primary, "deleted", None).await;
    let term = serving_after(&primary, Default::default()).await;
    let copier = async |place| {
        let copier = Copier::new(Arc::clone(&primary), Arc::clone(archive), &place);
        copier.await.unwrap()
    };
    // Both databases are in batches and in several objects of their own.
    let full = Arc::new(InMemory::new());
    let mut first = copier(sound(&full, None)).await;
    let mut last = None;
    for sql in [TABLE, INSERT, INSERT] {
        first.pass().await.unwrap();
        write(&kept, sql, term).await.unwrap();
        last = Some(write(&deleted, sql, term).await.unwrap());
        first.copy_changes().await.unwrap();
    }
    first.pass().await.unwrap();
    write(&kept, INSERT, term).await.unwrap();
    let id = deleted.id();
    drop(deleted);
    primary.delete(id, None).await.unwrap();
    first.copy_changes().await.unwrap();
    archive
        .sweep_older(&primary.databases, Duration::ZERO)
        .await;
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
        is_the_same(&sound, &primary, &here).await;
        let there = tempfile::tempdir().unwrap();
        let fetch = Fetch::begin(&sound, there.path()).await.unwrap();
        fetch.database(id).await.unwrap();
        let left = History::open(&there.path().join(id.to_string())).unwrap();
        let newest = left.stretches().pop().map(|stretch| stretch.last);
        assert!(newest.is_none() || newest == last, "{removals}: {newest:?}");

        assert!(!is_killed(usize::MAX).await);
        is_the_same(&sound, &primary, &here).await;
        let listed = sound.list().await.unwrap();
        let mut names = listed.iter().map(|(name, _)| name);
        assert_eq!(names.find(|name| name.contains(&id.to_string())), None);
        if !was_killed {
            assert!(removals >= 8, "{removals} removals");
            break;
        }
    }
    drop(kept);
    primary.stop().await;
}

/// What is at stake: writes wait for the store, or the copy lacks what was written while it was full.
#[tokio::test(flavor = "multi_thread")]
async fn writes_go_on_while_the_store_is_full_and_are_copied_afterwards() {
    let home = tempfile::tempdir().unwrap();
    let primary = start(home.path()).await;
    let line = database(&primary).await;
    let term = serving_after(&primary, Default::default()).await;
    write(&line, TABLE, term).await.unwrap();
    let (store, is_full) = (Arc::new(InMemory::new()), Arc::<AtomicBool>::default());
    let (place, requests) = counted(&store, Fault::Full(Arc::clone(&is_full)));
    let archive = Arc::clone(primary.archive.as_ref().unwrap());
    let copier = Copier::new(Arc::clone(&primary), archive, &place);
    let mut copier = copier.await.unwrap();
    copier.pass().await.unwrap();

    is_full.store(true, Ordering::Relaxed);
    requests.store(0, Ordering::Relaxed);
    write(&line, INSERT, term).await.unwrap();
    let written = async {
        // Until the store has refused twice.
        while requests.load(Ordering::Relaxed) < 3 {
            write(&line, INSERT, term).await.unwrap();
        }
        is_full.store(false, Ordering::Relaxed);
    };
    let both = async { tokio::join!(copier.copy_changes(), written) };
    let both = tokio::time::timeout(Duration::from_secs(60), both);
    both.await.unwrap().0.unwrap();
    copier.copy_changes().await.unwrap();
    is_the_same(&sound(&store, None), &primary, &home.path().join("archive")).await;
    drop(line);
    primary.stop().await;
}

/// What is at stake: a lock against ransomware ends the backup.
#[tokio::test(flavor = "multi_thread")]
async fn copy_goes_on_and_removes_what_it_can_while_the_store_locks_objects() {
    let home = tempfile::tempdir().unwrap();
    let primary = start_in_time(home.path()).await;
    let line = database(&primary).await;
    let term = serving_after(&primary, Default::default()).await;
    write(&line, TABLE, term).await.unwrap();
    let archive = primary.archive.as_ref().unwrap();
    let store = Arc::new(InMemory::new());
    let copy = sound(&store, None).within(&archive.copy_name().await.unwrap());
    let old = "files/gone/old.log/0-1";
    copy.create(old, "x".into()).await.unwrap();

    let locked = place(&store, Fault::LocksBatches);
    let copier = Copier::new(Arc::clone(&primary), Arc::clone(archive), &locked);
    let mut copier = copier.await.unwrap();
    for _ in 0..2 {
        copier.pass().await.unwrap();
        write(&line, INSERT, term).await.unwrap();
        copier.copy_changes().await.unwrap();
    }
    assert!(archive.copy_status().unremoved.get() > 0);
    copy.get(old).await.unwrap_err();
    is_the_same(&sound(&store, None), &primary, &home.path().join("archive")).await;
    drop(line);
    primary.stop().await;
}

#[tokio::test]
async fn store_without_conditions_has_nothing_replaced() {
    let place = place(&Arc::new(InMemory::new()), Fault::LacksConditions);
    place.check([1; 16]).await.unwrap();
    for _ in 0..2 {
        place.create("x", "one".into()).await.unwrap();
    }
    let taken = place.create("x", "two".into()).await;
    assert!(
        matches!(taken, Err(OffsiteError::Taken { .. })),
        "{taken:?}"
    );
    assert_eq!(place.get("x").await.unwrap(), "one");
}

/// What is at stake: one request that the store never answers ends the copy.
#[tokio::test(start_paused = true)]
async fn store_that_stalls_is_given_up_on_and_asked_again() {
    let store = Arc::new(InMemory::new());
    let stalls = place(&store, Fault::Kills(0.into(), CancellationToken::new()));
    let silent = stalls.create("x", "one".into()).await;
    assert!(
        matches!(silent, Err(OffsiteError::Silent { .. })),
        "{silent:?}"
    );
    stalls.create("x", "one".into()).await.unwrap();
}

/// What is at stake: all nodes are lost while a new voter uploads its first copy, and the restore takes the databases that it
/// lacks for empty.
#[tokio::test(flavor = "multi_thread")]
async fn copy_whose_first_upload_is_unfinished_does_not_pass_for_whole() {
    let home = tempfile::tempdir().unwrap();
    let primary = start(home.path()).await;
    let line = database(&primary).await;
    let term = serving_after(&primary, Default::default()).await;
    write(&line, TABLE, term).await.unwrap();
    let archive = primary.archive.as_ref().unwrap();
    let here = home.path().join("archive");
    let store = Arc::new(InMemory::new());
    let pass = async |place| {
        let copier = Copier::new(Arc::clone(&primary), Arc::clone(archive), &place);
        copier.await.unwrap().pass().await.unwrap();
    };
    let sound = sound(&store, Some("a"));
    let is_whole = async |name: &str| {
        let there = tempfile::tempdir().unwrap();
        let copies = Fetch::all(&sound, there.path()).await.unwrap();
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
    is_the_same(&sound.within(&new), &primary, &here).await;
    drop(line);
    primary.stop().await;
}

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
    let primary = start_in_time(home.path()).await;
    let line = database(&primary).await;
    let term = serving_after(&primary, Default::default()).await;
    write(&line, TABLE, term).await.unwrap();
    let archive = primary.archive.as_ref().unwrap();
    let there = tempfile::tempdir().unwrap();
    let url = format!("file://{}", there.path().display());
    let place = Offsite::open(Folder::new(&url), [], None, None).unwrap();
    let copy = there.path().join(archive.copy_name().await.unwrap());
    std::fs::create_dir_all(copy.join("log")).unwrap();
    let old = copy.join("log/old");
    let made = std::fs::File::create(&old).unwrap();
    made.set_modified(std::time::UNIX_EPOCH).unwrap();

    let mut copier = Copier::new(Arc::clone(&primary), Arc::clone(archive), &place)
        .await
        .unwrap();
    let mut prover = Prover::new(Arc::clone(archive), place, Allowance::new(0, 1 << 30));
    // The first pass would remove it.
    let database = line.id().to_string();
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
    drop(line);
    primary.stop().await;
}

/// What is at stake: the bill for downloads. A bucket that removes nothing has all batches that there ever were.
#[tokio::test(flavor = "multi_thread")]
async fn tests_of_the_copy_download_what_is_allowed_and_no_old_batch() {
    let home = tempfile::tempdir().unwrap();
    let primary = start_in_time(home.path()).await;
    let line = database(&primary).await;
    let term = serving_after(&primary, Default::default()).await;
    write(&line, TABLE, term).await.unwrap();
    let large = "INSERT INTO t SELECT randomblob(3000000)";
    write(&line, large, term).await.unwrap();
    let archive = primary.archive.as_ref().unwrap();
    let store = Arc::new(InMemory::new());
    let sound = sound(&store, None);
    let copier = Copier::new(Arc::clone(&primary), Arc::clone(archive), &sound);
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
    for (name, _) in listed.filter(|(name, _)| name.contains(&line.id().to_string())) {
        assert_eq!(copy.remove(&[name]).await.count, 0);
    }
    prove(&mut prover, &mut copier).await;
    assert!(first < 100, "{first} requests");
    assert!(archive.unproved_copies().await.unwrap().is_empty());
    drop(line);
    primary.stop().await;
}

/// What is at stake: the store's bill of whoever has ten thousand databases and writes to ten.
#[tokio::test(flavor = "multi_thread")]
async fn requests_to_the_store_are_as_many_however_many_databases_are_idle() {
    let mut of_a_day = Vec::new();
    for idle in [0, 50] {
        let home = tempfile::tempdir().unwrap();
        let primary = start(home.path()).await;
        let written = database(&primary).await;
        let term = serving_after(&primary, Default::default()).await;
        write(&written, TABLE, term).await.unwrap();
        for number in 0..idle {
            let line = database_in(&primary, &format!("idle-{number}"), None).await;
            write(&line, TABLE, term).await.unwrap();
        }
        let (place, requests) = counted(&Arc::new(InMemory::new()), Fault::None);
        let archive = Arc::clone(primary.archive.as_ref().unwrap());
        let copier = Copier::new(Arc::clone(&primary), archive, &place);
        let mut copier = copier.await.unwrap();
        copier.pass().await.unwrap();

        requests.store(0, Ordering::Relaxed);
        for _ in 0..10 {
            write(&written, INSERT, term).await.unwrap();
            copier.copy_changes().await.unwrap();
        }
        copier.pass().await.unwrap();
        of_a_day.push(requests.load(Ordering::Relaxed));
        drop(written);
        primary.stop().await;
    }
    assert_eq!(of_a_day[0], of_a_day[1]);
    assert!(of_a_day[0] >= 11, "{of_a_day:?}");
}

/// What is at stake: data that the law keeps in one place, in another one.
#[tokio::test(flavor = "multi_thread")]
async fn database_of_a_jurisdiction_is_copied_to_its_place_alone() {
    let home = tempfile::tempdir().unwrap();
    let primary = start_in_time(home.path()).await;
    let free = database(&primary).await;
    let bound = database_in(&primary, "bound", Some("us")).await;
    let deleted = database_in(&primary, "deleted", Some("us")).await;
    let term = serving_after(&primary, Default::default()).await;
    for line in [&free, &bound, &deleted] {
        write(line, TABLE, term).await.unwrap();
    }
    let id = deleted.id();
    drop(deleted);
    primary.delete(id, None).await.unwrap();

    let [store, of_us] = [(); 2].map(|()| Arc::new(InMemory::new()));
    let own = sound(&of_us, None);
    let place = Offsite {
        jurisdictions: [("us".to_owned(), own)].into(),
        ..sound(&store, None)
    };
    let archive = primary.archive.as_ref().unwrap();
    let copier = Copier::new(Arc::clone(&primary), Arc::clone(archive), &place);
    let mut copier = copier.await.unwrap();
    copier.pass().await.unwrap();
    for line in [&free, &bound] {
        write(line, INSERT, term).await.unwrap();
    }
    copier.copy_changes().await.unwrap();
    is_the_same(&place, &primary, &home.path().join("archive")).await;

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
    let fetch = Fetch::begin(&sound(&store, None), there.path()).await;
    assert_eq!(fetch.unwrap().elsewhere(), ["us"]);
    drop((free, bound));
    primary.stop().await;
}

#[tokio::test]
async fn store_that_replaces_what_is_there_is_refused_at_the_start() {
    let store = Arc::new(InMemory::new());
    let refused = place(&store, Fault::Replaces).admit([1; 16]).await;
    assert!(
        matches!(refused, Err(OffsiteError::Replaces { .. })),
        "{refused:?}"
    );
    let good = Offsite::of(store, Path::default());
    good.check([2; 16]).await.unwrap();
    good.create("x", "one".into()).await.unwrap();
    good.create("x", "one".into()).await.unwrap();
    let taken = good.create("x", "two".into()).await;
    assert!(
        matches!(taken, Err(OffsiteError::Taken { .. })),
        "{taken:?}"
    );
}

/// A place that no copy can be in is told from the beginning.
#[test]
fn place_that_is_none_is_refused_by_its_name() {
    for (url, why) in [
        ("ftp://x/y", "neither file:/// nor s3://"),
        ("file://x/y", "file:///srv/tidemark"),
        ("s3:///y", "no bucket"),
    ] {
        let refused = Offsite::open(Folder::new(url), [], None, None)
            .unwrap_err()
            .to_string();
        assert!(refused.contains(url) && refused.contains(why), "{refused}");
    }
    assert!(!Offsite::is_url(Folder::new("/mnt/archive")));
}

/// At stake: when all nodes are lost, a restore of hours ends at the first object that is late, and keeps nothing.
#[tokio::test(start_paused = true)]
async fn objects_come_from_a_shaky_store_and_over_a_slow_link() {
    let store = Arc::new(InMemory::new());
    let sound = sound(&store, None);
    sound.create("one", "content".into()).await.unwrap();
    let eight_from = async |fault| {
        let objects = Objects::new(place(&store, fault));
        try_join_all([(); 8].map(|()| objects.get("one"))).await
    };
    let shaky = Fault::Shaky(Mutex::new(fastrand::Rng::with_seed(1)));
    for fault in [shaky, Fault::Slow((OBJECT_WAIT * 2 / 3).into())] {
        assert_eq!(eight_from(fault).await.unwrap(), ["content"; 8]);
    }
    let never = eight_from(Fault::Slow((OBJECT_WAIT * 2).into())).await;
    assert!(
        matches!(never, Err(OffsiteError::Silent { .. })),
        "{never:?}"
    );

    let (place, requests) = counted(&store, Fault::None);
    Objects::new(place).get("missing").await.unwrap_err();
    assert_eq!(requests.load(Ordering::Relaxed), 1);
}
