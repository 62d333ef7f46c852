//! The folder of migration files. Their names, numbers and order are those of wrangler.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use glob::{MatchOptions, Pattern};
use tidemark_host::SystemClock;
use tidemark_protocol::env::Clock as _;

const FLAT: &str = "*.sql";
/// Prisma and newer versions of drizzle-kit make a folder for each migration.
const NESTED: &str = "*/migration.sql";
const MATCHING: MatchOptions = MatchOptions {
    case_sensitive: true,
    require_literal_separator: true,
    require_literal_leading_dot: true,
};

#[derive(Debug)]
pub(super) struct Folder {
    path: PathBuf,
    /// The pattern is relative to `path`.
    pattern: Pattern,
}

impl Folder {
    /// Without a pattern, the migrations are the SQL files at the top, or else the nested ones.
    pub(super) fn new(path: PathBuf, pattern: Option<&str>) -> anyhow::Result<Self> {
        let Some(pattern) = pattern else {
            let flat = Self::new(path.clone(), Some(FLAT))?;
            let nested = Self::new(path, Some(NESTED))?;
            let is_nested = flat.find()?.is_empty() && !nested.find()?.is_empty();
            return Ok(if is_nested { nested } else { flat });
        };
        let context = || format!("the pattern '{pattern}' may use only *, **, ? and […]");
        ensure!(!pattern.contains(['{', '(']), context());
        let pattern = Pattern::new(pattern).with_context(context)?;
        Ok(Self { path, pattern })
    }

    /// Returns the names of the migrations, in the order in which they are applied.
    pub(super) fn names(&self) -> anyhow::Result<Vec<String>> {
        ensure!(
            self.path.is_dir(),
            "there is no folder '{}': create it with `tidemark migrations new`, or name another with --dir",
            self.path.display()
        );
        let mut names = self.find()?;
        // Names without a number come last.
        let key = |part: &str| (number(part).unwrap_or(u128::MAX), part.to_owned());
        names.sort_by_cached_key(|name| name.split('/').map(key).collect::<Vec<_>>());
        Ok(names)
    }

    fn find(&self) -> anyhow::Result<Vec<String>> {
        let context = || format!("read the folder '{}'", self.path.display());
        if !self.path.try_exists().with_context(context)? {
            return Ok(Vec::new());
        }
        let root = self.path.canonicalize().with_context(context)?;
        let escaped = Pattern::escape(root.to_str().with_context(context)?);
        let mut names = Vec::new();
        for path in glob::glob(&format!("{escaped}/{}", self.pattern))? {
            let path = path.with_context(context)?;
            let name = path.strip_prefix(&root)?.to_string_lossy();
            if !path.is_dir() && self.pattern.matches_with(&name, MATCHING) {
                names.push(name.into_owned());
            }
        }
        Ok(names)
    }

    pub(super) fn read(&self, name: &str) -> anyhow::Result<String> {
        let path = self.path.join(name);
        let bytes = fs::read(&path).with_context(|| format!("read '{}'", path.display()))?;
        // This heeds a byte-order mark. PowerShell writes UTF-16 with one.
        let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
        ensure!(
            !is_malformed && !text.contains('\0'),
            "'{}' is not text in UTF-8: save it in that encoding",
            path.display()
        );
        Ok(text.into_owned())
    }

    /// Creates an empty migration with the next number, and returns its path.
    pub(super) fn create(&self, description: &str) -> anyhow::Result<PathBuf> {
        let description = description.trim().replace(' ', "_");
        let is_unfit = |it: char| it.is_control() || matches!(it, '/' | '\\');
        ensure!(
            !description.is_empty() && !description.contains(is_unfit),
            "'{description}' cannot be part of a file name: use a few words without slashes"
        );
        let last = self.find()?.iter().filter_map(|name| number(name)).max();
        let next = last.unwrap_or(0).saturating_add(1);
        let stem = format!("{next:04}_{description}");
        let mut names = [FLAT, NESTED].into_iter().map(|it| it.replace('*', &stem));
        let name = names.find(|name| self.pattern.matches_with(name, MATCHING));
        let name = name.with_context(|| {
            let pattern = &self.pattern;
            format!(
                "'{stem}.sql' would not match the pattern '{pattern}': create the file yourself"
            )
        })?;
        let path = self.path.join(name);
        let now = jiff::Timestamp::from_millisecond(SystemClock.unix_ms().try_into()?)?;
        fs::create_dir_all(path.parent().unwrap_or(&self.path))
            .and_then(|()| File::create_new(&path))
            .and_then(|mut file| writeln!(file, "-- Migration {next:04}, created {now:.0}"))
            .with_context(|| format!("create '{}'", path.display()))?;
        Ok(path)
    }
}

/// Returns the number that a name begins with.
fn number(name: &str) -> Option<u128> {
    let digits = name.split(|it: char| !it.is_ascii_digit()).next()?;
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Makes these files and a new migration, and returns the names of all migrations.
    fn names_with_a_new_one(files: &str) -> String {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("[db]");
        for path in files.split_whitespace().map(|name| root.join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let folder = Folder::new(root, None).unwrap();
        assert!(folder.create("../outside").is_err());
        folder.create("add it").unwrap();
        folder.names().unwrap().join(" ")
    }

    #[test]
    fn migrations_are_ordered_by_number_and_a_new_one_gets_the_next() {
        assert_eq!(names_with_a_new_one(""), "0001_add_it.sql");
        assert_eq!(
            names_with_a_new_one("seed.sql 10_c.sql 9_b.sql 9_a.sql ._9_a.sql 12.md meta/20.sql"),
            "9_a.sql 9_b.sql 10_c.sql 0011_add_it.sql seed.sql"
        );
        assert_eq!(
            names_with_a_new_one("20260101120000_init/migration.sql migration_lock.toml"),
            "20260101120000_init/migration.sql 20260101120001_add_it/migration.sql"
        );
    }
}
