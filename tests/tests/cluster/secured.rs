//! Runs a secure cluster from only the files that `tidemark cluster` generates.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};

use reqwest::Method;
use serde_json::json;
use tempfile::TempDir;
use tidemark_protocol::DatabaseId;
use tidemark_tests::{Api, Node, Query, wait};

use crate::node_program;
use crate::steady::Steady;

/// Runs the program; returns what it prints.
fn tidemark(words: &[&str]) -> String {
    let mut command = Command::new(node_program());
    for (variable, _) in std::env::vars().filter(|(name, _)| name.starts_with("TIDEMARK_")) {
        command.env_remove(variable);
    }
    let done = command.args(words).output().expect("the program runs");
    assert!(done.status.success(), "{words:?}: {done:?}");
    String::from_utf8(done.stdout).expect("text")
}

/// Nodes that were started by the commands which `tidemark cluster` printed for them, on this machine.
struct Secured {
    /// Three voters, and a replica.
    nodes: Vec<Node>,
    // Declared last, so that the directory is deleted after the processes have exited.
    home: TempDir,
}

impl Secured {
    async fn start() -> Self {
        let home = tempfile::tempdir().expect("a directory");
        let names = ["voter-1", "voter-2", "voter-3", "replica"];
        let nodes = names.map(|name| node(home.path(), name)).into();
        let mut cluster = Self { nodes, home };
        let at = |place: usize| cluster.nodes[place].address();
        let voters = format!("ENAM={},ENAM={},ENAM={}", at(0), at(1), at(2));
        let replica = format!("WEUR={}", at(3));
        let told = cluster.make("init", &["--primary", &voters, "--replica", &replica]);
        let dir = cluster.dir();
        for node in &mut cluster.nodes {
            begin(node, &told, &dir);
        }
        for node in &mut cluster.nodes {
            node.ready().await;
        }
        cluster
    }

    /// The folder that `tidemark cluster` generated.
    fn dir(&self) -> PathBuf {
        self.home.path().join("cluster")
    }

    fn path(&self, name: &str) -> String {
        self.dir().join(name).display().to_string()
    }

    /// `tidemark cluster`; returns what it prints.
    fn make(&self, what: &str, words: &[&str]) -> String {
        let dir = self.path("");
        tidemark(&[&["cluster", what, "--dir", &dir], words].concat())
    }

    /// Creates a token signed with the cluster's key.
    fn token(&self, words: &[&str]) -> String {
        let key = self.path("token-key.pem");
        let token = tidemark(&[&["token", "create", "--key", &key], words].concat());
        token.trim_end().to_owned()
    }

    /// The generated administrator token, which has all rights.
    fn administrator(&self) -> String {
        let token = std::fs::read_to_string(self.path("administrator.token"));
        token.expect("the first token").trim_end().to_owned()
    }

    /// Overwrites these files on each node that has them, and waits until the node has reloaded them.
    async fn change(&self, files: &[(&str, &str)]) {
        const SAID: &str = "was changed, and counts as it is now";

        let times = |node: &Node| node.log().matches(SAID).count();
        let mut wanted: Vec<_> = self.nodes.iter().map(times).collect();
        for (node, wanted) in self.nodes.iter().zip(&mut wanted) {
            let folder = node.address().to_string().replace(':', "-");
            let folder = self.dir().join("nodes").join(folder);
            for (file, content) in files.iter().filter(|(file, _)| folder.join(file).exists()) {
                std::fs::write(folder.join(file), content).expect("write a file of a node");
                *wanted += 1;
            }
        }
        for (node, wanted) in self.nodes.iter().zip(wanted) {
            wait::soon(
                &format!("{} reads its files again", node.name()),
                async || (times(node) >= wanted).then_some(()),
            )
            .await;
        }
    }

    async fn stop(&mut self) {
        for node in self.nodes.iter_mut().rev() {
            node.stop().await;
        }
    }
}

fn node(home: &Path, name: &str) -> Node {
    Node::new(
        name,
        Path::new(node_program()),
        &home.join(name),
        Vec::new(),
    )
}

