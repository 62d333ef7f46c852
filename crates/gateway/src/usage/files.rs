//! Keeps the usage in one file for each day. A line is a [`DatabaseUsage`] in JSON, and the lines of a database add up.
//!
//! Each save appends what has changed, and syncs it. A file that has grown severalfold is compacted to one line per database.
//!
//! A day may have a million databases. So its file is summed up in [`PARTS`] passes, each for the UUIDs with one first digit.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Write};

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::Offset;
use tidemark_host::{DiskPath, Mode, if_exists};
use tidemark_protocol::usage::DatabaseUsage;

use super::add;

/// The number of past days whose files are kept.
const DAYS_KEPT: usize = 35;
/// A file is compacted once it exceeds this multiple of its last compacted size, and [`COMPACT_BYTES_MIN`].
const GROWTH_MAX: u64 = 4;
const COMPACT_BYTES_MIN: u64 = 1 << 20;
/// The number of hexadecimal digits with which a UUID can begin.
pub(super) const PARTS: u32 = 16;

/// A day in UTC.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display)]
pub struct Day(Date);

impl Day {
    pub(super) fn of(unix_ms: u64) -> Self {
        let time = i64::try_from(unix_ms)
            .ok()
            .and_then(|ms| Timestamp::from_millisecond(ms).ok());
        Self(
            Offset::UTC
                .to_datetime(time.unwrap_or(Timestamp::MAX))
                .date(),
        )
    }

    pub fn parse(text: &str) -> Option<Self> {
        text.parse()
            .ok()
            .map(Self)
            .filter(|day| day.to_string() == text)
    }
}

/// The folder of usage files. All methods block.
pub(super) struct Files {
    folder: DiskPath,
    /// The day to which the unsaved counts belong.
    day: Day,
    /// The size of the current file after its last compaction.
    compacted_bytes: u64,
}

impl Files {
    pub(super) fn new(folder: DiskPath, today: Day) -> Self {
        Self {
            folder,
            day: today,
            compacted_bytes: 0,
        }
    }

    fn path(&self, day: Day) -> DiskPath {
        self.folder.join(day.to_string())
    }

    /// Saves the counts that `take` drains. On a full disk, `take` is not called. After any other failure the counts are dropped,
    /// because some may already be in the file.
    pub(super) fn save(
        &mut self,
        take: impl FnOnce() -> Vec<DatabaseUsage>,
        today: Day,
    ) -> io::Result<()> {
        if self
            .folder
            .parent()
            .is_some_and(|it| it.space().is_ok_and(|space| space.free_for_growth() == 0))
        {
            return Err(ErrorKind::StorageFull.into());
        }
        let (day, counts) = (std::mem::replace(&mut self.day, today), take());
        if counts.is_empty() {
            return Ok(());
        }
        let (path, mut lines) = (self.path(day), Vec::new());
        // Start on a new line, since a crash may have left a partial one.
        lines.push(b'\n');
        write_lines(&counts, &mut lines)?;
        let is_new = !path.try_exists()?;
        if is_new {
            self.folder.create_dir_all()?;
            self.compacted_bytes = 0;
        }
        let mut file = path.open_with(Mode {
            may_fail: true,
            ..Mode::APPEND.or_create()
        })?;
        file.write_all(&lines)?;
        file.sync_all()?;
        if is_new {
            self.folder.sync()?;
            self.folder.parent().map_or(Ok(()), |it| it.sync())?;
            self.remove_old(day)?;
        }
        if file.size()? > COMPACT_BYTES_MIN.max(GROWTH_MAX * self.compacted_bytes) {
            path.try_replace_with(|out| {
                (0..PARTS).try_for_each(|part| write_lines(&self.read(day, part)?, out))
            })?;
            self.compacted_bytes = path.size()?;
        }
        Ok(())
    }

    /// Keeps the newest `DAYS_KEPT` files before today. It counts files, so that a clock jump cannot expire them all.
    fn remove_old(&self, today: Day) -> io::Result<()> {
        let earlier = self.days()?.into_iter().rev().filter(|day| *day < today);
        for day in earlier.skip(DAYS_KEPT) {
            self.path(day).remove_file()?;
        }
        Ok(())
    }

