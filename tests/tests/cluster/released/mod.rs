//! What earlier releases stored and offered, kept in `tests/released`: data opens whole, and programs written
//! against a release go on working.

mod api;
mod client;
mod cluster;
mod commands;
mod data;
mod examiner;
mod second_client;

use std::process::{Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;

/// The directory of the first build that called itself 0.1.0, commit 1ddc65d.
const FIRST: &str = "0.1.0";
/// The directory of the second build that called itself 0.1.0.
const SECOND: &str = "c6b0eee";
/// The releases, oldest first.
const RELEASES: [&str; 2] = [FIRST, SECOND];

/// The path of a file that a release left.
fn kept(release: &str, file: &str) -> std::path::PathBuf {
    std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("released")
        .join(release)
        .join(file)
}

/// The text of a file that a release left.
fn text(release: &str, file: &str) -> String {
    let path = kept(release, file);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Unpacks the directories of nodes that ended in this way, and reads what those nodes answered.
fn unpacked(release: &str, end: &str) -> (TempDir, Value) {
    let directory = tempfile::tempdir().expect("make a temporary directory");
    let archive = std::fs::File::open(kept(release, &format!("{end}.tar.zst")));
    let mut tar = Command::new("tar")
        .args(["-x", "-f", "-", "-C"])
        .arg(directory.path())
        .stdin(Stdio::piped())
        .spawn()
        .expect("run tar");
    let into = tar.stdin.take().expect("a pipe");
    zstd::stream::copy_decode(archive.expect("a kept archive"), into).expect("unpack");
    assert!(tar.wait().expect("wait for tar").success());
    let answers = serde_json::from_str(&text(release, &format!("{end}.json")));
    (directory, answers.expect("JSON"))
}

/// Runs `tidemark` in a directory. Panics if it fails.
fn tidemark(directory: &std::path::Path, words: &[&str]) {
    let mut command = Command::new(crate::PROGRAM);
    let ran = command.current_dir(directory).args(words).output();
    let ran = ran.expect("run the program");
    assert!(ran.status.success(), "{words:?}: {ran:?}");
}