/// Starts the node with the command that was printed for it, and makes it require certificates from its peers.
fn begin(node: &mut Node, told: &str, dir: &Path) {
    let folder = node.address().to_string().replace(':', "-");
    let mut lines = told.lines().map(str::trim);
    let line = lines.find(|line| line.starts_with("tidemark") && line.contains(&folder));
    let line = line.unwrap_or_else(|| panic!("no command for {folder}: {told}"));
    let words: Vec<_> = line.split_whitespace().take(4).collect();
    let [_, role, flag, file] = words[..] else {
        panic!("{line}");
    };
    // An operator would copy the folder to the node's machine. The test uses it in place.
    let file = dir.join("nodes").join(file).display().to_string();
    let certificates = ["--node-certificates", "required"].map(str::to_owned);
    let mut words = vec![role.to_owned(), flag.to_owned(), file];
    words.extend(certificates);
    node.secure(words, dir.join("authorities.pem"));
    node.start();
}

/// Builds a query that is authorized with `token`.
fn sql(node: &Node, token: &str, sql: &str) -> Query {
    let bearer = format!("Bearer {token}");
    let query = node.api().query("shop", sql);
    query.header("authorization", &bearer)
}

/// Makes the database `shop`.
async fn create(node: &Node, token: &str) {
    let bearer = format!("Bearer {token}");
    let headers = [
        ("authorization", bearer.as_str()),
        ("content-type", "application/json"),
    ];
    let body = json!({ "name": "shop" }).to_string();
    let (api, databases) = (node.api(), Api::path(""));
    let created = api.send(Method::POST, &databases, &headers, body);
    let created = created.await.expect("the node answers");
    assert_eq!(created.status, 200, "{}", created.text);
}

