//! Checks Flyway's baselines and settings files.

use anyhow::ensure;

use super::FolderScan;
use crate::file_name::{FileName, Kind};

/// Version numbers at or above this are assumed to be dates or timestamps.
const DATE_MIN: u128 = 2000;

impl FolderScan<'_> {
    pub(super) fn flyway_files(&self, letter: char) -> impl Iterator<Item = &FileName> {
        (self.files.iter()).filter(move |it| it.kind == Kind::Flyway(letter))
    }

    /// Whether `baseline` is a Flyway baseline, and migration files between the database's version and its own seem missing.
    pub(super) fn has_version_gap(&self, baseline: &FileName) -> bool {
        let wanted = &baseline.version;
        let has_begun_later = self
            .baseline
            .as_ref()
            .is_some_and(|it| it.version >= *wanted);
        if baseline.kind != Kind::Flyway('B') || has_begun_later {
            return false;
        }
        let mut done = self.applied.clone();
        done.retain(|it| matches!(it.kind, Kind::Flyway('V' | 'B')));
        // Ignore a later version that has no file here: it may belong to another folder.
        done.retain(|it| it.version <= *wanted || self.has_file(&it.path));
        done.sort_by_cached_key(FileName::order);
        let reached = done.last().map_or(&[0][..], |it| &it.version);
        if reached >= &wanted[..] {
            return false;
        }
        let way = self.flyway_files('V').map(|it| &it.version[..]);
        let way = way.filter(|it| reached < *it && *it <= &wanted[..]);
        let way = Vec::from_iter([reached].into_iter().chain(way));
        // Whether this part of the version restarts at 1 (1.5, then 2.1) rather than 0, judging by the earlier versions.
        let begins_with_one = |place: usize| {
            let earlier = self
                .flyway_files('V')
                .filter(|it| it.version[..] <= *reached);
            let parts = earlier.chain(&done).map(|it| it.version.get(place));
            parts.min() == Some(Some(&1))
        };
        let follows = |before: &[u128], after: &[u128]| follows(before, after, begins_with_one);
        // Gaps prove nothing if versions are dates or had gaps before. Then trust the folder if it still has the last applied file.
        let has_had_gaps =
            reached[0] >= DATE_MIN || !done.is_sorted_by(|a, b| follows(&a.version, &b.version));
        let is_whole = has_had_gaps && self.files.iter().any(|it| it.version == reached);
        way.last() != Some(&&wanted[..]) || !(is_whole || way.is_sorted_by(|a, b| follows(a, b)))
    }

    /// Returns the recorded baseline if it covers this file's version but is not in this folder.
    pub(super) fn missing_baseline(&self, file: &FileName) -> Option<&str> {
        let is_in_doubt = file.kind == Kind::Flyway('V') && self.flyway_files('B').next().is_none();
        let baseline = self.baseline.as_ref();
        let baseline = baseline.filter(|it| is_in_doubt && file.version <= it.version);
        baseline.map(|it| &*it.path)
    }

    /// Fails if the file has Flyway settings (`V1__name.sql.conf`) that Tidemark cannot follow.
    pub(super) fn check_flyway_settings(&self, file: &FileName) -> anyhow::Result<()> {
        let name = format!("{}.conf", file.path);
        if !matches!(file.kind, Kind::Flyway(_)) || !self.folder.path.join(&name).is_file() {
            return Ok(());
        }
        for line in self.folder.read(&name)?.split(['\r', '\n']).map(str::trim) {
            let (key, value) = line.split_once('=').unwrap_or((line, ""));
            let is_harmless = match key.trim() {
                // A file with a placeholder is refused in any case.
                "" | "executeInTransaction" | "placeholderReplacement" => true,
                "shouldExecute" => value.trim().eq_ignore_ascii_case("true"),
                "encoding" => value.trim().replace('-', "").eq_ignore_ascii_case("utf8"),
                _ => line.starts_with('#'),
            };
            ensure!(
                is_harmless,
                "{name} has the setting `{line}`, which Tidemark cannot follow: change or remove the migration so that it \
                 does not need the setting, and remove that line"
            );
        }
        Ok(())
    }
}

/// Whether `after` directly follows `before`, as 1.6 or 2.0 follows 1.5. `begins_with_one(i)` is true if component `i` restarts at 1,
/// so that 2.1 follows too.
fn follows(before: &[u128], after: &[u128], begins_with_one: impl Fn(usize) -> bool) -> bool {
    let part = |at| before.get(at).copied().unwrap_or(0);
    let mut rest = after
        .iter()
        .enumerate()
        .skip_while(|(at, it)| **it == part(*at));
    rest.next()
        .is_none_or(|(at, it)| it.checked_sub(1) == Some(part(at)))
        && rest.all(|(at, it)| *it <= u128::from(begins_with_one(at)))
}
