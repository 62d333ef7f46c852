//! A large database opens by its stored hashes, and never at another position than a read of all pages would give.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use tidemark_engine::{CheckpointMode, EngineError, ReadError, claimed_position};
use tidemark_host::DiskPath;
use tidemark_protocol::Position;

use crate::crash::{WAL_FRAME_BYTES, WAL_HEADER_BYTES, cut, killed};
use crate::support::{Node, id, statement};

/// A byte of a row that no test changes.
const UNUSED: u64 = 1000 * 4096 + 4000;

/// A database of a little over 4 MiB, with one row in each page, and an empty WAL.
fn large() -> Node {
    let mut node = Node::new();
    node.commit(
        "CREATE TABLE t(a INTEGER PRIMARY KEY, b);
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1100)
         INSERT INTO t SELECT i, zeroblob(3000) FROM n",
    );
    node.bytes();
    node
}

fn change(node: &mut Node, row: u32) {
    node.commit(&format!(
        "UPDATE t SET b = randomblob(3000) WHERE a = {row}"
    ));
}

/// Corrupts `main.db` as a failing disk does, without changing its modification time.
fn silently(directory: &DiskPath, damage: impl FnOnce(&File)) {
    let main = File::options()
        .write(true)
        .open(directory.join("main.db"))
        .unwrap();
    let modified = main.metadata().unwrap().modified().unwrap();
    damage(&main);
    main.set_modified(modified).unwrap();
}

fn rot(directory: &DiskPath, offset: u64) {
    silently(directory, |main| main.write_all_at(b"rot", offset).unwrap());
}

/// Checks that after a kill the node opens without reading all pages: a corrupt page goes unnoticed.
#[track_caller]
fn check_opens_unread(node: &Node) {
    let (_home, copy) = killed(&node.path);
    rot(&copy, UNUSED);
    let copy = Node::open(&copy);
    assert_eq!(copy.owner.position(), node.owner.position());
    assert!(copy.owner.page_hashes() == node.owner.page_hashes());
}

/// After a kill and `fault`, the node opens as it would without stored hashes. Returns its position.
#[track_caller]
fn check_opens_truly(node: &Node, fault: impl FnOnce(&DiskPath)) -> Option<Position> {
    let (_home, with) = killed(&node.path);
    fault(&with);
    let (_home, without) = killed(&with);
    fs::remove_file(without.join("hashes")).unwrap();
    let (with, without) = (Node::open(&with), Node::open(&without));
    assert_eq!(with.owner.position(), without.owner.position());
    assert!(with.owner.page_hashes() == without.owner.page_hashes());
    with.owner.position()
}

#[test]
fn no_step_of_a_checkpoint_makes_the_next_open_read_everything() {
    let mut node = large();
    check_opens_unread(&node);
    assert_eq!(claimed_position(&node.path, id()), node.owner.position());
    node.commit("INSERT INTO t(b) VALUES(randomblob(30000))");
    check_opens_unread(&node);
    let copied = node.owner.copier().unwrap().run();
    check_opens_unread(&node);
    node.owner.copied(copied).unwrap();
    change(&mut node, 1);
    assert_eq!(node.owner.wal_frames(), 1, "the WAL started over");
    check_opens_unread(&node);
    let reader = node.database.snapshot().unwrap();
    change(&mut node, 2);
    let report = node.owner.checkpoint(CheckpointMode::Passive).unwrap();
    assert_eq!(report.durable, None);
    drop(reader);
    let mut node = node.reopen();
    check_opens_unread(&node);
    node.bytes();
    check_opens_unread(&node);
    node.commit("DELETE FROM t WHERE a > 1050");
    node.commit("VACUUM");
    node.bytes();
    check_opens_unread(&node);
}

