//! Compares the folder with the migrations table, to find the pending migrations and what to warn about.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use tidemark_migrations::file_name::{FileName, Kind};
use tidemark_migrations::folder::Folder;
use tidemark_migrations::layout::{CHECKSUM_SEPARATOR, Layout, MigrationFile};
use tidemark_migrations::second_folder::{self, SharedNames};

use super::changed_files::{self, ChangedFile};
use super::checksums::{self, Checksums};
use super::ledger::{Entry, Ledger};
use super::missing_files::MissingFiles;
use super::other_tools::{self, State, Table, ToolStates};
use crate::terminal::note;

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) folder: Folder,
    pub(super) layout: Layout,
    /// The rows of the migrations table, or `None` if it does not exist yet.
    pub(super) entries: Option<Vec<Entry>>,
    pub(super) checksums: Checksums,
    pub(super) changed: Vec<ChangedFile>,
    /// The applied files that differ only in the line endings inside strings. They do not block `apply`.
    pub(super) line_end_changes: Vec<ChangedFile>,
    /// The recorded names that match files of another folder, which may use the same table.
    shared: SharedNames,
    other_tools: Vec<Table>,
    missing_files: Option<MissingFiles>,
}

impl Plan {
    /// Reads the folder and the migrations table, and reports each file that is left out, missing or changed.
    pub(super) async fn read(folder: Folder, ledger: &Ledger) -> anyhow::Result<Self> {
        folder.require()?;
        let entries = ledger.read().await?;
        let mut shared = second_folder::find_shared_names(&folder, &names(entries.as_deref()))?;
        if !shared.is_empty() && !ledger.is_only_ledger().await? {
            shared = SharedNames::default();
        }
        let mut other_tools = other_tools::read(ledger, &folder).await?;
        let missing_files = match ledger.ignores_other_tools {
            true => None,
            false => MissingFiles::find(&folder, &other_tools, &names(entries.as_deref()))?,
        };
        // Keep Flyway's tables even with `--ignore-other-tools`: `Layout` needs them to decide whether a baseline runs.
        other_tools.retain(|it| it.is_relevant || it.matches_folder);
        let mut plan = Self::new(folder, entries, shared, other_tools)?;
        plan.other_tools.retain(|_| !ledger.ignores_other_tools);
        plan.missing_files = missing_files;
        if plan.entries.is_some() {
            plan.checksums = checksums::read(ledger).await?;
        }
        let differing = changed_files::find(&plan)?.into_iter();
        (plan.line_end_changes, plan.changed) =
            differing.partition::<Vec<_>, _>(|it| it.only_line_ends);
        // If two folders have the name, the checksum may be of the other folder's file. `refuse_clashes` reports that case.
        plan.changed
            .retain(|it| !plan.shared.clashes.contains_key(&it.recorded_as));
        for ChangedFile { path, .. } in &plan.changed {
            note!("{path} has changed since it was applied");
        }
        for (name, other) in plan.shared.clashes.iter().chain(&plan.shared.namesakes) {
            note!(
                "warning: '{}' has another {name}. The table knows only names, so if that one was applied, this one was not",
                other.display()
            );
        }
        for (name, other) in &plan.shared.theirs {
            note!(
                "{name} is recorded as applied, and its file is in '{}'",
                other.display()
            );
        }
        for (reason, files) in &plan.layout.left_out {
            note!("left out ({reason}): {}", files.join(", "));
        }
        for name in plan.missing() {
            match plan.shared.in_doubt.get(name) {
                Some(other) => note!(
                    "{name} is recorded as applied: that is the file in '{}', or one of this folder that was renamed",
                    other.display()
                ),
                None => note!("{name} is recorded as applied, but its file is missing"),
            }
        }
        for MigrationFile { file, name, .. } in &plan.layout.migrations {
            if name.starts_with("post-apply") {
                note!(
                    "warning: {name} runs only once, whereas yoyo runs it after all new migrations"
                );
            }
            if file.kind == Kind::Flyway('R') && *name == file.path {
                note!(
                    "{name} is recorded without a checksum, so it does not run again when it changes"
                );
            }
        }
        Ok(plan)
    }

