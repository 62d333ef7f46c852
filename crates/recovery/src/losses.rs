//! Reports the writes that a recovered state lacks, or may lack.
//!
//! Writes are certainly lost if any source records a position after the recovered one (see [ends](super::ends)). Writes are possibly
//! lost if a source is corrupt, so that its last position is unknown. That is reported unless another source must have the same
//! writes ("log" means Raft log):
//!
//! | damage | covered by |
//! |---|---|
//! | a voter's history or journal | that voter's log |
//! | the end of another history, or a replica's journal | the logs of a majority of the voters, if they are no older |
//! | a torn end that is older than a crash explains, or the folder of a history without any write | as in the previous row |
//! | a batch of a backup | a later batch with that database; or a log or intact backup with a transaction as new as the batch |
//! | a backup that was never complete | a log, or a history or backup that was complete at some time |
//! | a log | the other logs, entry by entry |
//!
//! If all sources are intact but stale, the missing writes cannot be detected, and no loss is reported.

use tidemark_archive::RecordedTimes;
use tidemark_catalogue::Catalogue;
use tidemark_catalogue::epoch_ends::RestoreOutcome;
use tidemark_engine::genesis_position;
use tidemark_history::backup::BatchGap;
use tidemark_host::SystemClock;
use tidemark_protocol::env::Clock as _;
use tidemark_protocol::{Epoch, LocalId, Position, Seq, StateChecksum};

use super::evidence::{
    DatabaseLogs, EpochSeq, Evidence, Goal, age, is_restored_from, text, timestamp,
};
use super::{SearchResult, Source, SourceSet};

pub(crate) const DOUBTFUL_TIME: &str = "its state at that time cannot be told, because the leader's clock was wrong then, or this \
                                        machine's is now: give --at a bookmark, or leave it out for the newest state";

const EPOCH_SEQ_MAX: EpochSeq = (Epoch(u32::MAX), Seq(u64::MAX));
const FIRST_WRITE: Position = Position {
    epoch: Epoch::FIRST,
    seq: Seq(1),
    checksum: StateChecksum(0),
};

/// A crash can only tear recent writes. Operating systems flush their caches well within this time.
const TORN_WITHIN_MS: u64 = 5 * 60 * 1000;

/// Whether the state at `at` has writes that an earlier recovery discarded.
pub(super) fn is_abandoned(
    evidence: &Evidence<'_>,
    catalogue: &Catalogue,
    mut at: EpochSeq,
) -> bool {
    let mut position = evidence.positions().find(|position| age(*position) == at);
    if let Some(first) = position {
        if first.checksum == genesis_position().checksum {
            return false;
        }
        // The first state of an epoch is a copy of an earlier state, so check that earlier state instead.
        let earlier = evidence
            .positions()
            .filter(|it| is_restored_from(&first, *it));
        if let Some(earliest) = earlier.min_by_key(|it| age(*it)) {
            (position, at) = (Some(earliest), age(earliest));
        }
    }
    match position.map(|position| catalogue.fate(evidence.database, position)) {
        Some(RestoreOutcome::Kept) => false,
        Some(RestoreOutcome::Lost { .. }) => true,
        Some(RestoreOutcome::Unrecorded) | None => {
            let mut epochs = evidence.epochs().into_iter();
            epochs.any(|first| first.epoch > at.0 && first.seq < at.1)
        }
    }
}

/// Whether the catalogue records that this database went through a recovery.
pub(super) fn was_restored(catalogue: &Catalogue, database: LocalId) -> bool {
    catalogue.fate(database, FIRST_WRITE) != RestoreOutcome::Unrecorded
}

