//! A time of day that does not jump when one machine's wall clock does. It is used for transaction timestamps and for expiry.
//!
//! The node's time is the monotonic clock plus an offset. [`SteadyClock::compare`] adjusts the offset just enough to agree with the
//! wall clocks of a majority of voters. A replica or a sole voter compares only with its own wall clock.
//!
//! 1. A voter starts from its own wall clock. Its time is *confirmed* once checked against a confirmed voter or a majority.
//! 2. Corrections of up to [`TOLERANCE_MS`] are applied at once.
//! 3. A larger difference puts the time *in doubt*. If it persists for [`STEP_AFTER_MS`], the clock is *stepped* (set), as in NTP.
//! 4. Timestamps that a leader assigned before a step may be wrong, so it reports their range as a [`ClockStep`].
//! 5. A wrong forward jump, by a step or across a restart, must not expire data. So [`Clock::expiry_ms`] ignores the jump until the
//!    node has run for one to two times [`EXPIRY_DELAY_MS`].
//!
//! A voter persists its [`ClockState`], so that rules 4 and 5 hold across restarts.

mod steps;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidemark_protocol::clock::{ClockReading, ClockStep, TOLERANCE_MS};
use tidemark_protocol::env::Clock;

use crate::timestamp;

/// The wall clock is used directly while it is this close to the node's time, to agree with other local programs.
const WALL_MATCH_MS: u64 = 100;
const STEP_AFTER_MS: u64 = 2 * 60_000;
const EXPIRY_DELAY_MS: u64 = 12 * 3_600_000;
/// The interval at which the clock's state is saved to disk.
const STORE_EVERY_MS: u64 = 60_000;
/// The maximum length of the `steps` and `jumps` lists. The oldest entries are dropped.
const STEPS_MAX: usize = 64;
/// The interval between comparisons with the wall clock, on a node that has no voters to compare with.
const COMPARE_EVERY: Duration = Duration::from_secs(2);

/// A node's time.
#[derive(derive_more::Debug)]
#[debug("SteadyClock({state:?})")]
pub struct SteadyClock {
    machine: Arc<dyn Clock>,
    /// The node's time minus the monotonic clock. It changes only while `state` is locked.
    offset_ms: AtomicI64,
    state: Mutex<ClockState>,
}

/// The clock's persistent state. Times are in milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClockState {
    /// The time of the last comparison.
    now_ms: u64,
    /// The node's time just after it was last set, at startup or by a large correction.
    set_ms: u64,
    /// While wall clocks contradict the node's time: the last time before they did.
    doubted_ms: Option<u64>,
    /// The node's time just before it was last set backwards.
    highest_ms: u64,
    /// Whether this node has been leader, and so may have timestamped transactions, since its time was last verified.
    has_led: bool,
    /// How far the expiry clock lags the node's time: now, and after `waited_ms` reaches [`EXPIRY_DELAY_MS`].
    lags_ms: [u64; 2],
    waited_ms: u64,
    /// The clock steps that are not yet known to be recorded in the catalogue.
    steps: Vec<ClockStep>,
    /// The recent jumps from restarts and large corrections, oldest first, as (time after the jump, size of the jump).
    jumps: Vec<(u64, i64)>,
    /// The state saved by the previous run. Once the time is verified, it shows whether that run's clock was wrong.
    last_run: Option<Box<Self>>,
    #[serde(skip)]
    is_confirmed: bool,
    #[serde(skip)]
    has_heard_others: bool,
    /// Whether the node's own wall clock was wrong at the last comparison.
    #[serde(skip)]
    is_wall_wrong: bool,
}

/// The information about time that is left from the node's previous run.
#[derive(Debug)]
pub enum LastRun {
    /// The node has no data that could expire.
    None,
    /// The node has no stored state, and last wrote its files at this time.
    Files(u64),
    Stored(ClockState),
}

/// Another voter's clocks, read between two values of this machine's monotonic clock.
#[derive(Debug)]
pub struct ClockSample {
    pub reading: ClockReading,
    pub asked_ms: u64,
    pub answered_ms: u64,
}

