//! One kind of source at a time, each with the fault that hides its newest state.

use std::path::Path;

use reqwest::Method;
use tidemark_tests::{Api, Node, flip_bit};

use super::{Ran, copied_until, files, node, start, text, tidemark, write_files};

/// Starts a node with the database `shop`, and returns its UUID.
pub(super) async fn shop(node: &mut Node) -> String {
    start(node).await;
    let uuid = node.api().create("shop").await;
    node.api().query("shop", "CREATE TABLE t(v)").ok().await;
    uuid
}

pub(super) async fn add(node: &Node, value: &str) -> String {
    let insert = format!("INSERT INTO t VALUES ('{value}')");
    node.api().query("shop", &insert).ok().await.bookmark()
}

/// Restores `shop` as a file. Returns which of the three values it has.
pub(super) async fn restore(from: &str, more: &[&str]) -> (Ran, Vec<&'static str>) {
    let into = tempfile::tempdir().expect("a directory");
    let words = ["restore", "--from", from, "--database", "shop", "--data"];
    let ran = tidemark([&words[..], &[text(into.path())], more].concat()).await;
    let file = std::fs::read(into.path().join("shop.db"));
    assert_eq!(file.is_ok(), ran.is_ok, "{ran:?}");
    let file = String::from_utf8_lossy(&file.unwrap_or_default()).into_owned();
    let values = ["first", "second", "third"].into_iter();
    (ran, values.filter(|value| file.contains(value)).collect())
}

