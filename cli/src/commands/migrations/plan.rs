//! Compares the folder with the database's record, to find what is pending and what the user must know of.

use std::cell::LazyCell;

use anyhow::{bail, ensure};
use tidemark_protocol::sql::tokens;

use super::file_name::{FileName, Kind};
use super::folder::Folder;
use super::layout::{CHECKSUM_SIGN, Layout, Member};
use super::ledger::{Entry, Ledger};
use super::other_tools;
use crate::terminal::note;

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) folder: Folder,
    pub(super) layout: Layout,
    /// It is `None` if the table does not exist yet.
    pub(super) entries: Option<Vec<Entry>>,
}

impl Plan {
    /// Reads both, and names each file that is left out or missing.
    pub(super) async fn read(folder: Folder, ledger: &Ledger) -> anyhow::Result<Self> {
        ensure!(
            folder.path.is_dir(),
            "there is no folder '{}': create it with `tidemark migrations new`, or name another with --dir",
            folder.path.display()
        );
        let entries = ledger.read().await?;
        let recorded: Vec<&str> = entries.iter().flatten().map(|it| &*it.name).collect();
        let plan = Self {
            layout: Layout::of(&folder, &recorded)?,
            folder,
            entries,
        };
        for (reason, files) in &plan.layout.left_out {
            note!("left out ({reason}): {}", files.join(", "));
        }
        for name in plan.missing() {
            note!("{name} is recorded as applied, but its file is missing");
        }
        for Member { file, name, .. } in &plan.layout.migrations {
            if file.kind == Kind::Flyway('R') && *name == file.path {
                note!(
                    "{name} is recorded without a checksum, so it does not run again when it changes"
                );
            }
        }
        Ok(plan)
    }

    pub(super) fn is_pending(&self, migration: &Member) -> bool {
        let mut entries = self.entries.iter().flatten();
        entries.all(|entry| entry.name != migration.name)
    }

    pub(super) fn pending(&self) -> impl Iterator<Item = &Member> {
        self.layout
            .migrations
            .iter()
            .filter(|it| self.is_pending(it))
    }

    pub(super) fn has_file(&self, recorded: &str) -> bool {
        let repeatable = recorded.rsplit_once(CHECKSUM_SIGN).map(|(path, _)| path);
        let is_it = |path: &String| path == recorded || Some(&**path) == repeatable;
        let migrations = self.layout.migrations.iter().map(|it| &it.file.path);
        let left_out = self.layout.left_out.values().flatten();
        migrations.chain(left_out).any(is_it)
    }

    pub(super) fn missing(&self) -> impl Iterator<Item = &str> {
        let recorded = self.entries.iter().flatten().map(|it| it.name.as_str());
        recorded.filter(|name| !self.has_file(name))
    }

    /// Finds a migration by its path, or by the name of its folder.
    pub(super) fn find(&self, name: &str) -> anyhow::Result<usize> {
        let is_named = |it: &Member| {
            let rest = it.file.path.strip_prefix(name.trim_end_matches('/'));
            rest.is_some_and(|it| it.is_empty() || it == ".sql" || it.starts_with('/'))
        };
        match self.layout.migrations.iter().position(is_named) {
            Some(index) => Ok(index),
            None => {
                bail!("there is no migration {name}: `tidemark migrations list` shows their names")
            }
        }
    }

    /// Fails if a pending migration seems to be one that is recorded under an earlier name.
    pub(super) fn refuse_renamed(&self, table: &str, may_be_shared: bool) -> anyhow::Result<()> {
        let missing = self.missing().filter_map(FileName::of);
        let missing = Vec::from_iter(missing.filter(|old| old.kind != Kind::Down));
        // A folder of seeds may share the table with that of the schema, and count for itself.
        let others = LazyCell::new(|| self.folder.counterparts());
        let words = |text: &str| String::from_iter(tokens(text).map(|token| token.text));
        let is_of_other_folder = |old: &FileName, new: &FileName| {
            let own = words(&self.folder.read(&new.path).unwrap_or_default());
            let mut found = others
                .iter()
                .filter_map(|it| it.read(&old.path).ok())
                .peekable();
            // If the new file has its SQL, what was found is a copy.
            found.peek().is_some() && found.all(|text| !own.contains(&words(&text)))
        };
        let mut suspects = Vec::new();
        for (index, Member { file, name, .. }) in self.pending().enumerate() {
            let mut alike = missing.iter().filter(|old| old.may_have_become(file));
            let Some(FileName { path: old, .. }) =
                alike.find(|old| !may_be_shared || !is_of_other_folder(old, file))
            else {
                continue;
            };
            // `baseline` would also record the pending migrations before this one.
            let remedy = match index {
                0 => format!(
                    "record it with `tidemark migrations baseline --to {}`",
                    file.path
                ),
                _ => format!("change the name in the table {table}"),
            };
            suspects.push(format!(
                "{name} seems to be {old}, which is applied already. If it is, {remedy}. "
            ));
        }
        ensure!(
            suspects.is_empty(),
            "{}Give a new migration a number and a description of its own, or run all of these with --ignore-missing",
            suspects.concat()
        );
        Ok(())
    }

