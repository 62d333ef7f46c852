//! Lists, reads and creates the files in the folder of migrations.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use glob::{MatchOptions, Pattern};
use tidemark_host::SystemClock;
use tidemark_protocol::env::Clock as _;

use crate::file_name::{FileName, Kind, base_name, intended_name};

/// Subfolders are searched to this depth, which also ends a loop of links.
const DEPTH_MAX: usize = 8;
const MATCHING: MatchOptions = MatchOptions {
    case_sensitive: true,
    require_literal_separator: true,
    require_literal_leading_dot: true,
};

#[derive(Clone, Debug)]
pub struct Folder {
    pub path: PathBuf,
    /// Whether the database is in wrangler's configuration, so that wrangler may apply these files too.
    pub uses_wrangler: bool,
    /// wrangler's `migrations_pattern`, relative to `path`.
    pattern: Option<Pattern>,
}

impl Folder {
    pub fn new(path: PathBuf, pattern: Option<&str>) -> anyhow::Result<Self> {
        let parse = |pattern: &str| {
            let context = || format!("the pattern '{pattern}' may use only *, **, ? and […]");
            ensure!(!pattern.contains(['{', '(']), context());
            Pattern::new(pattern).with_context(context)
        };
        Ok(Self {
            path,
            uses_wrangler: false,
            pattern: pattern.map(parse).transpose()?,
        })
    }

    /// Fails if the folder does not exist.
    pub fn require(&self) -> anyhow::Result<()> {
        ensure!(
            self.path.is_dir(),
            "there is no folder '{}': create it with `tidemark migrations new`, or name another with --dir",
            self.path.display()
        );
        Ok(())
    }

    /// Whether a file matches the pattern, if there is one.
    pub fn matches(&self, name: &str) -> Option<bool> {
        Some(self.pattern.as_ref()?.matches_with(name, MATCHING))
    }

    /// Returns all files that could be migrations, in the order of their versions.
    pub fn files(&self) -> anyhow::Result<Vec<FileName>> {
        let mut files = Vec::from_iter(self.paths()?.iter().filter_map(|it| self.file(it)));
        files.sort_by_cached_key(FileName::order);
        Ok(files)
    }

    /// Returns the files that look like migrations but have a wrong extension, except backups of an existing file.
    pub fn misnamed(&self) -> anyhow::Result<Vec<String>> {
        let paths = self.paths()?;
        let would_run = |name: String| {
            let kind = FileName::of(&name).map(|it| it.kind);
            let is_chosen = self.matches(&name).unwrap_or(kind != Some(Kind::Elsewhere));
            is_chosen && kind != Some(Kind::Down) && !paths.contains(&name)
        };
        let is_misnamed = |path: &&String| {
            self.file(path).is_none() && intended_name(path).is_some_and(would_run)
        };
        Ok(paths.iter().filter(is_misnamed).cloned().collect())
    }

    fn file(&self, path: &str) -> Option<FileName> {
        // A pattern may choose files that do not end in `.sql`.
        let is_chosen = self.matches(path) == Some(true);
        let chosen = || FileName::of(&format!("{path}.sql")).filter(|_| is_chosen);
        let file = FileName::of(path).or_else(chosen)?;
        Some(FileName {
            path: path.to_owned(),
            ..file
        })
    }

    /// Returns the paths of all files in the folder and its subfolders.
    fn paths(&self) -> anyhow::Result<BTreeSet<String>> {
        let mut paths = BTreeSet::new();
        let mut folders = Vec::from_iter(self.path.exists().then(String::new));
        while let Some(folder) = folders.pop() {
            let path = self.path.join(&folder);
            let context = || format!("read the folder '{}'", path.display());
            for entry in fs::read_dir(&path).with_context(context)? {
                let entry = entry.with_context(context)?;
                let own = entry.file_name().to_string_lossy().into_owned();
                let name = format!("{folder}{own}");
                if !entry.path().is_dir() {
                    paths.insert(name);
                } else if is_searched(&own) && folder.matches('/').count() < DEPTH_MAX {
                    folders.push(name + "/");
                }
            }
        }
        Ok(paths)
    }

    pub fn read(&self, name: &str) -> anyhow::Result<String> {
        read_text(&self.path.join(name))
    }

    /// Creates a migration with the next number and this SQL, and returns its path.
    pub fn create(&self, description: &str, sql: &str) -> anyhow::Result<PathBuf> {
        let description = description.trim().replace(' ', "_");
        let is_unfit = |it: char| it.is_control() || matches!(it, '/' | '\\');
        ensure!(
            !description.is_empty() && !description.contains(is_unfit),
            "'{description}' cannot be part of a file name: use a few words without slashes"
        );
        let mut files = self.files()?;
        files.retain(|it| !it.version.is_empty() && self.matches(&it.path) != Some(false));
        files.retain(|it| {
            it.kind != Kind::Down && (it.kind != Kind::Elsewhere || self.pattern.is_some())
        });
        let next = files.last().map_or(0, |it| it.version[0]).saturating_add(1);
        let stem = format!("{next:04}_{description}");
        let like_last = files.last().and_then(|last| match last.kind {
            Kind::Up => Some(format!("{stem}.up.sql")),
            Kind::Nested => Some(format!("{stem}/{}", base_name(&last.path))),
            Kind::Flyway(_) => Some(format!("V{next}__{description}.sql")),
            Kind::Plain | Kind::Down | Kind::Program | Kind::Elsewhere => None,
        });
        let usual = [format!("{stem}.sql"), format!("{stem}/migration.sql")];
        let mut names = like_last.into_iter().chain(usual);
        let name = names.find(|name| self.matches(name) != Some(false));
        let name = name.with_context(|| {
            format!("'{stem}.sql' would not match migrations_pattern: create the file yourself")
        })?;
        let path = self.path.join(name);
        let now = jiff::Timestamp::from_millisecond(SystemClock.unix_ms().try_into()?)?;
        fs::create_dir_all(path.parent().unwrap_or(&self.path))
            .and_then(|()| File::create_new(&path))
            .and_then(|mut file| write!(file, "-- Migration {next:04}, created {now:.0}\n{sql}"))
            .with_context(|| format!("create '{}'", path.display()))?;
        Ok(path)
    }
}

/// Reads a file of SQL.
pub fn read_text(path: &Path) -> anyhow::Result<String> {
    let bytes = fs::read(path).with_context(|| format!("read '{}'", path.display()))?;
    // `decode` honours a byte-order mark. PowerShell writes UTF-16 with one.
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    ensure!(
        !is_malformed && !text.contains('\0'),
        "'{}' is not text in UTF-8: save it in that encoding",
        path.display()
    );
    Ok(text.into_owned())
}

pub(crate) fn is_searched(folder: &str) -> bool {
    !folder.starts_with('.') && folder != "node_modules"
}
