//! Brings a voter to reuse the files of its log.

use std::path::PathBuf;
use std::time::Instant;

use tidemark_tests::{Node, Workload};

use super::PATIENCE;

/// Restarts the voter with the smallest log segments, and a compaction after each.
pub(super) async fn with_small_segments(voter: &mut Node) {
    voter.stop().await;
    let often = ("TIDEMARK_CHECKPOINT_EVERY".to_owned(), "1MiB".to_owned());
    voter.variables.push(often);
    voter.start();
    voter.ready().await;
}

pub(super) async fn write_until(workload: &mut Workload, holds: impl Fn() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < 4 * PATIENCE, "no segment is reused");
        workload.progress(5, PATIENCE).await;
    }
}

/// How many purged segments wait to be reused.
pub(super) fn spares(voter: &Node) -> usize {
    files(voter, "spare").count()
}

/// Whether the voter's last log segment is a reused file: only then does its first record have a salt.
pub(super) fn is_reused(voter: &Node) -> bool {
    // Type and version; vote, three log ids and identity, each after a flag.
    const SALT_AT: usize = 4 + 1 + (1 + 17) + 3 * (1 + 16) + (1 + 16);
    let last = files(voter, "wal").max().expect("a log has a segment");
    // The segment may have been purged by now.
    let (bytes, _) = voter.read_file(&last).unwrap_or_default();
    let has_purged = bytes.get(SALT_AT - 2 * (1 + 16)) == Some(&1);
    has_purged && bytes[SALT_AT..SALT_AT + 4] != [0; 4]
}

fn files(voter: &Node, extension: &str) -> impl Iterator<Item = PathBuf> {
    let files = std::fs::read_dir(voter.data().join("log")).expect("a voter has a log");
    let paths = files.map(|file| file.expect("a readable directory").path());
    paths.filter(move |path| path.extension().is_some_and(|own| own == extension))
}