    /// Fails if another tool has applied a pending migration.
    pub(super) async fn refuse_applied_by_others(&self, ledger: &Ledger) -> anyhow::Result<()> {
        if self.pending().next().is_none() {
            return Ok(());
        }
        let is_pending = |it: &Member| self.is_pending(it);
        let found = other_tools::last_applied(ledger, &self.layout.migrations, is_pending).await?;
        if let Some((last, table)) = found {
            let last = &last.file.path;
            bail!(
                "the table {table} says that another tool has applied migrations up to {last}. To record them without \
                 running them, use `tidemark migrations baseline --to {last}`; if that table is about other files, \
                 give --ignore-other-tools"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// `files` may begin with the name of the folder and a colon.
    fn refusal(recorded: &str, files: &str) -> Option<String> {
        let directory = tempfile::tempdir().unwrap();
        let (own, files) = files.split_once(": ").unwrap_or(("migrations", files));
        let root = directory.path().join(own);
        for file in files.split(' ') {
            let (name, text) = file.split_once('=').unwrap_or((file, file));
            std::fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            std::fs::write(root.join(name), text).unwrap();
        }
        let folder = Folder::new(root, None).unwrap();
        let recorded = Vec::from_iter(recorded.split(' '));
        let entries = recorded.iter().map(|name| Entry {
            name: (*name).to_owned(),
            applied_at: String::new(),
        });
        let plan = Plan {
            layout: Layout::of(&folder, &recorded).unwrap(),
            folder,
            entries: Some(entries.collect()),
        };
        plan.refuse_renamed("t", true)
            .err()
            .map(|it| it.to_string())
    }

    #[test]
    fn a_renamed_migration_is_refused() {
        for (recorded, files, advice) in [
            (
                "V1__a.sql",
                "V1__better.sql",
                "baseline --to V1__better.sql",
            ),
            (
                "1_a.up.sql",
                "1_b.up.sql",
                "1_b.up.sql seems to be 1_a.up.sql",
            ),
            (
                "1_caf\u{e9}.sql",
                "1_cafe\u{301}.sql",
                "1_cafe\u{301}.sql seems to be 1_caf\u{e9}.sql",
            ),
            (
                "1_a.sql",
                "1_create_a.sql",
                "1_create_a.sql seems to be 1_a.sql",
            ),
            (
                "1_a.sql 2_b.sql",
                "1_a.sql 2_seed_b.sql",
                "2_seed_b.sql seems to be 2_b.sql",
            ),
            ("20240101_a.sql", "20240101_b.sql", "--ignore-missing"),
            (
                "0_wild_hulk.sql",
                "0_init.sql",
                "0_init.sql seems to be 0_wild_hulk.sql",
            ),
            (
                "2_seed_users.sql",
                "2_data.sql",
                "2_data.sql seems to be 2_seed_users.sql",
            ),
            (
                "1_a.sql 2_b.sql 1_s.sql 2_t.sql",
                "1_a.sql 2_x.sql ../seeds/1_s.sql ../seeds/2_t.sql",
                "seems to be 2_b.sql",
            ),
            ("1_a.sql", "1_all.sql ../archive/1_a.sql", "1_a.sql"),
            ("1_a.sql", "seeds: 1_all.sql archive/1_a.sql", "1_a.sql"),
            (
                "1_a.sql 2_b.sql",
                "1_a.sql 2_c.sql ../dist/1_a.sql ../dist/2_b.sql",
                "seems to be 2_b.sql",
            ),
            (
                "1_a.sql 2_b.sql",
                "1_a.sql 2_c.sql",
                "2_c.sql seems to be 2_b.sql",
            ),
            (
                "20240101_001_a.sql",
                "20240101_002_a.sql",
                "20240101_002_a.sql seems to be 20240101_001_a.sql",
            ),
            (
                "1_a.sql",
                "seeds: 1_b.sql=A;B; ../old/1_a.sql=A;",
                "1_a.sql",
            ),
            ("m1_a.sql", "m2_a.sql", "m2_a.sql seems to be m1_a.sql"),
            ("v1_a.sql", "v1_b.sql", "v1_b.sql seems to be v1_a.sql"),
            (
                "2_AddUsers.sql",
                "3_add_users.sql",
                "3_add_users.sql seems to be 2_AddUsers.sql",
            ),
            ("2_a.sql 3_b.sql", "3_c.sql 4_a.sql", "4_a.sql seems to be"),
            ("1_a.sql", "2_a.sql", "seems to be 1_a.sql"),
            ("2_a.sql", "1_new.sql 2_a_b.sql", "the name in the table t"),
        ] {
            let refusal = refusal(recorded, files).unwrap();
            assert!(refusal.contains(advice), "{refusal}");
        }
    }

    #[test]
    fn a_new_migration_is_not_taken_for_a_renamed_one() {
        for (recorded, files) in [
            ("3_users.sql", "3_users.sql 3_posts.sql"),
            ("1_a.sql", "2_b.sql"),
            ("a.sql", "b.sql"),
            ("1_prices_2025.sql", "2_prices_2026.sql"),
            ("v1.sql", "v2.sql"),
            (
                "0_init.sql 1_demo.sql",
                "0_init.sql 1_more.sql seeds/1_demo.sql",
            ),
            (
                "1_users.up.sql",
                "seeds: 1_seed_users.up.sql ../db/1_users.up.sql",
            ),
            (
                "1_init.sql",
                "Seed: 1_init_data.sql ../db/schema/1_init.sql",
            ),
            (
                "2_users/up.sql",
                "fixtures: 1_users.sql ../schema/2_users/up.sql",
            ),
            ("2026_01_15_a.sql", "2026_02_01_b.sql"),
        ] {
            assert_eq!(refusal(recorded, files), None);
        }
    }
}
