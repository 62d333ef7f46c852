//! A node with a key leaves nothing readable on its disk, and never takes a missing key for damage.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use tidemark_tests::program::{self, Ran};
use tidemark_tests::{Api, Cell, Cells, Layout, Load, Node, Seed, TransferTool, Workload, wait};

use crate::erasure::{done, has};
use crate::in_use::files;
use crate::node_program;

const DATABASE: &str = "marked-database";
const TABLE: &str = "marked_table";
const ROW: &str = "marked row";
const PARAMETER: &str = "marked parameter";
/// A marker that is in an imported file, but in no database page.
const COMMENT: &str = "marked comment";
const SORTED: &str = "marked and sorted";
/// A marker in a transaction that spills to disk and is rolled back.
const UNDONE: &str = "marked and undone";
const MARKERS: [&str; 7] = [DATABASE, TABLE, ROW, PARAMETER, COMMENT, SORTED, UNDONE];

/// Runs `work`, and returns the files without a name that the process had open meanwhile.
async fn temporary_files(node: &Node, work: impl Future) -> Vec<File> {
    let (descriptors, data) = (format!("/proc/{}/fd", node.pid()), node.data());
    let (running, ended) = mpsc::channel::<()>();
    let watcher = std::thread::spawn(move || {
        let mut held = BTreeMap::new();
        while ended.recv_timeout(Duration::from_millis(2)) == Err(RecvTimeoutError::Timeout) {
            for link in std::fs::read_dir(&descriptors).unwrap().flatten() {
                let target = std::fs::read_link(link.path()).unwrap_or_default();
                let is_nameless = target.to_string_lossy().ends_with("(deleted)");
                if is_nameless && target.starts_with(data.canonicalize().unwrap()) {
                    let file = File::open(link.path()).ok();
                    held.extend(file.map(|it| (it.metadata().unwrap().ino(), it)));
                }
            }
        }
        held.into_values().collect()
    });
    work.await;
    drop(running);
    watcher.join().unwrap()
}

fn markers_in(files: impl IntoIterator<Item = File>) -> BTreeSet<&'static str> {
    let mut found = BTreeSet::new();
    for mut file in files {
        let mut bytes = Vec::new();
        if file.read_to_end(&mut bytes).is_ok() && has(&bytes, "marked") {
            found.extend(MARKERS.into_iter().filter(|it| has(&bytes, it)));
        }
    }
    found
}

fn open_all(folder: &Path) -> impl Iterator<Item = File> {
    let named = files(folder)
        .into_iter()
        .filter(|it| !it.ends_with("reserve"));
    named.filter_map(|it| File::open(it).ok())
}

async fn count(api: &Api, database: &str, bookmark: &str) -> u64 {
    let sql = format!("SELECT count(*) AS n FROM {TABLE} WHERE text LIKE 'marked%'");
    let reply = api.query(database, &sql).bookmark(bookmark).ok().await;
    reply.rows()[0]["n"].as_u64().unwrap()
}

