//! The example `examples/tenants`: linted, type-checked, and run against `tidemark dev`.

use std::process::Command;
use std::time::Duration;

use tidemark_tests::{free_ports, program};

use crate::node_program;
use crate::npm_project::{NpmProject, sources};

const SOURCES: &str = "examples/tenants";
const PARTS: [&str; 8] = [
    "package.json",
    "biome.json",
    "tsconfig.json",
    "migrations",
    "src",
    "test",
    "../../client/js/src",
    "../../client/js/package.json",
];
/// The limit of the whole run, on a busy machine.
const RUN_WAIT: Duration = Duration::from_secs(300);

#[test]
fn locked_packages_name_no_host() {
    let lock = std::fs::read_to_string(sources(SOURCES).join("package-lock.json"));
    let lock = lock.expect("read package-lock.json");
    assert!(!lock.contains("\"resolved\""));
    assert!(lock.contains("\"integrity\""));
}

#[tokio::test(flavor = "multi_thread")]
async fn customers_are_signed_up_migrated_billed_suspended_and_erased() {
    let Some(home) = NpmProject::open(SOURCES, &PARTS).await else {
        return;
    };
    let mut test = Command::new("npm");
    test.current_dir(home.path())
        .args(["test", "--", node_program(), &free_ports(4).to_string()]);
    let ran = program::run(&mut test, RUN_WAIT).await.expect("run npm");
    assert!(ran.success(), "{}\n{}", ran.out, ran.err);
}
