//! `tidemark recover` and `tidemark restore` recover all surviving data, and report what is lost.

mod disaster;
mod losses;
mod sources;
mod world;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use tidemark_tests::{Node, wait};

use crate::node_program;

/// What a run of the program printed, and whether it succeeded.
#[derive(Debug)]
struct Ran {
    is_ok: bool,
    said: String,
}

async fn tidemark(words: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Ran {
    let mut command = tokio::process::Command::new(node_program());
    let ran = command.args(words).output().await.expect("run the program");
    let said = String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned();
    assert!(matches!(ran.status.code(), Some(0 | 1)), "{said}");
    let is_ok = ran.status.success();
    Ran { is_ok, said }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a plain path")
}

/// A node that is not started yet.
fn node(home: &Path, name: &str, words: &[&str]) -> Node {
    let words = words.iter().map(|word| (*word).to_owned()).collect();
    Node::new(name, node_program().as_ref(), &home.join(name), words)
}

async fn start(node: &mut Node) {
    node.start();
    node.ready().await;
}

/// Waits until the voter's backup has everything that was committed until now.
async fn copied(voter: &Node) {
    let now = UNIX_EPOCH.elapsed().expect("a clock").as_secs_f64();
    copied_until(voter, now).await;
}

/// Waits until the voter's backup is complete beyond `time`, in seconds since 1970.
async fn copied_until(voter: &Node, time: f64) {
    let api = voter.api();
    wait::until("the history is copied", 3 * wait::SOON, async || {
        let copied = api.metric("tidemark_history_copied_timestamp_seconds");
        copied.await.ok()?.filter(|copied| *copied > time)
    })
    .await;
}

/// Every file below a folder with its content, by its path from there.
fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let (mut all, mut waiting) = (BTreeMap::new(), vec![PathBuf::new()]);
    while let Some(within) = waiting.pop() {
        for entry in std::fs::read_dir(folder.join(&within)).expect("list a folder") {
            let entry = entry.expect("list a folder");
            let name = within.join(entry.file_name());
            if entry.path().is_dir() {
                waiting.push(name);
            } else {
                all.insert(name, std::fs::read(entry.path()).expect("read a file"));
            }
        }
    }
    all
}

fn write_files<'f>(folder: &Path, files: impl IntoIterator<Item = (&'f PathBuf, &'f Vec<u8>)>) {
    std::fs::create_dir_all(folder).expect("make a folder");
    for (name, content) in files {
        let path = folder.join(name);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("make a folder");
        std::fs::write(path, content).expect("write a file");
    }
}
