//! Clients that know nothing of bookmarks write at the primary, and at once read at a replica that is 90 ms away.
//!
//! `TIDEMARK_ROUNDS=1000` makes the long run, and `--nocapture` shows the misses.

use std::process::Command;
use std::time::Duration;

use tidemark_client::{NewDatabase, Reads};
use tidemark_tests::{Cluster, Place, program, rounds};

use super::clients::{SCRIPT_WAIT, script};
use crate::npm_project::{NpmProject, copy};
use crate::{node_program, npm, python};

const ONE_WAY: Duration = Duration::from_millis(90);

/// Runs a script on these databases. It must miss a write in the one named `session`, and in no other.
async fn check(command: &mut Command, databases: &[&str]) {
    let cluster = Cluster::start(node_program(), &[Place::at("WEUR", ONE_WAY)]).await;
    let client = Cluster::client(&cluster.primary);
    for name in databases {
        let new = NewDatabase::named(*name).reads(name.parse().unwrap_or(Reads::Session));
        client.create_database(new).await.expect("a new database");
    }
    let rounds = rounds(16);
    command.args(cluster.nodes().map(|node| node.url()));
    command.arg(rounds.to_string()).args(databases);
    let ran = program::run(command, SCRIPT_WAIT + Duration::from_secs(rounds as u64)).await;
    let ran = ran.expect("run the script");
    eprint!("{}", ran.out);
    assert!(ran.success(), "{}", ran.err);
    assert_eq!(ran.out.lines().count(), databases.len());
    for (name, line) in databases.iter().zip(ran.out.lines()) {
        let has_missed = !line.starts_with(&format!("{name}: 0 misses"));
        assert_eq!(has_missed, *name == "session", "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn better_auth_misses_a_sign_up_only_under_session_without_the_middleware() {
    // Inside the folder of our package, a program imports that package by its name.
    let project = NpmProject::open("client/js", &["package.json", "src", "tsconfig.json"]).await;
    let (Some(node), Some(project)) = (npm::node().await, project) else {
        return;
    };
    let run = |file: &str| {
        let mut command = Command::new(&node);
        command.current_dir(project.path()).arg(file);
        command
    };
    let built = program::run(run("node_modules/.bin/tsc").arg("--noCheck"), SCRIPT_WAIT).await;
    assert!(built.as_ref().is_ok_and(program::Ran::success), "{built:?}");
    copy(&script("reads.mjs"), &project.path().join("reads.mjs"));
    let databases = ["fresh", "global", "session", "cookie"];
    check(&mut run("reads.mjs"), &databases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn python_misses_a_row_only_under_session() {
    let Some(python) = python::with("libsql/requirements.txt").await else {
        return;
    };
    let databases = ["fresh", "global", "session"];
    check(Command::new(python).arg(script("reads.py")), &databases).await;
}