impl SearchResult<'_> {
    /// A short description of the recovered state, for the report.
    pub(crate) fn describe(&self, has_losses: bool) -> String {
        if has_losses && self.proved.from.is_empty() {
            return "no state of it can be proved".to_owned();
        }
        self.proved.to_string()
    }

    /// Whether the recovered state has reached the position that the search looked for.
    pub(crate) fn is_as_new_as_wanted(&self) -> bool {
        age(self.proved.position) >= self.wanted
    }

    /// Returns a hint with the earliest available time, if the requested time is before the sources' first write.
    pub(crate) fn earliest_time_hint(&self) -> Option<String> {
        let Goal::Time(time_ms) = self.goal else {
            return None;
        };
        let first_ms = self.evidence.first_ms().filter(|ms| *ms > time_ms)?;
        let first = timestamp(first_ms).filter(|_| self.proved.position.seq == Seq::ZERO)?;
        Some(format!(
            "the earliest time that the sources have is {first}"
        ))
    }
}

impl SourceSet<'_> {
    /// Returns a message for each sign that the recovered state is older than the requested one.
    pub(crate) fn losses(&self, found: &SearchResult<'_>) -> Vec<String> {
        let certain = self.certain_loss(found);
        let mut losses = Vec::from_iter(certain.or_else(|| self.describe_torn_writes(found)));
        losses.extend(self.forks(found));
        losses.extend(self.doubtful_time(found));
        if !found.is_certain {
            let damage = self.uncovered_damage(&found.evidence).into_iter();
            losses.extend(damage.map(|damage| format!("later writes may be lost: {damage}")));
        }
        if losses.is_empty() && !found.is_certain && found.proved.from.is_empty() {
            let mut logs = found.evidence.logs.iter();
            let mut current = self.sources.iter().filter(|it| !self.is_earlier(it));
            if logs.all(|it| self.is_earlier(it.logs.voters[0]))
                && current.all(|it| it.ends_ms().is_none())
            {
                self.workspace.note(format!(
                    "database {} counts as empty because no history has a write to it. A history without a record of its ends does \
                     not show whether the folder of a database was removed from it",
                    found.evidence.database
                ));
            }
        }
        losses
    }

    /// Returns a message if a wrong clock may have put a transaction on the wrong side of the requested time.
    pub(crate) fn doubtful_time(&self, found: &SearchResult<'_>) -> Option<String> {
        let Goal::Time(time_ms) = found.goal else {
            return None;
        };
        let catalogues = self.sources.iter().filter_map(|it| it.catalogue.as_ref());
        let steps = Vec::from_iter(catalogues.flat_map(Catalogue::clock_steps).copied());
        // If the cell's clock was set back and has not caught up, it may still be wrong. Use its last recorded time as the present.
        let last_ms = self.sources.iter().filter_map(|it| it.ends_ms()).max();
        let is_set_back = |ms: &u64| steps.iter().any(|it| it.to_ms.max(*ms) < it.from_ms);
        let now_ms = last_ms
            .filter(is_set_back)
            .unwrap_or_else(|| SystemClock.unix_ms());
        let is_doubtful = found.evidence.histories.iter().any(|(_, history)| {
            let times = RecordedTimes {
                starts_ms: history.starts.iter().map(|it| it.clock_ms).collect(),
                block_ends_ms: history.blocks.iter().map(|it| it.header.clock_ms).collect(),
                read_block: |index: usize| {
                    let block = &history.blocks[index];
                    let times = block
                        .open()
                        .map(|it| Vec::from_iter(it.points().iter().map(|it| it.clock_ms)));
                    // Use the header's time for a damaged block. The damage is reported elsewhere.
                    Ok::<_, !>(times.unwrap_or_else(|_| vec![block.header.clock_ms]))
                },
            };
            times.are_doubtful_at(time_ms, &steps, now_ms) == Ok(true)
        });
        is_doubtful.then(|| DOUBTFUL_TIME.to_owned())
    }

    /// Returns a message about writes that are known to be missing, or about why the sources cannot show whether any are.
    pub(crate) fn certain_loss(&self, found: &SearchResult<'_>) -> Option<String> {
        let (evidence, proved) = (&found.evidence, age(found.proved.position));
        let newest = evidence.newest();
        if proved < found.wanted {
            let witness = newest.filter(|newest| newest.age >= found.wanted);
            let witness = witness.map_or("the catalogue", |newest| newest.name);
            let (proved, wanted) = (text(proved), text(found.wanted));
            return Some(format!(
                "the writes after position {proved} up to {wanted} are lost: {witness} shows that they existed, and no source \
                 has them sound"
            ));
        }
        if found.is_certain {
            return None;
        }
        if let Some(newest) = newest.filter(|newest| newest.age > proved) {
            let starts = evidence.histories.iter().flat_map(|(_, it)| &it.starts);
            let starts = starts.filter(|start| age(start.base) > proved);
            let begins = starts.map(|start| start.clock_ms).min();
            return Some(match begins.and_then(timestamp) {
                Some(begins) if proved.1 == Seq::ZERO => format!("its history begins at {begins}"),
                _ => format!(
                    "its history has a gap there: it ends at position {}, and {} has {}",
                    text(proved),
                    newest.name,
                    text(newest.age)
                ),
            });
        }
        let mentions = evidence.seen_positions();
        let is_mentioned = mentions.iter().any(|it| !self.is_earlier(it.source));
        if is_mentioned || self.is_known_empty(evidence.database) {
            return None;
        }
        Some(match newest {
            Some(_) => "only sources from before the last restore have it".to_owned(),
            None => "no source has it".to_owned(),
        })
    }

    /// Returns a message about the writes lost in a torn block. They were committed, because a history records no others.
    fn describe_torn_writes(&self, found: &SearchResult<'_>) -> Option<String> {
        let proved = age(found.proved.position);
        let histories = found.evidence.histories.iter();
        let mut histories = histories.filter(|(it, _)| !found.is_certain && !self.is_earlier(it));
        histories.find_map(|(source, history)| {
            let end = history.torn_end.as_ref()?;
            let last = age(end.header?.last);
            (last > proved).then(|| {
                let (proved, last, name) = (text(proved), text(last), &source.name);
                let cut = &end.text;
                format!("the writes after position {proved} up to {last} are lost: {name}: {cut}")
            })
        })
    }

    /// Whether the database is provably empty: a source with a Raft log or a complete history lists it, but has no write to it.
    pub(super) fn is_known_empty(&self, database: LocalId) -> bool {
        // A database is not empty if the catalogue records that a recovery kept its first write.
        let may_be_empty = |own: &Catalogue| {
            own.get(database).is_some() && own.fate(database, FIRST_WRITE) != RestoreOutcome::Kept
        };
        let mut sources = self.sources.iter().filter(|it| !self.is_earlier(it));
        sources.any(|source| {
            source.catalogue.as_ref().is_some_and(may_be_empty)
                && (source.log.is_some() || source.has_whole_history())
        })
    }

    fn uncovered_damage(&self, evidence: &Evidence<'_>) -> Vec<String> {
        let is_current = |source: &Source| !self.is_earlier(source);
        let logs = evidence.logs.iter();
        let logs: Vec<_> = logs.filter(|it| is_current(it.logs.voters[0])).collect();
        let mut damage = self.incomplete_backups(evidence.database);
        for DatabaseLogs { logs, .. } in &logs {
            let gaps = logs.replay.gaps.iter();
            damage.extend(gaps.map(|gap| format!("{}: {gap}", logs.name)));
        }
        let is_covered = |source: &Source, newest: Option<EpochSeq>| {
            let newest = newest.filter(|(_, seq)| *seq != Seq::ZERO);
            let has_all =
                |it: &&DatabaseLogs<'_>| it.logs.replay.has_majority && it.newest() >= newest;
            !is_current(source) || source.log.is_some() || logs.iter().any(has_all)
        };
        let has_no_write = evidence.newest().is_none_or(|it| it.age.1 == Seq::ZERO);
        for (source, history) in &evidence.histories {
            let torn = history.torn_end.as_ref().filter(|end| {
                let written_ms = end.header.map(|header| header.clock_ms);
                written_ms.is_some_and(|ms| source.newest_ms().saturating_sub(ms) > TORN_WITHIN_MS)
            });
            let torn = torn.map(|end| format!("{}, and the history went on long after", end.text));
            let folder = source.history_folder_of(evidence.database);
            let emptied = folder.filter(|_| has_no_write).map(|folder| {
                let folder = folder.display();
                format!("{folder} shows that the database was written to, and has no whole write")
            });
            let end = history.damaged_end.clone().or(torn).or(emptied);
            let end = end.filter(|_| !is_covered(source, history.newest));
            damage.extend(end.map(|end| format!("{}: {end}", source.name)));
        }
        for (source, files) in &evidence.files {
            let newest = files.positions.last().copied().map(age);
            let is_known = |checksum| evidence.find_by_checksum(checksum, EPOCH_SEQ_MAX).is_some();
            if files.may_be_ahead()
                && !is_covered(source, newest)
                && !files.checksum().is_ok_and(is_known)
            {
                let name = &source.name;
                damage.push(format!(
                    "{name}: the file `positions` of the database is damaged or cut off, and its pages are of no known position"
                ));
            }
        }
        for source in self.sources.iter().filter(|source| is_current(source)) {
            let gaps = source.gaps.iter();
            let gaps = gaps.filter(|gap| !self.is_gap_covered(source, gap, evidence));
            damage.extend(gaps.map(|gap| format!("{}: {}", source.name, gap.text)));
        }
        damage
    }

    fn is_gap_covered(&self, backup: &Source, gap: &BatchGap, evidence: &Evidence<'_>) -> bool {
        let is_open = |gap: &BatchGap| !gap.continued.contains(&evidence.database);
        if !is_open(gap) {
            return true;
        }
        let mut logs = self.logs.iter().filter(|it| !self.is_earlier(it.voters[0]));
        let by_log = logs.any(|logs| {
            let logged = logs.replay.transactions.values().filter_map(|it| it.last());
            let logged = logged.map(|logged| logged.header.proposed_at_ms);
            let kept = logs.voters.iter().map(|voter| voter.newest_ms());
            let newest_ms = logged.chain(kept).max().unwrap_or(0);
            match gap.until_ms {
                Some(until_ms) => newest_ms >= until_ms,
                None => logs.replay.has_majority && newest_ms >= backup.newest_ms(),
            }
        });
        // Only another backup can cover the gap. A crashed voter's history cannot: it flushes each database at a different time.
        let mut backups = evidence.histories.iter().filter(|(it, _)| it.is_backup());
        by_log
            || backups.any(|(other, history)| {
                !self.is_earlier(other)
                    && other.has_whole_history()
                    && history.damaged_end.is_none()
                    && !other.gaps.iter().any(is_open)
                    && gap.until_ms.is_some_and(|ms| other.newest_ms() >= ms)
            })
    }

    /// Returns a message about writes that a source still has, and that an earlier recovery discarded.
    pub(super) fn describe_abandoned(
        &self,
        found: &SearchResult<'_>,
        catalogue: &Catalogue,
    ) -> Option<String> {
        let (evidence, epoch) = (&found.evidence, found.proved.position.epoch);
        let database = evidence.database;
        if found.goal != Goal::Newest {
            return None;
        }
        let mentions = evidence.seen_positions().into_iter();
        let mentions =
            mentions.filter(|it| it.age.0 < epoch && is_abandoned(evidence, catalogue, it.age));
        let mentions = mentions.chain(evidence.left_behind);
        let Some(newest) = mentions.max_by_key(|mention| mention.age) else {
            return self.earlier_fork(found);
        };
        Some(format!(
            "{} has writes up to position {} that an earlier recovery left behind. `tidemark recover --database {database}` \
             gets them as a file from that source, and --epoch undoes that recovery",
            newest.name,
            text(newest.age)
        ))
    }
}