impl SteadyClock {
    pub fn new(machine: Arc<dyn Clock>, last_run: LastRun) -> Self {
        let (mut now_ms, monotonic_ms) = (machine.unix_ms(), machine.monotonic_ms());
        let mut state = ClockState::default();
        match last_run {
            LastRun::None => {
                state.move_to(now_ms);
                state.lags_ms = [0; 2];
            }
            LastRun::Files(written_ms) => {
                state.now_ms = written_ms;
                state.move_to(now_ms);
            }
            LastRun::Stored(mut stored) => {
                // The wall clock is earlier than a time known to have passed, so it is wrong. Continue from the saved time.
                if now_ms + TOLERANCE_MS < stored.now_ms.saturating_sub(stored.lags_ms[0]) {
                    now_ms = stored.now_ms;
                }
                let earlier = stored.last_run.take().filter(|_| !stored.has_led);
                state = stored.clone();
                state.move_to(now_ms);
                (state.has_led, state.last_run) = (false, earlier.or(Some(Box::new(stored))));
            }
        }
        Self {
            machine,
            offset_ms: AtomicI64::new(difference(now_ms, monotonic_ms)),
            state: Mutex::new(state),
        }
    }

    /// Compares the time with the machine's wall clock alone, for ever.
    pub async fn follow_wall_clock(&self) {
        loop {
            self.compare(&[], Some(1), false);
            tokio::time::sleep(COMPARE_EVERY).await;
        }
    }

    /// Adjusts the node's time using the clock samples of other voters. `voters` is the number of voters including this node, or
    /// `None` if this node is not a voter.
    ///
    /// Returns the node's startup time if that turns out to have been wrong.
    pub fn compare(
        &self,
        others: &[ClockSample],
        voters: Option<usize>,
        leads: bool,
    ) -> Option<u64> {
        let mut state = self.state.lock();
        let (before_ms, now_ms) = (state.now_ms, self.time_at(self.monotonic_ms()));
        state.now_ms = now_ms;
        state.has_led |= leads;
        state.is_confirmed |= voters == Some(1);
        let start_ms = (!state.is_confirmed).then_some(state.set_ms);

        let ahead = |it: &ClockSample, ms| self.ahead_ms(ms, it.asked_ms, it.answered_ms);
        let mut walls = Vec::from_iter(others.iter().map(|it| ahead(it, it.reading.wall_ms)));
        walls.push(self.wall_ahead_ms());
        walls.sort_unstable();
        let confirmed = others
            .iter()
            .filter_map(|it| Some(ahead(it, it.reading.cell_ms?)));
        state.has_heard_others |= !others.is_empty();
        let Some(verdict) = state.choose_correction(&walls, confirmed, voters) else {
            if !state.has_heard_others {
                // Only this node's own wall clock had disagreed, and it agrees again.
                state.doubted_ms = None;
            }
            return None;
        };

        let (Verdict::Agreed(correction) | Verdict::InDoubt(correction)) = verdict;
        let (to_ms, is_step) = (
            now_ms.saturating_add_signed(correction),
            !agree(correction, 0),
        );
        if is_step {
            let (from, to) = (timestamp(now_ms), timestamp(to_ms));
            tracing::warn!(from, to, "this node has set its time");
            state.doubted_ms.get_or_insert(before_ms);
            let step = state.step(now_ms, to_ms);
            state.record_own_step(step);
            state.move_to(to_ms);
        }
        self.offset_ms.fetch_add(correction, Ordering::Relaxed);
        state.now_ms = to_ms;
        match verdict {
            Verdict::Agreed(_) => {
                state.advance_expiry(now_ms.saturating_sub(before_ms));
                state.confirm(leads, self.wall_ahead_ms());
            }
            Verdict::InDoubt(_) if state.doubted_ms.is_none() => {
                state.doubted_ms = Some(before_ms.min(to_ms));
                tracing::warn!(
                    wall_clocks_ahead_ms = ?walls,
                    "the time is in doubt, because wall clocks have jumped or disagree: check that they are synchronized"
                );
            }
            Verdict::InDoubt(_) => {}
        }
        start_ms.filter(|_| is_step)
    }

    fn time_at(&self, monotonic_ms: u64) -> u64 {
        monotonic_ms.saturating_add_signed(self.offset_ms.load(Ordering::Relaxed))
    }

