//! A node's time, which no single wall clock can make jump.
//!
//! The time is the machine's monotonic clock plus an offset. Only [`SteadyClock::compare`] changes that offset, and only as far as
//! the wall clocks of a majority of the voters demand. A replica, or the only voter of a cell, is a majority by itself.
//!
//! 1. A voter starts with its own wall clock. It *confirms* its time with a voter that has confirmed its own, or else with a majority.
//! 2. It follows corrections of up to [`TOLERANCE_MS`] at once.
//! 3. A larger correction contradicts the monotonic clock, so the time is *in doubt*. If the wall clocks come back within
//!    [`STEP_AFTER_MS`], nothing has happened. Otherwise the time makes a *step*.
//! 4. A leader may have given wrong times to transactions before a step, so it reports a [`ClockStep`].
//! 5. A step may itself be wrong, and so may the wall clock at a start. So time that the monotonic clock has not measured counts for
//!    [`Clock::expiry_ms`] only after the node has run for one or two times [`EXPIRY_DELAY_MS`].
//!
//! A voter stores its [`ClockState`], so that 4 and 5 hold across a restart.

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
const EXACT_MS: u64 = 100;
const STEP_AFTER_MS: u64 = 2 * 60_000;
const EXPIRY_DELAY_MS: u64 = 12 * 3_600_000;
/// A stored state is at most this old, unless the disk fails.
const STORE_EVERY_MS: u64 = 60_000;
/// At most this many steps wait for the catalogue, and as many jumps are remembered. The newest stay.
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
    /// The time just after the start, or after the last step.
    set_ms: u64,
    /// While wall clocks contradict the node's time: the last time before they did.
    doubted_ms: Option<u64>,
    /// The time from which the last step back began.
    highest_ms: u64,
    /// Whether the node leads, or has led since its time was last found right.
    has_led: bool,
    /// How far expiry lags behind the time now, and how far it will once `waited_ms` reaches [`EXPIRY_DELAY_MS`].
    lags_ms: [u64; 2],
    waited_ms: u64,
    /// The clock steps that are not yet known to be recorded in the catalogue.
    steps: Vec<ClockStep>,
    /// The last starts and steps, oldest first: the time just afterwards, and how far the time moved.
    jumps: Vec<(u64, i64)>,
    /// The state before the start. It is compared with the time once that is confirmed.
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
                // Distrust a wall clock that is behind a time known to have passed, as before the restart.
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
    pub async fn follow_machine(&self) {
        loop {
            self.compare(&[], Some(1), false);
            tokio::time::sleep(COMPARE_EVERY).await;
        }
    }

    /// Compares the time with the clocks of the `others` that have answered. `voters` counts all voters, this node
    /// included. It is `None` if this node does not vote.
    ///
    /// If the node turns out to have started with a wrong time, this returns that time.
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
        let Some(verdict) = state.judge(&walls, confirmed, voters) else {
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
            state.note_own(step);
            state.move_to(to_ms);
        }
        self.offset_ms.fetch_add(correction, Ordering::Relaxed);
        state.now_ms = to_ms;
        match verdict {
            Verdict::Agreed(_) => {
                state.wait(now_ms.saturating_sub(before_ms));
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

    /// Call this before the node gives a time to a transaction.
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
            // A confirmed time is the cell's, so some leader has used it, even if this node has just handed over.
            has_led: state.has_led || state.is_confirmed,
            ..state.clone()
        })
    }
}

impl Clock for SteadyClock {
    fn unix_ms(&self) -> u64 {
        let (steady_ms, wall_ms) = (self.time_at(self.monotonic_ms()), self.machine.unix_ms());
        match wall_ms.abs_diff(steady_ms) <= EXACT_MS {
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
    /// Judges the time by the sorted wall clocks, and by the times that other voters have confirmed. All are differences from this
    /// node's time. Returns `None` if too few voters have answered.
    fn judge(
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
            // Another voter has made the step already, or this machine's monotonic clock has stood still.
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
        // A time that is too late does lasting harm, because a database's times never go back. So take the earliest clock that is
        // not known to be behind.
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
        self.note_own(step);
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

    /// Counts time that has passed on the monotonic clock.
    fn wait(&mut self, passed_ms: u64) {
        self.waited_ms += passed_ms;
        if self.waited_ms >= EXPIRY_DELAY_MS {
            (self.lags_ms, self.waited_ms) = ([self.lags_ms[1], 0], 0);
        }
    }
}

/// Returns the values that a majority of the voters' sorted clocks are at least and at most. Both are the median if all of an odd number
/// have answered.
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
