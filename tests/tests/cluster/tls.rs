//! A cluster on an untrusted network: all traffic uses TLS, and certificates are rotated under load.

use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use reqwest::Method;
use tidemark_tests::{Api, Authority, Cell, Layout, Node, free_ports, wait};

use crate::node_program;
use crate::steady::Steady;

/// The number of requests per connection, after which a client makes a new TLS handshake.
const ON_A_CONNECTION: usize = 5;

/// Clients that write at each node, on new connections all the time.
fn load(cell: &Cell, roots: &Path) -> Steady {
    let urls: Vec<_> = cell.nodes().map(Node::url).collect();
    let roots = roots.to_owned();
    Steady::begin(urls.len(), move |at| {
        // Reload the trusted roots, because that file is rotated too.
        let api = Api::with_roots(&urls[at], &roots);
        async move {
            for _ in 0..ON_A_CONNECTION {
                let sql = format!("INSERT INTO visit (node) VALUES ({at}) RETURNING id");
                api.query("visits", &sql).ok().await;
            }
            ON_A_CONNECTION
        }
    })
}

/// Waits until each node has logged `what` more than `before` times.
async fn all_log(cell: &Cell, what: &str, before: usize) {
    for node in cell.nodes() {
        wait::soon(&format!("{}: {what}", node.name()), async || {
            (node.log().matches(what).count() > before).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_their_authority_change_under_load_without_a_failed_request() {
    const SHOWN: &str = "new connections are shown the new certificate";
    const BELIEVED: &str = "the new authorities count";

    let files = tempfile::tempdir().expect("a directory");
    let mut authority = Authority::found(files.path());
    let mut cell = Cell::encrypted(node_program(), Layout::default(), &authority).await;
    let api = cell.voters[0].api();
    api.create("visits").await;
    let table = "CREATE TABLE visit (id INTEGER PRIMARY KEY, node INTEGER)";
    api.query("visits", table).ok().await;

    let stranger = tidemark_client::Client::builder(cell.voters[0].url()).build();
    let stranger = stranger.expect("a client").database("visits");
    let error = stranger
        .exec("DROP TABLE visit")
        .await
        .expect_err("it lacks the authority");
    assert!(!error.may_have_happened(), "{error}");
    assert!(
        error.to_string().contains("invalid peer certificate"),
        "{error}"
    );

    let load = load(&cell, &authority.roots());
    load.progresses().await;
    authority.renew();
    all_log(&cell, SHOWN, 0).await;
    load.progresses().await;
    authority.rotate();
    all_log(&cell, BELIEVED, 0).await;
    authority.renew();
    all_log(&cell, SHOWN, 1).await;
    authority.distrust_previous();
    all_log(&cell, BELIEVED, 1).await;
    load.progresses().await;
    let served = load.end().await;

    // Restart nodes to force new handshakes between them, which trust only the new authority.
    let leader = cell.leader().await;
    cell.voters[leader].kill_and_restart().await;
    cell.replicas[0].kill_and_restart().await;
    let counted = cell.replicas[0].api();
    let counted = counted.query("visits", "SELECT count(*) AS n FROM visit");
    let counted = counted.header("tidemark-read", "linearizable").ok().await;
    assert_eq!(counted.rows()[0]["n"], served);
    let client = cell.client(0);
    let rows = client
        .database("visits")
        .prepare("SELECT count(*) FROM visit");
    let rows: Option<i64> = rows.first().await.expect("the Rust client speaks TLS");
    assert_eq!(rows, i64::try_from(served).ok());
    cell.verified(Duration::from_secs(30)).await;
    cell.stop().await;
}

fn tidemark(words: &[&str]) -> Output {
    let mut command = Command::new(node_program());
    for (variable, _) in std::env::vars().filter(|(name, _)| name.starts_with("TIDEMARK_")) {
        command.env_remove(variable);
    }
    command.args(words).output().expect("the program runs")
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_speak_tls_and_nobody_is_served_without() {
    let files = tempfile::tempdir().expect("a directory");
    let authority = Authority::found(files.path());
    let alone = Layout {
        voters: 1,
        replicas: 0,
        relays: false,
    };
    let mut cell = Cell::encrypted(node_program(), alone, &authority).await;
    let api = cell.voters[0].api();
    api.create("shop").await;
    let url = cell.voters[0].url();
    let roots = authority.roots().display().to_string();
    let ask = |url: &str, words: &[&str]| {
        let url = ["--url", url];
        tidemark(&[words, &url].concat())
    };
    let trusting = ["--tls-ca", &roots];
    let shell = [
        "shell",
        "--json",
        "--database",
        "shop",
        "-c",
        "SELECT 6 * 7 AS n",
    ];
    for words in [&shell[..], &["cell", "status"], &["verify"], &["health"]] {
        let answer = ask(&url, &[words, &trusting].concat());
        assert!(answer.status.success(), "{words:?}: {answer:?}");
    }
    let refused = ask(&url, &["health"]);
    assert!(!refused.status.success(), "nobody vouches for the node");
    let gone = format!("https://127.0.0.1:{}", free_ports(1));
    for words in [
        &["login", &gone, &url, "--tls-ca", &roots][..],
        &["health", "--url", &url],
        &["token", "revoke", "--jti", "0123"],
    ] {
        let mut command = Command::new(node_program());
        command.env(
            "TIDEMARK_CONNECTION_FILE",
            files.path().join("connection.toml"),
        );
        let answer = command.args(words).output().expect("the program runs");
        assert!(answer.status.success(), "{words:?}: {answer:?}");
    }

    // Upload URLs use the scheme and address that the client connected to.
    let upload = r#"{"action":"init","etag":"0123456789abcdef0123456789abcdef"}"#;
    let import = Api::path("shop/import");
    let upload = api.send(Method::POST, &import, &[], upload);
    let upload = upload.await.expect("an answer");
    let link = upload.json["result"]["upload_url"].as_str();
    assert!(
        link.is_some_and(|link| link.starts_with(&url)),
        "{}",
        upload.text
    );

    let plain = Api::new(&url.replace("https", "http"));
    let refused = plain.get("/client/v4/accounts/test/d1/database").await;
    let refused = refused.expect("plain HTTP is answered");
    assert_eq!(refused.status, 403);
    assert!(refused.text.contains("https://"), "{}", refused.text);
    cell.stop().await;
}

#[test]
fn certificate_that_cannot_be_shown_is_told_with_its_file_before_anything_is_served() {
    let files = tempfile::tempdir().expect("a directory");
    let authority = Authority::found(files.path());
    let other = files.path().join("other");
    std::fs::create_dir(&other).expect("a directory");
    let other = Authority::found(&other);
    let data = files.path().join("data").display().to_string();
    let start = |certificate: &Path, key: &Path| {
        let (certificate, key) = (certificate.display().to_string(), key.display().to_string());
        let tls = ["--tls-cert", &certificate, "--tls-key", &key];
        let words = ["primary", "--listen", "127.0.0.1:0", "--data", &data];
        let refused = tidemark(&[&words[..], &tls].concat());
        assert!(!refused.status.success());
        String::from_utf8_lossy(&refused.stderr).into_owned()
    };
    let text = start(&authority.certificate(), &other.key());
    for file in [authority.certificate(), other.key()] {
        let file = file.display().to_string();
        assert!(
            text.contains(&file) && text.contains("is not that of"),
            "{text}"
        );
    }
    let text = start(&authority.key(), &authority.key());
    assert!(text.contains("has no certificate in PEM"), "{text}");
    let text = start(&files.path().join("nowhere"), &authority.key());
    assert!(text.contains("cannot read"), "{text}");
}
