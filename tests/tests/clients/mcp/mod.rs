//! `tidemark mcp`, with the protocol's official TypeScript client.

#![allow(clippy::unwrap_used)]

use std::process::Command;
use std::time::Duration;

use tidemark_tests::{Cells, Seed, program};

use crate::npm_project::NpmProject;
use crate::{node_program, npm};

const SCRIPT_WAIT: Duration = Duration::from_secs(300);

#[tokio::test(flavor = "multi_thread")]
async fn the_official_client_calls_every_tool_and_changes_only_what_it_may() {
    check("agent.mjs").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_calls_end_without_an_answer_and_block_nothing() {
    check("cancel.mjs").await;
}

async fn check(script: &str) {
    let project = NpmProject::open("tests/tests/clients/mcp", &["package.json", script]).await;
    let (Some(project), Some(node)) = (project, npm::node().await) else {
        return;
    };
    let cluster = Cells::start(node_program(), &[("ENAM", 1)]).await;
    let seed = Seed::of("calls of an agent").number() % (1 << 31);
    let mut command = Command::new(node);
    command.current_dir(project.path());
    command.env("XDG_STATE_HOME", project.path());
    command.args([
        script,
        node_program(),
        &cluster.voters[0][0].url(),
        &seed.to_string(),
    ]);
    let ran = program::run(&mut command, SCRIPT_WAIT).await.unwrap();
    assert!(ran.success(), "{}\n{}", ran.out, ran.err);
}
