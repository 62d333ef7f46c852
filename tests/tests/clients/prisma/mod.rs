//! A Prisma project with the adapter of the manual's recipe, at a replica.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tidemark_tests::{Cluster, Node, Place, program, wait};

use crate::control::{self, Difference, Outcomes};
use crate::npm_project::{NpmProject, copy, sources};
use crate::{node_program, npm};

const DIFFERENCES: [Difference; 1] = [Difference {
    name: "refusal by a trigger",
    outcome: "fails with P2039",
    cause: "@libsql/client drops the extended code, by which Prisma takes this for a violated foreign key on a file",
}];
/// The steps that must fail, with their codes on a file. All others must succeed.
const FAILURES: [(&str, &str); 13] = [
    ("connect to nothing", "P2025"),
    ("duplicate", "P2002"),
    ("duplicate in a batch", "P2002"),
    ("duplicate in a nested write", "P2002"),
    ("duplicate in raw SQL", "P2010"),
    ("duplicate primary key", "P2002"),
    ("missing column", "P2022"),
    ("missing parent", "P2003"),
    ("missing table", "P2039"),
    ("missing value", "P2011"),
    ("refusal by a trigger", "P2003"),
    ("restricted deletion", "P2003"),
    ("update of nothing", "P2025"),
];
/// Longest that a script may take, on a busy machine. A hundred transactions from afar wait two minutes for the network.
const SCRIPT_WAIT: Duration = Duration::from_secs(600);

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_differs_from_a_file_only_as_listed() {
    let Some(project) = Project::generate().await else {
        return;
    };
    let file = project.outcomes(["file:pushed.db", "file:migrated.db"].map(String::from));
    let file = file.await;
    let failures = file.iter().filter_map(|(name, outcome)| {
        let code = outcome.strip_prefix("fails with ")?.split(' ').next()?;
        Some((name.as_str(), code))
    });
    assert_eq!(Vec::from_iter(failures), FAILURES, "{file:#?}");
    assert_eq!(file["children after a push"], "gives 700");
    assert_eq!(file["children after a migration"], "gives 700");
    assert_eq!(file["children of a removed parent"], "gives 700");
    assert_eq!(file["children after a reset"], "gives 0");

    let place = Place::at("WEUR", Duration::from_millis(5));
    let cluster = Cluster::start(node_program(), &[place]).await;
    let names = ["pushed", "migrated"];
    for name in names {
        cluster.primary.api().create(name).await;
    }
    let node = project.outcomes(names.map(|name| url(&cluster.replicas[0], name)));
    control::compare(&file, &node.await, &DIFFERENCES);
    cluster.verified(wait::SOON).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn create_with_connect_succeeds_from_afar_beside_writes_to_other_tables() {
    let Some(project) = Project::generate().await else {
        return;
    };
    let place = Place::at("APAC", Duration::from_millis(90));
    let cluster = Cluster::start(node_program(), &[place]).await;
    cluster.primary.api().create("blog").await;
    let [near, far] = [&cluster.primary, &cluster.replicas[0]].map(|node| url(node, "blog"));
    let printed = project.run(&["afar.mjs", &near, &far]).await;
    eprint!("{printed}");
    assert!(printed.starts_with("100 of 100 succeeded"), "{printed}");
    cluster.verified(wait::SOON).await;
}

fn url(node: &Node, database: &str) -> String {
    format!("{}/db/{database}/", node.url())
}

/// The files of this folder, with Prisma's generated client.
struct Project {
    node: PathBuf,
    home: NpmProject,
}

impl Project {
    async fn generate() -> Option<Self> {
        // Inside the folder of our package, a program imports that package by its name.
        let home = NpmProject::open("client/js", &["package.json", "src", "tsconfig.json"]).await?;
        copy(&sources("tests/tests/clients/prisma"), home.path());
        let node = npm::node().await?;
        let project = Self { node, home };
        project.run(&["node_modules/.bin/tsc", "--noCheck"]).await;
        project.run(&["node_modules/.bin/prisma", "generate"]).await;
        Some(project)
    }

    async fn outcomes(&self, [pushed, migrated]: [String; 2]) -> Outcomes {
        self.run(&["project.mjs", &pushed, &migrated]).await;
        control::take_outcomes(self.home.path()).expect("the script has written its outcomes")
    }

    /// Runs Node.js, and returns what it prints.
    async fn run(&self, arguments: &[&str]) -> String {
        let mut command = Command::new(&self.node);
        command.arg("--experimental-strip-types").args(arguments);
        // Prisma would download an engine that it does not need for this, and look for a newer version.
        command.env("PRISMA_SCHEMA_ENGINE_BINARY", "/bin/true");
        command.env("CHECKPOINT_DISABLE", "1");
        let ran = program::run(command.current_dir(self.home.path()), SCRIPT_WAIT).await;
        let ran = ran.expect("run the script");
        assert!(ran.success(), "{arguments:?}\n{}\n{}", ran.out, ran.err);
        ran.out
    }
}