    /// Returns a clock's smallest possible offset, given the round trip, so that a slow response does not look like skew.
    fn ahead_ms(&self, read_ms: u64, asked_ms: u64, answered_ms: u64) -> i64 {
        let nearest_ms = read_ms
            .max(self.time_at(asked_ms))
            .min(self.time_at(answered_ms));
        difference(read_ms, nearest_ms)
    }

    /// Returns how far the machine's wall clock is ahead of the time.
    pub fn wall_ahead_ms(&self) -> i64 {
        let (asked_ms, wall_ms) = (self.monotonic_ms(), self.machine.unix_ms());
        self.ahead_ms(wall_ms, asked_ms, self.monotonic_ms())
    }

    pub fn is_confirmed(&self) -> bool {
        self.state.lock().is_confirmed
    }

    pub fn is_in_doubt(&self) -> bool {
        self.state.lock().doubted_ms.is_some()
    }

    /// Records that this node is the leader. Call it before timestamping a transaction.
    pub fn note_leading(&self) {
        self.state.lock().has_led = true;
    }

    /// Returns the clock reading that this node sends to other voters.
    pub fn reading(&self) -> ClockReading {
        let state = self.state.lock();
        ClockReading {
            wall_ms: self.machine.unix_ms(),
            cell_ms: state.is_confirmed.then(|| self.unix_ms()),
            steps: state.steps.clone(),
        }
    }

    /// Adds the steps that another voter has reported.
    pub fn add_steps(&self, steps: &[ClockStep]) {
        let mut state = self.state.lock();
        steps.iter().for_each(|step| state.add(*step));
    }

    /// Forgets the steps that are `recorded` in the catalogue, and returns the others.
    pub fn unrecorded_steps(&self, recorded: &[ClockStep]) -> Vec<ClockStep> {
        let mut state = self.state.lock();
        state.steps.retain(|step| !recorded.contains(step));
        state.steps.clone()
    }

    /// Returns the state, if it is time to replace the `stored` one.
    pub fn state_to_store(&self, stored: &ClockState) -> Option<ClockState> {
        let state = self.state.lock();
        let events = |it: &ClockState| {
            (
                it.set_ms,
                it.doubted_ms,
                it.has_led || it.is_confirmed,
                it.steps.clone(),
            )
        };
        let is_old = state.now_ms.abs_diff(stored.now_ms) >= STORE_EVERY_MS;
        (is_old || events(&state) != events(stored)).then(|| ClockState {
            now_ms: self.unix_ms(),
            // A verified time is shared by all voters, so some leader has used it for timestamps, even if this node has not.
            has_led: state.has_led || state.is_confirmed,
            ..state.clone()
        })
    }
}

impl Clock for SteadyClock {
    fn unix_ms(&self) -> u64 {
        let (steady_ms, wall_ms) = (self.time_at(self.monotonic_ms()), self.machine.unix_ms());
        match wall_ms.abs_diff(steady_ms) <= WALL_MATCH_MS {
            true => wall_ms,
            false => steady_ms,
        }
    }

    fn monotonic_ms(&self) -> u64 {
        self.machine.monotonic_ms()
    }

    fn expiry_ms(&self) -> u64 {
        let state = self.state.lock();
        self.unix_ms().saturating_sub(state.lags_ms[0])
    }
}

/// The result of a comparison, with the milliseconds to add to the time.
#[derive(Clone, Copy)]
enum Verdict {
    Agreed(i64),
    InDoubt(i64),
}

