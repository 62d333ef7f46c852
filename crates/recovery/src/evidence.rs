//! Collects the sources' data for one database: full states, transactions, and positions that are known without their content.

use std::collections::{BTreeMap, HashSet};

use tidemark_archive::Salvage;
use tidemark_consensus::{LoggedTransaction, Replay};
use tidemark_engine::{Stored, genesis_position};
use tidemark_protocol::{Epoch, LocalId, Position, Seq, ShortBookmark, StateChecksum};

use super::Source;

/// How many blocks of each history are searched for the checksum of database files whose journal lacks it.
const BLOCKS_SEARCHED_MAX: usize = 256;

/// A position without its checksum, as in the name of a history file.
pub(super) type EpochSeq = (Epoch, Seq);

pub(super) fn age(position: Position) -> EpochSeq {
    (position.epoch, position.seq)
}

pub(super) fn text((epoch, seq): EpochSeq) -> String {
    format!("{epoch}.{seq}")
}

/// The state of a database that a recovery looks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Goal {
    Newest,
    /// The state that was current at this time, in milliseconds since 1970.
    Time(u64),
    /// The state with this epoch and sequence number. The caller compares the checksum, if it has one.
    Exactly(ShortBookmark),
}

/// The merged Raft logs of the voters of one cell.
#[derive(Debug)]
pub(super) struct Logs<'s> {
    pub(super) name: String,
    pub(super) voters: Vec<&'s Source>,
    pub(super) replay: Replay,
}

/// The entries of one database in the merged Raft logs.
#[derive(Debug)]
pub(super) struct DatabaseLogs<'s> {
    pub(super) logs: &'s Logs<'s>,
    pub(super) transactions: &'s [LoggedTransaction],
    positions: &'s [Position],
}

/// The files, histories and log entries that the sources have for one database.
#[derive(Debug)]
pub(super) struct Evidence<'s> {
    pub(super) database: LocalId,
    pub(super) files: Vec<(&'s Source, Stored)>,
    pub(super) histories: Vec<(&'s Source, Salvage)>,
    pub(super) logs: Vec<DatabaseLogs<'s>>,
    /// The newest write of the sources that [`Evidence::retain`] has dropped.
    pub(super) left_behind: Option<SeenPosition<'s>>,
}

/// The newest position that occurs in a source's database files, history or Raft log.
#[derive(Clone, Copy, Debug)]
pub(super) struct SeenPosition<'s> {
    pub(super) age: EpochSeq,
    pub(super) source: &'s Source,
    /// The name of the source or log, as shown to the operator.
    pub(super) name: &'s str,
}

impl<'s> Evidence<'s> {
    pub(super) fn gather(
        database: LocalId,
        sources: &[&'s Source],
        logs: &'s [Logs<'s>],
    ) -> anyhow::Result<Self> {
        let (mut files, mut histories) = (Vec::new(), Vec::new());
        for &source in sources {
            files.extend(source.files_of(database).map(|files| (source, files)));
            histories.extend(source.history_of(database)?.map(|found| (source, found)));
        }
        let of_database = |logs: &'s Logs<'s>| {
            let (transactions, positions) = (&logs.replay.transactions, &logs.replay.positions);
            DatabaseLogs {
                logs,
                transactions: transactions.get(&database).map_or(&[], Vec::as_slice),
                positions: positions.get(&database).map_or(&[], Vec::as_slice),
            }
        };
        Ok(Self {
            database,
            files,
            histories,
            logs: logs.iter().map(of_database).collect(),
            left_behind: None,
        })
    }

    /// Keeps only the evidence of these sources.
    pub(super) fn retain(&mut self, keep: impl Fn(&Source) -> bool) {
        let dropped = self.seen_positions().into_iter();
        let dropped = dropped.filter(|it| !keep(it.source) && it.age.1 != Seq::ZERO);
        self.left_behind = dropped.max_by_key(|mention| mention.age);
        self.files.retain(|(source, _)| keep(source));
        self.histories.retain(|(source, _)| keep(source));
        self.logs.retain(|part| keep(part.logs.voters[0]));
    }

    /// Drops uncommitted Raft log entries that a later leader overwrote. That leader's log is lost, so they are detected by database
    /// files or histories that have different transactions at the same positions.
    pub(super) fn drop_replaced_tails(&mut self) {
        for index in 0..self.logs.len() {
            let all = self.logs[index].transactions;
            let Some(first) = all.iter().position(|logged| !logged.is_committed) else {
                continue;
            };
            let base = age(all[first].header.base);
            let committed = self.committed().filter(|position| age(*position) > base);
            let committed: Vec<_> = committed.collect();
            let is_replaced = |LoggedTransaction { header, .. }: &LoggedTransaction| {
                let mut within = committed.iter().filter(|at| !header.base.reached(at));
                within.any(|at| header.next.reached(at) && header.next != *at)
            };
            if let Some(replaced) = all[first..].iter().position(is_replaced) {
                self.logs[index].transactions = &all[..first + replaced];
            }
        }
    }

    /// The positions in journals and histories, which record only committed states.
    fn committed(&self) -> impl Iterator<Item = Position> {
        let files = self.files.iter().flat_map(|(_, files)| &files.positions);
        let histories = self.histories.iter().flat_map(|(_, it)| it.positions());
        files.copied().chain(histories)
    }

