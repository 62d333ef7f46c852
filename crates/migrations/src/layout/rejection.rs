//! Finds the reason why a migration cannot be applied.

use tidemark_protocol::sql::skip_to_statement;

use super::{FolderScan, JOURNAL};
use crate::file_name::{FileName, Kind, base_name};
use crate::sections;

impl FolderScan<'_> {
    pub(super) fn rejection_reason(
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