async fn assert_restores(from: &str, more: &[&str], expected: &[&str]) {
    let (ran, values) = restore(from, more).await;
    assert!(ran.is_ok && values == expected, "{values:?}: {ran:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_in_a_history_and_a_torn_block_are_named_losses() {
    let home = tempfile::tempdir().expect("a directory");
    let mut voter = node(home.path(), "voter", &["primary"]);
    let uuid = shop(&mut voter).await;
    let name = Path::new(&uuid).join("00000001-0000000000000000.log");
    let archive = voter.data().join("archive");
    let mut ends = Vec::new();
    for value in ["first", "second", "third"] {
        if !ends.is_empty() {
            start(&mut voter).await;
        }
        add(&voter, value).await;
        voter.stop().await;
        ends.push(archive.join(&name).metadata().expect("a segment").len());
    }
    let mut sound = files(&archive);
    sound.retain(|name, _| !name.ends_with("proved"));
    let folder = home.path().join("history");
    let (from, segment) = (text(&folder), folder.join(&name));
    let all = ["first", "second", "third"];

    // Flip a bit in the header of the segment, of the second block, and of the last block.
    for offset in [30, ends[0] + 20, ends[1] + 40] {
        write_files(&folder, &sound);
        flip_bit(&segment, offset);
        assert_restores(from, &[], &all).await;
    }
    for (block, kept) in [(1, &all[..1]), (2, &all[..2])] {
        write_files(&folder, &sound);
        flip_bit(&segment, ends[block] - 9);
        let (ran, _) = restore(from, &[]).await;
        assert!(!ran.is_ok && ran.said.contains("are lost"), "{ran:?}");
        assert_restores(from, &["--accept-loss"], kept).await;
        assert_restores(from, &["--from", text(&archive)], &all).await;
    }
    let bytes = &sound[&name];
    std::fs::write(&segment, &bytes[..bytes.len() - 9]).expect("cut the segment");
    let (ran, _) = restore(from, &[]).await;
    assert!(!ran.is_ok && ran.said.contains("are lost"), "{ran:?}");
    assert_restores(from, &["--accept-loss"], &all[..2]).await;
    assert_restores(from, &["--from", text(&archive)], &all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_are_chosen_by_position_and_clusters_by_the_operator() {
    let home = tempfile::tempdir().expect("a directory");
    let folder = home.path().join("place");
    let place = format!("file://{}", folder.display());
    let words = ["primary", "--backup", &place];
    // A start uploads everything immediately. Without the file `copy`, it begins a new backup.
    let copy_anew = async |voter: &mut Node| {
        voter.stop().await;
        std::fs::remove_file(voter.data().join("archive/copy")).ok();
        start(voter).await;
        copied_until(voter, 0.0).await;
    };
    let mut voter = node(home.path(), "voter", &words);
    shop(&mut voter).await;
    add(&voter, "first").await;
    copy_anew(&mut voter).await;
    voter.stop().await;
    let older = files(&folder);
    start(&mut voter).await;
    copy_anew(&mut voter).await;
    add(&voter, "second").await;
    copy_anew(&mut voter).await;
    let ready = voter.api().get("/ready").await.expect("the node answers");
    let cluster = ready.header("tidemark-cluster").expect("its cluster");
    voter.stop().await;
    // Give the older backups the newest file times, as moving the folder might.
    write_files(&folder, &older);
    assert_restores(&place, &[], &["first", "second"]).await;

    let mut other = node(home.path(), "other", &words);
    shop(&mut other).await;
    add(&other, "third").await;
    copy_anew(&mut other).await;
    other.stop().await;
    let (ran, _) = restore(&place, &[]).await;
    assert!(!ran.is_ok && ran.said.contains(cluster), "{ran:?}");
    assert_restores(&place, &["--cluster-id", cluster], &["first", "second"]).await;
    let mixed = tidemark(["recover", text(&voter.data()), text(&other.data())]).await;
    assert!(
        !mixed.is_ok && mixed.said.contains("2 clusters"),
        "{mixed:?}"
    );
}

/// The voter is killed before its history has the writes, so they come from its log.
#[tokio::test(flavor = "multi_thread")]
async fn bookmarks_and_times_from_before_an_undelete_and_a_restore_give_files() {
    let home = tempfile::tempdir().expect("a directory");
    let mut voter = node(home.path(), "voter", &["primary"]);
    let uuid = shop(&mut voter).await;
    let first = add(&voter, "first").await;
    let api = voter.api();
    for (method, path) in [
        (Method::DELETE, uuid.clone()),
        (Method::POST, format!("{uuid}/undelete")),
    ] {
        let done = api.send(method, &Api::path(&path), &[], "").await;
        assert_eq!(done.expect("the node answers").status, 200);
    }
    let second = add(&voter, "second").await;
    voter.kill();
    let now = std::time::UNIX_EPOCH.elapsed().expect("a clock");
    let then = humantime::format_rfc3339_millis(std::time::UNIX_EPOCH + now).to_string();
    let (old, mut new) = (voter.data(), node(home.path(), "new", &["primary"]));
    let (from, data) = (old.join("archive"), new.data());
    let ran = tidemark(["restore", "--from", text(&from), "--data", text(&data)]).await;
    assert!(ran.is_ok, "{ran:?}");
    start(&mut new).await;
    add(&new, "third").await;

    let archive = data.join("archive");
    let from = text(&archive);
    assert_restores(from, &[], &["first", "second", "third"]).await;
    assert_restores(from, &["--at", &first], &["first"]).await;
    assert_restores(from, &["--at", &second], &["first", "second"]).await;
    assert_restores(from, &["--at", &then], &["first", "second"]).await;
    let (ran, _) = restore(from, &["--at", "2001-01-01T00:00:00Z"]).await;
    assert!(!ran.is_ok, "{ran:?}");

    // The lost cell comes back and takes a write that the new one never had.
    new.stop().await;
    start(&mut voter).await;
    add(&voter, "late").await;
    voter.stop().await;
    let both = tidemark(["recover", text(&old), text(&data)]).await;
    assert!(!both.is_ok && both.said.contains("left behind"), "{both:?}");
    assert!(tidemark(["recover", text(&data)]).await.is_ok);
    let undo = ["--from", text(&old), "--epoch", "1"];
    assert_restores(from, &undo, &["first", "second"]).await;
}
