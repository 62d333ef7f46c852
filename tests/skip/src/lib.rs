//! The one way in which a test may skip itself, when the machine lacks a program or a right.
//!
//! The test runner counts such a test as passed. So a skip fails the test if the variable `CI` is set, and is printed
//! otherwise.

use std::io::Write;
use std::process::Command;

/// Reports that the current test, or a part of it, cannot run on this machine.
///
/// # Panics
///
/// Panics if the variable `CI` is set and not empty.
#[track_caller]
pub fn skipped(why: &str) {
    let is_gate = std::env::var_os("CI").is_some_and(|value| !value.is_empty());
    assert!(!is_gate, "no test may skip itself while CI is set: {why}");
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    // The test runner hides what `eprintln!` prints in a test that passes. It does not hide this.
    writeln!(std::io::stderr(), "SKIPPED {test}: {why}").expect("write to standard error");
}

/// Returns whether `program` is on the path. Reports a [skip](skipped) if it is not.
#[track_caller]
pub fn is_installed(program: &str) -> bool {
    let is_found = Command::new(program).arg("--version").output().is_ok();
    if !is_found {
        skipped(&format!("the program {program} is not installed"));
    }
    is_found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Set in the process that the test starts, which is the one that skips.
    const CHILD: &str = "TIDEMARK_SKIPPING_CHILD";
    const TEST: &str = "tests::skip_fails_under_ci_and_is_printed_elsewhere";

    #[test]
    fn skip_fails_under_ci_and_is_printed_elsewhere() {
        if std::env::var_os(CHILD).is_some() {
            assert!(!is_installed("no-such-program"));
            return;
        }
        let run = |ci: &str| {
            let mut runner = Command::new(std::env::current_exe().expect("this program"));
            runner.args(["--exact", TEST]).env(CHILD, "1").env("CI", ci);
            runner.env_remove("RUST_TEST_NOCAPTURE");
            runner.output().expect("run the test again")
        };
        let why = "the program no-such-program is not installed";

        let elsewhere = run("");
        assert!(elsewhere.status.success(), "{elsewhere:?}");
        let printed = String::from_utf8_lossy(&elsewhere.stderr);
        assert_eq!(printed, format!("SKIPPED {TEST}: {why}\n"));

        let under_ci = run("true");
        assert!(!under_ci.status.success(), "{under_ci:?}");
        assert!(String::from_utf8_lossy(&under_ci.stdout).contains(why));
    }
}
