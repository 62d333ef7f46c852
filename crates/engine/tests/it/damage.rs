//! Bit flips in the files of an open database must not reach a row or a transaction. Intact files must raise no alarm.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};

use tidemark_engine::{CheckpointMode, EngineError, ExecuteError, Options, PinnedRead, ReadError};
use tidemark_protocol::{PAGE_SIZE, PageNo};

use crate::support::{Node, Random, Rows, soon, statement};

const BALANCE: &str = "SELECT v FROM t WHERE id = 1";
const FILES: [&str; 2] = ["main.db", "main.db-wal"];

/// Opens a database that has its rows in this file, and in no cache.
fn bank(file: &str) -> Node {
    let mut node = Node::new();
    node.commit(
        "CREATE TABLE t(id INTEGER PRIMARY KEY, v);
         INSERT INTO t VALUES (1, 'balance=1000'), (2, 'x'), (3, printf('%.9000c', '.') || 'overflow=1000' || printf('%.9000c', '.'))",
    );
    if file == "main.db" {
        node.owner.checkpoint(CheckpointMode::Truncate).unwrap();
    }
    node.reopen()
}

/// Flips a bit in the last byte of this text.
fn flip(node: &Node, file: &str, text: &str) {
    let path = node.path.join(file);
    let bytes = std::fs::read(&path).unwrap();
    let mut windows = bytes.windows(text.len());
    let at = windows.rposition(|found| found == text.as_bytes()).unwrap() + text.len() - 1;
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(&[bytes[at] ^ 8], at as u64).unwrap();
}

#[track_caller]
fn assert_read_is_refused(node: &Node, sql: &str) {
    let read = node.try_read(&[statement(sql)]);
    assert!(
        matches!(read, Err(ReadError::Damaged { .. })),
        "{sql}: {read:?}"
    );
}

#[test]
fn no_read_is_answered_from_a_damaged_page() {
    for file in FILES {
        for (text, sql) in [
            ("balance=1", BALANCE),
            // SQLite would bypass its cache to read overflow pages.
            ("overflow=1", "SELECT v FROM t WHERE id = 3"),
            // `quick_check` would report the corrupt page in a row instead of failing.
            ("balance=1", "PRAGMA quick_check"),
            ("SQLite format 3", BALANCE),
        ] {
            let node = bank(file);
            flip(&node, file, text);
            assert_read_is_refused(&node, sql);
            let damage = node.database.damage().unwrap();
            assert!(damage.contains(&format!(" in {file} ")), "{damage}");
            assert_read_is_refused(&node, "SELECT 1");
        }
    }
}

#[test]
fn a_file_that_is_cut_short_is_damage() {
    for (file, bytes) in [("main.db", 0), ("main.db", 4096), ("main.db-wal", 100)] {
        let node = bank(file);
        let file = File::options().write(true).open(node.path.join(file));
        file.unwrap().set_len(bytes).unwrap();
        assert_read_is_refused(&node, BALANCE);
    }
}

#[test]
fn a_write_that_meets_damage_fails_as_a_whole() {
    let write = [statement(
        "CREATE TABLE other(a); UPDATE t SET v = 'y' WHERE id = 2",
    )];
    for (file, stays_open) in FILES
        .into_iter()
        .flat_map(|file| [(file, false), (file, true)])
    {
        let mut node = bank(file);
        let before = node.owner.tip();
        flip(&node, file, "balance=1");
        let failed = if stays_open {
            node.owner.begin(&soon()).unwrap();
            let rights = tidemark_protocol::Rights::ALL;
            node.owner
                .run_in_transaction(rights, &write, &soon(), &mut Rows::default())
        } else {
            node.try_execute(&write).map(drop)
        };
        assert!(
            matches!(failed, Err(ExecuteError::Damaged { .. })),
            "{failed:?}"
        );
        assert_eq!(node.owner.tip(), before);
        assert!(!node.owner.is_interactive());
        assert_eq!(node.owner.failure(), None, "the node need not end");
    }
}

