//! The packages themselves, at a leader, at a voter that does not lead and at a replica.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tidemark_tests::{Cell, program, wait};

use crate::{node_program, npm, python};

/// npm's `@libsql/client`.
pub(super) const TYPESCRIPT: &str = "0.18.0";
/// Longest that a script may take, on a busy machine.
pub(super) const SCRIPT_WAIT: Duration = Duration::from_secs(120);

/// One of the scripts beside these tests.
pub(super) fn script(name: &str) -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients/libsql");
    here.join(name)
}

/// Runs a script with the URL of each node as an argument.
async fn works(command: &mut Command) -> Cell {
    let cell = Cell::start(node_program()).await;
    let leader = cell.leader().await;
    let follower = (leader + 1) % cell.voters.len();
    cell.voters[leader].api().create("shop").await;
    let nodes = [
        &cell.voters[leader],
        &cell.voters[follower],
        &cell.replicas[0],
    ];
    command
        .args(nodes.map(|node| node.url()))
        .env("DATABASE", "shop");
    let ran = program::run(command, SCRIPT_WAIT).await;
    let ran = ran.expect("run the script");
    assert!(ran.success(), "{}\n{}", ran.out, ran.err);
    assert!(ran.out.ends_with("every call was made\n"), "{}", ran.out);
    cell.verified(wait::SOON).await;
    cell
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_of_the_typescript_client_works() {
    let package = npm::package("@libsql/client", TYPESCRIPT).await;
    let (Some(node), Some(package)) = (npm::node().await, package) else {
        return;
    };
    let mut command = Command::new(node);
    command.arg(script("every_call.mjs")).arg(package);
    let cell = works(&mut command).await;
    let overdue = cell.overdue_transactions();
    assert_eq!(overdue, 0, "a transaction outlived its socket");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_of_the_python_client_works() {
    let Some(python) = python::with("libsql/requirements.txt").await else {
        return;
    };
    let mut command = Command::new(python);
    command.arg(script("every_call.py"));
    works(&mut command).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_of_the_oldest_python_client_works() {
    let Some(python) = python::with("libsql/libsql_client.txt").await else {
        return;
    };
    let mut command = Command::new(python);
    command.arg(script("oldest.py"));
    works(&mut command).await;
}

/// The application uses relations, and rolls a transaction back.
#[tokio::test(flavor = "multi_thread")]
async fn an_application_on_sqlalchemy_works() {
    let Some(python) = python::with("libsql/sqlalchemy.txt").await else {
        return;
    };
    let mut command = Command::new(python);
    command.arg(script("relations.py"));
    works(&mut command).await;
}
