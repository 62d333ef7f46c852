//! The npm package `tidemark-client`, as `npm pack` makes it: linted, type-checked, and tested against a primary and a replica with
//! the drivers that others wrote for D1.
//!
//! Its tests are beside its sources, in `client/js/test`. Node.js runs all of them, Bun and Deno those of the package
//! alone. workerd runs `worker.js`.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use reqwest::Method;
use serde_json::Value;
use tidemark_tests::{Authority, Cluster, Issuer, Node, Place, program, wait};

use super::worker::{WORKERD, Worker};
use crate::npm_project::{NpmProject, copy, sources};
use crate::{node_program, npm};

/// Where the sources are.
const SOURCES: &str = "client/js";
/// The package's source files, excluding npm dependencies.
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
    // Bun's default test timeout is five seconds.
    (
        "@oven/bun-linux-x64",
        "1.5.0",
        "bin/bun",
        &["test", "--timeout=100000"],
    ),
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
const STEP_WAIT: Duration = Duration::from_secs(600);

#[test]
fn the_package_has_our_version_and_names_no_registry() {
    let read = |name| fs::read_to_string(sources(SOURCES).join(name)).expect("read a list");
    let version = format!("\"version\": \"{}\"", env!("CARGO_PKG_VERSION"));
    assert!(read("package.json").contains(&version), "{version}");
    let lock = read("package-lock.json");
    assert!(
        !lock.contains("\"resolved\""),
        "one machine's mirror is of no use to another"
    );
    assert!(lock.contains("\"integrity\""));
    let package: Value = serde_json::from_str(&read("package.json")).expect("JSON");
    let text = |pointer| package.pointer(pointer).and_then(Value::as_str);
    let compiler = text("/devDependencies/typescript").expect("a version");
    let prepack = text("/scripts/prepack").expect("a script");
    assert!(prepack.contains(&format!("typescript@{compiler} ")));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_manuals_command_installs_the_package_from_a_fresh_clone() {
    let Some(node) = npm::node().await else {
        return;
    };
    let page = fs::read_to_string(sources("docs/use/javascript.md")).expect("read the page");
    let install = page.lines().find(|line| line.starts_with("npm install"));
    let home = tempfile::tempdir().expect("a directory");
    let (clone, app) = (home.path().join("tidemark"), home.path().join("app"));
    fs::create_dir_all(clone.join(SOURCES)).expect("make the clone");
    for part in PARTS {
        let part = format!("{SOURCES}/{part}");
        copy(&sources(&part), &clone.join(&part));
    }
    fs::create_dir(&app).expect("make the program's folder");
    fs::write(app.join("package.json"), "{}").expect("begin the program");

    let mut shell = Command::new("sh");
    shell.args(["-c", &install.expect("the command").replace('~', "..")]);
    let mut import = Command::new(node);
    let connect = "import { connect } from 'tidemark-client'";
    import.args(["--input-type=module", "--eval", connect]);
    for mut command in [shell, import] {
        let ran = program::run(command.current_dir(&app), STEP_WAIT).await;
        let ran = ran.expect("run the command");
        assert!(ran.success(), "{command:?}\n{}\n{}", ran.out, ran.err);
    }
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
    let cluster = Cluster::start(node_program(), &[place]).await;
    let issuer = Issuer::of_one_app();
    let [apps, token] = issuer.flags();
    let guarded = Cluster::with_flags(node_program(), &[], &[&apps, &token]).await;
    let files = tempfile::tempdir().expect("a directory");
    let authority = Authority::found(files.path());
    let mut untrusted = Node::new(
        "untrusted",
        node_program().as_ref(),
        files.path(),
        Vec::new(),
    );
    untrusted.secure(vec!["primary".to_owned()], authority.roots());
    untrusted.add_arguments(authority.words());
    untrusted.start();
    untrusted.ready().await;
    let run = async |command: &mut Command| {
        command
            .current_dir(home.path())
            .env("TIDEMARK_UNTRUSTED", untrusted.url())
            .env("TIDEMARK_GUARDED", guarded.primary.url())
            .env("TIDEMARK_GUARDED_TOKEN", Issuer::OWNER_TOKEN)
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
        let files = ["d1", "failures", "live"].map(|name| format!("./test/built/{name}.test.js"));
        run(Command::new(package.join(program))
            .args(arguments)
            .args(files))
        .await;
    }
    follows_changes_in_a_worker(home.path(), &cluster).await;
    cluster.verified(wait::SOON).await;
}

/// `home` has the built package.
async fn follows_changes_in_a_worker(home: &Path, cluster: &Cluster) {
    let Some(workerd) = npm::workerd(WORKERD).await else {
        return;
    };
    let files = fs::read_dir(home.join("dist")).expect("list the package");
    let modules: Vec<_> = files
        .filter_map(|file| file.ok()?.file_name().into_string().ok())
        .filter(|name| name.ends_with(".js"))
        .map(|name| format!(r#"(name = "{name}", esModule = embed "dist/{name}")"#))
        .collect();
    let text = format!(
        r#"using Workerd = import "/workerd/workerd.capnp";
        const config :Workerd.Config = (
          sockets = [(name = "http", http = (), service = "worker")],
          services = [(name = "tidemark", external = (http = ())), (name = "worker", worker = (
            modules = [(name = "worker.js", esModule = embed "test/worker.js"), {}],
            compatibilityDate = "2026-11-01",
            bindings = [(name = "NODE", service = "tidemark")]))]);"#,
        modules.join(", ")
    );
    let config = home.join("config.capnp");
    fs::write(&config, text).expect("write the configuration");
    cluster.primary.api().create("worker").await;
    let node = cluster.replicas[0].address().to_string();
    let worker = Worker::before(&workerd, home, &config, &node).await;
    let reply = worker.ask(Method::GET, None, &Value::Null).await;
    assert_eq!(reply.text, r#"[[],[[7]],{"a":7}]"#);
}
