//! What the tests share whose release left a lone voter, its replica and its backup.

use std::net::SocketAddr;
use std::path::Path;

use serde_json::{Value, json};
use tidemark_tests::Node;

use super::examiner::{Examiner, assert_file_answers, word};
use super::{HISTORY, kept_node, tidemark, with_kept_files};

pub(super) fn query(database: &str, sql: &str, rows: &Value) -> Value {
    json!({ "database": database, "sql": sql, "rows": rows })
}

pub(super) fn backup(root: &Path) -> String {
    format!("file://{}/backup", root.display())
}

/// Makes the voter and the replica, with their kept files. They are not started.
pub(super) fn kept_pair(root: &Path, of_voter: SocketAddr, of_replica: SocketAddr) -> [Node; 2] {
    let words = ["primary", "--history", HISTORY, "--backup", &backup(root)];
    let mut voter = kept_node(root, "voter", &words);
    voter.set_address(of_voter);
    let words = ["replica", "--region", "WEUR", "--upstream", &voter.url()];
    let mut replica = kept_node(root, "replica", &words);
    replica.set_address(of_replica);
    [voter, replica].map(|node| with_kept_files(root, node))
}

/// Verifies the voter's files, and recovers a tenant from the backup with these further flags.
pub(super) fn untouched_files_are_read(root: &Path, flags: &[&str], answers: &Value) {
    tidemark(root, &["verify", "--data=voter"]);
    let target = ["--database=tenant-7", "--data=files", "--accept-loss"];
    tidemark(
        root,
        &[&["recover", &backup(root)], flags, &target].concat(),
    );
    let (sql, rows) = ("SELECT * FROM notes LIMIT 2", &answers["from the backup"]);
    assert_file_answers(&root.join("files"), &query("tenant-7", sql, rows));
}

/// The last row of each tenant may be only in its WAL or in the log.
pub(super) async fn tenants_answer(
    [voter, replica]: &[Examiner; 2],
    tenants: usize,
    answers: &Value,
) {
    for name in (0..tenants).map(|number| format!("tenant-{number}")) {
        let kept = &answers[&name];
        let notes = query(&name, "SELECT * FROM notes ORDER BY rowid", &kept[0]);
        let bookmark = voter.query(&notes, &[]).await.bookmark();
        assert_eq!(bookmark, word(&kept[1]), "{name}");
        let count = query(&name, "SELECT count(*) FROM notes", &kept[2]);
        replica.query(&count, &[("x-d1-bookmark", &bookmark)]).await;
    }
}