/// Waits until the node has logged this.
async fn says(node: &Node, what: &str) {
    wait::soon(&format!("{}: {what}", node.name()), async || {
        node.log().contains(what).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn made_folders_are_all_that_a_cluster_needs_for_tls_and_tokens() {
    let mut cluster = Secured::start().await;
    let administrator = cluster.administrator();
    let [voter, .., replica] = &cluster.nodes[..] else {
        unreachable!("it has four");
    };
    create(replica, &administrator).await;
    let text = "CREATE TABLE item (name); INSERT INTO item VALUES ('tea')";
    sql(replica, &administrator, text).ok().await;
    // The same key also signs tokens with fewer rights.
    let reader = cluster.token(&["--read", "shop"]);
    let read = sql(voter, &reader, "SELECT name FROM item").ok().await;
    assert_eq!(read.rows()[0]["name"], "tea");
    for (token, status) in [(reader.as_str(), 403), ("of-nobody", 401)] {
        let refused = sql(voter, token, "DELETE FROM item").send().await;
        let refused = refused.expect("the node answers");
        assert_eq!(refused.status, status, "{}", refused.text);
    }

    let mut later = node(cluster.home.path(), "later");
    let place = format!("OC={}", later.address());
    let told = cluster.make("add", &["--replica", &place]);
    begin(&mut later, &told, &cluster.dir());
    later.ready().await;
    cluster.nodes.push(later);
    cluster.make("renew", &["--valid", "90days"]);
    for node in &cluster.nodes {
        says(node, "new connections are shown the new certificate").await;
    }

    let urls: Vec<_> = cluster.nodes.iter().map(Node::url).collect();
    let roots = cluster.path("authorities.pem");
    let token = cluster.path("administrator.token");
    let access = ["--tls-ca", &roots, "--token-file", &token];
    let verified = tidemark(&[&["verify", "--url", &urls.join(",")], &access[..]].concat());
    assert!(verified.contains("shop"), "{verified}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_change_under_load_without_a_failed_request() {
    let mut cluster = Secured::start().await;
    let former = cluster.administrator();
    create(&cluster.nodes[0], &former).await;
    let table = "CREATE TABLE visit (id INTEGER PRIMARY KEY, node INTEGER)";
    sql(&cluster.nodes[0], &former, table).ok().await;

    let token = Arc::new(Mutex::new(former.clone()));
    let apis: Vec<_> = cluster.nodes.iter().map(Node::api).collect();
    let shown = Arc::clone(&token);
    let load = Steady::begin(apis.len(), move |at| {
        let bearer = format!("Bearer {}", shown.lock().expect("a token"));
        let api = apis[at].clone();
        let query = move |sql: &str| {
            let query = api.query("shop", sql);
            query.header("authorization", &bearer)
        };
        async move {
            let write = format!("INSERT INTO visit (node) VALUES ({at}) RETURNING id");
            let written = query(&write).ok().await;
            // At a replica this read waits for the replication stream, which authenticates with the replica secret.
            let read = format!(
                "SELECT node FROM visit WHERE id = {}",
                written.rows()[0]["id"]
            );
            let read = query(&read).bookmark(&written.bookmark()).ok().await;
            assert_eq!(read.rows()[0]["node"], at);
            1
        }
    });
    load.progresses().await;

    // Rotate the signing key: add the new key, switch to its tokens, then remove the old key.
    let key = cluster.home.path().join("key.pem").display().to_string();
    let new = tidemark(&["token", "key", "--out", &key]);
    let both = std::fs::read_to_string(cluster.path("token-keys.pem")).expect("the key") + &new;
    cluster.change(&[("token-keys.pem", &both)]).await;
    let successor = ["token", "create", "--key", &key, "--schema", "shop"];
    let successor = tidemark(&successor).trim_end().to_owned();
    token.lock().expect("a token").clone_from(&successor);
    load.progresses().await;
    cluster.change(&[("token-keys.pem", &new)]).await;

    let [of_voters, of_replicas] = ["cluster-secret", "replica-secret"].map(|file| {
        let first = std::fs::read_to_string(cluster.path(file)).expect("the secret");
        let second = format!("the-second-{file}\n");
        [first.clone() + &second, second.clone() + &first, second]
    });
    for (of_voters, of_replicas) in of_voters.iter().zip(&of_replicas) {
        cluster
            .change(&[
                ("cluster-secret", of_voters),
                ("replica-secret", of_replicas),
            ])
            .await;
        load.progresses().await;
    }
    let served = load.end().await;

    for node in &cluster.nodes {
        let refused = sql(node, &former, "SELECT 1").send().await;
        let refused = refused.expect("the node answers");
        assert_eq!(refused.status, 401, "{}", refused.text);
    }
    let replica = cluster.nodes.last_mut().expect("a replica");
    assert!(replica.log().contains("replication is connected"));
    // A restarted node authenticates with only the new secret.
    replica.kill_and_restart().await;
    let counted = sql(replica, &successor, "SELECT count(*) AS n FROM visit");
    let counted = counted.header("tidemark-read", "linearizable").ok().await;
    assert_eq!(counted.rows()[0]["n"], served);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_token_opens_no_node_any_more_also_after_a_restart() {
    let mut cluster = Secured::start().await;
    create(&cluster.nodes[0], &cluster.administrator()).await;
    let kept = cluster.token(&["--read", "shop"]);
    let lost = cluster.token(&["--schema", "shop", "--expires", "1h"]);
    for node in &cluster.nodes {
        sql(node, &lost, "SELECT 1").ok().await;
    }

    let replica = cluster.nodes[3].url();
    let roots = cluster.path("authorities.pem");
    let access = ["--url", &replica, "--tls-ca", &roots];
    let administrator = cluster.path("administrator.token");
    let by = |words: &[&str], by: [&str; 2]| {
        let words = [&["token"], words, &access, &by].concat();
        Command::new(node_program())
            .args(words)
            .output()
            .expect("the program runs")
    };
    let refused = by(&["revoke", &lost], ["--token", &kept]);
    assert!(!refused.status.success(), "{refused:?}");
    let revoked = by(&["revoke", &lost], ["--token-file", &administrator]);
    assert!(revoked.status.success(), "{revoked:?}");
    let refused = async |node: &Node| {
        let answer = sql(node, &lost, "SELECT 1").send().await.ok()?;
        (answer.status == 401 && answer.text.contains("revoked")).then_some(())
    };
    for node in &cluster.nodes {
        wait::soon("the node has heard of it", async || refused(node).await).await;
        sql(node, &kept, "SELECT 1").ok().await;
    }
    let list = by(&["list"], ["--token-file", &administrator]);
    let list = String::from_utf8_lossy(&list.stdout).into_owned();
    let id = String::from_utf8_lossy(&revoked.stdout).into_owned();
    let id = id.split_whitespace().nth(1).expect("the identifier");
    assert!(list.contains(id), "{id} in {list}");

    for node in &mut cluster.nodes {
        node.kill_and_restart().await;
        assert_eq!(refused(node).await, Some(()));
    }
    cluster.stop().await;
}

/// The voters lose what they had applied but not synced, as in a power failure. The requests arrive before they have applied their logs again.
#[tokio::test(flavor = "multi_thread")]
async fn voters_that_are_starting_accept_no_revoked_token() {
    let mut cluster = Secured::start().await;
    let administrator = cluster.administrator();
    create(&cluster.nodes[0], &administrator).await;
    let lost = cluster.token(&["--schema", "shop"]);
    let catalogue = |node: &Node| {
        node.database_file(&DatabaseId::CATALOGUE.to_string())
            .with_file_name("")
    };
    let saved = |node: &Node| node.data().with_file_name("saved");
    for node in &mut cluster.nodes[..3] {
        node.stop().await;
        let copied = Command::new("cp")
            .arg("-R")
            .args([catalogue(node), saved(node)])
            .status();
        assert!(copied.is_ok_and(|it| it.success()));
        node.start();
    }
    for node in &mut cluster.nodes {
        node.ready().await;
    }
    let (url, roots) = (cluster.nodes[0].url(), cluster.path("authorities.pem"));
    let access = ["--url", &url, "--tls-ca", &roots, "--token", &administrator];
    tidemark(&[&["token", "revoke", &lost], &access[..]].concat());

    cluster.nodes[..3].iter_mut().for_each(Node::kill);
    for node in &mut cluster.nodes[..3] {
        std::fs::remove_dir_all(catalogue(node)).expect("remove the catalogue");
        std::fs::rename(saved(node), catalogue(node)).expect("put the saved one back");
        node.start();
    }
    let refuses = async |node: &Node| {
        let is_refused = async || {
            let answer = sql(node, &lost, "CREATE TABLE stolen (a)")
                .send()
                .await
                .ok()?;
            assert_ne!(answer.status, 200, "{}", answer.text);
            (answer.status == 401).then_some(())
        };
        wait::soon("the token is refused", is_refused).await;
    };
    futures_util::future::join_all(cluster.nodes[..3].iter().map(refuses)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_certificate_of_strangers_is_refused_and_both_sides_say_why() {
    const WHY: &str = "the certificate that was shown is signed by none of the authorities";

    let mut cluster = Secured::start().await;
    let [voter, .., replica] = &mut cluster.nodes[..] else {
        unreachable!("it has four");
    };
    replica.stop().await;
    let place = format!("ENAM={}", replica.address());
    let strangers = cluster.home.path().join("strangers");
    let dir = strangers.display().to_string();
    tidemark(&["cluster", "init", "--dir", &dir, "--primary", &place]);
    let folder = replica.address().to_string().replace(':', "-");
    let certificate = |dir: &Path| {
        let folder = dir.join("nodes").join(&folder);
        folder.join("certificate.pem")
    };
    let own = certificate(&cluster.home.path().join("cluster"));
    let good = std::fs::read(&own).expect("its certificate");
    std::fs::copy(certificate(&strangers), &own).expect("exchange the certificate");
    replica.start();
    for node in [&*voter, &*replica] {
        says(node, WHY).await;
    }

    // The replica has the secret, so it is accepted once its valid certificate is restored.
    let streams = |node: &Node| node.log().matches("replication is connected").count();
    let before = streams(replica);
    std::fs::write(&own, good).expect("bring it back");
    wait::soon("it follows", async || {
        (streams(replica) > before).then_some(())
    })
    .await;
    cluster.stop().await;
}
