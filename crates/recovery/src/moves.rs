//! A database gets a new local id whenever it moves between cells. This module finds the id that it had at a given time or state.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use tidemark_catalogue::moved_requests::MovedRequests;
use tidemark_catalogue::moves::{MoveRow, RowState, recovery};
use tidemark_engine::{Control, Database, Options, Prepared};
use tidemark_host::timestamp;
use tidemark_protocol::render::RowCollector;
use tidemark_protocol::{DatabaseId, LocalId, Seq, ShortBookmark};

use crate::{Goal, SourceSet};

const CATALOGUE_READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The moves into and out of a cell.
#[derive(Default)]
pub(crate) struct Moves {
    /// The catalogue's records of moves, oldest first.
    rows: Vec<MoveRow>,
    pub(crate) requests: Vec<MovedRequests>,
}

impl Moves {
    /// Reads the moves from the newest catalogue, which also records where a database was before it came to this cell.
    pub(crate) fn read(remains: &SourceSet<'_>) -> anyhow::Result<Self> {
        let (directory, id) = (remains.workspace.new_path(), LocalId::CATALOGUE);
        directory.create_dir()?;
        let file = Prepared::path_in(&directory);
        let position = remains
            .state(id, None, Goal::Newest, Some(&file))?
            .proved
            .position;
        if position.seq == Seq::ZERO {
            return Ok(Self::default());
        }
        Prepared::verified(&directory, id, position)?.install()?;
        let opened = Database::open(&directory, id, &Options::default())?;
        let select = |query| {
            let (mut found, control) = (
                RowCollector::default(),
                Control::until(Instant::now() + CATALOGUE_READ_TIMEOUT),
            );
            let read = opened.database.read(&[query], &control, &mut found);
            read.map(|_| found.rows)
        };
        let rows = recovery::read_successful(select)?;
        let requests = MovedRequests::read_all(select)?;
        let (rows, requests) = rows.zip(requests).context("a row is malformed")?;
        Ok(Self { rows, requests })
    }

    pub(crate) fn uuid_of(&self, local: LocalId) -> DatabaseId {
        let arrival = self.rows.iter().find(|row| row.target == local);
        arrival.map_or(local.uuid_if_first(), |row| row.uuid)
    }

    /// Returns the UUID of the last moved database with this name, if it was in another cell at `goal`.
    pub(super) fn find_moved_away(&self, name: &str, goal: Goal) -> Option<DatabaseId> {
        let uuid = self.rows.iter().rfind(|row| row.name == name)?.uuid;
        self.local(uuid, goal).is_err().then_some(uuid)
    }

    /// Returns the database's local id at `goal`, or fails if another cell had it then. Both cells have the handover state.
    pub(super) fn local(&self, uuid: DatabaseId, goal: Goal) -> anyhow::Result<LocalId> {
        let is_departure = |row: &MoveRow| row.state == RowState::Given;
        let handed_over = |row: &MoveRow| row.position.map(ShortBookmark::from);
        let has_happened = |row: &&MoveRow| match goal {
            Goal::Newest => true,
            Goal::Time(time_ms) => row.at_ms <= time_ms,
            Goal::Exactly(state) if is_departure(row) => handed_over(row) < Some(state),
            Goal::Exactly(state) => handed_over(row) <= Some(state),
        };
        let rows = || self.rows.iter().filter(|row| row.uuid == uuid);
        let (row, way, side) = match (rows().take_while(has_happened).last(), rows().next()) {
            (None, None) => return Ok(LocalId::first(uuid)),
            (Some(last), _) if is_departure(last) => (last, "to", "later"),
            (Some(last), _) => return Ok(last.target),
            (None, Some(first)) if is_departure(first) => return Ok(first.source),
            (None, Some(first)) => (first, "here from", "earlier"),
        };
        let (name, cell, time) = (&row.name, row.cell, timestamp(row.at_ms));
        let state = handed_over(row).context("the move has no position")?;
        bail!(
            "database '{name}' ({uuid}) moved {way} cell {cell} at {time}: restore {side} states from the history or backup of \
             that cell. `--at {state}` gives the state in which it moved"
        )
    }
}
