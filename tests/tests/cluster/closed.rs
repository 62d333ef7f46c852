//! A node gives nothing to other users of its machine, and nothing to an address without TLS.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use tidemark_tests::{Authority, Claims, Node, QueryTokens, SigningKey, program, wait};

use crate::node_program;

fn node(home: &Path, name: &str, words: &[&str]) -> Node {
    let words = Vec::from_iter(words.iter().map(|it| (*it).to_owned()));
    Node::new(name, node_program().as_ref(), &home.join(name), words)
}

async fn logs(node: &Node, text: &str) {
    wait::soon(text, async || node.log().contains(text).then_some(())).await;
}

fn assert_closed(path: &Path) {
    let mode = path.metadata().expect("it exists").permissions().mode();
    assert_eq!(mode & 0o077, 0, "{}", path.display());
}

#[tokio::test(flavor = "multi_thread")]
async fn folders_are_closed_to_other_users_even_if_they_exist() {
    let home = tempfile::tempdir().expect("a directory");
    let [history, backup, cell, files] =
        ["history", "backup", "cell", "files"].map(|it| home.path().join(it));
    let store = format!("file://{}", backup.display());
    let words = ["primary", "--stop-deadline", "2m", "--backup", &store];
    let mut voter = node(home.path(), "voter", &words);
    voter.add_arguments([format!("--history-dir={}", history.display())]);
    let folders = [voter.data(), history, backup, cell.clone()];
    for folder in &folders {
        fs::create_dir_all(folder).expect("make a folder");
        fs::set_permissions(folder, Permissions::from_mode(0o755)).expect("open it");
    }
    voter.start();
    voter.ready().await;
    voter.api().create("shop").await;
    voter.api().query("shop", "CREATE TABLE t(n)").ok().await;
    voter.stop().await;
    for (target, more) in [(&cell, &[][..]), (&files, &["--database", "shop"])] {
        let mut recover = Command::new(node_program());
        recover
            .args(["recover", &store, "--data"])
            .arg(target)
            .args(more);
        let ran = program::run(&mut recover, wait::SOON).await;
        let ran = ran.expect("run the program");
        assert!(ran.success(), "{ran:?}");
    }
    let inside = [voter.data().join("databases"), files.join("shop.db"), files];
    for path in folders.iter().chain(&inside) {
        assert_closed(path);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_without_a_secret_logs_why_a_voter_with_tokens_refuses_it() {
    let home = tempfile::tempdir().expect("a directory");
    let mut voter = node(home.path(), "voter", &["primary"]);
    voter.require_token("token-of-the-test");
    voter.start();
    voter.ready().await;
    let shop = voter.api().create("shop").await;
    let mut replica = node(
        home.path(),
        "replica",
        &["replica", "--upstream", &voter.url()],
    );
    replica.start();
    logs(&replica, "A node that checks tokens needs one too").await;
    assert!(!replica.database_file(&shop).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_with_tls_follows_no_leader_without_it() {
    let home = tempfile::tempdir().expect("a directory");
    let authority = Authority::found(home.path());
    let [certificate, key, roots] = [authority.certificate(), authority.key(), authority.roots()]
        .map(|it| it.display().to_string());
    let common = ["--cluster-secret", "secret-of-the-test", "--tls-ca", &roots];
    let tls = [
        "--tls-cert",
        &certificate,
        "--tls-key",
        &key,
        "--plain-http",
        "all",
    ];
    let ids = ["1", "2", "3"];
    let mut voters = ids.map(|id| {
        let words = [&["primary", "--node-id", id][..], &common, &tls].concat();
        node(home.path(), id, &words)
    });
    let list = ids.iter().zip(&voters);
    let list = Vec::from_iter(list.map(|(id, it)| format!("--voter={id}={}", it.url())));
    for voter in &mut voters {
        voter.add_arguments(list.clone());
        voter.start();
    }
    let mut follower = None;
    for voter in &mut voters {
        voter.ready().await;
        if !voter.api().status().await.expect("its status").leading {
            follower = Some(voter.url().replace("http", "https"));
        }
    }
    let follower = follower.expect("a follower");
    let words = [&["replica", "--upstream", &follower][..], &common].concat();
    let mut replica = node(home.path(), "replica", &words);
    replica.start();
    logs(&replica, "has no TLS").await;
}

/// The token of an app's user is such a token, and a revocation would leave it valid.
#[tokio::test(flavor = "multi_thread")]
async fn token_that_no_key_of_the_nodes_has_signed_is_not_revoked() {
    let chat = QueryTokens::start(node_program(), &[]).await;
    let node = &chat.cluster.primary;
    let run = async |words: &[&str]| {
        let words = [&["token"][..], words, &["--token", QueryTokens::TOKEN]].concat();
        node.command(&node.data(), &words).await
    };
    for (key, id, is_revoked) in [
        (&SigningKey::generate(), "of-a-user", false),
        (&chat.key, "of-the-nodes", true),
    ] {
        let claims = Claims {
            jti: Some(id.to_owned()),
            ..Claims::default()
        };
        // A token is revoked even if this release refuses its claims.
        let token = key.sign_with(&claims, &[("history", serde_json::Value::Null)]);
        let done = run(&["revoke", &token]).await;
        assert_eq!(done.status.success(), is_revoked, "{done:?}");
        let said = String::from_utf8_lossy(&done.stderr);
        assert_eq!(said.contains("Nothing is revoked"), !is_revoked, "{said}");
        let list = run(&["list"]).await.stdout;
        assert_eq!(String::from_utf8_lossy(&list).contains(id), is_revoked);
    }
}
