//! The longer simulations that CI runs.

#[path = "long/half_broken.rs"]
mod half_broken;
#[path = "long/model.rs"]
mod model;
#[path = "it/program.rs"]
mod program;

use program::sim;

/// The same seed on every machine.
#[test]
fn clusters_of_fixed_seeds_keep_what_they_promise() {
    let (succeeded, text) = sim(&["--seed", "1", "--minutes", "5"]);
    assert!(succeeded, "{text}");
}

/// Uses and prints a random seed, unless `TIDEMARK_SEED` is set.
#[test]
fn clusters_of_random_seeds_keep_what_they_promise() {
    let seed = std::env::var("TIDEMARK_SEED").ok();
    let mut args = vec!["--minutes", "5"];
    if let Some(seed) = &seed {
        args.extend(["--seed", seed]);
    }
    let (succeeded, text) = sim(&args);
    assert!(succeeded, "{text}");
}

/// Runs are deterministic, so every violation can be reproduced from its seed.
#[test]
fn a_seed_replays() {
    for seed in ["3", "4"] {
        let once = || sim(&["--once", "--seed", seed, "--work", "30"]);
        assert_eq!(once(), once());
    }
}

#[test]
fn clusters_of_several_cells_keep_what_they_promise() {
    let (succeeded, text) = sim(&["--cells", "--seed", "1", "--work", "30", "--minutes", "1"]);
    assert!(succeeded, "{text}");
}

#[test]
fn a_seed_of_several_cells_replays() {
    let once = || sim(&["--cells", "--once", "--seed", "7", "--work", "10"]);
    assert_eq!(once(), once());
}

#[test]
fn streams_live_queries_and_cached_reads_agree_with_sql_at_every_bookmark() {
    for more in [&["--minutes", "3"][..], &["--minutes", "1", "--cells"]] {
        let (succeeded, text) =
            sim(&[&["--changes", "--seed", "1", "--work", "30"], more].concat());
        assert!(succeeded, "{text}");
    }
}

#[test]
fn a_seed_with_half_broken_links_keeps_its_promises_and_replays() {
    let once = || sim(&["--half-broken", "--once", "--seed", "1", "--work", "20"]);
    let (succeeded, text) = once();
    assert!(succeeded, "{text}");
    assert_eq!(once().1, text);
}

const DISK_FAULTS: &str = "--disk-faults=power,full,broken";

#[test]
fn clusters_whose_disks_lose_power_fill_and_fail_keep_what_they_promise() {
    for more in [
        &["--minutes", "5"][..],
        &["--minutes", "3", "--changes", "--work", "30", "--keys"],
    ] {
        let (succeeded, text) = sim(&[&[DISK_FAULTS, "--seed", "1"], more].concat());
        assert!(succeeded, "{text}");
    }
}

#[test]
fn a_seed_with_faults_of_disks_replays() {
    let once = || sim(&[DISK_FAULTS, "--once", "--seed", "3", "--work", "30"]);
    assert_eq!(once(), once());
}

