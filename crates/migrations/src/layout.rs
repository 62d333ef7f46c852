//! Decides which files of the folder are migrations, in which order they run, and why the others are left out.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use md5::{Digest as _, Md5};
use serde::Deserialize;
use tidemark_protocol::sql::skip_to_statement;

use crate::file_name::{FileName, Kind, base_name};
use crate::folder::Folder;
use crate::sections;

/// drizzle-kit before 1.0 lists its migrations in this file.
const JOURNAL: &str = "meta/_journal.json";
/// Separates the file name from the checksum in the recorded name of a repeatable migration.
pub const CHECKSUM_SEPARATOR: &str = " #";
/// Version numbers at or above this are assumed to be dates or timestamps.
const DATE_MIN: u128 = 2000;

#[derive(Debug)]
pub struct Layout {
    /// The migrations in their order.
    pub migrations: Vec<MigrationFile>,
    /// The SQL files that are not run, grouped by reason.
    pub left_out: BTreeMap<&'static str, Vec<String>>,
}

#[derive(Debug)]
pub struct MigrationFile {
    pub file: FileName,
    /// The migration's name in the migrations table.
    pub name: String,
    /// For a repeatable migration, the recorded names of its earlier runs, which the next run replaces.
    pub earlier_runs: Vec<String>,
    /// If the migration cannot be applied: the reason, and what the user should do.
    pub rejection_reason: Option<String>,
    /// Whether this is a Flyway baseline (a full schema, for new databases only) whose version this database may be unable to reach,
    /// because migration files before it seem to be missing.
    pub has_version_gap: bool,
}

/// The folder's files and the database's applied migrations, from which the layout is computed.
struct FolderScan<'a> {
    folder: &'a Folder,
    recorded: &'a [&'a str],
    /// What Tidemark or Flyway has applied.
    applied: Vec<FileName>,
    files: Vec<FileName>,
    /// Whether the files belong to a tool that, unlike wrangler, runs only numbered files.
    is_of_other_tool: bool,
    /// The Flyway baseline that replaces all migrations up to its version in this database. Its file may be deleted.
    baseline: Option<FileName>,
}

impl Layout {
    pub fn of(folder: &Folder, recorded: &[&str]) -> anyhow::Result<Self> {
        Self::after_flyway(folder, recorded, &[])
    }

    /// Computes the layout, counting the files that Flyway has applied (`by_flyway`). If there are any, no baseline runs.
    pub fn after_flyway(
        folder: &Folder,
        recorded: &[&str],
        by_flyway: &[FileName],
    ) -> anyhow::Result<Self> {
        let scan = FolderScan::new(folder, recorded, by_flyway)?;
        let (mut files, mut left_out) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for file in &scan.files {
            match scan.reason_to_leave_out(file) {
                Some(reason) => left_out.entry(reason).or_default().push(file.path.clone()),
                None => files.push(file),
            }
        }
        ensure!(
            !files.is_empty()
                || left_out.is_empty()
                || scan.flyway_files('B').any(FileName::is_at_top),
            "no file in '{}' is a migration: name the folder that has them with --dir. It has {}",
            folder.path.display(),
            left_out
                .into_values()
                .flatten()
                .collect::<Vec<_>>()
                .join(", ")
        );
        let journal = scan.journal()?;
        let place = |file: &FileName| journal.iter().position(|path| *path == file.path);
        if files.iter().all(|file| place(file).is_some()) {
            files.sort_by_key(|file| place(file));
        }
        let mut migrations = Vec::new();
        for (index, file) in files.iter().copied().enumerate() {
            migrations.push(MigrationFile {
                name: scan.recorded_name(file)?,
                earlier_runs: scan.earlier_runs(file),
                rejection_reason: scan.rejection_reason(file, &files[..index], &files, &journal),
                has_version_gap: scan.has_version_gap(file),
                file: file.clone(),
            });
        }
        Ok(Self {
            migrations,
            left_out,
        })
    }
}