    fn new(
        folder: Folder,
        entries: Option<Vec<Entry>>,
        shared: SharedNames,
        other_tools: Vec<Table>,
    ) -> anyhow::Result<Self> {
        let mut recorded = names(entries.as_deref());
        recorded.retain(|name| !shared.theirs.contains_key(*name));
        Ok(Self {
            layout: Layout::after_flyway(
                &folder,
                &recorded,
                &other_tools::applied_by_flyway(&other_tools),
            )?,
            folder,
            entries,
            shared,
            other_tools,
            missing_files: None,
            checksums: None,
            changed: Vec::new(),
            line_end_changes: Vec::new(),
        })
    }

    /// Returns the names in the table.
    pub(super) fn recorded(&self) -> BTreeSet<String> {
        BTreeSet::from_iter(
            names(self.entries.as_deref())
                .into_iter()
                .map(str::to_owned),
        )
    }

    pub(super) fn is_pending(&self, migration: &MigrationFile) -> bool {
        let mut entries = self.entries.iter().flatten();
        entries.all(|entry| entry.name != migration.name)
    }

    /// Returns the recorded names of the folder's applied migrations.
    pub(super) fn applied(&self) -> BTreeSet<&str> {
        let applied = self
            .layout
            .migrations
            .iter()
            .filter(|it| !self.is_pending(it));
        applied.map(|it| &*it.name).collect()
    }

    pub(super) fn pending(&self) -> impl Iterator<Item = &MigrationFile> {
        self.layout
            .migrations
            .iter()
            .filter(|it| self.is_pending(it))
    }

    /// Describes the files that do not run because their names are recorded.
    pub(super) fn describe_applied(&self) -> Option<String> {
        let is_here = |entry: &&Entry| {
            self.layout
                .migrations
                .iter()
                .any(|it| it.name == entry.name)
        };
        let applied = Vec::from_iter(self.entries.iter().flatten().filter(is_here));
        let (Entry { name, applied_at }, earlier) = applied.split_last()?;
        let earlier = match earlier {
            [] => String::new(),
            [only] => format!(", and {} before it", only.name),
            [first, ..] => format!(
                ", and {} files before it, from {} on",
                earlier.len(),
                first.name
            ),
        };
        Some(format!(
            "applied already, judging by the name: {name} at {applied_at} UTC{earlier}"
        ))
    }

    pub(super) fn has_file(&self, recorded: &str) -> bool {
        let repeatable = recorded
            .rsplit_once(CHECKSUM_SEPARATOR)
            .map(|(path, _)| path);
        let is_it = |path: &String| path == recorded || Some(&**path) == repeatable;
        let migrations = self.layout.migrations.iter().flat_map(|it| {
            [&it.file.path, &it.name]
                .into_iter()
                .chain(&it.earlier_runs)
        });
        let left_out = self.layout.left_out.values().flatten();
        migrations.chain(left_out).any(is_it) || self.shared.theirs.contains_key(recorded)
    }

    pub(super) fn missing(&self) -> impl Iterator<Item = &str> {
        let recorded = self.entries.iter().flatten().map(|it| it.name.as_str());
        recorded.filter(|name| !self.has_file(name))
    }