/// Sends marker strings through every data path, and returns those found in any file.
async fn markers_on_disk(has_keys: bool) -> BTreeSet<&'static str> {
    let mut cells = Cells::start(node_program(), &[]).await;
    for region in ["ENAM", "WEUR"] {
        let cell = cells.plan_cell(region, 1, &["--memory=256MiB"]);
        if has_keys {
            cells.voters[cell][0].give_key();
        }
        cells.start_cell(cell).await;
    }
    cells.add_replica("APAC", 0, &["--pin=marked*"]).await;
    if has_keys {
        cells.replicas[0].restart_with_key().await;
    }
    let (home, api) = (&cells.voters[0][0], cells.voters[0][0].api());
    let uuid = cells.create(DATABASE, 0).await;
    let numbers = |last: u32| {
        format!("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {last})")
    };
    let rows = format!(
        "{} INSERT INTO {TABLE} SELECT '{ROW}' || hex(zeroblob(1000)) FROM n",
        numbers(3000)
    );
    let script = format!("-- {COMMENT}\nCREATE TABLE {TABLE} (text);\n{rows};\n");
    let tool = TransferTool::at(home);
    let sort = format!(
        "{} SELECT max(length(text)) FROM (SELECT '{SORTED}' || i || hex(zeroblob(1000)) AS text FROM n GROUP BY text)",
        numbers(8000)
    );
    let undone = format!(
        "{} INSERT INTO {TABLE} SELECT '{UNDONE}' || hex(zeroblob(19000)) FROM n; SELECT json('undo')",
        numbers(1000)
    );
    let temporary = temporary_files(home, async {
        tool.import(&uuid, &script).await;
        api.query(DATABASE, &sort).ok().await;
        let failed = api.query(DATABASE, &undone).send().await.unwrap();
        assert!(failed.text.contains("malformed JSON"), "{}", failed.text);
    });
    let temporary = temporary.await;
    let sizes = temporary.iter().map(|it| it.metadata().unwrap().len());
    assert!(sizes.filter(|it| *it > 4 << 20).count() >= 2);
    let mut found = markers_in(temporary);

    // An upload that is not yet imported stays in the spool.
    tool.upload(&uuid, format!("-- {COMMENT}").as_bytes()).await;
    assert!(tool.export(&uuid).await.contains(ROW));
    found.extend(markers_in(open_all(&home.data())));

    let sql = format!("INSERT INTO {TABLE} VALUES (?)");
    let insert = api.query_body(DATABASE, json!({ "sql": sql, "params": [PARAMETER] }));
    let bookmark = insert.ok().await.bookmark();
    let name = json!({ "name": "marked-branch" });
    done(&api, Method::POST, &format!("{DATABASE}/branch"), name).await;
    cells.move_to(DATABASE, 1).await;
    let replica = cells.replicas[0].api();
    assert_eq!(count(&replica, DATABASE, &bookmark).await, 3001);
    let mut stream = Command::new(node_program());
    stream.args([
        "changes",
        DATABASE,
        "--since=snapshot",
        "--until=now",
        "--url",
        &cells.replicas[0].url(),
    ]);
    assert_eq!(succeed(&mut stream).await.out.matches(ROW).count(), 3000);

    for node in cells.voters.iter_mut().flatten().chain(&mut cells.replicas) {
        node.kill();
        found.extend(markers_in(open_all(&node.data())));
        node.start();
        node.ready().await;
    }
    for database in [DATABASE, "marked-branch"] {
        assert_eq!(count(&replica, database, "first-primary").await, 3001);
    }
    cells.verified().await;
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn no_file_of_a_node_with_a_key_has_a_marker() {
    assert_eq!(markers_on_disk(true).await, BTreeSet::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_nodes_without_keys_have_every_marker() {
    assert_eq!(markers_on_disk(false).await, MARKERS.into());
}

async fn succeed(command: &mut Command) -> Ran {
    let ran = program::run(command, wait::SOON).await.unwrap();
    assert!(ran.success(), "{ran:?}");
    ran
}

fn command(words: &[&str], path: &Path, flag: &str, key: Option<&Path>) -> Command {
    let mut command = Command::new(node_program());
    command.args(words).arg(path);
    command.args(key.map(|key| format!("{flag}={}", key.display())));
    command
}

fn content(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |path: PathBuf| (path.clone(), std::fs::read(path).unwrap());
    files(folder).into_iter().map(read).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_whose_file_has_lost_its_header_is_repaired() {
    let layout = Layout {
        voters: 3,
        replicas: 0,
        relays: false,
    };
    let mut cell = Cell::of(node_program(), layout).await;
    let leader = cell.leader().await;
    let api = cell.voters[leader].api();
    let uuid = api.create(DATABASE).await;
    let sql = format!("CREATE TABLE {TABLE} AS SELECT '{ROW}' AS text");
    api.query(DATABASE, &sql).ok().await;
    let voter = &mut cell.voters[(leader + 1) % 3];
    voter.restart_with_key().await;
    voter.ready().await;
    let write_and_follow = async |voter: &Node| {
        let insert = format!("INSERT INTO {TABLE} VALUES ('{ROW}')");
        api.query(DATABASE, &insert).ok().await;
        let sound = async |api: &Api| {
            let mut all = api.status().await.ok()?.databases.into_iter();
            let own = all.find(|it| it.uuid.to_string() == uuid && it.damaged.is_none());
            own.map(|it| it.position)
        };
        let follows = async || (sound(&voter.api()).await? == sound(&api).await?).then_some(());
        wait::soon("the voter has the write", follows).await;
    };
    for (name, length) in [("main.db", None), ("main.db", Some(9)), ("positions", None)] {
        write_and_follow(voter).await;
        voter.stop().await;
        let file = voter.database_file(&uuid).with_file_name(name);
        let mut stored = std::fs::read(&file).unwrap();
        stored[..4096].fill(7);
        std::fs::write(&file, &stored[..length.unwrap_or(stored.len())]).unwrap();
        voter.start();
        voter.ready().await;
        write_and_follow(voter).await;
    }
    cell.verified(wait::SOON).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_is_encrypted_in_place_changes_its_key_under_load_and_is_recovered() {
    let layout = Layout {
        voters: 1,
        replicas: 0,
        relays: false,
    };
    let load = Load {
        writers: 4,
        sessions: 2,
        readers: 1,
        ..Load::default()
    };
    let mut cell = Cell::of(node_program(), layout).await;
    let api = cell.voters[0].api();
    api.create(DATABASE).await;
    let sql = format!("CREATE TABLE {TABLE} AS SELECT '{ROW}' AS text");
    api.query(DATABASE, &sql).ok().await;
    let mut workload = Workload::start(&cell, Seed::of("voter_is_encrypted_in_place"), load).await;
    workload.progress(20, wait::SOON).await;

    let (data, key) = (cell.voters[0].data(), cell.voters[0].key_file());
    let voter = &mut cell.voters[0];
    workload.fault(Some(0));
    voter.restart_with_key().await;
    assert_eq!(markers_in(open_all(&data)), BTreeSet::new());
    let former = key.with_extension("former");
    std::fs::copy(&key, &former).unwrap();
    // The first change is noticed while the node runs, and the second one by its start after a crash.
    for (changes, digit) in [(1, "a"), (2, "b")] {
        let (new, old) = (digit.repeat(64), std::fs::read_to_string(&key).unwrap());
        std::fs::write(&key, format!("{new}\n{old}")).unwrap();
        if changes == 2 {
            workload.fault(Some(0));
            voter.kill_and_restart().await;
        }
        wait::soon("the key is changed", async || {
            (voter.log().matches("has a new key").count() == changes).then_some(())
        })
        .await;
        std::fs::write(&key, new).unwrap();
        workload.progress(20, wait::SOON).await;
    }
    workload.check(&cell, wait::SOON).await;
    cell.voters[0].kill();

    let before = content(&data);
    for (words, flag) in [
        (
            &["primary", "--listen=127.0.0.1:0", "--data"][..],
            "--data-key-file",
        ),
        (&["verify", "--repair", "--data"], "--data-key-file"),
        (&["recover"], "--source-key-file"),
    ] {
        for (key, cause) in [
            (None, "no key is given"),
            (Some(&*former), "needs the key with"),
        ] {
            let ran = program::run(&mut command(words, &data, flag, key), wait::SOON).await;
            let ran = ran.unwrap();
            assert!(!ran.success() && ran.err.contains(cause), "{ran:?}");
            assert!(
                ran.err.contains(flag) && !ran.err.contains("damage"),
                "{ran:?}"
            );
        }
    }
    assert!(content(&data) == before);
    succeed(&mut command(
        &["verify", "--data"],
        &data,
        "--data-key-file",
        Some(&key),
    ))
    .await;

    let home = data.with_file_name("recovered");
    let mut recovered = Node::new(
        "recovered",
        node_program().as_ref(),
        &home,
        vec!["primary".to_owned()],
    );
    recovered.give_key();
    let mut recover = command(&["recover"], &data, "--source-key-file", Some(&key));
    recover.arg("--data").arg(recovered.data());
    let refused = recover.output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--unencrypted"));
    assert!(!refused.status.success() && !recovered.data().exists());
    succeed(recover.arg("--data-key-file").arg(recovered.key_file())).await;
    assert_eq!(markers_in(open_all(&home)), BTreeSet::new());
    recovered.start();
    recovered.ready().await;
    assert_eq!(count(&recovered.api(), DATABASE, "first-primary").await, 1);

    let (words, out) = (["recover", "--database", DATABASE], home.join("files"));
    let mut restore = command(
        &words,
        &data.join("archive"),
        "--source-key-file",
        Some(&key),
    );
    succeed(restore.arg("--data").arg(&out)).await;
    assert_eq!(markers_in(open_all(&out)), [ROW, TABLE].into());
}
