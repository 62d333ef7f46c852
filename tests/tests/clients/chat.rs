//! The example `examples/chat`: linted, type-checked, and used in Chromium against `tidemark dev`.

use std::process::Command;
use std::time::Duration;

use tidemark_tests::{free_ports, program};

use crate::npm_project::{NpmProject, sources};
use crate::{PROGRAM, console};

const SOURCES: &str = "examples/chat";
const PARTS: [&str; 7] = [
    "package.json",
    "biome.json",
    "tsconfig.json",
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
async fn message_shows_in_another_region_also_after_its_node_restarted() {
    let Some(browser) = console::browser() else {
        return;
    };
    let Some(home) = NpmProject::open(SOURCES, &PARTS).await else {
        return;
    };
    let mut test = Command::new("npm");
    test.current_dir(home.path())
        .args(["test", "--", PROGRAM, browser, &free_ports(4).to_string()])
        .args(std::env::var_os("TIDEMARK_PICTURES"));
    let ran = program::run(&mut test, RUN_WAIT).await.expect("run npm");
    assert!(ran.success(), "{}\n{}", ran.out, ran.err);
}
