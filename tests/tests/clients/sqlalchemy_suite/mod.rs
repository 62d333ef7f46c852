//! SQLAlchemy's compliance suite for dialects, with `sqlalchemy-libsql`, at a replica and on a file.
//!
//! Some tests fail on both, because of the driver. `features.py` names the tests that are left out, and why.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tidemark_tests::{Cluster, Place, program, wait};

use crate::control::{self, Difference, Outcomes};
use crate::npm_project::{copy, sources};
use crate::{node_program, python};

const DIFFERENCES: [Difference; 2] = [
    Difference {
        name: "LikeFunctionsTest::test_not_regexp_match",
        outcome: "{2, 3, 4, 7, 8, 10, 11} !=",
        cause: "`NULL REGEXP pattern` is 0 at a node, as the manual says, and NULL on a file",
    },
    Difference {
        name: "NumericTest::test_infinity_floats",
        outcome: "missing field `value`",
        cause: "the driver sends an infinity as a float without a value",
    },
];
/// Fewer tests than this pass on a file only if the setup is broken.
const PASSED_MIN: usize = 950;
/// Longest that the suite may take, on a busy machine.
const SUITE_WAIT: Duration = Duration::from_secs(900);

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_differs_from_a_file_only_as_listed() {
    let Some(python) = python::with("sqlalchemy_suite/requirements.txt").await else {
        return;
    };
    let cluster = Cluster::start(node_program(), &[Place::near("WEUR")]).await;
    cluster.primary.api().create("suite").await;
    let remote = format!("{}/db/suite", cluster.replicas[0].address());
    let (file, node) = tokio::join!(run(&python, "/control.db"), run(&python, &remote));
    let passed = file.values().filter(|it| *it == "passed").count();
    assert!(passed >= PASSED_MIN, "only {passed} tests pass on a file");
    control::compare(&file, &node, &DIFFERENCES);
    cluster.verified(wait::SOON).await;
}

async fn run(python: &Path, database: &str) -> Outcomes {
    let home = tempfile::tempdir().expect("a directory");
    copy(
        &sources("tests/tests/clients/sqlalchemy_suite"),
        home.path(),
    );
    let mut pytest = Command::new(python);
    pytest.current_dir(home.path()).args(["-m", "pytest"]);
    pytest.arg(format!("--dburi=sqlite+libsql://{database}"));
    let ran = program::run(&mut pytest, SUITE_WAIT).await;
    let ran = ran.expect("run the suite");
    let outcomes = control::take_outcomes(home.path());
    outcomes.unwrap_or_else(|| panic!("{}\n{}", ran.out, ran.err))
}