impl ClockState {
    /// Decides how to correct the node's time. `walls` has the voters' sorted wall clocks, and `confirmed` the verified times of
    /// other voters, all as offsets from this node's time. Returns `None` if too few voters have responded.
    fn choose_correction(
        &self,
        walls: &[i64],
        confirmed: impl Iterator<Item = i64>,
        voters: Option<usize>,
    ) -> Option<Verdict> {
        let bounds = voters.and_then(|voters| majority_bounds(walls, voters));
        let wanted = bounds.map_or(0, |(least, most)| 0.clamp(least, most));
        let confirmed = confirmed.min_by_key(|it| it.abs_diff(wanted));
        let is_overdue = self
            .doubted_ms
            .is_some_and(|ms| self.now_ms >= ms + STEP_AFTER_MS);
        if self.is_confirmed {
            // Correct at once if another voter's verified time agrees: it corrected first, or our monotonic clock was paused.
            let is_shared = confirmed.is_some_and(|it| agree(it, wanted));
            return bounds.map(|_| match agree(wanted, 0) || is_overdue || is_shared {
                true => Verdict::Agreed(wanted),
                false => Verdict::InDoubt(0),
            });
        }
        let is_agreed = bounds.is_some_and(|(least, most)| agree(least, most));
        if let Some(correction) = confirmed.or(is_agreed.then_some(wanted)) {
            return Some(Verdict::Agreed(correction));
        }
        if is_overdue && !self.has_heard_others {
            // The other voters are unreachable, or their release reports no clocks. So use this node's own wall clock.
            return walls
                .first()
                .filter(|it| !agree(**it, 0))
                .map(|it| Verdict::InDoubt(*it));
        }
        // Choose the earliest wall clock that is not known to be slow. A fast clock does lasting harm, because a database's
        // timestamps can never decrease.
        let is_possible = |it: &i64| *it < 0 && it.unsigned_abs() <= self.lags_ms[0];
        let earliest = walls
            .iter()
            .copied()
            .find(is_possible)
            .filter(|it| bounds.is_some() && !agree(*it, 0));
        let differs = walls.iter().any(|it| !agree(*it, 0));
        differs.then_some(Verdict::InDoubt(earliest.unwrap_or(0)))
    }

    /// Notes that the time is right, and that the node's own wall clock is `ahead_ms` ahead of it.
    fn confirm(&mut self, leads: bool, ahead_ms: i64) {
        (self.has_led, self.is_confirmed) = (leads, true);
        if self.doubted_ms.take().is_some() {
            tracing::info!("the time is no longer in doubt");
        }
        let step = self
            .last_run
            .take()
            .and_then(|it| it.step_at_start(self.now_ms));
        self.record_own_step(step);
        let was_wrong = std::mem::replace(&mut self.is_wall_wrong, !agree(ahead_ms, 0));
        if self.is_wall_wrong && !was_wrong {
            tracing::warn!(
                ahead_ms,
                "this machine's wall clock disagrees with the cell's time, and is not used: check that it is synchronized"
            );
        }
    }

    /// Sets the time, without letting expiry advance.
    fn move_to(&mut self, to_ms: u64) {
        let skipped_ms = difference(to_ms, self.now_ms);
        self.lags_ms = self
            .lags_ms
            .map(|lag| lag.saturating_add_signed(skipped_ms));
        (self.now_ms, self.set_ms, self.doubted_ms) = (to_ms, to_ms, None);
        match self.jump_undone_by(skipped_ms) {
            Some(index) => self.jumps.truncate(index),
            None => self.jumps.push((to_ms, skipped_ms)),
        }
        self.jumps
            .drain(..self.jumps.len().saturating_sub(STEPS_MAX));
    }

    /// Counts elapsed monotonic time, and lets the expiry clock catch up with jumps that are old enough.
    fn advance_expiry(&mut self, passed_ms: u64) {
        self.waited_ms += passed_ms;
        if self.waited_ms >= EXPIRY_DELAY_MS {
            (self.lags_ms, self.waited_ms) = ([self.lags_ms[1], 0], 0);
        }
    }
}

/// Returns `(low, high)` such that a majority of the voters' clocks are at least `low`, and a majority at most `high`. `clocks` is
/// sorted. If all of an odd number of voters responded, both are the median.
fn majority_bounds(clocks: &[i64], voters: usize) -> Option<(i64, i64)> {
    let majority = voters.max(clocks.len()) / 2 + 1;
    let least = clocks[clocks.len().checked_sub(majority)?];
    Some((least, clocks[majority - 1]))
}

fn agree(one_ms: i64, other_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) <= TOLERANCE_MS
}

fn difference(later_ms: u64, earlier_ms: u64) -> i64 {
    later_ms.wrapping_sub(earlier_ms).cast_signed()
}
