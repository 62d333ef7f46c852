//! The manual's recipes run as they are printed, but on a free port.

mod rust;

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use reqwest::Method;
use serde_json::Value;
use tempfile::TempDir;
use tidemark_tests::program::{self, Group};
use tidemark_tests::{Api, free_ports, wait};

use crate::d1::worker::{WORKERD, Worker};
use crate::npm_project::{NpmProject, sources};
use crate::{node_program, npm, python};

const PAGE: &str = include_str!("../../../docs/use/recipes.md");
const README: &str = include_str!("../../../README.md");
/// Longest that one step may take, on a busy machine.
const STEP_WAIT: Duration = Duration::from_secs(120);

/// A running `tidemark dev`.
struct Sample {
    address: String,
    _process: Group,
    home: TempDir,
}

impl Sample {
    async fn start() -> Self {
        let (home, port) = (tempfile::tempdir().expect("a directory"), free_ports(3));
        let mut command = Command::new(node_program());
        command.args(["dev", "--port", &port.to_string()]);
        command.current_dir(home.path()).stdout(Stdio::null());
        let sample = Self {
            address: format!("127.0.0.1:{port}"),
            _process: Group::start(&mut command).expect("start the cluster"),
            home,
        };
        let api = Api::new(&sample.url());
        wait::until("the sample is there", STEP_WAIT, async || {
            let reply = api.query("sample", "SELECT 1 FROM customers").send().await;
            reply.ok().filter(|reply| reply.status == 200)
        })
        .await;
        sample
    }

    fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Writes the block that follows the first mention of the file's name.
    fn write(&self, folder: &Path, name: &str) {
        let (_, rest) = (PAGE.split_once(&format!(" `{name}`"))).expect("the page has the file");
        let block = rest.split("```").nth(1).and_then(|it| it.split_once('\n'));
        let (_language, text) = block.expect("a block follows");
        let text = text.replace("127.0.0.1:8787", &self.address);
        fs::write(folder.join(name), text).expect("write the recipe");
    }
}

/// Returns what the command prints.
async fn run(folder: &Path, command: &mut Command) -> String {
    let ran = program::run(command.current_dir(folder), STEP_WAIT).await;
    let ran = ran.expect("run the command");
    assert!(ran.success(), "{command:?}\n{}\n{}", ran.out, ran.err);
    ran.out
}

#[track_caller]
fn shows_the_customer(printed: &str, city: &str) {
    assert!(
        printed.contains("Ada") && printed.contains(city),
        "{printed}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn in_typescript() {
    // Inside the folder of our package, a program imports that package by its name.
    let project = NpmProject::open("client/js", &["package.json", "src", "tsconfig.json"]).await;
    let (Some(node), Some(project)) = (npm::node().await, project) else {
        return;
    };
    let (sample, folder) = (Sample::start().await, project.path());
    let node = || Command::new(&node);
    run(folder, node().arg("node_modules/.bin/tsc")).await;
    sample.write(folder, "schema.prisma");
    let mut generate = node();
    generate.args(["node_modules/.bin/prisma", "generate"]);
    // Prisma would download an engine that it does not need for this, and look for a newer version.
    generate.env("PRISMA_SCHEMA_ENGINE_BINARY", "/bin/true");
    run(folder, generate.env("CHECKPOINT_DISABLE", "1")).await;
    for (file, city) in [
        ("drizzle.ts", "Bergen"),
        ("prisma.ts", "Cork"),
        ("kysely.ts", "Delft"),
        ("handler.ts", "Hull"),
        ("server.ts", "Izmir"),
    ] {
        sample.write(folder, file);
        let printed = run(folder, node().args(["--experimental-strip-types", file])).await;
        shows_the_customer(&printed, city);
    }

    let (_, rest) = README
        .split_once("```js\n")
        .expect("the README has a program");
    let (program, _) = rest.split_once("```").expect("the block ends");
    let program = program.replace("127.0.0.1:8789", &sample.address);
    fs::write(folder.join("readme.mjs"), program).expect("write the program");
    let printed = run(folder, node().arg("readme.mjs")).await;
    assert!(printed.contains("Seoul"), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker() {
    let Some(workerd) = npm::workerd(WORKERD).await else {
        return;
    };
    let sample = Sample::start().await;
    let (folder, config) = (sample.home.path(), sample.home.path().join("config.capnp"));
    fs::copy(sources("deploy/workerd/config.capnp"), &config).expect("copy the configuration");
    sample.write(folder, "worker.js");
    let worker = Worker::before(&workerd, folder, &config, &sample.address).await;
    let reply = worker.ask(Method::GET, None, &Value::Null).await;
    shows_the_customer(&reply.text, "Essen");
}

#[tokio::test(flavor = "multi_thread")]
async fn in_python() {
    let Some(python) = python::with("libsql/requirements.txt").await else {
        return;
    };
    let sample = Sample::start().await;
    sample.write(sample.home.path(), "customers.py");
    let printed = run(sample.home.path(), Command::new(python).arg("customers.py")).await;
    shows_the_customer(&printed, "Faro");
}

#[tokio::test(flavor = "multi_thread")]
async fn in_rust() {
    assert!(PAGE.contains(include_str!("recipes/rust.rs")));
    let sample = Sample::start().await;
    let names = rust::add_customer(&sample.url()).await;
    assert_eq!(names.expect("the recipe works"), ["Ada"]);
}