#[test]
fn files_without_hashes_are_read_once() {
    let mut node = large();
    for row in [1, 2] {
        fs::remove_file(node.path.join("hashes")).unwrap();
        assert_eq!(claimed_position(&node.path, id()), None);
        node = node.reopen();
        check_opens_unread(&node);
        change(&mut node, row);
    }
}

#[test]
fn hashes_do_not_count_without_the_frames_that_were_copied() {
    let mut node = large();
    let cut_wal = |frames| {
        move |copy: &DiskPath| {
            cut(
                &copy.join("main.db-wal"),
                WAL_HEADER_BYTES + frames * WAL_FRAME_BYTES,
            );
        }
    };
    change(&mut node, 1);
    change(&mut node, 2);
    let (copied, in_main) = (node.owner.copier().unwrap().run(), node.owner.position());
    assert_eq!(check_opens_truly(&node, cut_wal(1)), in_main);
    // The WAL restarts before the owner gets the copier's result, and the content returns to that of the stored hashes.
    node.commit("UPDATE t SET b = zeroblob(3000) WHERE a <= 2");
    assert_eq!(
        node.owner.position().unwrap().checksum,
        node.owner.durable().checksum
    );
    node.owner.copied(copied).unwrap();
    assert_eq!(check_opens_truly(&node, cut_wal(0)), in_main);
    node.bytes();
    check_opens_unread(&node);
}

#[test]
fn hashes_do_not_count_for_a_file_that_another_program_changed() {
    let mut node = large();
    let (_home, before) = killed(&node.path);
    change(&mut node, 1);
    let (_home, between) = killed(&node.path);
    node.bytes();
    let take =
        |from: &DiskPath, name, to: &DiskPath| fs::copy(from.join(name), to.join(name)).unwrap();
    // An older program was killed before it rewrote the journal.
    let found = check_opens_truly(&node, |copy| {
        take(&before, "hashes", copy);
        take(&between, "positions", copy);
    });
    assert_eq!(found, node.owner.position());
    assert_eq!(
        check_opens_truly(&node, |copy| _ = take(&before, "main.db", copy)),
        None
    );
    change(&mut node, 1);
    let cut = |main: &File| main.set_len(main.metadata().unwrap().len() - 4096).unwrap();
    assert_eq!(check_opens_truly(&node, |copy| silently(copy, cut)), None);
}

#[test]
fn damage_in_the_schema_is_found_at_open_or_by_the_first_statement() {
    let mut node = large();
    node.commit(&format!("CREATE VIEW v AS SELECT '{}'", "x".repeat(20_000)));
    let bytes = node.bytes();
    let overflow = bytes
        .chunks(4096)
        .rposition(|page| page[2000] == b'x')
        .unwrap();
    assert_eq!(check_opens_truly(&node, |copy| rot(copy, 60)), None);
    rot(&node.path, overflow as u64 * 4096 + 2000);
    let node = node.reopen();
    let read = node.try_read(&[statement("SELECT 1")]);
    assert!(matches!(read, Err(ReadError::Damaged { .. })), "{read:?}");
    assert_eq!(node.reopen().owner.position(), None);
}

#[test]
fn damage_that_is_found_later_is_mended_by_the_log_after_a_restart() {
    let mut node = large();
    let logged = node.commit("UPDATE t SET b = randomblob(3000) WHERE a > 900");
    node.bytes();
    rot(&node.path, UNUSED);
    let mut node = node.reopen();
    assert_eq!(node.database.scrub(0, 1000).unwrap(), 1000);
    let found = node.database.scrub(1000, 1000);
    assert!(
        matches!(found, Err(EngineError::Damaged { .. })),
        "{found:?}"
    );
    assert!(node.try_read(&[statement("SELECT 1")]).is_err());
    node.bytes();
    let mut node = node.reopen();
    assert_eq!(node.owner.position(), None);
    assert_eq!(
        node.owner.replay(&logged).unwrap(),
        Some(logged.header().next)
    );
    node.bytes();
    check_opens_unread(&node);
}
