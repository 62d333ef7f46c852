//! The differential test, on a leader and a replica. `docs/testing.md` describes it.
//!
//! It is a program of its own because the engine configures SQLite for the whole process. The engine never runs in
//! this one, so the oracle is a plain libSQL.

use std::env;

use tidemark_differential::Settings;
use tidemark_tests::{Cluster, Place, Seed};

#[test]
fn every_path_answers_as_a_plain_libsql_connection() {
    let built = env!("CARGO_BIN_EXE_tidemark-node");
    let program = env::var("TIDEMARK_PROGRAM").unwrap_or_else(|_| built.to_owned());
    let duration = env::var("TIDEMARK_DURATION").ok().map(|text| {
        humantime::parse_duration(&text).expect("TIDEMARK_DURATION is a time, such as 1h")
    });
    let runtime = tokio::runtime::Runtime::new().expect("start a runtime");
    let cluster = runtime.block_on(Cluster::start(&program, &[Place::near("APAC")]));
    let settings = Settings {
        program: program.into(),
        leader: cluster.primary.url(),
        replica: cluster.replicas[0].url(),
        seed: Seed::of("differential").number(),
        duration,
        only: env::var("TIDEMARK_ONLY").ok(),
    };
    let failures = tidemark_differential::run(&settings, runtime.handle()).expect("run the test");
    let first_lines: Vec<_> = failures
        .iter()
        .flat_map(|text| text.lines().next())
        .collect();
    assert!(
        failures.is_empty(),
        "see above:\n{}",
        first_lines.join("\n")
    );
}
