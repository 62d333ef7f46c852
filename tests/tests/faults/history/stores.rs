//! Backups to stores that reject some requests. A backup must never stop unnoticed.

use std::path::Path;
use std::process::Command;

use axum::http::Method;
use tempfile::TempDir;
use tidemark_tests::{Api, Authority, Node, wait};

use super::bucket::{Answer, Bucket, Rule};
use crate::node_program;

const PLACE: &str = "s3://backups/tidemark";
const DENIED: Answer = (403, "AccessDenied", "Access Denied");
const STOPPED: &str = "tidemark_history_copy_stopped";

async fn bucket(rule: Rule) -> (TempDir, Authority, Bucket) {
    let home = tempfile::tempdir().expect("a directory");
    let authority = Authority::found(home.path());
    let bucket = Bucket::start(&authority, rule).await;
    (home, authority, bucket)
}

/// A voter that is not started yet.
fn voter(home: &TempDir, name: &str, variables: Vec<(String, String)>) -> Node {
    let words = ["primary", "--backup", PLACE].map(str::to_owned).into();
    let mut node = Node::new(
        name,
        node_program().as_ref(),
        &home.path().join(name),
        words,
    );
    node.variables = variables;
    node
}

fn variable(name: &str, path: &Path) -> (String, String) {
    (name.to_owned(), path.display().to_string())
}

async fn is_refused(node: &mut Node, said: &[&str]) {
    node.start();
    let ended = wait::soon("the node ends", async || node.ended()).await;
    // This lets the node be started again.
    node.kill();
    let log = node.log();
    assert!(!ended.success(), "{log}");
    assert!(said.iter().all(|words| log.contains(words)), "{log}");
}

async fn shows(node: &Node, metric: &str, wanted: fn(f64) -> bool) {
    wait::soon(metric, async || {
        let value = node.api().metric(metric).await.ok()??;
        wanted(value).then_some(())
    })
    .await;
}

async fn write(node: &Node) -> String {
    node.api().create("shop").await;
    let written = node.api().query("shop", "CREATE TABLE t(v)").ok().await;
    written.bookmark()
}