impl<'a> FolderScan<'a> {
    fn new(
        folder: &'a Folder,
        recorded: &'a [&'a str],
        by_flyway: &[FileName],
    ) -> anyhow::Result<Self> {
        let files = folder.files()?;
        let is_numbered_plain = |it: &FileName| it.kind == Kind::Plain && !it.version.is_empty();
        let has_plain = files.iter().any(is_numbered_plain);
        let is_of_other_tool = files.iter().any(|file| match file.kind {
            Kind::Plain if file.version.is_empty() => false,
            Kind::Plain => (folder.read(&file.path)).is_ok_and(|it| sections::has_directives(&it)),
            Kind::Up | Kind::Nested | Kind::Flyway(_) => !has_plain,
            Kind::Down | Kind::Program | Kind::Elsewhere => false,
        });
        let mut applied = Vec::from_iter(recorded.iter().copied().filter_map(FileName::of));
        // Map each file in Flyway's table to the file with the same base name in this folder.
        let as_here = |old: &FileName| {
            files
                .iter()
                .find(|it| base_name(&it.path) == base_name(&old.path))
                .unwrap_or(old)
                .clone()
        };
        applied.extend(by_flyway.iter().map(as_here));
        let is_new = recorded.is_empty() && by_flyway.is_empty();
        let baselines = (if is_new { &files } else { &applied }).iter();
        let baselines = baselines.filter(|file| file.kind == Kind::Flyway('B'));
        Ok(Self {
            baseline: baselines.max_by_key(|it| it.order()).cloned(),
            applied,
            folder,
            recorded,
            files,
            is_of_other_tool,
        })
    }

    fn reason_to_leave_out(&self, file: &FileName) -> Option<&'static str> {
        if self.is_down_migration(file) {
            return Some("it undoes a migration");
        }
        if let Some(is_match) = self.folder.matches(&file.path) {
            return (!is_match).then_some("it does not match migrations_pattern");
        }
        if self.recorded.contains(&&*file.path) {
            return None;
        }
        let is_numbered_at_top = |it: &FileName| it.is_at_top() && !it.version.is_empty();
        let has_numbered_at_top = self.files.iter().any(is_numbered_at_top);
        let baseline = self.baseline.as_ref();
        let is_replaced = baseline.is_some_and(|it| file.version <= it.version);
        match file.kind {
            _ if file.path.split('/').any(|part| part.starts_with('.')) => Some("it is hidden"),
            Kind::Program if !self.is_of_other_tool => Some("it is not SQL"),
            Kind::Elsewhere => Some("it is in a subfolder"),
            Kind::Flyway(_) if !file.is_at_top() && !self.is_of_other_tool => {
                Some("it is in a subfolder")
            }
            Kind::Flyway('B') if self.has_version_gap(file) => None,
            Kind::Flyway('B') if baseline.is_none_or(|it| it.path != file.path) => {
                Some("only a new database begins with a baseline, the newest")
            }
            Kind::Flyway('V') if is_replaced && self.missing_baseline(file).is_none() => {
                Some("a baseline replaces it")
            }
            Kind::Plain if file.version.is_empty() && self.is_of_other_tool => {
                Some("it has no number")
            }
            Kind::Nested if file.version.is_empty() && has_numbered_at_top => {
                Some("it has no number")
            }
            Kind::Nested if self.has_copy_at_top(file) => Some("a file at the top has its SQL"),
            Kind::Plain
            | Kind::Up
            | Kind::Down
            | Kind::Nested
            | Kind::Flyway(_)
            | Kind::Program => None,
        }
    }

    fn is_down_migration(&self, file: &FileName) -> bool {
        let mut peers = self.files.iter().filter(|it| it.version == file.version);
        match file.kind {
            Kind::Down => true,
            _ if self.originals(file).any(|it| self.is_down_migration(it)) => true,
            // In Flyway, `U1__…` undoes `V1__…`. In refinery (another tool), a `U` file is an ordinary migration with no `V` twin.
            Kind::Flyway('U') => peers.any(|it| it.kind == Kind::Flyway('V')),
            _ if file.down_words == 0 => false,
            Kind::Plain if file.version.is_empty() => true,
            // `5_scale_down.sql` is a migration, unless it is the counterpart of `5_scale.sql` or `5_scale_up.sql`.
            Kind::Plain | Kind::Elsewhere => peers.any(|it| {
                it.down_words < file.down_words && (it.words == file.words || file.words.is_empty())
            }),
            Kind::Up | Kind::Nested | Kind::Flyway(_) | Kind::Program => false,
        }
    }

    fn originals(&self, copy: &FileName) -> impl Iterator<Item = &FileName> {
        self.files.iter().filter(move |it| copy.is_copy_of(it))
    }

    fn flyway_files(&self, letter: char) -> impl Iterator<Item = &FileName> {
        (self.files.iter()).filter(move |it| it.kind == Kind::Flyway(letter))
    }

    /// Whether `baseline` is a Flyway baseline, and migration files between the database's version and its own seem missing.
    fn has_version_gap(&self, baseline: &FileName) -> bool {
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

    fn has_file(&self, path: &str) -> bool {
        self.files.iter().any(|it| it.path == path)
    }

    /// Returns the recorded baseline if it covers this file's version but is not in this folder.
    fn missing_baseline(&self, file: &FileName) -> Option<&str> {
        let is_in_doubt = file.kind == Kind::Flyway('V') && self.flyway_files('B').next().is_none();
        let baseline = self.baseline.as_ref();
        let baseline = baseline.filter(|it| is_in_doubt && file.version <= it.version);
        baseline.map(|it| &*it.path)
    }

    /// Fails if the file has Flyway settings (`V1__name.sql.conf`) that Tidemark cannot follow.
    fn check_flyway_settings(&self, file: &FileName) -> anyhow::Result<()> {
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

    /// Whether a top-level file has the same SQL as `nested`. Projects that use Prisma with wrangler keep both.
    fn has_copy_at_top(&self, nested: &FileName) -> bool {
        let text = |file: &FileName| self.folder.read(&file.path).ok();
        let own = text(nested).unwrap_or_default();
        let is_copy = |other: String| other.split_whitespace().eq(own.split_whitespace());
        let at_top = self.files.iter().filter(|it| it.kind == Kind::Plain);
        at_top.filter_map(text).any(is_copy)
    }

    /// Returns the files in drizzle-kit's journal. In a wrangler project it returns none, as wrangler ignores the journal.
    fn journal(&self) -> anyhow::Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Journal {
            entries: Vec<Entry>,
        }
        #[derive(Deserialize)]
        struct Entry {
            tag: String,
        }
        if self.folder.uses_wrangler || !self.folder.path.join(JOURNAL).is_file() {
            return Ok(Vec::new());
        }
        let journal = serde_json::from_str::<Journal>(&self.folder.read(JOURNAL)?);
        let entries = journal.with_context(|| format!("read {JOURNAL}"))?.entries;
        let paths = Vec::from_iter(entries.into_iter().map(|it| it.tag + ".sql"));
        for path in &paths {
            ensure!(
                self.recorded.contains(&&**path) || self.has_file(path),
                "{JOURNAL} lists {path}, but there is no such file: restore it, or remove the entry"
            );
        }
        Ok(paths)
    }

    fn recorded_name(&self, file: &FileName) -> anyhow::Result<String> {
        let path = &file.path;
        // A moved file keeps its recorded name. Flyway identifies migrations by version, so users move old ones to subfolders.
        let name = base_name(path);
        let is_moved = |old: &&&str| base_name(old) == name && !self.has_file(old);
        if file.kind == Kind::Flyway('V')
            && !self.recorded.contains(&&**path)
            && let Some(old) = self.recorded.iter().find(is_moved)
        {
            return Ok((*old).to_owned());
        }
        // wrangler records a repeatable migration by its name alone, and runs it once.
        if file.kind != Kind::Flyway('R') || self.recorded.contains(&&**path) {
            return Ok(path.clone());
        }
        let checksum = Md5::digest(self.folder.read(path)?.replace("\r\n", "\n"));
        let checksum = u128::from_be_bytes(checksum.into());
        let name = format!("{path}{CHECKSUM_SEPARATOR}{checksum:032x}");
        let is_same = |old: &String| base_name(old) == base_name(&name);
        let last = self.earlier_runs(file).pop();
        Ok(last.filter(is_same).unwrap_or(name))
    }

    /// Returns the recorded names of a repeatable migration, including those from before it moved to another subfolder.
    fn earlier_runs(&self, file: &FileName) -> Vec<String> {
        let is_its = |recorded: &&&str| {
            recorded
                .rsplit_once(CHECKSUM_SEPARATOR)
                .is_some_and(|(old, _)| {
                    old == file.path
                        || (base_name(old) == base_name(&file.path) && !self.has_file(old))
                })
        };
        self.recorded
            .iter()
            .filter(is_its)
            .map(|it| (*it).to_owned())
            .collect()
    }

    fn rejection_reason(
        &self,
        file: &FileName,
        earlier: &[&FileName],
        all: &[&FileName],
        journal: &[String],
    ) -> Option<String> {
        if let Some(original) = self.originals(file).next() {
            return Some(format!(
                "it seems to be a copy of {}: remove it, or give it a number and a name of its own",
                original.path
            ));
        }
        if let Err(error) = self.check_flyway_settings(file) {
            return Some(format!("{error:#}"));
        }
        if self.has_version_gap(file) {
            return Some(format!(
                "only a new database runs a baseline, and the folder may lack files between this database's version and that of \
                 the baseline: put them back, or, if none is missing, give --skip-baseline {}",
                file.path
            ));
        }
        if let Some(baseline) = self.missing_baseline(file) {
            return Some(format!(
                "the database began with {baseline}, which is not in this folder and may include this file: put it back, or give \
                 this folder its own --table if it has nothing to do with it"
            ));
        }
        let others = || all.iter().filter(|it| it.path != file.path);
        let mut peers = others().filter(|it| !it.version.is_empty() && it.version == file.version);
        let text = self.folder.read(&file.path).unwrap_or_default();
        let has_text = |other: String| other.split_whitespace().eq(text.split_whitespace());
        let mut same_number = others().filter(|it| it.has_number_of(file));
        if !skip_to_statement(&text).is_empty()
            && let Some(twin) =
                same_number.find(|it| self.folder.read(&it.path).is_ok_and(has_text))
        {
            let twin = &twin.path;
            return Some(format!(
                "{twin} has the same number and the same SQL: remove the copy"
            ));
        }
        let is_earlier = |stem: &&str| {
            let path = format!("{stem}.sql");
            self.recorded.contains(&&*path) || earlier.iter().any(|it| it.path == path)
        };
        match file.kind {
            Kind::Flyway('U') if others().any(|it| it.kind == Kind::Flyway('V')) => Some(
                "Flyway would take it for the undoing of a migration, and refinery for a migration: remove it, or begin its name with V"
                    .to_owned(),
            ),
            Kind::Flyway(_) if sections::has_placeholder(&text) => {
                Some("it has a placeholder of Flyway, ${…}: write its value into the file".to_owned())
            }
            Kind::Up | Kind::Flyway(_) => {
                let name = base_name(&file.path);
                if let Some(twin) = others().find(|it| file.kind == Kind::Flyway('R') && base_name(&it.path) == name) {
                    return Some(format!("{} has the same name: remove one of them, or rename it", twin.path));
                }
                let twin = &peers.find(|it| it.kind == file.kind)?.path;
                Some(format!("{twin} has the same version: remove one of them, or give it another"))
            }
            Kind::Nested => {
                let is_twin = |it: &&&FileName| it.kind == Kind::Plain && it.words == file.words;
                let twin = &others().find(is_twin)?.path;
                Some(format!("{twin} seems to be the same migration: remove one of them, or rename it"))
            }
            Kind::Plain if !journal.is_empty() && !journal.contains(&file.path) => {
                let twin = &peers.find(|it| journal.contains(&it.path))?.path;
                Some(format!(
                    "{JOURNAL} lists {twin} for this number, so drizzle-kit would not run the file: remove it, or give it a number of its own"
                ))
            }
            Kind::Plain => {
                let needed = sections::dependencies(&text).find(|stem| !is_earlier(stem))?;
                let is_later = others().any(|it| it.path == format!("{needed}.sql"));
                is_later.then(|| format!("it depends on {needed}, which comes later: number the files in their order"))
            }
            Kind::Down | Kind::Program | Kind::Elsewhere => None,
        }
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::fs;

    use super::*;

    /// Makes files from lines of `name` or `name=text`.
    fn folder(files: &[&str]) -> (tempfile::TempDir, Folder) {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("[db]");
        for file in files {
            let (name, text) = file.split_once('=').unwrap_or((file, file));
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), text).unwrap();
        }
        (directory, Folder::new(root, None).unwrap())
    }

    /// Asserts that the migrations are `wanted`, in order, with `!` before a refused one, and that all other SQL files are reported.
    #[track_caller]
    fn check_after(recorded: &[&str], files: &[&str], wanted: &str) {
        let (_directory, folder) = folder(files);
        let layout = Layout::of(&folder, recorded).unwrap();
        let shown = layout.migrations.iter().map(|it| {
            let sign = if it.rejection_reason.is_some() {
                "!"
            } else {
                ""
            };
            format!("{sign}{}", it.file.path)
        });
        assert_eq!(shown.collect::<Vec<_>>().join(" "), wanted);
        let left_out: Vec<_> = layout.left_out.into_values().flatten().collect();
        for name in files.iter().filter_map(|it| it.split('=').next()) {
            let is_named = wanted.contains(name) || left_out.iter().any(|it| it == name);
            assert!(is_named || !name.ends_with(".sql"), "{name}");
        }
    }

    #[track_caller]
    fn check(files: &str, wanted: &str) {
        check_after(&[], &Vec::from_iter(files.split(' ')), wanted);
    }

    #[test]
    fn versions_are_compared_as_numbers() {
        check(
            "seed.sql 10_c.SQL 9_b.sql 9_a.sql ._9_a.sql 12.md 13_data.ts meta/20.sql",
            "9_a.sql 9_b.sql 10_c.SQL seed.sql",
        );
        check("step10.sql step9.sql", "step9.sql step10.sql");
        check(
            "1.10_c.sql 1.9_b.sql 1_a.sql",
            "1_a.sql 1.9_b.sql 1.10_c.sql",
        );
        check(
            "R__view.sql V10__d.sql old/V9__c.sql V1_10__b.sql V1.9__a.sql afterMigrate.sql",
            "V1.9__a.sql V1_10__b.sql old/V9__c.sql V10__d.sql R__view.sql",
        );
        check(
            "2019-01-01-000000-0000_c/up.sql 20180601120000_b/up.sql 2018-01-14-171611_a/up.sql",
            "2018-01-14-171611_a/up.sql 20180601120000_b/up.sql 2019-01-01-000000-0000_c/up.sql",
        );
    }

    #[test]
    fn files_that_undo_are_left_out() {
        for (up, down) in [
            ("1_a.up.sql", "1_a.down.sql"),
            ("1_a/up.sql", "1_a/down.sql"),
            ("1_a/migration.sql", "1_a/down.sql"),
            ("1.a.sql", "1.a.rollback.sql"),
            ("1.do.a.sql", "1.undo.a.sql"),
            ("1-a-up.sql", "1-a-down.sql"),
            ("1_a.sql", "1_a_rollback.sql"),
            ("1_scale_down.sql", "1_scale_down_rollback.sql"),
            ("add_down_votes.sql", "rollback_1.sql"),
            ("V1__a.sql", "U1.0__a.sql"),
        ] {
            check(&format!("{up} {down}"), up);
        }
        for migrations in ["1_scale_up.sql 2_scale_down.sql", "U1__a.sql U2__b.sql"] {
            check(migrations, migrations);
        }
    }

    const COPY_MARKS: [&str; 12] = [
        " - Copy",
        " - Copy (2)",
        " — копия",
        " (1)",
        "(1)",
        " copy",
        " copy 2",
        " 2",
        "_COPY",
        "_BACKUP_123",
        "_LOCAL_123",
        "-DESKTOP-AB12",
    ];

    #[test]
    fn copies_of_files_that_undo_are_left_out() {
        for (up, down) in [
            ("1_a.up.sql", "1_a.down"),
            ("1_a.UP.sql", "1_a.DOWN"),
            ("1_a/up.sql", "1_a/down"),
            ("1.a.sql", "1.a.rollback"),
            ("1-a-up.sql", "1-a-down"),
            ("1_a.sql", "1_undo_a"),
            ("V1__a.sql", "U1__a"),
        ] {
            for mark in COPY_MARKS {
                let (original, copy) = (format!("{down}.sql"), format!("{down}{mark}.sql"));
                check_after(&[], &[up, original.as_str(), copy.as_str()], up);
            }
        }
        for copy in ["1_a.down - Copy.sql", "1_a_rollback (1).sql"] {
            check_after(&[], &["1_a.sql", copy], "1_a.sql");
        }
        check(
            "1_a.up.sql 1_a.down.sql 1_a.down_old.sql 1_a.down2.sql",
            "1_a.up.sql",
        );
    }

    #[test]
    fn copies_of_migrations_are_refused() {
        for (stem, rest) in [
            ("1_a.up", ".sql"),
            ("1_a", ".sql"),
            ("1_a", "/up.sql"),
            ("R__a", ".sql"),
        ] {
            let original = format!("{stem}{rest}");
            let copies = COPY_MARKS.map(|mark| format!("{stem}{mark}{rest}"));
            for copy in copies.into_iter().chain([format!("Copy of {original}")]) {
                let (_directory, folder) = folder(&[original.as_str(), copy.as_str()]);
                let layout = Layout::of(&folder, &[]).unwrap();
                let runs = layout
                    .migrations
                    .iter()
                    .filter(|it| it.rejection_reason.is_none());
                let runs = Vec::from_iter(runs.map(|it| it.file.path.as_str()));
                assert_eq!(runs, [original.as_str()], "{copy}");
            }
        }
        for mark in ["old", "sql", "sync-conflict-20260101-ABC"] {
            let (_directory, folder) = folder(&["1_a.sql", &format!("1_a.{mark}.sql")]);
            let layout = Layout::of(&folder, &[]).unwrap();
            let mut runs = layout
                .migrations
                .iter()
                .filter(|it| it.rejection_reason.is_none());
            assert!(runs.all(|it| it.name == "1_a.sql"), "{mark}");
        }
    }

    #[test]
    fn the_same_sql_under_one_number_is_refused() {
        check("1_a.sql=A; 1_a-1.sql=A;", "!1_a-1.sql !1_a.sql");
        check("1_a.sql=A; 01_a.sql=A;\r\n", "!01_a.sql !1_a.sql");
        check("1_a.sql=A; 2_a.sql=A;", "1_a.sql 2_a.sql");
        check("1_a.sql=--Empty 1_b.sql=--Empty", "1_a.sql 1_b.sql");
        check(
            "2026_01_a.sql=A; 2026_02_a.sql=A;",
            "2026_01_a.sql 2026_02_a.sql",
        );
    }

    #[test]
    fn ordinary_names_are_not_taken_for_copies() {
        let files = [
            "1 - init.sql",
            "2_users (1).sql",
            "3_drop_down_menu.sql",
            "4_copy_users.sql",
            "5_users.sql",
            "5_users_2.sql",
            "5_users_backup.sql",
            "5_users_index.sql",
            "5_users_old.sql",
            "6_users_copy.sql",
            "7.down_votes.sql",
            "8_scale_down (again).sql",
        ];
        check_after(&[], &files, &files.join(" "));
    }

    #[test]
    fn flyways_settings_are_refused_if_they_change_the_outcome() {
        for (settings, wanted) in [
            ("# Why.\r\nexecuteInTransaction = false\r\n", "V1__a.sql"),
            ("encoding=UTF-8\nshouldExecute=true", "V1__a.sql"),
            (
                "executeInTransaction=false\nshouldExecute=false",
                "!V1__a.sql",
            ),
            ("shouldExecute=${stage}==test", "!V1__a.sql"),
            ("encoding=ISO-8859-1", "!V1__a.sql"),
        ] {
            let settings = format!("V1__a.sql.conf={settings}");
            check_after(&[], &["V1__a.sql", settings.as_str()], wanted);
        }
    }

    #[test]
    fn files_and_folders_may_be_mixed() {
        check("seed.sql 2_a/migration.sql", "2_a/migration.sql");
        check(
            "3_c.sql 2_b/migration.sql 1_a.sql",
            "1_a.sql 2_b/migration.sql 3_c.sql",
        );
        check("1_a.sql=same 2026_b/migration.sql=same", "1_a.sql");
        check(
            "1_a.sql 2026_a/migration.sql",
            "1_a.sql !2026_a/migration.sql",
        );
        let goose = [
            "1_a.sql=-- +goose Up",
            "2_b.go",
            "2_b_test.go",
            "schema.sql",
        ];
        check_after(&[], &goose, "1_a.sql 2_b.go");
        let (_directory, folder) = folder(&["sqlite/1_a.sql"]);
        let error = Layout::of(&folder, &[]).unwrap_err();
        assert!(error.to_string().contains("sqlite/1_a.sql"), "{error}");
    }

    #[test]
    fn a_baseline_is_for_new_databases() {
        let files = ["V1__a.sql", "V2__b.sql", "B2__all.sql", "V3__c.sql"];
        check_after(&[], &files, "B2__all.sql V3__c.sql");
        check_after(&["B2__all.sql"], &files, "B2__all.sql V3__c.sql");
        check_after(&["V1__a.sql"], &files, "V1__a.sql V2__b.sql V3__c.sql");
        let files = ["V1__a.sql", "V2__b.sql", "B3__all.sql", "V3__c.sql"];
        check_after(&["B2__gone.sql"], &files, "V3__c.sql");
        check_after(&["V2__b.sql"], &["B2__all.sql", "V3__c.sql"], "V3__c.sql");
        for recorded in ["V1__a.sql", "9_seed.sql", "V100__seed.sql"] {
            check_after(
                &[recorded],
                &["B2__all.sql", "V3__c.sql"],
                "!B2__all.sql V3__c.sql",
            );
        }
        check_after(
            &["V1__a.sql"],
            &["V1__a.sql", "B4__all.sql", "V5__e.sql"],
            "V1__a.sql !B4__all.sql V5__e.sql",
        );
        check_after(
            &["V1__a.sql", "V5__e.sql"],
            &["B4__all.sql", "V5__e.sql"],
            "V5__e.sql",
        );
        check_after(
            &["B1__all.sql", "V2__b.sql"],
            &["B1__all.sql", "B4__all.sql"],
            "B1__all.sql !B4__all.sql",
        );
        let gap = ["V1__a.sql", "V4__d.sql", "B4__all.sql"];
        check_after(&["V1__a.sql"], &gap, "V1__a.sql !B4__all.sql V4__d.sql");
        let minor = ["V1.0__a.sql", "V1.1__b.sql", "V2.1__d.sql", "B2.1__all.sql"];
        check_after(&minor[..2], &minor[2..], "!B2.1__all.sql V2.1__d.sql");
        check_after(&minor[1..2], &minor[2..], "V2.1__d.sql");
        let early = ["V0.1__z.sql", "V1.0__a.sql", "V1.1__b.sql"];
        check_after(&early, &minor[2..], "!B2.1__all.sql V2.1__d.sql");
        let patches = ["V1.0.1__a.sql", "V1.1.1__b.sql", "B1.1.1__all.sql"];
        check_after(&patches[..1], &patches[1..], "V1.1.1__b.sql");
        let dated = [
            "B20240101__all.sql",
            "V20240301__b.sql",
            "B20240301__all.sql",
        ];
        check_after(&dated[..1], &dated, "B20240101__all.sql V20240301__b.sql");
        check_after(
            &dated[..1],
            &dated[1..],
            "!B20240301__all.sql V20240301__b.sql",
        );
        let tens = ["V10__a.sql", "V20__b.sql", "V30__c.sql", "B30__all.sql"];
        check_after(&tens[..2], &tens, "V10__a.sql V20__b.sql V30__c.sql");
        let pruned = ["B3__all.sql", "V3__c.sql", "V4__d.sql"];
        check_after(&["V1__a.sql"], &pruned, "!B3__all.sql V3__c.sql V4__d.sql");
        check_after(&["V2__b.sql"], &pruned, "V3__c.sql V4__d.sql");
        check_after(&["9_seed.sql"], &files, "V1__a.sql V2__b.sql V3__c.sql");
        check_after(
            &["B2__all.sql"],
            &["V1__s.sql", "V5__t.sql"],
            "!V1__s.sql V5__t.sql",
        );
    }

    #[test]
    fn what_is_in_doubt_is_refused() {
        check("V1__a.sql U2__b.sql", "V1__a.sql !U2__b.sql");
        check("V1__a.sql=${user}", "!V1__a.sql");
        check(
            "1_a.mysql.up.sql 1_a.up.sql",
            "!1_a.mysql.up.sql !1_a.up.sql",
        );
        check_after(
            &[],
            &["1.a.sql=-- depends: 2.b", "2.b.sql"],
            "!1.a.sql 2.b.sql",
        );
        let journal = r#"meta/_journal.json={"entries": [{"tag": "1_b"}, {"tag": "1_a"}]}"#;
        check_after(&[], &[journal, "1_a.sql", "1_b.sql"], "1_b.sql 1_a.sql");
        let files = [journal, "1_a.sql", "1_b.sql", "1_c.sql"];
        check_after(&[], &files, "1_a.sql 1_b.sql !1_c.sql");
    }

    #[test]
    fn a_new_migration_is_named_like_the_last() {
        for (files, new) in [
            (&[][..], "0001_add_it.sql"),
            (&["10_c.sql", "seed.sql", "meta/20.sql"], "0011_add_it.sql"),
            (&["2026_a/migration.sql"], "2027_add_it/migration.sql"),
            (&["1_a/up.sql", "1_a/down.sql"], "0002_add_it/up.sql"),
            (&["1_a.up.sql"], "0002_add_it.up.sql"),
            (&["V1.5__a.sql", "R__b.sql"], "V2__add_it.sql"),
        ] {
            let (_directory, folder) = folder(files);
            assert!(folder.create("../outside", "").is_err());
            assert_eq!(folder.create("add it", "").unwrap(), folder.path.join(new));
        }
    }

    #[test]
    fn any_name_can_be_read_and_ordered() {
        let pieces = [
            "V", "R", "__", "1", "2026", "-", ".", "/", "é", "up", "_", "Down", " (",
        ];
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..3000 {
            let stem: String = (0..7).map(|_| random.choice(pieces).unwrap()).collect();
            let file = FileName::of(&format!("{stem}.sql")).unwrap();
            assert!(file.order() == file.clone().order(), "{stem}");
        }
    }
}
