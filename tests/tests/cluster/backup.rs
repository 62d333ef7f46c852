//! What the backup has after a clean stop, and which keys and addresses a voter accepts.

use std::path::Path;
use std::process::Command;

use tidemark_archive::Ends;
use tidemark_host::{SystemClock, timestamp};
use tidemark_protocol::env::Clock as _;
use tidemark_tests::{Cell, Layout, Node, program, wait};

use crate::node_program;

/// An operator who stops a voter may then give up its disk, and relies on the time that `recover` reports.
#[tokio::test(flavor = "multi_thread")]
async fn backup_has_the_last_write_and_the_time_of_a_clean_stop() {
    let home = tempfile::tempdir().expect("a directory");
    let store = format!("file://{}", home.path().join("store").display());
    let words = ["primary", "--backup", &store, "--stop-deadline", "2m"].map(str::to_owned);
    let directory = home.path().join("voter");
    let mut voter = Node::new("voter", node_program().as_ref(), &directory, words.into());
    voter.start();
    voter.ready().await;
    let api = voter.api();
    api.create("shop").await;
    api.query("shop", "CREATE TABLE t(n)").ok().await;
    api.query("shop", "INSERT INTO t VALUES (1)").ok().await;
    let stopped = timestamp(SystemClock.unix_ms());
    voter.stop().await;

    let mut recover = Command::new(node_program());
    let ran = program::run(recover.args(["recover", &store]), wait::SOON).await;
    let ran = ran.expect("run the program");
    let report = format!("{ran:?}");
    let (_, shop) = report.split_once("shop: ").expect(&report);
    assert!(ran.success() && shop.contains("position 1.2:"), "{report}");
    let (_, dated) = report.split_once("databases went at ").expect(&report);
    let dated = dated.split(' ').next().expect(&report);
    assert!(dated >= stopped.as_str(), "stopped at {stopped}: {report}");
}

fn voter(home: &Path, store: &str) -> Node {
    let words = ["primary", "--backup", store].map(str::to_owned);
    Node::new(
        "voter",
        node_program().as_ref(),
        &home.join("voter"),
        words.into(),
    )
}

/// Runs a voter until it stops cleanly, which completes its backup.
async fn back_up(mut voter: Node) {
    voter.start();
    voter.ready().await;
    voter.stop().await;
}