#[test]
fn a_damaged_frame_reaches_neither_the_database_file_nor_a_snapshot() {
    for by_copier in [false, true] {
        let mut node = bank("main.db");
        node.commit("UPDATE t SET v = 'balance=1500' WHERE id = 1");
        let durable = node.owner.durable();
        flip(&node, "main.db-wal", "balance=1");
        let copied = if by_copier {
            let copied = node.owner.copier().unwrap().run();
            node.owner.copied(copied).map(drop)
        } else {
            node.owner.checkpoint(CheckpointMode::Truncate).map(drop)
        };
        assert!(
            matches!(copied, Err(EngineError::Damaged { .. })),
            "{copied:?}"
        );
        assert_eq!(
            (node.owner.durable(), node.owner.failure()),
            (durable, None)
        );
        let main = std::fs::read(node.path.join("main.db")).unwrap();
        assert!(main.windows(12).any(|found| found == b"balance=1000"));

        let mut snapshot = node.database.snapshot().unwrap();
        let page = snapshot.page(PageNo(2), &mut [0; PAGE_SIZE]);
        assert!(matches!(page, Err(EngineError::Damaged { .. })), "{page:?}");
        assert!(!node.database.verify().unwrap().intact);
    }
}

/// Readers have tiny caches and keep their snapshots for a while. The database grows and shrinks, and its WAL starts over.
#[test]
fn sound_files_raise_no_alarm_under_writes_checkpoints_and_old_snapshots() {
    const SUM: &str = "SELECT count(*), total(length(v)) FROM t";
    let mut node = Node::with(&Options {
        cache_kib: 16,
        checkpoint_wait: std::time::Duration::from_millis(1),
        ..Options::default()
    });
    node.commit("CREATE TABLE t(id INTEGER PRIMARY KEY, v)");
    let (database, ended) = (node.database.clone(), AtomicBool::new(false));
    let mut random = Random(30);
    std::thread::scope(|threads| {
        let reader = threads.spawn(|| {
            while !ended.load(Ordering::Relaxed) {
                database
                    .read(&[statement(SUM)], &soon(), &mut Rows::default())
                    .unwrap();
                std::thread::yield_now();
            }
        });
        let writer = threads.spawn(move || {
            let (mut snapshots, mut pinned) = (Vec::new(), Vec::new());
            let mut copying = None;
            for step in 0..400 {
                let (id, bytes) = (random.below(40), random.below(12_000));
                for _ in 0..=random.below(2) {
                    node.execute(&match random.below(12) {
                        0 => format!("DELETE FROM t WHERE id > {id}"),
                        1 => "VACUUM".to_owned(),
                        _ => format!(
                            "REPLACE INTO t VALUES ({id}, '{step}' || hex(randomblob({bytes})))"
                        ),
                    });
                }
                let tip = node.owner.tip().unwrap();
                node.owner.apply_pending(tip.seq).unwrap();
                if let Some(copier) = copying.take() {
                    let copied = std::thread::ScopedJoinHandle::join(copier).unwrap();
                    node.owner.copied(copied).unwrap();
                }
                match random.below(12) {
                    0 => node
                        .owner
                        .checkpoint(CheckpointMode::Passive)
                        .map(drop)
                        .unwrap(),
                    1 => node
                        .owner
                        .checkpoint(CheckpointMode::Restart)
                        .map(drop)
                        .unwrap(),
                    2 => node
                        .owner
                        .checkpoint(CheckpointMode::Truncate)
                        .map(drop)
                        .unwrap(),
                    3 => {
                        copying = node
                            .owner
                            .copier()
                            .map(|copier| threads.spawn(|| copier.run()))
                    }
                    4 | 5 => snapshots.push(node.database.snapshot().unwrap()),
                    6 => pinned.push(PinnedRead::begin(&node.database).unwrap()),
                    7..=9 => (snapshots, pinned) = (Vec::new(), Vec::new()),
                    _ => {}
                }
                for snapshot in &mut snapshots {
                    assert_eq!(snapshot.checksum().unwrap(), snapshot.position().checksum);
                }
                for pinned in &mut pinned {
                    pinned
                        .read(&[statement(SUM)], &soon(), &mut Rows::default())
                        .unwrap();
                }
            }
            // Return the node, so that its files exist until the other threads have ended.
            node
        });
        let written = writer.join();
        ended.store(true, Ordering::Relaxed);
        reader.join().unwrap();
        assert_eq!(written.unwrap().database.damage(), None);
    });
}

/// A copy marked as damaged must still open, or a voter that restarts before the repair could not start.
#[test]
fn marked_copy_still_opens_after_a_replay() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a); INSERT INTO t VALUES(zeroblob(100000))");
    let logged = node.commit("INSERT INTO t VALUES(1)");
    let (path, closed) = (node.path.clone(), node.closed());
    tidemark_engine::mark_damaged(&path, "a test").unwrap();
    let mut node = closed.open_again();
    assert_eq!(node.owner.replay(&logged).unwrap(), None);
    assert_eq!(node.reopen().owner.position(), None);
}
