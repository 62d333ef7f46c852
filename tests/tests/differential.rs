//! The differential test: the same programs run on a plain libSQL connection and through each path of Tidemark.
//!
//! The paths are `query` and `raw` of D1's REST API, the `binding`, Hrana over `http` and over a `socket`, an open
//! `transaction`, `import` and the piped `shell`. Each is used at the `leader` and at a `replica`, while another client writes
//! to its own table between the steps. Rows, their order, column names, counts, error codes, error messages and the final
//! content must be equal. An import reports no rows, so its queries store them in tables. After each change of the schema the
//! database must pass `PRAGMA integrity_check`.
//!
//! | program | what it does |
//! |---|---|
//! | `random` | 120 generated steps: tables, writes, batches and queries |
//! | `alterations` | 60 generated steps: `ALTER COLUMN`, `ADD COLUMN`, indexes and writes |
//! | `functions`, `pragmas`, `modules` | uses everything in libSQL's `function_list`, `pragma_list` and `module_list` |
//! | the files in `differential/scripts/` | a new file there is a new program |
//! | `repeated` | runs several texts 520 times each, with new parameters |
//! | `long` | runs one text 50,000 times |
//! | `large` | works on a table of 100,000 rows |
//!
//! By default the test runs two rounds, whose work depends only on `TIDEMARK_SEED`. In each, `random` runs on every path at
//! both nodes, `long` and `large` on one path each, and the others on every path at one node. With `TIDEMARK_DURATION` rounds
//! follow each other, each with the next seed. Any four of them take `long` and `large` through every path at both nodes.
//! `TIDEMARK_PROGRAM` names another build to test. The first four failures print their program, cut down to the steps that
//! matter.
//!
//! After half of the rounds the cluster gets a second cell. Each database then moves there in the middle of its program.
//!
//! Two more tests compare a node with the current SQLite: on the scripts in `differential/answers/`, and on generated SQL.
//!
//! `.ci/with-assertions` builds a program whose libSQL has SQLite's own assertions. A test fails if one of them fails on a node.
//!
//! This suite is a separate program because the engine configures SQLite for the whole process. The engine never runs in this
//! one, so the oracle is a plain libSQL.

#[path = "clients/python.rs"]
mod python;

use std::env;
use std::time::Duration;

use tidemark_differential::{Comparison, Settings};
use tidemark_tests::{Cells, Seed, node_program};

/// Some statements take seconds in a development build, and only their answers are compared.
const PATIENT: [&str; 2] = ["--statements-deadline", "2m"];

#[test]
fn every_path_answers_as_a_plain_libsql_connection() {
    let program = node_program().to_owned();
    let runtime = tokio::runtime::Runtime::new().expect("start a runtime");
    let mut cells = runtime.block_on(Cells::with_flags(&program, &[("ENAM", 1)], &PATIENT));
    runtime.block_on(cells.add_replica("APAC", 0, &[]));
    let mut settings = Settings {
        program: program.into(),
        leader: cells.voters[0][0].url(),
        replica: cells.replicas[0].url(),
        moves: false,
        seed: Seed::of("differential").number(),
        duration: duration().map(|whole| whole / 2),
        only: env::var("TIDEMARK_ONLY").ok(),
    };
    check(&cells, &settings, runtime.handle());

    runtime.block_on(cells.add_cell("WEUR", 1, &[]));
    settings.moves = true;
    // A single program keeps its seed, so that a failure can be replayed.
    settings.seed = settings.seed.wrapping_add(settings.only.is_none().into());
    check(&cells, &settings, runtime.handle());
}

#[tokio::test]
async fn patched_faults_are_gone_and_listed_faults_remain() {
    let Some((cells, comparison)) = node_and_sqlite().await else {
        return;
    };
    let failures = comparison.check_answers().await.expect("read the scripts");
    check_assertions(&cells);
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn generated_sql_gets_the_rows_of_the_current_sqlite() {
    let Some((cells, comparison)) = node_and_sqlite().await else {
        return;
    };
    let seed = Seed::of("generated_sql").number();
    let failures = comparison.check_generated(seed, duration()).await;
    check_assertions(&cells);
    assert!(failures.is_empty(), "see above:\n{}", failures.join("\n"));
}

async fn node_and_sqlite() -> Option<(Cells, Comparison)> {
    let python = python::with("../../differential/requirements.txt").await?;
    let cells = Cells::with_flags(node_program(), &[("ENAM", 1)], &PATIENT).await;
    let comparison = Comparison::new(node_program().as_ref(), cells.voters[0][0].url(), python);
    Some((cells, comparison.expect("make a client")))
}

fn duration() -> Option<Duration> {
    env::var("TIDEMARK_DURATION").ok().map(|text| {
        humantime::parse_duration(&text).expect("TIDEMARK_DURATION is a time, such as 1h")
    })
}

fn check(cells: &Cells, settings: &Settings, runtime: &tokio::runtime::Handle) {
    let failures = tidemark_differential::run(settings, runtime).expect("run the test");
    check_assertions(cells);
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

/// Panics if an assertion of libSQL has ended a node. The other failures then only follow from that.
fn check_assertions(cells: &Cells) {
    for node in cells.nodes() {
        if let Some(line) = node
            .log()
            .lines()
            .find(|line| line.contains(": Assertion "))
        {
            panic!("an assertion of libSQL has ended {}: {line}", node.name());
        }
    }
}
