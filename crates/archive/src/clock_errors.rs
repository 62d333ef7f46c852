//! Detects whether a wrong clock makes the lookup of a state by time unreliable.
//!
//! A cell records each clock jump that it detects as a [`ClockStep`]. Leaders before 0.4.0 did not, so jumps are also inferred from
//! the commit timestamps:
//!
//! - Timestamps never decrease. After a backward jump, they are stuck at one value until the clock catches up.
//! - An earlier forward jump looks like a pause in writes. A pause is suspect if it is longer than the time from its end to the stuck
//!   value.

use tidemark_protocol::clock::{ClockStep, TOLERANCE_MS};

use crate::error::ArchiveError;
use crate::history::History;

/// Timestamps count as stuck if this many blocks end with the same timestamp. Two may do so by chance.
const STUCK_BLOCKS_MIN: usize = 3;
/// A clock is assumed to have been wrong for at most this long before or after the timestamps got stuck.
const CLOCK_FAULT_MS_MAX: u64 = 24 * 3_600_000;

/// The recorded times of a database's transactions.
#[derive(derive_more::Debug)]
#[debug("RecordedTimes")]
pub struct RecordedTimes<F> {
    /// The time at which each segment of the history begins, oldest first.
    pub starts_ms: Vec<u64>,
    /// The time of each block's last transaction, oldest first.
    pub block_ends_ms: Vec<u64>,
    /// Reads the times of all transactions in the block with this index.
    pub read_block: F,
}

