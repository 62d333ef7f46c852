//! The engine reads and writes the WAL by itself, so the program `sqlite3` must find the same content in it.

use std::process::Command;

use tidemark_engine::CheckpointMode;
use tidemark_host::DiskPath;

use crate::crash::killed;
use crate::support::{Node, Random};

const CONTENT: &str = "SELECT count(*) || ' ' || total(id * length(v)) FROM t";

fn sqlite3(directory: &DiskPath, commands: &[&str]) -> Option<String> {
    let Ok(output) = Command::new("sqlite3")
        .arg(directory.join("main.db"))
        .args(commands)
        .output()
    else {
        tidemark_skip::skipped("sqlite3 is not installed");
        return None;
    };
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).ok()
}

#[test]
fn sqlite_recovers_our_wal_at_every_stage() {
    let (mut node, mut random, mut snapshot) = (Node::new(), Random(5), None);
    node.commit("CREATE TABLE t(id INTEGER PRIMARY KEY, v)");
    for _ in 0..60 {
        let (id, bytes) = (random.below(6), random.below(150_000));
        node.commit(&format!(
            "REPLACE INTO t VALUES ({id}, randomblob({bytes}))"
        ));
        match random.below(8) {
            0 | 1 => drop(node.owner.checkpoint(CheckpointMode::Passive).unwrap()),
            2 => drop(node.owner.checkpoint(CheckpointMode::Truncate).unwrap()),
            3 => drop(node.commit("VACUUM")),
            4 => snapshot = node.database.snapshot().ok(),
            5 | 6 => {
                drop(snapshot.take());
                node = node.reopen();
            }
            _ => {}
        }
        let (_directory, copy) = killed(&node.path);
        let Some(theirs) = sqlite3(&copy, &["PRAGMA integrity_check", CONTENT]) else {
            return;
        };
        assert_eq!(theirs, format!("ok\n{}\n", node.read(CONTENT).1.text()));
    }
}

#[test]
fn we_recover_the_wal_of_sqlite() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(id INTEGER PRIMARY KEY, v)");
    let (_directory, copy) = killed(&node.path);
    let insert = "INSERT INTO t(v) VALUES (randomblob(200000))";
    // The last transaction spills frames into the WAL, and never commits them.
    let commands = [
        ".dbconfig no_ckpt_on_close on",
        "PRAGMA cache_size = 5",
        insert,
        "PRAGMA wal_checkpoint",
        insert,
        "BEGIN",
        insert,
    ];
    if sqlite3(&copy, &commands).is_none() {
        return;
    }
    let opened = Node::open(&copy);
    assert!(opened.owner.wal_frames() > 0);
    let hashes = opened.owner.page_hashes();
    drop(opened);
    sqlite3(&copy, &["PRAGMA wal_checkpoint(TRUNCATE)"]);
    assert_eq!(Node::open(&copy).owner.page_hashes(), hashes);
}
