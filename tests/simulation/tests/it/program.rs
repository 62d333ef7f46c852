//! Runs `tidemark-sim`.

use std::process::Command;

/// Runs the program; returns whether it succeeded, and what it printed.
pub(crate) fn sim(args: &[&str]) -> (bool, String) {
    let program = env!("CARGO_BIN_EXE_tidemark-sim");
    let done = Command::new(program).args(args).output().expect("it runs");
    let text = String::from_utf8_lossy(&done.stdout).into_owned();
    print_all(&text);
    (done.status.success(), text)
}

#[allow(clippy::print_stdout, reason = "a test tells which seeds it took")]
fn print_all(text: &str) {
    println!("{text}");
}

/// Breaks the links of one voter halfway. The seed has three voters and two replicas.
#[track_caller]
pub(crate) fn check_link_fault(fault: &str, victim: &str) {
    let args = format!("--once --seed 1009 --link-fault {fault} --victim {victim}");
    let (succeeded, text) = sim(&Vec::from_iter(args.split(' ')));
    assert!(succeeded, "{text}");
}