/// The first seed has three voters, and the second five.
#[test]
fn a_client_of_a_replica_writes_again_soon_when_the_leader_is_killed_or_hangs() {
    for seed in ["1009", "1010"] {
        let (succeeded, text) = sim(&["--once", "--seed", seed, "--failovers", "--work", "60"]);
        assert!(
            succeeded && text.contains(r#"{"Crash":2,"Hold":2}"#),
            "{text}"
        );
    }
}

#[test]
fn clusters_of_several_cells_keep_what_they_promise_with_faults_of_disks() {
    let (succeeded, text) = sim(&[
        DISK_FAULTS,
        "--cells",
        "--once",
        "--seed",
        "2",
        "--work",
        "30",
    ]);
    assert!(succeeded, "{text}");
}

/// The manual states the cost of abandoned transactions: one write waits 5 s, the next half as long, down to 0.5 s.
#[test]
fn two_hundred_clients_that_forget_to_commit_cost_the_stated_seconds_and_no_more() {
    for seed in ["3", "4"] {
        let (succeeded, text) = sim(&["--once", "--seed", seed, "--forgetful", "200"]);
        assert!(succeeded, "{text}");
    }
}

/// Enables the deliberate bug at `point`, and checks that the simulation detects it.
#[track_caller]
fn check_found(point: &str, words: &[&str]) {
    check_found_with(&[], point, words);
}

#[track_caller]
fn check_found_in_cells(point: &str, words: &[&str]) {
    check_found_with(&["--cells", "--work", "15"], point, words);
}

#[track_caller]
fn check_found_with(options: &[&str], point: &str, words: &[&str]) {
    let args = ["--seed", "1", "--minutes", "60", "--break", point];
    let (succeeded, text) = sim(&[options, &args].concat());
    assert!(!succeeded, "{text}");
    assert!(words.iter().any(|words| text.contains(words)), "{text}");
}

#[test]
fn clusters_that_answer_before_they_commit_are_found() {
    // Most seeds fail earlier, because a database is missing that was said to be created. Every change of the timing changes which
    // seeds get as far as a read that lacks an acknowledged write.
    let shows_lost_write = |seed: u32| {
        let args = format!(
            "--model --once --seed {seed} --only Write,Rows,Isolation --break sabotage::gate"
        );
        let (succeeded, text) = sim(&Vec::from_iter(args.split(' ')));
        !succeeded && text.contains("had been acknowledged")
    };
    assert!((1..=80).any(shows_lost_write));
}

#[test]
fn transactions_that_write_upon_what_is_no_more_are_found() {
    check_found("sabotage::snapshot", &["overtaken"]);
}

#[track_caller]
fn check_found_by_power_loss(point: &str, words: &[&str]) {
    check_found_with(&["--work", "30", "--disk-faults", "power"], point, words);
}

#[test]
fn a_log_that_is_not_synced_is_found() {
    check_found_by_power_loss("sabotage::log_sync", &["open log", "lost"]);
}

#[test]
fn a_folder_that_is_not_synced_is_found() {
    check_found_by_power_loss("sabotage::folder_sync", &["open log", "lost"]);
}

#[test]
fn a_checkpoint_that_is_not_synced_is_found() {
    check_found_by_power_loss(
        "sabotage::checkpoint_sync",
        &[" after 1.", "cannot open database", "is not intact", "lost"],
    );
}

#[test]
fn short_wals_that_are_not_synced_are_found() {
    check_found_by_power_loss(
        "sabotage::listed_sync",
        &[" after 1.", "is not intact", "lost"],
    );
}

/// Messages that show that two cells have served the same database.
const TWO_OWNERS: &[&str] = &[
    "lost",
    "LOST_BOOKMARK",
    "is not there",
    ", elsewhere ",
    " after 1.",
    "two owners",
];

#[test]
fn sources_that_write_while_the_decision_is_in_doubt_are_found() {
    check_found_in_cells("sabotage::move_hold", TWO_OWNERS);
}

#[test]
fn writers_that_continue_after_a_move_are_found() {
    check_found_in_cells("sabotage::move_writer", TWO_OWNERS);
}

#[test]
fn sources_that_serve_what_they_have_given_are_found() {
    check_found_in_cells("sabotage::move_early", TWO_OWNERS);
}

#[test]
fn targets_that_drop_a_given_database_are_found() {
    check_found_in_cells("sabotage::move_drop", &["no_database", "no progress"]);
}

#[test]
fn moves_that_leave_the_requests_behind_are_found() {
    check_found_in_cells("sabotage::move_requests", &["twice", "refused and there"]);
}

#[test]
fn names_that_the_home_did_not_grant_are_found() {
    // With the first seeds, a client notices the fault before the monitor does.
    let options = ["--cells", "--work", "15", "--seed", "4", "--once"];
    let (succeeded, text) = sim(&[&options[..], &["--break", "sabotage::name"]].concat());
    assert!(!succeeded && text.contains("two owners"), "{text}");
}

#[test]
fn old_voters_that_serve_without_asking_are_found() {
    check_found_in_cells("sabotage::old_voters", &["the old voter-", "lost"]);
}

#[test]
fn voters_that_believe_their_own_wall_clock_are_found() {
    for words in ["does not name its state", "has expired too early"] {
        let is_found = |seed: u32| {
            let args = format!("--once --seed {seed} --work 30 --break sabotage::clock");
            let (succeeded, text) = sim(&Vec::from_iter(args.split(' ')));
            !succeeded && text.contains(words)
        };
        assert!((4..40).any(is_found), "{words}");
    }
}

#[test]
fn reads_without_bookmarks_see_every_acknowledged_write_under_faults() {
    let (succeeded, text) = sim(&["--reads", "--once", "--seed", "1009", "--work", "15"]);
    assert!(succeeded, "{text}");
    assert!(!text.contains(r#""replica_reads":0,"#), "{text}");
}

#[test]
fn a_holder_that_is_cut_off_misses_no_write() {
    for scenario in ["write", "retry", "fresh", "move"] {
        let (succeeded, text) = sim(&["--once", "--seed", "1009", "--cut-holder", scenario]);
        assert!(succeeded, "{scenario}: {text}");
    }
}

/// Both checkers must find a stale read, and none in the same run without the sabotage. After an election, only about one seed in four
/// reads while the holder still uses its lease, and every change of the timing changes which.
#[track_caller]
fn check_found_at_holder(point: &str, scenario: &str) {
    let run = |seed: u32, more: &[&str]| {
        let args = [
            "--once",
            "--seed",
            &seed.to_string(),
            "--cut-holder",
            scenario,
        ];
        sim(&[&args, more].concat())
    };
    let found = (1..=32).find(|seed| {
        let (succeeded, text) = run(*seed, &["--break", point]);
        !succeeded && text.contains("had been acknowledged") && text.contains("were known")
    });
    let (succeeded, text) = run(found.expect("some seed reads a stale state"), &[]);
    assert!(succeeded, "{text}");
}

#[test]
fn leaders_that_do_not_wait_for_holders_are_found() {
    check_found_at_holder("sabotage::holders", "write");
}

#[test]
fn leaders_that_ignore_earlier_leases_are_found() {
    check_found_at_holder("sabotage::earlier_leases", "election");
}
