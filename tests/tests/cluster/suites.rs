//! `cargo test` prints the suites that it leaves to CI.

use std::io::Write;

const MANIFESTS: [&str; 3] = [
    include_str!("../../Cargo.toml"),
    include_str!("../../fuzz/Cargo.toml"),
    include_str!("../../simulation/Cargo.toml"),
];
const GATE: &str = include_str!("../../../.ci/run");
const MANUAL: &str = include_str!("../../../docs/internals/testing.md");

#[test]
fn suites_that_are_left_out_are_printed_and_in_the_manual() {
    let tables = MANIFESTS.iter().flat_map(|manifest| manifest.split("\n\n"));
    let left_out =
        tables.filter(|table| table.contains("[[test]]") && table.contains("test = false"));
    let name = |table: &'static str| table.split_once("name = \"")?.1.split('"').next();
    let names: Vec<&str> = left_out.filter_map(name).collect();
    assert!(names.contains(&"faults"), "{names:?}");
    for name in &names {
        assert!(
            GATE.contains(&format!("run_suite {name}")),
            "the gate does not run the suite {name}"
        );
        assert!(
            MANUAL.contains(&format!("| `{name}` |")),
            "the manual lacks the suite {name}"
        );
    }
    // The test runner hides what `eprintln!` prints in a test that passes.
    let names = names.join(", ");
    writeln!(
        std::io::stderr(),
        "NOT PART of `cargo test`: the suites {names}. `.ci/run all` runs them."
    )
    .expect("write to standard error");
}
