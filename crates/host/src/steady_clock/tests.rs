use std::sync::atomic::AtomicU64;

use super::*;

const BEGINNING_MS: u64 = 1_800_000_000_000;
const HOUR_MS: i64 = 3_600_000;
const JUMPS_MS: [i64; 4] = [5 * HOUR_MS, -5 * HOUR_MS, 960 * HOUR_MS, -3000];

struct Machine {
    passed_ms: Arc<AtomicU64>,
    ahead_ms: AtomicI64,
}

impl Clock for Machine {
    fn unix_ms(&self) -> u64 {
        let ahead_ms = self.ahead_ms.load(Ordering::Relaxed);
        (BEGINNING_MS + self.monotonic_ms()).saturating_add_signed(ahead_ms)
    }

    fn monotonic_ms(&self) -> u64 {
        self.passed_ms.load(Ordering::Relaxed)
    }
}

/// The clocks of a cell. The first voter leads, and only the first `up` voters are running.
struct Cell {
    machines: Vec<Arc<Machine>>,
    clocks: Vec<SteadyClock>,
    up: usize,
}

impl Cell {
    fn new(ahead_ms: &[i64]) -> Self {
        let passed_ms = Arc::<AtomicU64>::default();
        let machines = Vec::from_iter(ahead_ms.iter().map(|ahead_ms| {
            let (passed_ms, ahead_ms) = (Arc::clone(&passed_ms), AtomicI64::new(*ahead_ms));
            Arc::new(Machine {
                passed_ms,
                ahead_ms,
            })
        }));
        let clocks = machines
            .iter()
            .map(|it| SteadyClock::new(it.clone(), LastRun::None));
        Self {
            clocks: clocks.collect(),
            up: machines.len(),
            machines,
        }
    }

    fn true_ms(&self) -> u64 {
        BEGINNING_MS + self.machines[0].monotonic_ms()
    }

    fn set(&self, voter: usize, ahead_ms: i64) {
        self.machines[voter]
            .ahead_ms
            .store(ahead_ms, Ordering::Relaxed);
    }

    fn restart(&mut self, voter: usize) {
        let stored = ClockState {
            is_confirmed: false,
            has_heard_others: false,
            ..self.clocks[voter].state.lock().clone()
        };
        self.clocks[voter] =
            SteadyClock::new(self.machines[voter].clone(), LastRun::Stored(stored));
    }

    fn run(&self, seconds: u64) {
        for _ in 0..seconds / 10 {
            for voter in 0..self.up {
                let others = (0..self.up).filter(|other| *other != voter);
                let samples = Vec::from_iter(others.map(|other| ClockSample {
                    reading: self.clocks[other].reading(),
                    asked_ms: self.machines[0].monotonic_ms(),
                    answered_ms: self.machines[0].monotonic_ms(),
                }));
                self.clocks[voter].compare(&samples, Some(self.clocks.len()), voter == 0);
            }
            self.machines[0]
                .passed_ms
                .fetch_add(10_000, Ordering::Relaxed);
        }
    }

    #[track_caller]
    fn assert_ahead(&self, ahead_ms: i64) {
        for clock in &self.clocks[..self.up] {
            assert_eq!(difference(clock.unix_ms(), self.true_ms()), ahead_ms);
        }
    }

    /// Whether a transaction that got the time `given_ms` keeps a read at `time_ms` from being answered.
    fn doubts(&self, given_ms: u64, time_ms: u64) -> bool {
        let steps = self.clocks[0].unrecorded_steps(&[]);
        let mut doubtful = steps.iter().filter_map(|it| it.doubtful_times(time_ms));
        doubtful.any(|it| it.contains(&given_ms))
    }
}

#[test]
fn one_wrong_clock_of_three_changes_nothing_even_if_a_voter_is_down() {
    for (jump_ms, up) in JUMPS_MS.into_iter().flat_map(|it| [(it, 2), (it, 3)]) {
        let mut cell = Cell::new(&[0; 3]);
        cell.run(20);
        cell.up = up;
        cell.set(0, jump_ms);
        cell.assert_ahead(0);
        cell.run(600);
        cell.assert_ahead(0);
        assert_eq!(cell.clocks[0].wall_ahead_ms(), jump_ms);
        assert!(!cell.clocks[0].is_in_doubt());

        cell.restart(0);
        assert!(cell.clocks[0].expiry_ms() <= cell.true_ms());
        cell.run(10);
        cell.assert_ahead(0);
    }
}

#[test]
fn clocks_that_were_never_synchronized_give_their_median() {
    let cell = Cell::new(&[60_000, -9000, 4000]);
    cell.run(10);
    cell.assert_ahead(4000);
}

#[test]
fn two_voters_that_start_with_different_clocks_are_in_doubt_until_the_third_is_back() {
    let mut cell = Cell::new(&[HOUR_MS, 0, 0]);
    cell.up = 2;
    cell.run(600);
    assert!(cell.clocks[0].is_in_doubt() && cell.clocks[1].is_in_doubt());
    let (given_ms, true_ms) = (cell.clocks[0].unix_ms(), cell.true_ms());
    cell.up = 3;
    cell.run(10);
    cell.assert_ahead(0);
    assert!(!cell.clocks[0].is_in_doubt() && cell.doubts(given_ms, true_ms));
}

