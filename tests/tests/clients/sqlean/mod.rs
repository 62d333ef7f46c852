//! Turso's SQL functions, compared with those of SQLean itself.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tidemark_tests::{Cells, program};

use crate::{node_program, python};

#[tokio::test(flavor = "multi_thread")]
async fn each_function_answers_as_sqlean_does_but_for_the_listed_differences() {
    let Some(python) = python::with("sqlean/requirements.txt").await else {
        return;
    };
    let cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    cells.create("shop", 0).await;
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut command = Command::new(python);
    command
        .arg(here.join("tests/clients/sqlean/compare.py"))
        .arg(format!("{}/db/shop/v2/pipeline", cells.voters[0][0].url()))
        .arg(here.join("../docs/reference/functions.md"));
    let ran = program::run(&mut command, Duration::from_secs(120)).await;
    let ran = ran.expect("run the script");
    assert!(ran.success(), "{}\n{}", ran.out, ran.err);
    assert!(ran.out.ends_with(" answers agree\n"), "{}", ran.out);
}