impl<F> RecordedTimes<F> {
    /// Whether a transaction may have been recorded on the wrong side of `time_ms`.
    pub fn are_doubtful_at<E>(
        &self,
        time_ms: u64,
        steps: &[ClockStep],
        now_ms: u64,
    ) -> Result<bool, E>
    where
        F: Fn(usize) -> Result<Vec<u64>, E>,
    {
        for doubtful in steps.iter().filter_map(|step| step.doubtful_times(time_ms)) {
            let first_ms = self.first_after(doubtful.start().saturating_sub(1))?;
            if first_ms.is_some_and(|ms| doubtful.contains(&ms)) {
                return Ok(true);
            }
        }
        // A timestamp never decreases. So a transaction that ran while the clock was behind may have the timestamp of its predecessor,
        // although it ran as late as the end of the step.
        let skips_time =
            |it: &ClockStep| (it.from_ms..it.to_ms).contains(&time_ms) && !is_undone(it, steps);
        if let Some(from_ms) = steps
            .iter()
            .filter(|it| skips_time(it))
            .map(|it| it.from_ms)
            .min()
            && self
                .repeated_timestamp_at(time_ms)?
                .is_some_and(|ms| ms > from_ms)
        {
            return Ok(true);
        }
        let (ends, future_ms) = (&self.block_ends_ms, now_ms.saturating_add(TOLERANCE_MS));
        if time_ms > future_ms && steps.iter().any(|it| it.from_ms > future_ms) {
            // The clock was set back, perhaps wrongly. So `time_ms` may be in the past, though it seems to be in the future.
            return Ok(true);
        }
        if let Some(first_ms) = self.first_after(future_ms)?
            && self.jump_before(first_ms)? <= time_ms
        {
            // Some timestamps are in the future: either they or the current clock are wrong. So a future `time_ms` is doubtful too.
            return Ok(true);
        }
        let still = ends
            .chunk_by(u64::eq)
            .filter(|same| same.len() >= STUCK_BLOCKS_MIN);
        let is_on_record = |ms: &u64| {
            steps
                .iter()
                .any(|it| it.to_ms < it.from_ms && (it.since_ms..=it.from_ms).contains(ms))
        };
        for stuck_ms in still.map(|same| same[0]).filter(|ms| !is_on_record(ms)) {
            let is_doubtful = match time_ms < stuck_ms {
                true => self.jump_before(stuck_ms)? <= time_ms,
                // If the clock was wrong after it was set back, transactions stamped `stuck_ms` may be as late as the next timestamp.
                false => {
                    time_ms - stuck_ms < CLOCK_FAULT_MS_MAX
                        && self.first_after(stuck_ms)?.is_none_or(|ms| time_ms < ms)
                }
            };
            if is_doubtful {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the time of the first transaction after `time_ms`.
    fn first_after<E>(&self, time_ms: u64) -> Result<Option<u64>, E>
    where
        F: Fn(usize) -> Result<Vec<u64>, E>,
    {
        let index = self.block_ends_ms.iter().position(|ms| *ms > time_ms);
        let times = index.map(&self.read_block).transpose()?;
        Ok(times.into_iter().flatten().find(|ms| *ms > time_ms))
    }

    /// Returns the timestamp of the last transaction up to `time_ms`, if the state before that transaction has the same one.
    fn repeated_timestamp_at<E>(&self, time_ms: u64) -> Result<Option<u64>, E>
    where
        F: Fn(usize) -> Result<Vec<u64>, E>,
    {
        let next = self.block_ends_ms.partition_point(|ms| *ms <= time_ms);
        let mut times = Vec::new();
        for index in next.saturating_sub(2)..self.block_ends_ms.len().min(next + 1) {
            times.extend((self.read_block)(index)?);
        }
        let mut newest_first = times.into_iter().rev().filter(|ms| *ms <= time_ms);
        let last_ms = newest_first.next();
        Ok(last_ms.filter(|ms| newest_first.next() == Some(*ms) || self.starts_ms.contains(ms)))
    }

    /// Returns the timestamp before the earliest pause in writes that may really be a forward clock jump.
    fn jump_before<E>(&self, stuck_ms: u64) -> Result<u64, E>
    where
        F: Fn(usize) -> Result<Vec<u64>, E>,
    {
        let may_be_jump = |from_ms: u64, to_ms: u64| {
            stuck_ms.saturating_sub(to_ms) <= to_ms.saturating_sub(from_ms).min(CLOCK_FAULT_MS_MAX)
        };
        let mut before_ms = self.starts_ms.first().copied().unwrap_or(0);
        for (index, end_ms) in self.block_ends_ms.iter().enumerate() {
            if may_be_jump(before_ms, *end_ms) {
                for next_ms in (self.read_block)(index)? {
                    if may_be_jump(before_ms, next_ms) {
                        return Ok(before_ms);
                    }
                    before_ms = next_ms;
                }
            }
            before_ms = *end_ms;
        }
        Ok(stuck_ms)
    }
}

/// Whether a later step went back by about as much as `forward` went ahead. Then the clock was right before `forward`.
fn is_undone(forward: &ClockStep, steps: &[ClockStep]) -> bool {
    let size_ms = forward.to_ms - forward.from_ms;
    steps.iter().any(|back| {
        (back.since_ms.saturating_sub(size_ms / 10)..=back.from_ms).contains(&forward.to_ms)
            && back.from_ms.saturating_sub(back.to_ms).abs_diff(size_ms) <= size_ms / 10
    })
}

impl History {
    /// Whether [`History::at_time`] may name a wrong state, because a clock was wrong.
    pub fn is_doubtful_at(
        &self,
        time_ms: u64,
        steps: &[ClockStep],
        now_ms: u64,
    ) -> Result<bool, ArchiveError> {
        let segments = self.segments.iter();
        let blocks =
            Vec::from_iter(segments.flat_map(|it| it.blocks.iter().map(move |block| (it, block))));
        let times = RecordedTimes {
            starts_ms: self.segments.iter().map(|it| it.start.clock_ms).collect(),
            block_ends_ms: blocks.iter().map(|(_, it)| it.header.clock_ms).collect(),
            read_block: |index: usize| {
                let (segment, block) = blocks[index];
                let block = segment.read(block)?;
                Ok::<_, ArchiveError>(Vec::from_iter(block.points().iter().map(|it| it.clock_ms)))
            },
        };
        times.are_doubtful_at(time_ms, steps, now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first and the last doubtful time up to `now`. All figures are in minutes.
    fn doubtful(blocks: &[&[u64]], steps: &[[u64; 3]], now: u64) -> Option<(u64, u64)> {
        let ms = |minutes: u64| minutes * 60_000;
        let times = RecordedTimes {
            starts_ms: vec![0],
            block_ends_ms: blocks.iter().map(|it| ms(it[it.len() - 1])).collect(),
            read_block: |index: usize| {
                Ok::<_, ()>(Vec::from_iter(blocks[index].iter().copied().map(ms)))
            },
        };
        let steps = Vec::from_iter(steps.iter().map(|step| {
            let [since_ms, from_ms, to_ms] = step.map(ms);
            ClockStep {
                since_ms,
                from_ms,
                to_ms,
            }
        }));
        let mut all =
            (0..now).filter(|it| times.are_doubtful_at(ms(*it), &steps, ms(now)) == Ok(true));
        all.next().zip(all.next_back())
    }

    #[test]
    fn pauses_and_bursts_are_no_wrong_clock() {
        assert_eq!(
            doubtful(&[&[1, 2], &[300, 300, 300], &[300], &[400]], &[], 500),
            None
        );
    }

    #[test]
    fn a_jump_ahead_is_found_while_its_times_lie_in_the_future_and_afterwards() {
        assert_eq!(doubtful(&[&[1, 2, 303, 304]], &[], 10), Some((2, 9)));
        let blocks: [&[u64]; 5] = [&[1, 2, 303], &[304, 305], &[305], &[305], &[310, 320]];
        assert_eq!(doubtful(&blocks, &[], 500), Some((2, 309)));
    }

    #[test]
    fn a_future_time_is_doubtful_only_if_the_clock_was_set_back() {
        let times = RecordedTimes {
            starts_ms: vec![0],
            block_ends_ms: vec![50_000],
            read_block: |_: usize| Ok::<_, ()>(vec![40_000, 50_000]),
        };
        assert_eq!(times.are_doubtful_at(70_000, &[], 10_000), Ok(true));
        assert_eq!(times.are_doubtful_at(70_000, &[], 60_000), Ok(false));
        let back = ClockStep {
            since_ms: 80_000,
            from_ms: 90_000,
            to_ms: 30_000,
        };
        assert_eq!(times.are_doubtful_at(70_000, &[back], 60_000), Ok(true));
    }

    #[test]
    fn a_write_under_a_late_clock_is_found_by_the_timestamp_that_it_inherits() {
        let (forward, back) = ([10, 12, 300], [300, 305, 17]);
        assert_eq!(
            doubtful(&[&[1, 20, 20, 301]], &[forward], 500),
            Some((20, 299))
        );
        assert_eq!(
            doubtful(&[&[1, 20], &[20], &[301]], &[forward], 500),
            Some((20, 299))
        );
        assert_eq!(doubtful(&[&[1, 20, 301]], &[forward], 500), None);
        assert_eq!(doubtful(&[&[1, 20, 20]], &[forward, back], 500), None);
    }

    #[test]
    fn a_step_concerns_only_databases_that_were_written_before_it() {
        let (forward, back) = ([10, 12, 300], [300, 305, 105]);
        assert_eq!(doubtful(&[&[1, 11]], &[forward], 500), Some((11, 299)));
        assert_eq!(doubtful(&[&[1, 302]], &[back], 500), Some((102, 305)));
        assert_eq!(doubtful(&[&[1, 9, 200, 310]], &[forward, back], 500), None);
    }
}