/// Returns the log of a voter that must refuse to start.
async fn refusal(mut voter: Node) -> String {
    voter.start();
    let ended = wait::soon("the voter ends", async || voter.ended()).await;
    assert!(!ended.success(), "{}", voter.log());
    voter.log()
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_remembers_its_key_until_the_operator_gives_it_up() {
    let home = tempfile::tempdir().expect("a directory");
    let (home, key) = (home.path(), home.path().join("backup.key"));
    let store = home.join("store");
    let url = format!("file://{}", store.display());
    std::fs::write(&key, "7".repeat(64)).expect("write a key");
    let mut with_key = voter(home, &url);
    with_key.add_arguments([format!("--backup-key={}", key.display())]);
    let data = with_key.data();
    back_up(with_key).await;
    std::fs::remove_dir_all(&store).expect("empty the store");
    for url in [url.clone(), format!("{url}-other")] {
        let log = refusal(voter(home, &url)).await;
        assert!(log.contains("has encrypted its backup with key"), "{log}");
    }

    // Version 0.4.0 kept no record. Its voter runs, but uploads nothing.
    std::fs::remove_file(data.join("backup-encryption")).expect("remove a file");
    let name = std::fs::read_to_string(data.join("archive/copy")).expect("a name");
    let mut upgraded = voter(home, &url);
    upgraded.start();
    wait::soon("the backup stops", async || {
        upgraded
            .log()
            .contains("does not show that it was unencrypted")
            .then_some(())
    })
    .await;
    upgraded.stop().await;
    assert!(!store.join(name.trim()).join("files").exists());

    for file in ["backup-encryption", "archive/copy"] {
        std::fs::remove_file(data.join(file)).expect("remove a file");
    }
    back_up(voter(home, &url)).await;
    let name = std::fs::read_to_string(data.join("archive/copy")).expect("a name");
    assert!(store.join(name.trim()).join("complete").exists());

    // The store shows that a voter of version 0.4.0 had no key.
    std::fs::remove_file(data.join("backup-encryption")).expect("remove a file");
    back_up(voter(home, &url)).await;
    let record = std::fs::read_to_string(data.join("backup-encryption"));
    assert_eq!(record.expect("a record"), "none\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_in_the_address_stop_a_new_backup_and_not_an_existing_one() {
    let home = tempfile::tempdir().expect("a directory");
    let home = home.path();
    let plain = format!("file://{}", home.join("store").display());
    let url = format!("{plain}?region=auto&secret=sesame");
    let is_explained = |text: &str| text.contains("AWS_ENDPOINT_URL") && !text.contains("sesame");
    let log = refusal(voter(home, &url)).await;
    assert!(is_explained(&log), "{log}");
    back_up(voter(home, &plain)).await;
    refusal(voter(home, &url)).await;

    // Version 0.4.0 has used this address.
    std::fs::create_dir_all(&url["file://".len()..]).expect("make a folder");
    let mut existing = voter(home, &url);
    let stores = existing.data().join("archive/copy-places");
    std::fs::write(stores, format!("'{url}'\n")).expect("write a file");
    existing.start();
    existing.ready().await;
    existing.api().create("shop").await;
    existing.stop().await;
    let log = existing.log();
    assert!(
        log.contains("the backup goes on") && is_explained(&log),
        "{log}"
    );
    let mut recover = Command::new(node_program());
    let ran = program::run(recover.args(["recover", &url]), wait::SOON).await;
    let ran = ran.expect("run the program");
    assert!(ran.success() && ran.out.contains("shop: "), "{ran:?}");
    assert!(is_explained(&format!("{ran:?}")), "{ran:?}");
}

/// Runs `recover`. Returns whether it succeeded, and all that it printed.
async fn recover(words: &[&str]) -> (bool, String) {
    let mut command = Command::new(node_program());
    let ran = program::run(command.arg("recover").args(words), wait::SOON).await;
    let ran = ran.expect("run the program");
    (ran.success(), format!("{ran:?}"))
}

async fn date_of(store: &str) -> Option<String> {
    let (_, report) = recover(&[store]).await;
    let (_, dated) = report.split_once("databases went at ")?;
    Some(dated.split(' ').next()?.to_owned())
}

/// The leader's messages wait in the buffers of a paused follower, and look new when it wakes.
#[tokio::test(flavor = "multi_thread")]
async fn follower_dates_its_backup_only_with_an_answer_of_its_leader() {
    let home = tempfile::tempdir().expect("a directory");
    let store = format!("file://{}", home.path().display());
    let layout = Layout {
        replicas: 0,
        ..Layout::default()
    };
    let words = ["--backup", &store, "--stop-deadline", "2m"];
    let mut cell = Cell::with_flags(node_program(), layout, &words).await;
    let leader = cell.leader().await;
    let (follower, api) = ((leader + 1) % 3, cell.voters[leader].api());
    api.create("shop").await;
    let name = std::fs::read_to_string(cell.voters[follower].data().join("archive/copy"));
    let own = format!("{store}/{}", name.expect("a name").trim());
    wait::soon("the follower dates its backup", async || {
        date_of(&own).await
    })
    .await;

    cell.voters[follower].freeze();
    api.query("shop", "CREATE TABLE t(n)").ok().await;
    cell.voters[leader].kill();
    cell.voters[(leader + 2) % 3].kill();
    let lost = timestamp(SystemClock.unix_ms());
    cell.voters[follower].thaw();
    cell.voters[follower].stop().await;
    let dated = date_of(&own).await.expect("a date");
    assert!(dated <= lost, "dated {dated}, but alone since {lost}");
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_claims_no_more_than_the_date_of_a_backup_proves() {
    let home = tempfile::tempdir().expect("a directory");
    let (home, store) = (home.path(), home.path().join("store"));
    let url = format!("file://{}", store.display());
    let data = voter(home, &url).data();
    back_up(voter(home, &url)).await;
    let name = std::fs::read_to_string(data.join("archive/copy")).expect("a name");
    let date = |complete_ms, is_confirmed| {
        for object in std::fs::read_dir(store.join(name.trim()).join("ends")).expect("a folder") {
            let (path, mut ends) = (object.expect("a file").path(), Ends::default());
            let bytes = std::fs::read(&path).expect("read a file");
            ends.read(&bytes).expect("a record");
            (ends.complete_ms, ends.is_confirmed) = (complete_ms, is_confirmed);
            std::fs::write(path, ends.encode()).expect("write a file");
        }
    };

    // The voter had joined, and not caught up.
    date(0, true);
    let (is_ok, report) = recover(&[&url]).await;
    assert!(!is_ok && report.contains("never complete"), "{report}");
    for more in ["--accept-loss", &data.display().to_string()] {
        let (is_ok, report) = recover(&[&url, more]).await;
        assert!(is_ok, "{report}");
    }

    // Version 0.4.0 wrote the time.
    date(SystemClock.unix_ms(), false);
    let (is_ok, report) = recover(&[&url, "--data", &home.join("new").display().to_string()]).await;
    assert!(is_ok && report.contains("is too late if"), "{report}");
    assert!(!report.contains("is complete"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn recovered_voter_needs_a_key_if_its_source_had_one() {
    let home = tempfile::tempdir().expect("a directory");
    let (home, key) = (home.path(), home.path().join("backup.key"));
    let url = format!("file://{}", home.join("store").display());
    std::fs::write(&key, "7".repeat(64)).expect("write a key");
    let key = format!("--backup-key={}", key.display());
    let mut old = voter(home, &url);
    old.add_arguments([key.clone()]);
    let directory = old.data().display().to_string();
    back_up(old).await;
    for (name, source) in [("a", &url), ("b", &directory)] {
        let new = || voter(&home.join(name), &format!("{url}-{name}"));
        let data = new().data().display().to_string();
        let (is_ok, report) = recover(&[source, &key, "--data", &data]).await;
        assert!(is_ok, "{report}");
        let log = refusal(new()).await;
        assert!(log.contains("has encrypted its backup with key"), "{log}");
        let mut with_key = new();
        with_key.add_arguments([key.clone()]);
        back_up(with_key).await;
    }
}
