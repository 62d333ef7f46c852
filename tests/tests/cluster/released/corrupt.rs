//! Every check names the databases that 0.4.0 corrupted on all copies, repairs nothing, and passes once they are mended.
//!
//! `tests/released/b5958142/corrupt/README.md` says how each of them came about.

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tidemark_tests::Node;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{HISTORY, tidemark, unpacked};
use crate::node_program;

const KEPT: &str = "b5958142/corrupt";
/// What the upgrade notes advise for each kind of damage.
const MENDS: [(&str, &str); 6] = [
    ("like", "REINDEX"),
    ("restored", "REINDEX"),
    ("deleted", "REINDEX"),
    (
        "handover",
        "DROP INDEX by_email; DELETE FROM users WHERE id = 802; CREATE UNIQUE INDEX by_email ON users (email)",
    ),
    ("shop", "VACUUM"),
    (
        "shop",
        "INSERT INTO invoices (total) SELECT item FROM orders WHERE id = 51; DELETE FROM orders WHERE id = 51",
    ),
];

/// Runs `tidemark`, and returns its exit code and all that it printed.
fn run(root: &Path, words: &[&str]) -> (Option<i32>, String) {
    let ran = Command::new(node_program())
        .current_dir(root)
        .args(words)
        .output();
    let ran = ran.expect("run the program");
    let said = [ran.stdout, ran.stderr].concat();
    (
        ran.status.code(),
        String::from_utf8_lossy(&said).into_owned(),
    )
}

/// Asserts that a command reports exactly the corrupt databases, with advice, and ends with `code`.
#[track_caller]
fn assert_reports(root: &Path, words: &[&str], code: i32, problems: &Value) {
    let (ended, said) = run(root, words);
    assert_eq!(ended, Some(code), "{words:?}: {said}");
    let found = Vec::from_iter(said.lines().filter_map(|it| it.split_once(": CORRUPT: ")));
    for (name, problem) in problems.as_object().expect("an object") {
        let problem = problem.as_str().expect("a text");
        assert!(
            found.contains(&(name, problem)),
            "{words:?}: {name}: {said}"
        );
    }
    assert!(
        found.iter().all(|(name, _)| problems.get(name).is_some()),
        "{words:?}: {said}"
    );
    assert!(
        said.contains("All copies") && said.contains("REINDEX"),
        "{words:?}: {said}"
    );
    assert!(
        !said.contains("NOT CHECKED") && !said.contains("DAMAGE"),
        "{words:?}: {said}"
    );
}

#[test]
fn files_and_backups_are_reported_and_not_repaired() {
    let (directory, problems) = unpacked(KEPT, "clean");
    let root = directory.path();
    assert_reports(root, &["verify", "--data", "voter"], 1, &problems);
    assert_reports(
        root,
        &["verify", "--data", "voter", "--repair"],
        1,
        &problems,
    );
    // A repair would have marked the copies, which this would report.
    tidemark(root, &["verify", "--data", "voter", "--checksums-only"]);

    let backup = format!("file://{}/backup", root.display());
    assert_reports(root, &["recover", &backup], 1, &problems);
    tidemark(root, &["recover", &backup, "--checksums-only"]);
    let words = [
        "recover",
        &backup,
        "--data",
        "files",
        "--database",
        "like",
        "--database",
        "healthy",
    ];
    assert_reports(
        root,
        &words,
        0,
        &serde_json::json!({ "like": problems["like"] }),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_node_is_reported_until_its_databases_are_mended() {
    let (directory, problems) = unpacked(KEPT, "clean");
    let root = directory.path();
    assert_reports(root, &["recover", "voter", "--data", "data"], 0, &problems);
    let words = ["primary", "--history", HISTORY].map(str::to_owned).into();
    let mut node = Node::new("corrupt", node_program().as_ref(), root, words);
    node.start();
    node.ready().await;
    let url = node.url();
    assert_reports(root, &["verify", "--url", &url], 1, &problems);
    // The checksums still match, and no copy counts as damaged.
    tidemark(root, &["verify", "--url", &url, "--checksums-only"]);

    for (database, sql) in MENDS {
        node.api().query(database, sql).ok().await;
    }
    assert!(tidemark(root, &["verify", "--url", &url]).contains("found no problem"));

    let (code, said) = run(root, &["verify", "--url", &without_the_route(&url).await]);
    let unchecked = said
        .lines()
        .find(|it| it.starts_with("healthy: NOT CHECKED"));
    assert!(
        unchecked.is_some_and(|it| it.contains("older than 0.5.0")),
        "{said}"
    );
    assert!(
        code == Some(1) && !said.contains("CORRUPT") && !said.contains("all copies agree"),
        "{said}"
    );
    node.stop().await;
}

/// Returns the URL of a relay to the node. It misspells the route of the integrity check, so the node answers as 0.4.0 does.
async fn without_the_route(url: &str) -> String {
    const ROUTE: &[u8] = b"/integrity_check";
    let address = url.trim_start_matches("http://").to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
    let own = format!("http://{}", listener.local_addr().expect("an address"));
    let relay = |client: TcpStream, address: String| async move {
        let (mut answers, mut to_node) = TcpStream::connect(address).await?.into_split();
        let (mut requests, mut to_client) = client.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut answers, &mut to_client).await });
        let mut bytes = [0; 4096];
        while let length @ 1.. = requests.read(&mut bytes).await? {
            if let Some(at) = bytes[..length]
                .windows(ROUTE.len())
                .position(|it| it == ROUTE)
            {
                bytes[at + 1] = b'x';
            }
            to_node.write_all(&bytes[..length]).await?;
        }
        std::io::Result::Ok(())
    };
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, address.clone()));
        }
    });
    own
}