#[test]
fn two_voters_that_restart_with_different_clocks_take_the_earlier_one() {
    let mut cell = Cell::new(&[0; 3]);
    cell.run(20);
    cell.set(1, HOUR_MS);
    cell.up = 2;
    (0..2).for_each(|voter| cell.restart(voter));
    cell.run(20);
    cell.assert_ahead(0);
    assert!(cell.clocks[1].is_in_doubt());
}

#[test]
fn a_short_jump_of_all_clocks_changes_nothing() {
    for (jump_ms, voters) in JUMPS_MS.into_iter().flat_map(|it| [(it, 1), (it, 3)]) {
        let cell = Cell::new(&vec![0; voters]);
        cell.run(20);
        for ahead_ms in [jump_ms, 0] {
            (0..voters).for_each(|voter| cell.set(voter, ahead_ms));
            cell.run(100);
            cell.assert_ahead(0);
            assert_eq!(cell.clocks[0].is_in_doubt(), ahead_ms != 0);
        }
        assert_eq!(cell.clocks[0].unrecorded_steps(&[]), []);
    }
}

#[test]
fn a_lasting_correction_is_followed_and_the_wrong_times_are_reported() {
    for (wrong_ms, restarts) in JUMPS_MS
        .into_iter()
        .flat_map(|it| [(it, false), (it, true)])
    {
        let mut cell = Cell::new(&[wrong_ms]);
        cell.run(60);
        let (given_ms, true_ms) = (cell.clocks[0].unix_ms(), cell.true_ms());
        cell.set(0, 0);
        cell.run(20);
        if restarts {
            cell.restart(0);
        }
        cell.run(140);
        cell.assert_ahead(0);
        assert!(
            cell.doubts(given_ms, given_ms.midpoint(true_ms)),
            "{wrong_ms}"
        );
        assert!(
            !cell.doubts(cell.true_ms(), cell.true_ms() + 1),
            "{wrong_ms}"
        );
    }
}

#[test]
fn time_that_was_skipped_counts_for_expiry_only_after_half_a_day() {
    for restarts in [false, true] {
        let mut cell = Cell::new(&[0]);
        cell.run(11 * 3600);
        cell.set(0, 960 * HOUR_MS);
        for _ in 0..12 {
            if restarts {
                cell.restart(0);
            }
            cell.run(3600);
            cell.assert_ahead(960 * HOUR_MS);
            let lag_ms = difference(cell.true_ms(), cell.clocks[0].expiry_ms());
            assert!((0..=120_000).contains(&lag_ms), "{lag_ms}");
        }
        cell.run(24 * 3600);
        assert_eq!(cell.clocks[0].expiry_ms(), cell.clocks[0].unix_ms());
    }
}

#[test]
fn without_a_stored_state_expiry_begins_at_the_time_of_the_files() {
    let cell = Cell::new(&[960 * HOUR_MS]);
    let clock = SteadyClock::new(cell.machines[0].clone(), LastRun::Files(BEGINNING_MS));
    assert_eq!(clock.expiry_ms(), BEGINNING_MS);
}

#[test]
fn a_slow_answer_is_no_wrong_clock() {
    let mut cell = Cell::new(&[0; 3]);
    let reading = cell.clocks[1].reading();
    cell.up = 0;
    cell.run(10);
    let slow = ClockSample {
        reading,
        asked_ms: 0,
        answered_ms: 10_000,
    };
    cell.clocks[0].compare(&[slow], Some(3), true);
    assert!(cell.clocks[0].is_confirmed());
    assert_eq!(cell.clocks[0].unix_ms(), cell.true_ms());
}

#[test]
fn a_step_covers_all_wrong_times_through_hours_and_restarts() {
    for wrong_ms in [HOUR_MS, 960 * HOUR_MS] {
        let mut cell = Cell::new(&[0; 3]);
        cell.run(20);
        (0..3).for_each(|voter| cell.set(voter, wrong_ms));
        cell.run(200);
        let (given_ms, true_ms) = (cell.clocks[0].unix_ms(), cell.true_ms());
        cell.restart(0);
        cell.run(3 * 3600);
        (0..3).for_each(|voter| cell.set(voter, 0));
        for voter in [0, 0, 1, 2] {
            cell.restart(voter);
        }
        cell.run(20);
        cell.assert_ahead(0);
        assert!(cell.doubts(given_ms, true_ms + 1), "{wrong_ms}");
    }
}

#[test]
fn a_small_step_that_is_undone_puts_all_times_in_between_in_doubt() {
    let cell = Cell::new(&[0]);
    cell.run(20);
    cell.set(0, -20_000);
    cell.run(200);
    let given_ms = cell.clocks[0].unix_ms();
    cell.run(1800);
    cell.set(0, 0);
    cell.run(200);
    assert!(cell.doubts(given_ms, given_ms + 10_000));
}

#[test]
fn a_voter_that_hears_no_other_clock_follows_its_own_without_speaking_for_the_cell() {
    let mut cell = Cell::new(&[HOUR_MS, 0, 0]);
    cell.up = 1;
    cell.set(0, 0);
    cell.run(150);
    cell.assert_ahead(0);
    assert!(!cell.clocks[0].is_in_doubt());
    assert_eq!(cell.clocks[0].reading().cell_ms, None);
}
