//! A user's day with the program alone. It talks to a replica, and names the URL and the token once.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tidemark_tests::program::{self, Ran};
use tidemark_tests::{Cluster, Place};

use crate::node_program;

const TOKEN: &str = "token-of-the-day";
const COMMAND_WAIT: Duration = Duration::from_secs(60);
const TOWNS: &str = "id,name,country\n1,Chur,CH\n2,Zürich,CH\n";

/// A user in India, with a folder to work in.
struct User(tempfile::TempDir);

impl User {
    /// Runs a command line as a shell reads it, so that printed commands can be pasted.
    async fn types(&self, line: &str) -> Ran {
        let mut command = Command::new("sh");
        let script = format!("tidemark() {{ \"$0\" \"$@\"; }}; {line}");
        command.args(["-c", &script, node_program()]).env_clear();
        command.current_dir(self.0.path()).env("TZ", "IST-5:30");
        command.env("TIDEMARK_CONNECTION_FILE", "config/connection.toml");
        program::run(&mut command, COMMAND_WAIT)
            .await
            .expect("run sh")
    }

    async fn runs(&self, line: &str) -> String {
        let ran = self.types(line).await;
        assert!(ran.success(), "{line}: {}", ran.err);
        ran.out
    }

    async fn is_refused(&self, line: &str, words: &str) {
        let ran = self.types(line).await;
        assert!(!ran.success() && ran.err.contains(words), "{line}: {ran:?}");
    }

    async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.runs(&format!("{line} --json")).await).expect("JSON")
    }

    async fn names(&self, line: &str) -> Value {
        let list = self.json(line).await;
        let list = list.as_array().expect("a list").iter();
        list.map(|database| database["name"].clone()).collect()
    }

    /// Returns the table `towns` as CSV, or the error.
    async fn towns(&self, arguments: &str) -> String {
        let line = format!(
            "tidemark shell {arguments} --session primary --mode csv -c 'SELECT * FROM towns'"
        );
        let ran = self.types(&line).await;
        if ran.success() { ran.out } else { ran.err }
    }

    fn writes(&self, file: &str, text: &str) {
        std::fs::write(self.0.path().join(file), text).expect("write a file");
    }
}

/// Returns the command that an output ends with.
fn undo_command(output: &str) -> &str {
    &output[output.rfind("tidemark db ").expect("a command")..]
}

#[tokio::test(flavor = "multi_thread")]
async fn day_needs_only_the_program() {
    let cluster =
        Cluster::with_flags(node_program(), &[Place::near("WEUR")], &["--token", TOKEN]).await;
    let user = User(tempfile::tempdir().expect("make a directory"));
    log_in(&user, &cluster).await;

    user.runs("tidemark db create shop").await;
    user.writes("towns.csv", "id,name\n1,Chur\n2,Zürich\n");
    user.runs("tidemark import towns.csv").await;
    let migration = user.runs("tidemark migrations new countries").await;
    user.writes(
        migration.trim(),
        "ALTER TABLE towns ADD country TEXT DEFAULT 'CH';",
    );
    user.runs("tidemark migrations apply shop").await;
    assert_eq!(user.towns("shop").await, TOWNS);

    user.runs("tidemark shell shop -c 'DROP TABLE towns' -c 'CREATE TABLE later (a)'")
        .await;
    let history = user.runs("tidemark db history shop").await;
    let mistake = history
        .lines()
        .find(|line| line.contains("dropped table towns"));
    let cells: Vec<_> = mistake
        .expect("the mistake")
        .split(['│', '┆'])
        .map(str::trim)
        .collect();
    let [_, time, _, before, after, _] = cells[..] else {
        panic!("{history}");
    };
    restore(&user, before).await;

    user.runs("tidemark db branch shop copy").await;
    user.runs(&format!("tidemark db branch shop broken --at {after}"))
        .await;
    assert_eq!(user.towns("copy").await, TOWNS);
    assert!(user.towns("broken").await.contains("no such table"));
    let export = "tidemark export -d shop --table towns --format csv";
    assert_eq!(user.runs(export).await.replace('\r', ""), TOWNS);
    let past = user
        .runs(&format!("tidemark export -d shop --at {after}"))
        .await;
    assert!(
        past.contains("d1_migrations") && !past.contains("Chur"),
        "{past}"
    );

    delete_and_undelete(&user).await;

    // Read as UTC, this local time would lie in the future.
    let local = time.strip_suffix("+05:30").expect("a local time");
    let url = cluster.primary.url();
    for since in [local, "1h ago", "1h"] {
        let trail = user
            .runs(&format!(
                "tidemark audit --url {url} --token {TOKEN} --since '{since}'"
            ))
            .await;
        let has_name = |line: &str| line.contains("undelete") && line.contains("empty");
        assert!(trail.lines().any(has_name), "{since}: {trail}");
    }
    // A flag wins over the environment, also before the subcommand.
    let replica = cluster.replicas[0].url();
    user.runs(&format!(
        "export TIDEMARK_URL={url}; tidemark db --url {replica} list"
    ))
    .await;
    user.runs("tidemark logout").await;
    user.is_refused("tidemark audit", "tidemark login").await;
}

