//! Runs a script that makes every call of a client library against a cell.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tidemark_tests::{Cell, program, wait};

use crate::node_program;

/// Longest that a script may take, on a busy machine.
const SCRIPT_WAIT: Duration = Duration::from_secs(120);

/// One of the scripts beside these tests.
pub(super) fn script(name: &str) -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients/d1/sdk");
    here.join(name)
}

/// Runs a script against a follower, configured through the SDKs' environment variables.
pub(super) async fn works(command: &mut Command) {
    let cell = Cell::start(node_program()).await;
    let follower = (cell.leader().await + 1) % cell.voters.len();
    let api = format!("{}/client/v4", cell.voters[follower].url());
    command
        .env("CLOUDFLARE_BASE_URL", api)
        .env("CLOUDFLARE_API_TOKEN", "any");
    let ran = program::run(command, SCRIPT_WAIT).await;
    let ran = ran.expect("run the script");
    assert!(ran.success(), "{}\n{}", ran.out, ran.err);
    assert!(ran.out.ends_with("every call was made\n"), "{}", ran.out);
    cell.verified(wait::SOON).await;
}