    /// Lists the days that have a file, oldest first.
    pub(super) fn days(&self) -> io::Result<Vec<Day>> {
        let paths = if_exists(self.folder.list())?.unwrap_or_default();
        let mut days = Vec::from_iter(paths.iter().filter_map(|path| Day::parse(path.name())));
        days.sort_unstable();
        Ok(days)
    }

    /// Returns a day's sums for the databases whose UUIDs begin with the digit `part`.
    pub(super) fn read(&self, day: Day, part: u32) -> io::Result<Vec<DatabaseUsage>> {
        let (path, mut sums) = (self.path(day), BTreeMap::new());
        for line in BufReader::with_capacity(64 << 10, path.open()?).split(b'\n') {
            let line = line?;
            if part_of(&line) != part {
                continue;
            }
            let Ok(DatabaseUsage {
                uuid,
                name,
                regions,
            }) = serde_json::from_slice(&line)
            else {
                if !line.is_empty() {
                    tracing::warn!(path = %path.display(), "a line of usage is cut off or damaged, and does not count");
                }
                continue;
            };
            let empty = || DatabaseUsage {
                uuid,
                name: String::new(),
                regions: Vec::with_capacity(1),
            };
            let sum = sums.entry(uuid).or_insert_with(empty);
            // The name is empty if a request ended after its database had left the node.
            if !name.is_empty() {
                sum.name = name;
            }
            regions
                .iter()
                .for_each(|(region, usage)| add(sum, region, usage));
        }
        Ok(sums.into_values().collect())
    }
}

/// Returns the first digit of a line's UUID, without parsing the line. A damaged line belongs to the first part, which reports it.
fn part_of(line: &[u8]) -> u32 {
    let digit = line.strip_prefix(br#"{"uuid":""#).and_then(<[u8]>::first);
    digit
        .and_then(|it| char::from(*it).to_digit(PARTS))
        .unwrap_or(0)
}

fn write_lines(databases: &[DatabaseUsage], out: &mut dyn Write) -> io::Result<()> {
    for database in databases {
        let mut line = serde_json::to_vec(database)?;
        line.push(b'\n');
        out.write_all(&line)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;
    use tidemark_protocol::DatabaseId;

    use super::*;
    use crate::usage::sent;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    fn counts(databases: u8) -> Vec<DatabaseUsage> {
        let one = |number| DatabaseUsage {
            uuid: DatabaseId::from_bytes([number; 16]),
            name: format!("tenant-{number}"),
            regions: vec![("weur".parse().unwrap(), sent(1, 10))],
        };
        (1..=databases).map(one).collect()
    }

    /// Guards against a wrong bill after a file was compacted, or after a crash in the middle of a line.
    #[test]
    fn sums_survive_summing_up_and_half_a_line() {
        let (home, today) = (TempDir::new().unwrap(), Day::of(DAY_MS));
        let mut files = Files::new(home.path().join("usage"), today);
        for _ in 0..40 {
            files.save(|| counts(250), today).unwrap();
        }
        let path = files.path(today);
        assert!(path.size().unwrap() < COMPACT_BYTES_MIN);
        path.open_with(Mode::APPEND)
            .unwrap()
            .write_all(b"{\"uuid\":\"01")
            .unwrap();
        let mut files = Files::new(home.path().join("usage"), today);
        files.save(|| counts(250), today).unwrap();
        let parts = Vec::from_iter((0..PARTS).map(|part| files.read(today, part).unwrap()));
        assert!(parts.iter().all(|part| part.len() <= 16));
        let sums = parts.concat();
        assert_eq!(sums.len(), 250);
        assert!(sums.iter().all(|it| it.regions[0].1 == sent(41, 410)));
    }

    #[test]
    fn last_minute_of_a_day_counts_for_that_day_and_old_days_go() {
        let home = TempDir::new().unwrap();
        let mut files = Files::new(home.path().join("usage"), Day::of(0));
        for day in 1..=40 {
            files.save(|| counts(1), Day::of(day * DAY_MS)).unwrap();
        }
        let kept = Vec::from_iter((4..40).map(|day| Day::of(day * DAY_MS)));
        assert_eq!(files.days().unwrap(), kept);
        assert_eq!(kept[0].to_string(), "1970-01-05");
    }
}
