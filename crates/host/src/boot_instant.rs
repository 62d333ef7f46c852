//! A monotonic clock that keeps running while the machine is suspended.
//!
//! The clock of [`Instant`] stops during a suspension, but the other nodes go on. So whatever is only true for a limited time must
//! count on [`BootInstant`]: a lease, a bound on staleness, an expiry. A timeout, or a wait that is safe if it lasts too long, need not.
//!
//! This clock is Tokio's plus the time for which the process was suspended. So a simulation or a test still controls it.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::os::time_since_boot;

/// A smaller change between the two clocks is an error of measurement. Shorter suspensions count once they add up to this.
const TOLERANCE_NS: u64 = 2_000_000;
/// A measurement that took longer than this was interrupted, and is repeated.
const MEASUREMENT_MAX: Duration = Duration::from_nanos(TOLERANCE_NS / 4);

static SUSPENSIONS: LazyLock<Suspensions> = LazyLock::new(Suspensions::new);
static IGNORES_SUSPENSIONS: AtomicBool = AtomicBool::new(false);

/// A moment on a monotonic clock that, like Linux's `CLOCK_BOOTTIME`, includes the time for which the machine was suspended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BootInstant(Instant);

impl BootInstant {
    pub fn now() -> Self {
        let now = Instant::now();
        Self(now + time_suspended(now))
    }

    /// Makes this clock equal to Tokio's in the whole process. A simulation that replaces the C library's clock must call this first,
    /// or the real time that passes would count as suspensions.
    pub fn ignore_suspensions() {
        IGNORES_SUSPENSIONS.store(true, Ordering::Relaxed);
    }

    /// Returns the time since this moment, or zero if it is still to come.
    pub fn elapsed(self) -> Duration {
        Self::now() - self
    }

    pub fn checked_add(self, time: Duration) -> Option<Self> {
        self.0.checked_add(time).map(Self)
    }

    pub fn checked_sub(self, time: Duration) -> Option<Self> {
        self.0.checked_sub(time).map(Self)
    }

    /// Returns this moment on Tokio's clock, to set a timer. A later suspension delays that timer.
    pub fn for_timer(self) -> Instant {
        let now = Instant::now();
        self.0.checked_sub(time_suspended(now)).unwrap_or(now)
    }
}

impl Add<Duration> for BootInstant {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self(self.0 + time)
    }
}

impl AddAssign<Duration> for BootInstant {
    fn add_assign(&mut self, time: Duration) {
        self.0 += time;
    }
}

impl Sub<Duration> for BootInstant {
    type Output = Self;

    fn sub(self, time: Duration) -> Self {
        Self(self.0 - time)
    }
}

impl SubAssign<Duration> for BootInstant {
    fn sub_assign(&mut self, time: Duration) {
        self.0 -= time;
    }
}

impl Sub for BootInstant {
    type Output = Duration;

    /// Returns zero if `earlier` is the later one.
    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

fn time_suspended(now: Instant) -> Duration {
    match IGNORES_SUSPENSIONS.load(Ordering::Relaxed) {
        true => Duration::ZERO,
        false => SUSPENSIONS.total_at(now),
    }
}

/// Measures suspensions by the *gap*: how far the time since boot is ahead of the clock of [`Instant`].
#[derive(Debug)]
struct Suspensions {
    origin: Instant,
    /// The gap when it was last recorded. It is stored after `total_ns` and loaded before it.
    gap_ns: AtomicI64,
    total_ns: AtomicU64,
    /// Held while the gap is measured and recorded, so that each suspension counts once.
    measuring: Mutex<()>,
}

impl Suspensions {
    fn new() -> Self {
        let origin = Instant::from_std(std::time::Instant::now());
        Self {
            origin,
            gap_ns: AtomicI64::new(measure_gap(origin)),
            total_ns: AtomicU64::new(0),
            measuring: Mutex::new(()),
        }
    }

    /// Returns the length of all suspensions so far. `now` must have just been read. It takes no lock unless the gap seems to differ.
    fn total_at(&self, now: Instant) -> Duration {
        let gap_ns = gap(self.origin, now, time_since_boot());
        if gap_ns.abs_diff(self.gap_ns.load(Ordering::Acquire)) >= TOLERANCE_NS {
            let _measuring = self.measuring.lock();
            self.record(measure_gap(self.origin));
        }
        Duration::from_nanos(self.total_ns.load(Ordering::Acquire))
    }

    fn record(&self, gap_ns: i64) {
        let growth_ns = gap_ns - self.gap_ns.load(Ordering::Acquire);
        if growth_ns.unsigned_abs() < TOLERANCE_NS {
            return;
        }
        // The gap can shrink if the clocks' rates differ, as on macOS. It is recorded then too, or it would hide a later suspension.
        let suspended_ns = u64::try_from(growth_ns).unwrap_or(0);
        self.total_ns.fetch_add(suspended_ns, Ordering::AcqRel);
        self.gap_ns.store(gap_ns, Ordering::Release);
    }
}

/// Measures the gap on the real clocks, even if a test has paused Tokio's.
fn measure_gap(origin: Instant) -> i64 {
    loop {
        let (before, since_boot) = (std::time::Instant::now(), time_since_boot());
        if before.elapsed() <= MEASUREMENT_MAX {
            return gap(origin, Instant::from_std(before), since_boot);
        }
    }
}

fn gap(origin: Instant, now: Instant, since_boot: Duration) -> i64 {
    let nanoseconds = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    nanoseconds(since_boot) - nanoseconds(now.saturating_duration_since(origin))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const HOUR_NS: i64 = 3_600_000_000_000;

    /// Returns the total, in whole hours, after the gap has changed by this much.
    fn hours_after(suspensions: &Suspensions, change_ns: i64) -> u64 {
        suspensions.gap_ns.fetch_sub(change_ns, Ordering::AcqRel);
        (suspensions.total_at(Instant::now()) + HOUR / 2).as_secs() / HOUR.as_secs()
    }

    #[test]
    fn each_suspension_counts_once_even_after_the_gap_has_shrunk() {
        let suspensions = Suspensions::new();
        assert_eq!(hours_after(&suspensions, 0), 0);
        assert_eq!(hours_after(&suspensions, HOUR_NS), 1);
        assert_eq!(hours_after(&suspensions, 0), 1);
        assert_eq!(hours_after(&suspensions, -5 * HOUR_NS), 1);
        assert_eq!(hours_after(&suspensions, 2 * HOUR_NS), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn follows_the_paused_clock_of_tokio() {
        let begun = BootInstant::now();
        tokio::time::sleep_until((begun + HOUR).for_timer()).await;
        assert_eq!(begun.elapsed(), HOUR);
    }
}