    /// Finds a migration by its path, or by the name of its folder.
    pub(super) fn find(&self, name: &str) -> anyhow::Result<usize> {
        let is_named = |it: &MigrationFile| {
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

    /// Fails if two folders that share the migrations table have a file of the same name, since only one can run.
    pub(super) fn refuse_clashes(&self) -> anyhow::Result<()> {
        if let Some((name, other)) = self.shared.clashes.first_key_value() {
            let entry = self.entries.iter().flatten().find(|it| it.name == *name);
            let applied_at = entry.map_or("", |it| &it.applied_at);
            bail!(
                "'{}' and '{}' both have a file {name}. One was applied at {applied_at} UTC, and the other cannot run under \
                 that name. Rename the one whose changes the database lacks: the other would run twice if it were renamed. \
                 To go on without that file, give --ignore-missing",
                self.folder.path.display(),
                other.display()
            );
        }
        Ok(())
    }

    /// Fails if a pending migration seems to be one that is recorded under an earlier name.
    pub(super) fn refuse_renamed(
        &self,
        table: &str,
        baseline: impl Fn(&str) -> String,
    ) -> anyhow::Result<()> {
        let missing = self.missing().filter_map(FileName::of);
        let missing = Vec::from_iter(missing.filter(|old| old.kind != Kind::Down));
        let (mut suspects, edited) = (Vec::new(), changed_files::find_renamed(self)?);
        // Skip baselines: they are identified by version, and may all have the same description.
        let pending = self.pending().enumerate();
        for (index, MigrationFile { file, name, .. }) in
            pending.filter(|(_, it)| !it.has_version_gap)
        {
            let Some(old) = missing.iter().find(|old| old.may_be_renamed_to(file)) else {
                continue;
            };
            let alike = self.pending().filter(|it| old.may_be_renamed_to(&it.file));
            let old = &old.path;
            if edited.contains(&(file.path.as_str(), old.as_str())) {
                suspects.push(changed_files::describe_renamed(name, old) + ". ");
                continue;
            }
            // Suggest `baseline` only for the first pending file, as it records earlier ones too, and only if no other file matches.
            let remedy = match (index, alike.count()) {
                (0, 1) => format!("record it with `{}`", baseline(&file.path)),
                _ => format!("change the name in the table {table}"),
            };
            suspects.push(format!(
                "{name} seems to be {old}, which is applied already. If you renamed that file, give it its old name again, or {remedy}. "
            ));
        }
        ensure!(
            suspects.is_empty(),
            "{}Give a new migration a number and a description of its own, or run all of these with --ignore-missing",
            suspects.concat()
        );
        Ok(())
    }

    /// Returns the migrations' states according to another tool's table, as if those in `also` were recorded too.
    pub(super) fn other_tool_states(
        &self,
        also: &[&MigrationFile],
    ) -> anyhow::Result<Option<ToolStates<'_>>> {
        let mut recorded = names(self.entries.as_deref());
        recorded.extend(also.iter().map(|it| &*it.name));
        let migrations = &self.layout.migrations;
        let listed =
            other_tools::find_states(&self.other_tools, &self.folder, migrations, &recorded)?;
        let missing = self.missing_files.as_ref();
        let Some(MissingFiles { table, reason, .. }) =
            missing.filter(|it| it.block_pending_files(&recorded))
        else {
            return Ok(listed);
        };
        let states = vec![State::NotApplied; migrations.len()];
        let mut listed = listed.unwrap_or(ToolStates { table, states });
        for (migration, state) in migrations.iter().zip(&mut listed.states) {
            let is_repeatable = migration.file.kind == Kind::Flyway('R');
            if *state == State::NotApplied && !migration.has_version_gap && !is_repeatable {
                *state = State::InDoubt(reason.clone());
            }
        }
        Ok(Some(listed))
    }

    /// Fails if another tool has applied a pending migration, or may have.
    pub(super) fn refuse_applied_by_others(
        &self,
        ledger: &Ledger,
        runs_doubtful: bool,
    ) -> anyhow::Result<()> {
        let Some(ToolStates { table, states }) = self.other_tool_states(&[])? else {
            return Ok(());
        };
        let all = self.layout.migrations.iter().zip(&states);
        let pending = all
            .filter(|(it, _)| self.is_pending(it))
            .map(|(it, state)| (&it.file.path, state));
        if let Some((last, _)) = pending
            .clone()
            .rfind(|(_, state)| **state == State::Applied)
        {
            bail!(
                "the table {table} says that another tool has applied migrations up to {last}. To record them without \
                 running them, use `{}`; if that table is about other files, give --ignore-other-tools",
                ledger.baseline_command(last)
            );
        }
        let doubts = String::from_iter(pending.filter_map(|(path, state)| match state {
            State::InDoubt(why) => Some(format!("\n  {path}: {why}")),
            State::Applied | State::NotApplied => None,
        }));
        ensure!(
            runs_doubtful || doubts.is_empty(),
            "by the table {table}, another tool may have run these files, or a part of them:{doubts}\nFind out what has run. \
             Record the files whose changes are all in the database with `{}`, which takes one --to for each. Undo the parts of others, and then apply with --run-doubtful. \
             If that table is about other files, give --ignore-other-tools",
            ledger.baseline_command("FILE")
        );
        Ok(())
    }
}

fn names(entries: Option<&[Entry]>) -> Vec<&str> {
    Vec::from_iter(entries.into_iter().flatten().map(|it| &*it.name))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// `files` may begin with the name of the folder and a colon.
    fn plan(recorded: &str, files: &str) -> Plan {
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
        let shared = second_folder::find_shared_names(&folder, &recorded).unwrap();
        Plan::new(folder, Some(entries.collect()), shared, Vec::new()).unwrap()
    }

    fn refusal(recorded: &str, files: &str) -> Option<String> {
        let plan = plan(recorded, files);
        let checked = plan
            .refuse_renamed("t", |file| format!("baseline --to {file}"))
            .and(plan.refuse_clashes());
        checked.err().map(|it| it.to_string())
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
            (
                "1_a.sql 2_b.sql",
                "1_a.sql 2_c.sql ../fixtures/1_a.sql ../fixtures/2_b.sql",
                "2_c.sql seems to be 2_b.sql",
            ),
            (
                "1_a.sql 2_b.sql",
                "1_a.sql 2_c.sql ../seeds/1_roles.sql ../seeds/2_b.sql",
                "2_c.sql seems to be 2_b.sql",
            ),
            (
                "1_a.sql",
                "1_b.sql ../seeds/1_a.sql",
                "1_b.sql seems to be 1_a.sql",
            ),
            (
                "1_a.sql",
                "seeds: 1_b.sql ../archive/1_a.sql",
                "1_b.sql seems to be 1_a.sql",
            ),
            (
                "0_init.sql 1_a.sql",
                "seeds: 1_b.sql ../db/0_init.sql=CREATE ../archive/1_a.sql=CREATE",
                "1_b.sql seems to be 1_a.sql",
            ),
            (
                "1_a.sql 2_b.sql",
                "1_a.sql 2_c.sql=INSERT ../seeds/2_b.sql",
                "2_c.sql seems to be 2_b.sql",
            ),
            (
                "1_a.sql 2_b.sql 1_s.sql",
                "1_a.sql 2_c.sql=INSERT ../seeds/1_s.sql ../seeds/2_b.sql",
                "2_c.sql seems to be 2_b.sql",
            ),
            (
                "0_a.sql 1_s.sql",
                "seeds: 1_t.sql ../archive/0_a.sql=CREATE ../archive/1_s.sql",
                "1_t.sql seems to be 1_s.sql",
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
    fn a_seed_with_the_name_of_a_migration_is_refused() {
        for (recorded, files) in [
            ("1_a.sql", "seeds: 1_a.sql=INSERT ../db/1_a.sql=CREATE"),
            (
                "1_a.sql 1_s.sql 2_b.sql",
                "1_a.sql 2_b.sql=ALTER ../seeds/1_s.sql ../seeds/2_b.sql=INSERT",
            ),
        ] {
            let refusal = refusal(recorded, files).unwrap();
            assert!(refusal.contains("both have a file"), "{refusal}");
        }
    }

    #[test]
    fn a_namesake_that_may_have_run_instead_is_found_in_any_folder_of_seeds() {
        for (recorded, files) in [
            (
                "1_a.sql 2_b.sql",
                "1_a.sql 2_b.sql=ALTER ../db/seeds/2_b.sql=CREATE",
            ),
            (
                "1_a.sql",
                "db/seeds: 1_a.sql=INSERT ../schema/sql/1_a.sql=CREATE",
            ),
        ] {
            assert_eq!(plan(recorded, files).shared.namesakes.len(), 1, "{files}");
        }
    }

    #[test]
    fn no_command_is_advised_if_two_files_may_be_the_renamed_one() {
        let refusal = refusal("2_mine.sql", "2_theirs.sql 3_mine.sql").unwrap();
        assert!(!refusal.contains("baseline"), "{refusal}");
    }

    #[test]
    fn a_namesake_is_found_whatever_the_project_and_the_second_folder_are_called() {
        for files in [
            "seedbank/db: 1_a.sql 2_b.sql=ALTER ../seeds/2_b.sql=INSERT",
            "old-shop/db: 1_a.sql 2_b.sql=ALTER ../seeds/2_b.sql=INSERT",
            "1_a.sql 2_b.sql=ALTER ../data/2_b.sql=INSERT",
            "data: 2_b.sql=INSERT ../migrations/1_a.sql ../migrations/2_b.sql=ALTER",
        ] {
            let namesakes = plan("1_a.sql 2_b.sql", files).shared.namesakes;
            assert!(namesakes.keys().eq(["2_b.sql"]), "{files}");
        }
        let dialects = plan("1_a.sql", "sqlite: 1_a.sql=A ../postgres/1_a.sql=B");
        assert!(dialects.shared.is_empty());
    }

    #[test]
    fn a_namesake_in_a_folder_that_does_not_use_the_table_is_not_refused() {
        for (recorded, files) in [
            (
                "1_a.sql 2_b.sql",
                "fixtures: 1_a.sql=A 2_b.sql=B ../db/1_a.sql=A ../db/2_b.sql=C",
            ),
            ("1_a.sql", "fixtures: 1_a.sql=CREATE ../db/1_a.sql=ALTER"),
            (
                "1_a.sql 2_b.sql",
                "1_a.sql 2_b.sql=CREATE ../seeds/2_b.sql=INSERT",
            ),
            (
                "1_a.sql 1_s.sql",
                "seeds: 1_s.sql ../db/1_a.sql=CREATE ../other/db/1_s.sql",
            ),
            (
                "V1__a.sql V9__s.sql",
                "db/seeds: V9__s.sql ../V1__a.sql=CREATE",
            ),
        ] {
            assert_eq!(refusal(recorded, files), None, "{files}");
        }
    }

    #[test]
    fn a_new_migration_is_not_taken_for_a_renamed_one() {
        for (recorded, files) in [
            ("3_users.sql", "3_users.sql 3_posts.sql"),
            ("1_a.sql", "2_b.sql"),
            (
                "1_a.sql 1_s.sql 2_t.sql",
                "1_a.sql 2_b.sql=INSERT ../seeds/1_s.sql ../seeds/2_t.sql",
            ),
            ("0_a.sql 1_s.sql", "0_a.sql 1_b.sql=UPDATE ../seeds/1_s.sql"),
            ("B1__all.sql", "B3__all.sql V3__c.sql"),
            ("1_gone.sql 2_b.sql", "seeds: 2_s.sql ../db/2_b.sql=ALTER"),
            ("V1__a.sql", "archive/V1__a.sql V2__b.sql"),
            ("a.sql", "b.sql"),
            ("1_prices_2025.sql", "2_prices_2026.sql"),
            ("v1.sql", "v2.sql"),
            (
                "0_init.sql 1_demo.sql",
                "0_init.sql 1_more.sql seeds/1_demo.sql",
            ),
            (
                "1_users.up.sql",
                "seeds: 1_seed_users.up.sql ../db/1_users.up.sql=CREATE",
            ),
            (
                "1_init.sql",
                "Seed: 1_init_data.sql ../db/schema/1_init.sql=CREATE",
            ),
            (
                "2_users/up.sql",
                "fixtures: 1_users.sql ../schema/2_users/up.sql=CREATE",
            ),
            ("2026_01_15_a.sql", "2026_02_01_b.sql"),
        ] {
            assert_eq!(refusal(recorded, files), None);
        }
    }
}
