#![allow(clippy::unwrap_used)]

use std::time::Instant;

use tidemark_engine::OpenDatabase;
use tidemark_host::TempDir;
use tidemark_protocol::dump::DumpOptions;
use tidemark_protocol::{PAGE_SIZE, PageNo};

use super::*;
use crate::test_voter::{TABLE, TestDatabase, Voter};

/// Each row takes a page.
fn insert(rows: u32) -> String {
    format!(
        "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < {rows}) \
         INSERT INTO t SELECT printf('%3000d', i) FROM c"
    )
}

fn update(row: u32) -> String {
    format!("UPDATE t SET n = printf('%3000d', n + 1) WHERE rowid = {row}")
}

fn present(open: &TestDatabase) -> Option<Arc<Database>> {
    Some(Arc::clone(open.database()))
}

fn dump(database: &Database) -> (Position, Vec<u8>) {
    let (to, text) = std::sync::mpsc::channel();
    let output = Box::new(move |piece| to.send(piece).is_ok());
    let deadline = Instant::now() + Duration::from_secs(60);
    let position = database.export(&DumpOptions::default(), deadline, output);
    (position.unwrap(), Vec::from_iter(text).concat())
}

/// Compares the pages with those of the whole rebuild.
async fn check(archive: &Archive, database: LocalId, pages: &PastPages) {
    let whole = archive.build_state(database, pages.position());
    let whole = whole.await.unwrap();
    assert_eq!(pages.hashes(), whole.hashes());
    let (mut got, mut expected) = ([0; PAGE_SIZE], [0; PAGE_SIZE]);
    for page in (1..).map(PageNo).take(whole.hashes().len()) {
        pages.page(page, &mut got).unwrap();
        whole.page(page, &mut expected).unwrap();
        assert!(got == expected, "page {page}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn past_states_equal_the_whole_rebuild_whatever_happened_since() {
    let (mut near, mut rebuilt, mut expired) = (0, 0, 0);
    for seed in 0..3 {
        eprintln!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        let home = TempDir::new().unwrap();
        let voter = Voter::start(home.path()).await;
        let (archive, open) = (&voter.archive, voter.create(None).await);
        let id = open.id();
        let mut states = vec![voter.write(&open, TABLE).await];
        states.push(voter.write(&open, &insert(70)).await);
        for step in 0..40 {
            let at = states[random.usize(states.len().saturating_sub(6)..states.len())];
            let pages = archive.past_pages(id, at, present(&open)).await;
            assert_eq!(pages.is_ok(), archive.build_state(id, at).await.is_ok());
            // These writes arrive while the past state is in use.
            for write in 0..random.u8(1..3) {
                let sql = match random.u8(..8) {
                    0 => insert(random.u32(1..30)),
                    1 => format!("DELETE FROM t WHERE rowid % 4 = {}", random.u8(..4)),
                    2 => "VACUUM".to_owned(),
                    3 => format!("CREATE TABLE t{step}_{write} AS SELECT * FROM t LIMIT 2"),
                    _ => update(random.u32(1..70)),
                };
                states.extend(voter.try_write(&open, &sql).await);
            }
            let Ok(pages) = pages else {
                expired += 1;
                continue;
            };
            check(archive, id, &pages).await;
            match pages.fetched_count() < pages.hashes().len() {
                true => near += 1,
                false => rebuilt += 1,
            }
            let cached = archive.past_state(id, at, present(&open), Options::default());
            check(archive, id, &cached.await.unwrap().pages).await;
            match random.u8(..10) {
                0..3 => {
                    states.extend(voter.restore(&open, &pages).await);
                    let hashes = open.database().snapshot().unwrap().hashes().unwrap();
                    // Skip page 1, whose schema version differs after a restore.
                    assert_eq!(hashes[1..], pages.hashes()[1..]);
                }
                3 => {
                    archive.pause();
                    voter.write(&open, &insert(1)).await;
                    archive.resume().await;
                    states.push(voter.write(&open, &insert(1)).await);
                }
                4 => {
                    voter.rotate(&open).await;
                    archive.sweep_older(&*voter, Duration::ZERO).await;
                }
                _ => {}
            }
        }
    }
    assert!(
        near > 40 && rebuilt > 3 && expired > 3,
        "{near}, {rebuilt}, {expired}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_and_undo_fetch_only_the_pages_that_differ() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let open = voter.create(None).await;
    voter.write(&open, TABLE).await;
    let before = voter.write(&open, &insert(600)).await;
    let mistake = [1, 300, 600].map(update).join(";");
    let after = voter.write(&open, &mistake).await;
    // A restore also writes page 1.
    for (to, count) in [(before, 3), (after, 4)] {
        let pages = voter.archive.past_pages(open.id(), to, present(&open));
        let pages = pages.await.unwrap();
        assert_eq!(pages.fetched_count(), count);
        let restored = voter.restore(&open, &pages).await.unwrap();
        assert_eq!(restored.checksum, to.checksum);
    }
}

/// A client that keeps reading a past state must not make the WAL grow, or keep a deleted database's files open.
#[tokio::test(flavor = "multi_thread")]
async fn cached_state_follows_the_present_and_holds_it_only_while_it_is_read() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let (archive, open) = (&voter.archive, voter.create(None).await);
    voter.write(&open, TABLE).await;
    let at = voter.write(&open, &insert(20)).await;
    let expected = dump(open.database());
    let read = |present| archive.past_state(open.id(), at, present, Options::default());
    let holders = || Arc::strong_count(open.database()) - 1;
    let first = read(present(&open)).await.unwrap();
    for row in 1..4 {
        voter.write(&open, &update(row)).await;
        let next = read(present(&open)).await.unwrap();
        assert!(Arc::ptr_eq(next.database(), first.database()));
        assert_eq!((next.pages.fetched_count(), holders()), (row as usize, 1));
        assert!(dump(first.database()) == expected);
    }
    drop(first);
    assert_eq!(holders(), 0);
    assert!(dump(read(None).await.unwrap().database()) == expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn released_pages_hold_no_snapshot_and_resume_after_later_writes() {
    let home = TempDir::new().unwrap();
    let voter = Voter::start(home.path()).await;
    let (archive, open) = (&voter.archive, voter.create(None).await);
    voter.write(&open, TABLE).await;
    let at = voter.write(&open, &insert(20)).await;
    let pages = archive.past_pages(open.id(), at, present(&open));
    let mut pages = pages.await.unwrap();
    for row in 1..4 {
        pages.release();
        assert_eq!(Arc::strong_count(open.database()), 1);
        voter.write(&open, &update(row)).await;
        assert!(archive.reattach_pages(&mut pages, open.database()).await);
        assert_eq!(pages.fetched_count(), row as usize);
        check(archive, open.id(), &pages).await;
    }
}