async fn log_in(user: &User, cluster: &Cluster) {
    let login = format!("tidemark login {}", cluster.replicas[0].url());
    user.is_refused(&login, "nothing was saved").await;
    user.is_refused(&login.replace("http://", ""), "https://host:port")
        .await;
    user.runs(&format!("echo {TOKEN} | {login} --token-file /dev/stdin"))
        .await;
    user.runs("tidemark audit").await;
    // A health check must not depend on the saved connection, even a broken one.
    user.runs(&format!(
        "echo '[' > broken; TIDEMARK_CONNECTION_FILE=broken; tidemark health --url {}",
        cluster.primary.url()
    ))
    .await;
    // The leader would accept the saved token, if it got it.
    let leader = cluster.primary.url();
    for line in [
        format!("tidemark db list --url {leader}"),
        format!("export TIDEMARK_URL={leader}; tidemark db list"),
        "export TIDEMARK_TOKEN=another-token; tidemark db list".to_owned(),
    ] {
        user.is_refused(&line, "wants a token").await;
    }
}

/// Restores the state before the mistake, undoes that, and restores it again in the shell.
async fn restore(user: &User, before: &str) {
    let restore = format!("tidemark db restore shop --to {before}");
    let preview = user.json(&format!("{restore} --dry-run")).await;
    assert_eq!(preview["differences"][1]["rows_only_then"], 2, "{preview}");
    assert!(user.towns("shop").await.contains("no such table"));
    user.is_refused("tidemark db restore shop --to '1h ago'", "was made at")
        .await;
    user.is_refused(
        "tidemark db restore shop --to 2999-01-01",
        "is in the future",
    )
    .await;
    user.runs("tidemark db restore shop --dry-run --to now")
        .await;

    let restored = user.runs(&restore).await;
    assert_eq!(user.towns("shop").await, TOWNS);
    user.runs(undo_command(&restored)).await;
    assert!(user.towns("shop").await.contains("no such table"));
    assert_eq!(
        user.towns(&format!("shop -c '.at {before}' -c .restore"))
            .await,
        TOWNS
    );
}

async fn delete_and_undelete(user: &User) {
    let deleted = user.runs("tidemark db delete shop").await;
    assert_eq!(
        user.names("tidemark db list").await,
        json!(["broken", "copy"])
    );
    user.runs("tidemark db create shop --no-replicas").await;
    user.is_refused(undo_command(&deleted), "--as NAME").await;
    user.runs("tidemark db delete shop").await;
    assert_eq!(
        user.names("tidemark db list --deleted").await,
        json!(["shop", "shop"])
    );

    // `undelete` picks the most recently deleted database of the name, which was never written to.
    user.runs("tidemark db undelete shop --as empty").await;
    let empty = user.json("tidemark db info empty").await;
    assert_eq!(user.json("tidemark db info --database empty").await, empty);
    assert_eq!(empty["num_tables"], 0);
    assert_eq!(empty["read_replication"]["mode"], "disabled");
    user.runs("tidemark db undelete shop").await;
    assert_eq!(user.towns("shop").await, TOWNS);
    assert_eq!(user.names("tidemark db list --deleted").await, json!([]));
    assert!(
        user.runs("tidemark db history shop")
            .await
            .contains("dropped table towns")
    );
}
