//! Decides which files of the folder are migrations, in which order they run, and why the others are left out.

mod flyway;
mod rejection;

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use md5::{Digest as _, Md5};
use serde::Deserialize;

use crate::file_name::{FileName, Kind, base_name};
use crate::folder::Folder;
use crate::sections;

/// drizzle-kit before 1.0 lists its migrations in this file.
const JOURNAL: &str = "meta/_journal.json";
/// Separates the file name from the checksum in the recorded name of a repeatable migration.
pub const CHECKSUM_SEPARATOR: &str = " #";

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

    fn has_file(&self, path: &str) -> bool {
        self.files.iter().any(|it| it.path == path)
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
}

#[cfg(test)]
mod tests;
