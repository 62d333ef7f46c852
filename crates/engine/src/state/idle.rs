//! Decides which idle databases are closed.

/// The rule for closing idle databases. Time is counted in *looks*, which are the calls of [`IdleRule::pick`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IdleRule {
    /// A database is closed after this many looks without use.
    pub looks_max: u64,
    /// At most this many databases stay open: the most recently used ones.
    pub open_max: usize,
}

impl IdleRule {
    /// Picks the databases to close. `open` has the look before which each was last used, and `files` counts their file
    /// handles, of which they may keep `files_max`.
    ///
    /// A database that was used since the last look stays open, because it would be reopened at once.
    pub fn pick<T>(
        &self,
        now: u64,
        mut open: Vec<(u64, T)>,
        (files, files_max): (usize, usize),
    ) -> impl Iterator<Item = T> {
        open.sort_unstable_by_key(|(used_at, _)| *used_at);
        let many = open.len().saturating_sub(self.open_max);
        let files_each = (files / open.len().max(1)).max(1);
        let wide = files.saturating_sub(files_max).div_ceil(files_each);
        let (excess, looks_max) = (many.max(wide), self.looks_max);
        let due = open
            .into_iter()
            .enumerate()
            .filter(move |(at, (used_at, _))| {
                let looks = now.saturating_sub(*used_at);
                looks > looks_max || (*at < excess && looks > 1)
            });
        due.map(|(_, (_, one))| one)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULE: IdleRule = IdleRule {
        looks_max: 30,
        open_max: 4,
    };

    #[track_caller]
    fn check(used_at: &[u64], files: usize, expected: &[usize]) {
        let open = used_at.iter().enumerate().map(|(n, used_at)| (*used_at, n));
        let mut picked: Vec<_> = RULE.pick(100, open.collect(), (files, 40)).collect();
        picked.sort_unstable();
        assert_eq!(picked, expected);
    }

    #[test]
    fn long_unused_ones_are_closed_however_few_there_are() {
        check(&[69, 70, 100], 9, &[0]);
        check(&[], 0, &[]);
    }

    #[test]
    fn least_recently_used_ones_beyond_the_bound_are_closed() {
        check(&[90, 80, 95, 85, 97, 98], 18, &[1, 3]);
    }

    #[test]
    fn ones_in_use_stay_open_beyond_the_bound() {
        check(&[99, 99, 100, 100, 98, 100], 18, &[4]);
    }

    #[test]
    fn file_handles_beyond_their_bound_close_as_many_as_hold_them() {
        // Four with 15 each, 20 too many.
        check(&[95, 96, 97, 98], 60, &[0, 1]);
        check(&[95, 96, 97, 98], 40, &[]);
    }
}
