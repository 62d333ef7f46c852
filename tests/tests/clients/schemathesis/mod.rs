//! schemathesis generates valid and invalid requests from the OpenAPI description. No response may be a 5xx or have an undocumented
//! status, header, content type or body, and invalid requests must be rejected.

use std::process::Command;
use std::time::Duration;

use tidemark_tests::{Cluster, Node, Place, Seed, program, rounds};

use crate::{node_program, python};

/// Seed of the run that is the same every time.
const FIXED_SEED: u64 = 1;
/// Requests of the random kind, for each operation, unless `TIDEMARK_ROUNDS` says how many.
const EXAMPLES: usize = 6;
/// After this time a run counts as hung. On a very busy machine it takes over five minutes.
const RUN_WAIT: Duration = Duration::from_secs(1200);

/// Checks that do not apply: most generated SQL is invalid, these nodes require no tokens, and a request may name its database in
/// either of two ways.
const CHECKS_LEFT_OUT: &str = "positive_data_acceptance,missing_required_header,ignored_auth";

/// The statuses allowed for invalid data. The node may hit another error before it validates the data.
const CONFIG: &str = r#"
[checks.negative_data_rejection]
expected-statuses = ["400", "401", "403", "404", "405", "408", "412", "413", "424", "429", "503"]

# The tool would wait for the end of a stream. The node reads all parameters before it looks for the database.
[[operations]]
include-path-regex = "/(changes|live)$"
parameters = { "path.database" = "never-created" }

# Each measurement would take seconds. The node reads all parameters before it begins.
[[operations]]
include-path = "/tidemark/v1/load"
parameters = { "header.tidemark-deadline" = "10ms" }

# Here the answer says 200, and within it what is wrong with a statement; or that a version is spoken, whatever the database.
[[operations]]
include-path-regex = "/(pipeline|cursor|v1/batch|v2|v3)$"
[operations.checks.negative_data_rejection]
expected-statuses = ["200", "400", "401", "403", "404", "405", "408", "412", "413", "424", "429", "503"]
"#;
/// Directs all requests to one existing database.
const ONE_DATABASE: &str = r#"
[parameters]
"path.database" = "shop"
"header.x-d1-database-id" = "shop"

# The tool takes a name that is too long, puts this one in its place, and still expects to be refused.
[[operations]]
include-path-regex = "^/db/.*/(export|sync)/"
[operations.checks.negative_data_rejection]
expected-statuses = ["200", "400", "401", "403", "404", "405", "408", "412", "413", "424", "429", "503"]
"#;

async fn search(node: &Node, seed: u64, phases: &str, config: &str, more: &[&str]) {
    let Some(python) = python::with("schemathesis/requirements.txt").await else {
        return;
    };
    // Print the seed, so that a failure can be reproduced.
    eprintln!("schemathesis: seed {seed}");
    let directory = tempfile::tempdir().expect("make a temporary directory");
    let file = directory.path().join("config.toml");
    std::fs::write(&file, config).expect("write the configuration");
    let mut command = Command::new(python);
    command
        .current_dir(directory.path())
        .args(["-m", "schemathesis.cli", "--config-file"])
        .arg(&file)
        .args(["run", &format!("{}/tidemark/v1/openapi.json", node.url())])
        .args(["--checks", "all", "--exclude-checks", CHECKS_LEFT_OUT])
        .args(["--phases", phases])
        .args(["--max-examples", &rounds(EXAMPLES).to_string()])
        .args(["--seed", &seed.to_string()])
        // One thread: Python before 3.12 cannot parse in two at a time.
        .args(["--workers", "1", "--continue-on-failure", "--no-color"])
        .args(["--generation-with-security-parameters", "false"])
        .args(["--generation-database", "none"])
        .args(more);
    let ran = program::run(&mut command, RUN_WAIT).await;
    let ran = ran.expect("run schemathesis");
    assert!(ran.success(), "seed {seed}:\n{}\n{}", ran.out, ran.err);
    assert!(ran.out.contains("passed"), "{}", ran.out);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_answer_is_a_fault_or_undescribed() {
    let cluster = Cluster::start(node_program(), &[Place::near("APAC")]).await;
    cluster.primary.api().create("shop").await;
    let phases = "examples,coverage,fuzzing";
    search(&cluster.primary, FIXED_SEED, phases, CONFIG, &[]).await;
    assert_lives(&cluster).await;
}

/// Runs against a replica, which both serves and forwards requests, on a database that is never deleted.
#[tokio::test(flavor = "multi_thread")]
async fn no_answer_of_a_replica_is_a_fault_or_undescribed() {
    let cluster = Cluster::start(node_program(), &[Place::near("APAC")]).await;
    cluster.primary.api().create("shop").await;
    // schemathesis takes a 32-bit seed.
    let seed = u64::from(Seed::of("schemathesis").stream(0).u32(..));
    let config = format!("{CONFIG}{ONE_DATABASE}");
    // Exclude deleting the database, and the cell routes, which a replica lacks.
    let left_out = [
        "--exclude-operation-id",
        "deleteDatabase",
        "--exclude-path-regex",
        "^/tidemark/v1/cell",
    ];
    // Run only the random phase. The test of the primary covers the deterministic ones.
    search(&cluster.replicas[0], seed, "fuzzing", &config, &left_out).await;
    assert_lives(&cluster).await;
}

async fn assert_lives(cluster: &Cluster) {
    for node in cluster.nodes() {
        let ready = node.api().get("/ready").await.expect("the node answers");
        assert_eq!(ready.status, 200, "{}: {}", node.name(), ready.text);
    }
}
