//! Detects forks (split brain): sources that have different committed states at the same epoch and sequence number.
//!
//! A fork arises when a voter runs from an old disk snapshot, or when two cells get the same epoch. The two sides cannot be merged.
//! It is detected only if both sources still have a checksum for the same position.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use tidemark_protocol::{LocalId, Position, Seq};

use super::evidence::{EpochSeq, Evidence, Goal, Logs, age, text};
use super::{SearchResult, Source, SourceSet};

/// The positions before and after a transaction in one voter's Raft log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    base: Position,
    next: Position,
    is_committed: bool,
}

/// Lists the transactions in one source's Raft log, by database. Merged logs cannot be used: they keep only one side of a fork.
pub(super) fn links(logs: &[Logs<'_>]) -> HashMap<LocalId, Vec<Link>> {
    let mut links: HashMap<_, Vec<_>> = HashMap::new();
    for (database, all) in logs.iter().flat_map(|logs| &logs.replay.transactions) {
        let all = all.iter().map(|logged| Link {
            base: logged.header.base,
            next: logged.header.next,
            is_committed: logged.is_committed,
        });
        links.entry(*database).or_default().extend(all);
    }
    links
}

/// The states that one source holds as committed.
struct ForkSide<'s> {
    source: &'s Source,
    states: BTreeMap<EpochSeq, Position>,
}

impl<'s> ForkSide<'s> {
    fn of(source: &'s Source, evidence: &Evidence<'s>) -> Self {
        let is_own = |other: &Source| std::ptr::eq(other, source);
        let files = evidence.files.iter().filter(|(it, _)| is_own(it));
        let files = files.flat_map(|(_, files)| files.positions.iter().copied());
        let histories = evidence.histories.iter().filter(|(it, _)| is_own(it));
        let histories = histories.flat_map(|(_, history)| history.positions());
        let log = source.log.as_ref();
        let persisted = log.and_then(|log| log.persisted(evidence.database));
        let mut all: HashSet<_> = files.chain(histories).chain(persisted).collect();
        // A log entry may have been rejected or overwritten. Count it only if it extends the newest state or leads to a known state.
        let links = source.links.get(&evidence.database);
        let links = links.map_or(&[][..], Vec::as_slice);
        let mut newest = all.iter().copied().max_by_key(|at| age(*at));
        for link in links.iter().filter(|link| link.is_committed) {
            if newest.map_or(link.base.seq == Seq::ZERO, |at| at == link.base) {
                newest = Some(link.next);
            }
        }
        all.extend(newest);
        for link in links.iter().rev() {
            if all.contains(&link.next) {
                all.insert(link.base);
            }
        }
        let all = all.into_iter().filter(|at| at.seq != Seq::ZERO);
        let states = all.map(|at| (age(at), at)).collect();
        Self { source, states }
    }

    /// Returns the first position at which `other` is known to have a different state.
    fn differs_from(&self, other: &Self, evidence: &Evidence<'s>) -> Option<EpochSeq> {
        let mut own = self.states.iter();
        let seen = own.find(|(at, state)| other.states.get(*at).is_some_and(|it| it != *state));
        let seen = seen.map(|(at, _)| *at);
        seen.or_else(|| {
            // The newest state of this side may lie within a block of the other's history.
            let (at, newest) = self.states.last_key_value()?;
            let mut histories = evidence.histories.iter();
            let (_, history) = histories.find(|(it, _)| std::ptr::eq(*it, other.source))?;
            let blocks = history.blocks_from(*newest);
            let mut blocks = blocks.filter_map(|block| block.open().ok());
            let is_rival = |it: Position| age(it) == *at && it != *newest;
            let has_rival =
                blocks.any(|block| block.points().iter().any(|it| is_rival(it.position)));
            has_rival.then_some(*at)
        })
    }

    fn describe(&self, at: EpochSeq) -> String {
        let of_epoch = self.states.keys().rfind(|it| it.0 == at.0);
        let newest = text(of_epoch.copied().unwrap_or(at));
        format!("{} (up to {newest})", self.source.name)
    }
}

struct Fork {
    /// Whether the fork predates a recovery: it is in an earlier epoch, or one side is from a replaced cell.
    is_earlier: bool,
    text: String,
}

impl SourceSet<'_> {
    /// Returns a message for each fork in the epoch of the recovered state.
    pub(super) fn forks(&self, found: &SearchResult<'_>) -> Vec<String> {
        let all = self.all_forks(found).into_iter();
        all.filter(|it| !it.is_earlier).map(|it| it.text).collect()
    }

    /// Returns a message about a fork that an earlier recovery resolved by taking one side.
    pub(super) fn earlier_fork(&self, found: &SearchResult<'_>) -> Option<String> {
        let mut all = self.all_forks(found).into_iter();
        all.find(|it| it.is_earlier).map(|it| it.text)
    }

    fn all_forks(&self, found: &SearchResult<'_>) -> Vec<Fork> {
        let (evidence, proved) = (&found.evidence, age(found.proved.position));
        // Forks do not matter for an exact bookmark, whose checksum selects the side.
        if matches!(found.goal, Goal::Exactly(_)) || self.sources.len() < 2 {
            return Vec::new();
        }
        let sides = self
            .sources
            .iter()
            .map(|source| ForkSide::of(source, evidence));
        let sides: Vec<_> = sides.collect();
        let (mut forks, mut named) = (Vec::new(), BTreeSet::new());
        for (first, one) in sides.iter().enumerate() {
            for (second, other) in sides.iter().enumerate().skip(first + 1) {
                let seen = one.differs_from(other, evidence);
                let seen = seen.or_else(|| other.differs_from(one, evidence));
                let Some(at) = seen.filter(|at| found.goal == Goal::Newest || *at <= proved) else {
                    continue;
                };
                let is_earlier =
                    at.0 < proved.0 || self.is_earlier(one.source) || self.is_earlier(other.source);
                // Skip a pair if both of its sources were already reported.
                if !(named.insert((first, is_earlier)) | named.insert((second, is_earlier))) {
                    continue;
                }
                let text = format!(
                    "{} and {} have forked: they hold different committed writes at position {}, and no state has both. Name the \
                     sources of one side only, or get either as a file with `tidemark recover SOURCE --database {}`",
                    one.describe(at),
                    other.describe(at),
                    text(at),
                    evidence.database
                );
                forks.push(Fork { is_earlier, text });
            }
        }
        forks
    }
}