/// Restarts the node, which then uploads immediately, and waits until `restore` finds this state in the bucket.
async fn comes_back(node: &mut Node, bookmark: &str, flags: &[String]) {
    node.stop().await;
    node.start();
    node.ready().await;
    wait::soon("the copy has the bookmark", async || {
        let into = tempfile::tempdir().expect("a directory");
        let mut restore = Command::new(node_program());
        restore.args(["restore", "--from", PLACE, "--database", "shop"]);
        restore.args(["--at", bookmark]).args(flags);
        restore.arg("--data").arg(into.path());
        restore.envs(node.variables.iter().cloned());
        let ran = tidemark_tests::program::run(&mut restore, wait::SOON).await;
        ran.expect("run the program").success().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_works_without_deletes_or_conditions_and_with_checksums() {
    let (home, _, bucket) = bucket(|method, headers| {
        let lacks_checksum = !headers.contains_key("x-amz-checksum-sha256");
        if method == Method::POST {
            Some(DENIED)
        } else if headers.contains_key("if-none-match") {
            Some((501, "NotImplemented", "A header is not implemented"))
        } else if method == Method::PUT && lacks_checksum {
            Some((400, "InvalidRequest", "Content-MD5 is required"))
        } else {
            None
        }
    })
    .await;
    let mut node = voter(&home, "voter", bucket.variables("http"));
    node.start();
    node.ready().await;
    wait::soon("a batch", async || bucket.has("/log/").then_some(())).await;
    let bookmark = write(&node).await;
    comes_back(&mut node, &bookmark, &[]).await;
    let unremoved = "tidemark_history_copy_unremoved_objects";
    shows(&node, unremoved, |count| count > 0.0).await;
    shows(&node, STOPPED, |stopped| stopped == 0.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn store_that_refuses_stops_the_first_start_and_says_what_to_do() {
    let (home, _, bucket) = bucket(|_, _| None).await;
    let mut node = voter(&home, "voter", bucket.variables("http"));
    let cases: [(Rule, &str); 4] = [
        (|_, _| Some(DENIED), "s3:ListBucket"),
        (|_, _| Some((404, "NoSuchBucket", "")), "Create the bucket"),
        (|_, _| Some((301, "PermanentRedirect", "")), "AWS_REGION"),
        (
            |method, _| (method == Method::PUT).then_some(DENIED),
            "cannot create",
        ),
    ];
    for (rule, advice) in cases {
        bucket.set_rule(rule);
        is_refused(&mut node, &[PLACE, advice]).await;
    }
    for (name, value, advice) in [
        ("AWS_ALLOW_HTTP", "false", "AWS_ALLOW_HTTP forbids"),
        ("AWS_TIMEOUT", "soon", "\"soon\""),
        ("AWS_ENDPOINT_URL_S3", "127.0.0.1:1", "is no URL"),
    ] {
        node.variables = bucket.variables("http");
        node.variables.push((name.to_owned(), value.to_owned()));
        is_refused(&mut node, &[PLACE, advice]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_starts_while_its_store_fails_and_restarts_while_it_refuses() {
    let (home, _, bucket) = bucket(|_, _| Some((503, "SlowDown", ""))).await;
    let mut node = voter(&home, "voter", bucket.variables("http"));
    node.start();
    node.ready().await;
    shows(&node, STOPPED, |stopped| stopped == 1.0).await;
    node.kill();

    bucket.set_rule(|_, _| Some(DENIED));
    node.start();
    node.ready().await;
    shows(&node, STOPPED, |stopped| stopped == 1.0).await;
    bucket.set_rule(|_, _| None);
    wait::soon("a copy", async || bucket.has("complete").then_some(())).await;
    shows(&node, STOPPED, |stopped| stopped == 0.0).await;
    node.kill();

    // A changed endpoint is checked at the start like a new store.
    bucket.set_rule(|_, _| Some(DENIED));
    node.variables = bucket.variables("https");
    is_refused(&mut node, &["--tls-ca or AWS_CA_BUNDLE"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn store_is_reached_with_a_private_authority_and_on_a_system_without_any() {
    let (home, authority, bucket) = bucket(|_, _| None).await;
    let nothing = home.path().join("nothing");
    let bare = ["SSL_CERT_FILE", "SSL_CERT_DIR"].map(|name| variable(name, &nothing));
    let roots = authority.roots();
    let flag = vec!["--tls-ca".to_owned(), roots.display().to_string()];
    let bundle = Some(variable("AWS_CA_BUNDLE", &roots));
    for (name, scheme, flags, more) in [
        ("flag", "https", flag, None),
        ("bundle", "https", Vec::new(), bundle),
        ("plain", "http", Vec::new(), None),
    ] {
        bucket.clear();
        let mut node = voter(&home, name, bucket.variables(scheme));
        node.variables.extend(bare.iter().cloned().chain(more));
        node.add_arguments(flags.clone());
        node.start();
        node.ready().await;
        let bookmark = write(&node).await;
        comes_back(&mut node, &bookmark, &flags).await;
        node.kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn jurisdiction_has_its_own_endpoint_whatever_the_general_one_is_called() {
    let (home, authority, general) = bucket(|_, _| None).await;
    let own = Bucket::start(&authority, |_, _| Some((404, "NoSuchBucket", ""))).await;
    let mut node = voter(&home, "voter", general.variables("http"));
    let endpoint = ("AWS_ENDPOINT_URL_US".to_owned(), own.url("http"));
    node.variables.push(endpoint);
    node.add_arguments(["--backup-jurisdiction", "us=s3://bound/us"].map(str::to_owned));
    is_refused(&mut node, &["s3://bound/us", &own.url("http")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_with_a_backup_takes_no_jurisdiction_without_its_store() {
    let (home, _, bucket) = bucket(|_, _| None).await;
    let create = async |node: &Node| {
        let (api, path) = (node.api(), Api::path(""));
        let body = r#"{"name":"bound","jurisdiction":"us"}"#;
        api.send(Method::POST, &path, &[], body)
            .await
            .expect("an answer")
    };
    let step = "--backup-jurisdiction us=URL";
    let mut node = voter(&home, "voter", bucket.variables("http"));
    node.start();
    node.ready().await;
    let refused = create(&node).await;
    assert!(
        refused.status == 400 && refused.text.contains(step),
        "{}",
        refused.text
    );
    node.stop().await;

    node.set_arguments(["primary", "--region", "ENAM"].map(str::to_owned).into());
    node.start();
    node.ready().await;
    assert_eq!(create(&node).await.status, 200);
    node.stop().await;
    node.add_arguments(["--backup", PLACE].map(str::to_owned));
    is_refused(&mut node, &[step]).await;

    node.add_arguments(["--backup-jurisdiction", "us=s3://backups/us"].map(str::to_owned));
    node.start();
    node.ready().await;
}

/// Runs `db erase`. Returns whether it succeeded, and what it printed.
async fn erase(node: &Node, words: &[&str]) -> (bool, String) {
    let mut command = Command::new(node_program());
    command
        .args(["db", "erase", "--url", &node.url()])
        .args(words);
    let ran = tidemark_tests::program::run(&mut command, wait::SOON).await;
    let ran = ran.expect("run the program");
    (ran.success(), ran.out + &ran.err)
}

#[tokio::test(flavor = "multi_thread")]
async fn erasure_is_not_complete_while_the_bucket_may_keep_versions() {
    for has_versions in [true, false] {
        let (home, _, bucket) = bucket(|_, _| None).await;
        if has_versions {
            bucket.keep_versions_from_now();
        }
        let mut node = voter(&home, "voter", bucket.variables("http"));
        node.start();
        node.ready().await;
        let uuid = node.api().create("shop").await;
        let written = node.api().query("shop", "CREATE TABLE t(v)").ok().await;
        comes_back(&mut node, &written.bookmark(), &[]).await;
        let files = format!("/files/{uuid}/");
        wait::soon("its own objects", async || bucket.has(&files).then_some(())).await;
        erase(&node, &["shop", "--yes", "--wait", "0s"]).await;
        let reports = async |is_done: bool, words: &str| {
            wait::soon(words, async || {
                let (has_succeeded, said) = erase(&node, &[&uuid, "--status"]).await;
                (has_succeeded == is_done && said.contains(words)).then_some(())
            })
            .await;
        };
        if has_versions {
            reports(false, &files).await;
            reports(false, "/log/', which may have the history").await;
            bucket.keep_versions_from_now();
        }
        reports(true, "nothing is left").await;

        bucket.refuse_to_list_versions(Some(DENIED));
        match has_versions {
            true => reports(false, "s3:ListBucketVersions").await,
            false => reports(true, "nothing is left").await,
        }
        bucket.refuse_to_list_versions(Some((501, "NotImplemented", "")));
        reports(true, "nothing is left").await;
    }
}
