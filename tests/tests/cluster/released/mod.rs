//! What earlier releases stored and offered, kept in `tests/released`: data opens whole, and programs written
//! against a release go on working.

mod api;
mod cells;
mod client;
mod cluster;
mod commands;
mod corrupt;
mod data;
mod examiner;
mod fifth_client;
mod fourth_client;
mod pair;
mod protected;
mod reverts;
mod second_client;
mod tenants;
mod third_client;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;
use tidemark_tests::Node;

use self::examiner::TOKEN;

/// The directory of the first build that called itself 0.1.0, commit 1ddc65d.
const FIRST: &str = "0.1.0";
/// The directory of the second build that called itself 0.1.0.
const SECOND: &str = "c6b0eee";
/// The directory of 0.2.0.
const THIRD: &str = "109fcffe";
/// The directory of 0.3.0.
const FOURTH: &str = "ee516988";
/// The directory of 0.4.0.
const FIFTH: &str = "b5958142";
/// The directory of 0.5.0.
const SIXTH: &str = "9501294a";
/// The releases, oldest first.
const RELEASES: [&str; 6] = [FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH];
/// The secret that the kept nodes were started with.
const SECRET: &str = "secret-of-the-fixture";
/// With the default of 30 days, a node would rightly forget the kept past.
const HISTORY: &str = "36500days";

/// The path of a file that a release left.
fn kept(release: &str, file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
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
        .args(["-x", "-p", "--no-same-owner", "-f", "-", "-C"])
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

/// Runs `tidemark` in an unpacked directory, and returns its standard output. Panics if it fails.
fn tidemark(directory: &Path, words: &[&str]) -> String {
    let mut command = Command::new(crate::node_program());
    command.env(
        "TIDEMARK_CONNECTION_FILE",
        "config/tidemark/connection.toml",
    );
    let ran = command.current_dir(directory).args(words).output();
    let ran = ran.expect("run the program");
    assert!(ran.status.success(), "{words:?}: {ran:?}");
    String::from_utf8(ran.stdout).expect("a text")
}

/// Makes a node with the kept credentials, and a new directory for it. It is not started.
fn kept_node(root: &Path, name: &str, words: &[&str]) -> Node {
    let directory = root.join("nodes").join(name);
    std::fs::create_dir_all(&directory).expect("make a node's directory");
    let keys = format!("--token-key-file={}/token-keys.pem", root.display());
    let credentials = ["--token", TOKEN, "--cluster-secret", SECRET, &keys];
    let words = words.iter().chain(&credentials);
    let words = words.map(|word| (*word).to_owned()).collect();
    Node::new(name, crate::node_program().as_ref(), &directory, words)
}

/// Gives a node the unpacked directory that has its name.
fn with_kept_files(root: &Path, node: Node) -> Node {
    std::fs::rename(root.join(node.name()), node.data()).expect("move a node's files");
    node
}
