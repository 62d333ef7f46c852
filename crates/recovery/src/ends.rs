//! Detects that a recovery's sources have lost their newest writes, by comparing them with each database's recorded last position.
//!
//! These positions come from a voter's Raft log, or from the list ([`Ends`]) in a history or backup. The loss of a write made after
//! the list's last update cannot be detected. Replicas have no such list, nor do histories and backups from before 0.3.0.

use std::collections::BTreeSet;
use std::time::Duration;

use tidemark_archive::Ends;
use tidemark_catalogue::Catalogue;
use tidemark_host::{DiskPath, SystemClock};
use tidemark_protocol::LocalId;
use tidemark_protocol::catalogue::HiddenReason;
use tidemark_protocol::env::Clock as _;

use super::evidence::{Evidence, Goal, age, text};
use super::{SearchResult, Source, SourceSet};

/// Reads the list of last positions in a history folder, up to the first corrupt record. Empty if the file is missing.
pub(super) fn read(folder: &DiskPath) -> Ends {
    let mut ends = Ends::default();
    // Ignore the error: the records before a corrupt one form a valid older list, whose time the report shows.
    let _ = ends.read(&folder.join(Ends::FILE).read().unwrap_or_default());
    ends
}

impl Source {
    /// Returns the time when this source last recorded the positions of all databases, in milliseconds since 1970.
    pub(super) fn ends_ms(&self) -> Option<u64> {
        Some(self.ends.complete_ms).filter(|ms| self.ends.is_whole && *ms > 0)
    }

    /// Whether that record speaks for this database. The store of a jurisdiction has no catalogue, and lists only its own databases.
    pub(super) fn ends_cover(&self, database: LocalId) -> bool {
        let is_listed = |it| self.ends.positions.contains_key(&it);
        is_listed(LocalId::CATALOGUE) || is_listed(database)
    }
}

impl SourceSet<'_> {
    /// Returns the latest time up to which a source of the current cell has this database, and whether that time is confirmed.
    pub(super) fn date_of(&self, database: LocalId) -> Option<(u64, bool)> {
        let current = self.sources.iter().filter(|it| !self.is_earlier(it));
        let dated = current.filter(|it| it.ends_cover(database));
        let dates = dated.filter_map(|it| Some((it.ends_ms()?, it.ends.is_confirmed)));
        dates.max()
    }

    /// Returns a message for each backup that was never complete, unless another source answers for this database.
    pub(super) fn incomplete_backups(&self, database: LocalId) -> Vec<String> {
        let current = self.sources.iter().filter(|it| !self.is_earlier(it));
        // A history of an earlier release may be whole without a time.
        let answers =
            |it: &&Source| it.log.is_some() || (!it.ends.is_confirmed && it.has_whole_history());
        let is_incomplete =
            |it: &&&Source| it.is_backup() && it.ends.is_confirmed && it.ends.complete_ms == 0;
        let mut incomplete = Vec::from_iter(current.clone().filter(is_incomplete));
        incomplete.retain(|_| self.date_of(database).is_none() && !current.clone().any(answers));
        let why = "this backup was never complete: its voter had not caught up with its cell, or had not uploaded every database";
        Vec::from_iter(incomplete.iter().map(|it| format!("{}: {why}", it.name)))
    }

    /// Returns the report's caveat that lost writes to these databases may go undetected. `None` if a Raft log or the target time
    /// rules that out. The catalogue stands for all databases.
    pub(crate) fn detection_caveat(&self, goal: Goal, databases: &[LocalId]) -> Option<String> {
        let mut current = self.sources.iter().filter(|it| !self.is_earlier(it));
        if current.any(|it| it.log.is_some()) {
            return None;
        }
        let dates = databases.iter().map(|it| self.date_of(*it));
        let Some((known_ms, is_confirmed)) = dates.min().flatten() else {
            return Some(
                "no source records how far its databases went, so missing last writes or a missing folder would not show. \
                 A voter records that once it has caught up with its cell and its history has every database, and a backup once all of \
                 that is uploaded. Releases before 0.3.0 never record it"
                    .to_owned(),
            );
        };
        if is_confirmed && matches!(goal, Goal::Time(time_ms) if time_ms <= known_ms) {
            return None;
        }
        let doubt = match is_confirmed {
            true => "",
            false => {
                ". A release before 0.5.0 wrote that time, which is too late if its voter was behind its cell then"
            }
        };
        let age = Duration::from_secs(SystemClock.unix_ms().saturating_sub(known_ms) / 1000);
        Some(format!(
            "the sources last recorded how far their databases went at {} ({} ago). Writes after that time would not show as missing{doubt}",
            tidemark_host::timestamp(known_ms),
            humantime::format_duration(age)
        ))
    }

    /// Finds deleted or moved databases whose history is missing or ends early. Returns their local ids and report labels. `listing`
    /// is the search result that produced `catalogue`.
    pub(super) fn lost_histories(
        &self,
        listing: &SearchResult<'_>,
        catalogue: &Catalogue,
    ) -> anyhow::Result<Vec<(LocalId, String)>> {
        let current = self.sources.iter().filter(|it| !self.is_earlier(it));
        let mut unlisted = BTreeSet::from_iter(current.flat_map(|it| it.ends.positions.keys()));
        unlisted.retain(|it| **it != LocalId::CATALOGUE && catalogue.get(**it).is_none());
        let mut lost = Vec::new();
        for &local in unlisted {
            let deletion = listing.deletions.iter().rfind(|it| it.entry.id == local);
            let name = match deletion {
                None => format!("database {local}"),
                Some(deletion) => {
                    let event = match deletion.entry.hidden() {
                        None => "its deletion".to_owned(),
                        Some(HiddenReason::Given(cell)) => format!("its move to cell {cell}"),
                        // Skip incoming copies and the registry: no client has used them.
                        Some(HiddenReason::Arriving | HiddenReason::Registry) => continue,
                    };
                    let (name, uuid) = (deletion.entry.final_name(), deletion.entry.uuid);
                    let time = tidemark_host::timestamp(deletion.deleted_ms);
                    format!("{name} ({uuid}) before {event} at {time}")
                }
            };
            let found = self.state(local, None, Goal::Newest, None)?;
            // Check the histories themselves: a Raft log may have the state too, but the new cell inherits only the histories.
            let histories = || found.evidence.histories.iter();
            let kept = histories().filter_map(|(_, it)| it.newest).max();
            let recorded = histories().filter_map(|(it, _)| it.ends.positions.get(&local));
            let recorded = recorded.max().copied();
            if kept < recorded || Some(age(found.proved.position)) < recorded {
                lost.push((local, name));
            }
        }
        Ok(lost)
    }

    /// Adds a note to the report for each history that ends before the last position that its source recorded.
    pub(super) fn note_short_histories(&self, evidence: &Evidence<'_>) {
        let database = evidence.database;
        for (source, history) in &evidence.histories {
            let recorded = source.ends.positions.get(&database).copied();
            let Some(recorded) = recorded.filter(|end| Some(*end) > history.newest) else {
                continue;
            };
            let found = match history.newest {
                Some(newest) => format!("its files end at {}", text(newest)),
                None => "its files are missing".to_owned(),
            };
            self.workspace.note(format!(
                "{}: the history of database {database} went up to position {}, and {found}",
                source.name,
                text(recorded)
            ));
        }
    }
}