    /// Every position that is known without reading pages.
    pub(super) fn positions(&self) -> impl Iterator<Item = Position> {
        let chains = self.logs.iter().flat_map(|part| part.positions).copied();
        let logged = self.logged().map(|logged| logged.header);
        let logged = logged.flat_map(|header| [header.base, header.next]);
        self.committed().chain(chains).chain(logged)
    }

    pub(super) fn logged(&self) -> impl Iterator<Item = &'s LoggedTransaction> {
        self.logs.iter().flat_map(|part| part.transactions)
    }

    /// The first known position of each epoch. A restore begins an epoch with the content of an earlier position.
    pub(super) fn epochs(&self) -> Vec<Position> {
        let mut first = BTreeMap::new();
        for position in self.positions() {
            let known = first.entry(position.epoch).or_insert(position);
            if position.seq < known.seq {
                *known = position;
            }
        }
        first.into_values().collect()
    }

    pub(super) fn seen_positions(&self) -> Vec<SeenPosition<'s>> {
        let own = |source: &'s Source, age| SeenPosition {
            age,
            source,
            name: &source.name,
        };
        let mut all = Vec::new();
        for (source, files) in &self.files {
            let newest = files.positions.iter().copied().map(age).max();
            all.extend(newest.map(|age| own(source, age)));
        }
        for (source, history) in &self.histories {
            let recorded = source.ends.positions.get(&self.database).copied();
            all.extend(history.newest.max(recorded).map(|age| own(source, age)));
        }
        for part in &self.logs {
            let (source, name) = (part.logs.voters[0], part.logs.name.as_str());
            all.extend(part.newest().map(|age| SeenPosition { age, source, name }));
        }
        all
    }

    pub(super) fn newest(&self) -> Option<SeenPosition<'s>> {
        let mentions = self.seen_positions().into_iter();
        mentions.max_by_key(|mention| mention.age)
    }

    /// The newest position up to `limit` whose state has this checksum.
    pub(super) fn find_by_checksum(
        &self,
        checksum: StateChecksum,
        limit: EpochSeq,
    ) -> Option<Position> {
        let fits = |position: &Position| position.checksum == checksum && age(*position) <= limit;
        let known = self.positions().chain([genesis_position()]).filter(fits);
        known.max_by_key(|position| age(*position)).or_else(|| {
            let blocks = self.histories.iter().map(|(_, it)| it.blocks.iter().rev());
            let blocks = blocks.flat_map(|blocks| blocks.take(BLOCKS_SEARCHED_MAX));
            let mut blocks = blocks.filter_map(|block| block.open().ok());
            blocks.find_map(|block| block.points().iter().map(|at| at.position).rfind(fits))
        })
    }

    /// The commit time of the earliest transaction in any history or log, in milliseconds since 1970.
    pub(super) fn first_ms(&self) -> Option<u64> {
        let blocks = self
            .histories
            .iter()
            .filter_map(|(_, it)| it.blocks.first());
        let kept = blocks.filter_map(|block| Some(block.open().ok()?.points().first()?.clock_ms));
        let logged = self.logged().map(|logged| logged.header.proposed_at_ms);
        kept.chain(logged).min()
    }

    /// Returns the newest known state at `time_ms`, and whether that is certain because the next state is known to be later.
    pub(super) fn at_time(&self, time_ms: u64) -> (Position, bool) {
        let mut until = vec![genesis_position()];
        let mut followed_later = HashSet::new();
        let mut step = |base, next, clock_ms: u64| {
            if clock_ms <= time_ms {
                until.push(next);
            } else {
                followed_later.insert(base);
            }
        };
        for LoggedTransaction { header, .. } in self.logged() {
            step(header.base, header.next, header.proposed_at_ms);
        }
        for (_, history) in &self.histories {
            for start in history.starts.iter().filter(|it| it.clock_ms <= time_ms) {
                step(start.base, start.base, start.clock_ms);
            }
            let blocks = &history.blocks;
            let is_later = |at: usize| blocks[at].header.clock_ms > time_ms;
            for (at, block) in blocks.iter().enumerate() {
                let header = &block.header;
                if !is_later(at) {
                    step(header.base, header.last, header.clock_ms);
                } else if (at == 0 || !is_later(at - 1))
                    && let Ok(read) = block.open()
                {
                    let mut base = header.base;
                    for point in read.points() {
                        step(base, point.position, point.clock_ms);
                        base = point.position;
                    }
                }
            }
        }
        let newest = until.into_iter().max_by_key(|position| age(*position));
        let newest = newest.unwrap_or_else(genesis_position);
        let is_restored = self
            .epochs()
            .iter()
            .any(|first| is_restored_from(first, newest));
        (newest, is_restored || followed_later.contains(&newest))
    }
}

pub(super) fn timestamp(ms: u64) -> Option<jiff::Timestamp> {
    jiff::Timestamp::from_millisecond(ms.try_into().ok()?).ok()
}

/// Whether a restore began the epoch of `first` with the state at `position`.
pub(super) fn is_restored_from(first: &Position, position: Position) -> bool {
    let is_same = first.seq == position.seq || position.seq == Seq::ZERO;
    first.epoch > position.epoch && first.checksum == position.checksum && is_same
}

impl DatabaseLogs<'_> {
    pub(super) fn newest(&self) -> Option<EpochSeq> {
        let logged = self.transactions.iter().map(|logged| logged.header.next);
        logged.chain(self.positions.iter().copied()).map(age).max()
    }
}
