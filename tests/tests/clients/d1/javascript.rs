//! The npm package `tidemark-client`, as `npm pack` makes it: linted, type-checked, and before a primary and a replica
//! with the drivers that others wrote for D1.
//!
//! Its tests are beside its sources, in `client/js/test`. Node.js runs all of them, Bun and Deno those of the package
//! alone.

use std::process::Command;
use std::time::Duration;

use tidemark_tests::{Authority, Cluster, Node, Place, program, wait};

use crate::npm_project::{NpmProject, sources};
use crate::{PROGRAM, npm};

/// Where the sources are.
const SOURCES: &str = "client/js";
/// What belongs to them, besides what they need from npm.
const PARTS: [&str; 8] = [
    "LICENSE",
    "README.md",
    "biome.json",
    "package.json",
    "package-lock.json",
    "src",
    "test",
    "tsconfig.json",
];
/// The other runtimes: package and version, the program in it, and what makes it run tests.
const RUNTIMES: [(&str, &str, &str, &[&str]); 2] = [
    ("@oven/bun-linux-x64", "1.5.0", "bin/bun", &["test"]),
    (
        "@deno/linux-x64-glibc",
        "2.9.6",
        "deno",
        &[
            "test",
            "--no-check",
            "--no-remote",
            "--node-modules-dir=manual",
            "--allow-all",
        ],
    ),
];
/// Longest that one step may take, on a busy machine.
const STEP_WAIT: Duration = Duration::from_secs(120);

#[test]
fn the_package_has_our_version_and_names_no_registry() {
    let read = |name| std::fs::read_to_string(sources(SOURCES).join(name)).expect("read a list");
    let version = format!("\"version\": \"{}\"", env!("CARGO_PKG_VERSION"));
    assert!(read("package.json").contains(&version), "{version}");
    let lock = read("package-lock.json");
    assert!(
        !lock.contains("\"resolved\""),
        "one machine's mirror is of no use to another"
    );
    assert!(lock.contains("\"integrity\""));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_javascript_package_is_a_d1_database_for_programs_and_drivers() {
    let Some(node) = npm::node().await else {
        return;
    };
    let Some(home) = NpmProject::open(SOURCES, &PARTS).await else {
        return;
    };
    let place = Place::at("APAC", Duration::from_millis(20));
    let cluster = Cluster::start(PROGRAM, &[place]).await;
    let files = tempfile::tempdir().expect("a directory");
    let authority = Authority::found(files.path());
    let mut untrusted = Node::new("untrusted", PROGRAM.as_ref(), files.path(), Vec::new());
    untrusted.secure(vec!["primary".to_owned()], authority.roots());
    untrusted.add_arguments(authority.words());
    untrusted.start();
    untrusted.ready().await;
    let run = async |command: &mut Command| {
        command
            .current_dir(home.path())
            .env("TIDEMARK_UNTRUSTED", untrusted.url())
            .env("TIDEMARK_PRIMARY", cluster.primary.url())
            .env("TIDEMARK_REPLICA", cluster.replicas[0].url());
        let ran = program::run(command, STEP_WAIT).await;
        let ran = ran.expect("run the tests");
        assert!(ran.success(), "{command:?}\n{}\n{}", ran.out, ran.err);
    };

    let mut tests = Command::new("npm");
    if let Some(folder) = node.parent().filter(|folder| folder.is_absolute()) {
        // npm and what it starts use the Node.js that is found first.
        let path = std::env::var_os("PATH").unwrap_or_default();
        let folders = [folder.to_owned()]
            .into_iter()
            .chain(std::env::split_paths(&path));
        tests.env(
            "PATH",
            std::env::join_paths(folders).expect("folders of a PATH"),
        );
    }
    run(tests.arg("test")).await;

    for (name, version, program, arguments) in RUNTIMES {
        let Some(package) = npm::package(name, version).await else {
            return;
        };
        let files = ["./test/built/d1.test.js", "./test/built/failures.test.js"];
        run(Command::new(package.join(program))
            .args(arguments)
            .args(files))
        .await;
    }
    cluster.verified(wait::SOON).await;
}
