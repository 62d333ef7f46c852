//! The workload in which every operation meets every fault replays, and finds the faults that earlier releases had.

use crate::program::sim;

/// Uses and prints a random seed, unless `TIDEMARK_SEED` is set.
#[test]
fn every_answer_is_the_judges_with_random_seeds() {
    let seed = std::env::var("TIDEMARK_SEED").map(|seed| format!("--seed={seed}"));
    let args = ["--model", "--minutes", "3"]
        .into_iter()
        .chain(seed.as_deref());
    let (succeeded, text) = sim(&Vec::from_iter(args));
    assert!(succeeded, "{text}");
}

/// Imports, apps and vector indexes would take threads and randomness from the machine, if the simulation did not replace them.
#[test]
fn a_seed_replays() {
    let args = "--model --backups --once --seed 3 --work 8 --only Import,Export,Call,Vectors";
    let once = || sim(&Vec::from_iter(args.split(' ')));
    let (succeeded, text) = once();
    assert!(succeeded, "{text}");
    assert_eq!(once().1, text);
}

/// Takes a mend back, and checks that the workload finds the fault. Without `--only`, that can take minutes.
#[track_caller]
fn check_found(point: &str, only: &str, words: &[&str]) {
    check_found_from(3, point, only, words);
}

/// Like [`check_found`], for a fault that few seeds find.
#[track_caller]
fn check_found_from(seed: u64, point: &str, only: &str, words: &[&str]) {
    let args =
        format!("--model --seed {seed} --minutes 60 --break sabotage::{point} --only {only}");
    let (succeeded, text) = sim(&Vec::from_iter(args.split(' ')));
    let violation = text.lines().find(|line| line.starts_with("VIOLATION"));
    let is_expected = |line: &str| words.iter().any(|it| line.contains(it));
    assert!(!succeeded && violation.is_some_and(is_expected), "{text}");
}

const DIFFERS: &[&str] = &["and the judge"];
const CORRUPT: &[&str] = &["and the judge", "corrupt", "CORRUPT", "is wrong"];
const MISDATED: &[&str] = &["claims too much"];

#[test]
fn a_writer_that_keeps_the_schema_of_a_lost_migration_is_found() {
    check_found("writer_schema", "Migrate,Indexes,Isolation", CORRUPT);
}

#[test]
fn a_writer_that_keeps_what_a_rollback_has_undone_is_found() {
    check_found("rollback_schema", "RollBack,Statistics", DIFFERS);
}

#[test]
fn a_writer_that_keeps_its_verdict_on_an_index_is_found() {
    check_found("writer_statistics", "Write,Statistics", DIFFERS);
}

#[test]
fn statements_that_outlive_a_change_of_a_setting_are_found() {
    check_found_from(21, "setting_statements", "Write,Cascades,Hrana", CORRUPT);
}

#[test]
fn readers_that_keep_an_old_schema_are_found() {
    check_found("reader_schema", "Read,Indexes", DIFFERS);
}

#[test]
fn a_transaction_that_writes_upon_an_outdated_read_is_found() {
    check_found("snapshot", "WriteLate,Rows", &["outdated read"]);
}

#[test]
fn a_backup_that_is_dated_while_its_voter_is_behind_is_found() {
    check_found(
        "backup_catch_up",
        "Write,Rows,Isolation --backups",
        MISDATED,
    );
}

#[test]
fn a_follower_that_dates_its_backup_by_a_late_message_is_found() {
    check_found(
        "backup_read_index",
        "Write,Rows,SlowLink --backups",
        MISDATED,
    );
}
