//! The table of a voter's databases. A closed database is one row of it, and only a loop that needs them all visits those rows.

use std::collections::HashMap;
use std::sync::Arc;

use tidemark_protocol::{CompactMap, LocalId, Position, Seq};

use crate::pipeline::DatabaseHandle;

#[derive(Clone, Debug)]
pub(super) enum DatabaseState {
    Open(Arc<DatabaseHandle>),
    /// The files are closed or closing. A database that was never written to has none yet.
    Asleep(Asleep),
}

/// What a loop over all databases sees of one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Row<'a> {
    Open(&'a Arc<DatabaseHandle>),
    /// The files are closed at this position.
    Asleep(Position),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Asleep {
    /// The position that is durable in the files, or will be before the next manifest is saved. Later commits are in the Raft log, whose replay opens the database.
    pub(super) durable: Position,
    /// Whether this process had the files open before. If so, the Raft log replay at startup can no longer repair them.
    pub(super) was_open: bool,
    /// Whether the files are as a peer has sent them, so that the request table reaches `durable` too.
    pub(super) is_fetched: bool,
    /// The highest sequence number that this process has proposed for the database.
    pub(super) proposed: Seq,
}

impl Asleep {
    /// Describes a database that this process has not opened yet.
    pub(super) fn unopened(durable: Position) -> Self {
        Self {
            durable,
            was_open: false,
            is_fetched: false,
            proposed: Seq::ZERO,
        }
    }
}

/// The state of each database.
#[derive(Debug, Default)]
pub(super) struct Table {
    /// Every request looks here. A fast hash is safe because clients do not choose the ids. Its seed is fixed, so that simulations are
    /// deterministic.
    open: HashMap<LocalId, Arc<DatabaseHandle>, foldhash::fast::FixedState>,
    /// Has a row for every database. That of an open one is out of date.
    rows: CompactMap<LocalId, Asleep>,
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn has(&self, database: LocalId) -> bool {
        self.open.contains_key(&database) || self.rows.contains_key(&database)
    }

    pub(super) fn handle(&self, database: LocalId) -> Option<&Arc<DatabaseHandle>> {
        self.open.get(&database)
    }

    pub(super) fn handles(&self) -> impl ExactSizeIterator<Item = &Arc<DatabaseHandle>> {
        self.open.values()
    }

    pub(super) fn asleep(&self, database: LocalId) -> Option<Asleep> {
        let is_closed = !self.open.contains_key(&database);
        is_closed.then(|| self.rows.get(&database).copied())?
    }

    /// Returns the databases after `after`, in the order of their ids.
    pub(super) fn after(&self, after: Option<LocalId>) -> impl Iterator<Item = (LocalId, Row<'_>)> {
        let skipped = after.map_or(0, |after| self.rows.count_through(&after));
        self.rows.iter_from(skipped).map(|(id, row)| {
            let open = self.open.get(id);
            (*id, open.map_or(Row::Asleep(row.durable), Row::Open))
        })
    }

    /// Returns the open databases, and a snapshot of all rows.
    pub(super) fn split(&self) -> (Vec<LocalId>, CompactMap<LocalId, Asleep>) {
        (self.open.keys().copied().collect(), self.rows.clone())
    }

    pub(super) fn set_open(&mut self, handle: Arc<DatabaseHandle>) {
        if !self.rows.contains_key(&handle.id()) {
            let row = Asleep::unopened(handle.durable());
            self.rows.insert(handle.id(), row);
        }
        self.open.insert(handle.id(), handle);
    }

    pub(super) fn set_asleep(&mut self, database: LocalId, row: Asleep) {
        self.open.remove(&database);
        self.rows.insert(database, row);
    }

    pub(super) fn remove(&mut self, database: LocalId) -> Option<DatabaseState> {
        let row = self.rows.remove(&database).map(DatabaseState::Asleep);
        self.open.remove(&database).map(DatabaseState::Open).or(row)
    }
}
