//! npm's `@tursodatabase/api` and `@libsql/client` together, over TLS, at a node that requires tokens.

use std::process::Command;

use tidemark_tests::{Authority, Node, program};

use super::clients::{SCRIPT_WAIT, TYPESCRIPT, script};
use crate::{node_program, npm};

/// npm's `@tursodatabase/api`.
const PLATFORM: &str = "2.0.5";

#[tokio::test(flavor = "multi_thread")]
async fn tursos_package_manages_databases_and_tokens_over_tls() {
    let platform = npm::package("@tursodatabase/api", PLATFORM).await;
    let client = npm::package("@libsql/client", TYPESCRIPT).await;
    let (Some(node), Some(platform), Some(client)) = (npm::node().await, platform, client) else {
        return;
    };
    let files = tempfile::tempdir().expect("a directory");
    let path = |name: &str| files.path().join(name).display().to_string();
    let (key, public) = (path("minting.key"), path("token-keys.pem"));
    let mut making = Command::new(node_program());
    making.args(["token", "key", "--out", &key]);
    let made = program::run(&mut making, SCRIPT_WAIT).await;
    let made = made.expect("make a key");
    assert!(made.success(), "{}", made.err);
    std::fs::write(&public, made.out).expect("write the key");

    let authority = Authority::found(files.path());
    let mut primary = Node::new("primary", node_program().as_ref(), files.path(), Vec::new());
    primary.secure(vec!["primary".to_owned()], authority.roots());
    primary.add_arguments(authority.words());
    let words = ["--token-key-file", &public, "--token-signing-key", &key];
    primary.add_arguments(words.map(str::to_owned));
    primary.start();
    primary.ready().await;

    let mut command = Command::new(node);
    command
        .arg(script("platform.mjs"))
        .args([platform, client])
        .args([node_program(), &primary.url(), &key])
        .env("NODE_EXTRA_CA_CERTS", authority.roots());
    let ran = program::run(&mut command, SCRIPT_WAIT).await;
    let ran = ran.expect("run the script");
    assert!(ran.success(), "{}\n{}", ran.out, ran.err);
    assert!(ran.out.ends_with("every call was made\n"), "{}", ran.out);
}
