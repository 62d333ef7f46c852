//! Finds the cells that a database was in earlier, from their catalogues' records of moves and undeletions.
//!
//! A cell returns all its records of a UUID at once, so a search queries it once even if the database was there several times.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tidemark_catalogue::moves::{self, RowState};
use tidemark_cells::Voter;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{CatalogueEntry, DatabaseId, Failure, LocalId, Moment, Position};

use super::Search;
use super::remote::PastRequest;

/// The time that a database spent in one cell under one local id.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stay {
    pub cell: CellId,
    /// The local id, under which `cell` keeps this part of the history.
    pub id: LocalId,
    /// The UUID that the database had.
    pub uuid: DatabaseId,
    /// The time when the database got this UUID, in ISO 8601.
    pub created_at: String,
    /// The move that brought the database to this cell. `None` if it was created or undeleted here.
    pub arrival: Option<Arrival>,
    pub end: End,
}

/// The move that brought a database into a cell.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Arrival {
    /// The source cell.
    pub from: CellId,
    /// The local id in the source cell.
    pub source: LocalId,
    /// The state that was handed over.
    pub position: Position,
    /// A time between the last write at the source and the first at the target, in milliseconds since 1970.
    pub at_ms: u64,
}

/// How a database's time in a cell ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    /// The database is still in the cell.
    Open,
    /// The database moved away at this position.
    Moved(Position),
    /// The database was deleted, and later undeleted under a new UUID.
    Deleted,
}

impl Stay {
    /// The position at which the database arrived.
    pub fn first(&self) -> Option<Position> {
        self.arrival.map(|arrival| arrival.position)
    }

    /// The position at which the database moved away.
    pub fn last(&self) -> Option<Position> {
        match self.end {
            End::Moved(last) => Some(last),
            End::Open | End::Deleted => None,
        }
    }

    /// The only position of a database that arrived and moved on without a write in between.
    pub(super) fn only_state(&self) -> Option<Position> {
        self.first().filter(|first| self.last() == Some(*first))
    }

    /// Returns `found`, or the handover position if that is later. Clock skew can make a lookup find an incomplete earlier copy.
    pub(super) fn clamp_to_arrival(&self, found: Position) -> Position {
        self.first()
            .filter(|first| !found.reached(first))
            .unwrap_or(found)
    }

    pub(super) fn began_ms(&self) -> u64 {
        let created_ms = || self.created_at.parse::<Moment>().ok()?.time_ms(0);
        self.arrival
            .map(|it| it.at_ms)
            .or_else(created_ms)
            .unwrap_or(0)
    }
}

/// Where a database was before its stay in a cell.
pub(super) enum Predecessor {
    Stay(Stay),
    /// Nowhere: the stay began with the database's creation.
    Nothing,
    /// The earlier history is no longer on record. The failure has the reason.
    Lost(Failure),
}

/// The cells' records of the moves and undeletions of some databases.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Records {
    /// The completed moves, by the local id at the target.
    arrivals: BTreeMap<LocalId, Arrival>,
    /// For each undeleted database, by its new UUID: its last period in a cell before the deletion. `arrival` is not filled in.
    deleted: BTreeMap<DatabaseId, Stay>,
}

impl Records {
    /// Reads the records of the voter's own cell for a database.
    pub(super) async fn read(voter: &dyn Voter, uuid: DatabaseId) -> Result<Self, Failure> {
        let (own, former) = {
            let unread = || Failure::unavailable("the catalogue is not read yet");
            let catalogue = voter.catalogue().ok_or_else(unread)?;
            let former = catalogue.former(LocalId::first(uuid)).next().cloned();
            (catalogue.cells().map(|cells| cells.own), former)
        };
        let mut records = Self::default();
        if let Some(former) = former {
            let moved = moves::arrival(voter, former.id).await?;
            let stay = Stay {
                cell: own.unwrap_or(CellId::HOME),
                id: former.id,
                uuid: moved.map_or(former.id.uuid_if_first(), |row| row.uuid),
                created_at: former.created_at,
                arrival: None,
                end: End::Deleted,
            };
            records.deleted.insert(uuid, stay);
        }
        let Some(own) = own else {
            return Ok(records);
        };
        for row in moves::successful(voter, uuid).await? {
            let arrival = row.position.map(|position| Arrival {
                from: if row.state == RowState::Given {
                    own
                } else {
                    row.cell
                },
                source: row.source,
                position,
                at_ms: row.at_ms,
            });
            records.arrivals.extend(arrival.map(|it| (row.target, it)));
        }
        Ok(records)
    }
}

impl Search<'_> {
    /// Returns the current `Stay` (period in one cell) of a database that this cell owns.
    pub fn present<'a>(
        &'a mut self,
        entry: &'a CatalogueEntry,
    ) -> BoxFuture<'a, Result<Stay, Failure>> {
        Box::pin(async move {
            let stay = Stay {
                cell: self.own,
                id: entry.id,
                uuid: entry.uuid,
                created_at: entry.created_at.clone(),
                arrival: None,
                end: End::Open,
            };
            self.with_arrival(stay).await?
        })
    }

    pub(super) async fn predecessor(&mut self, stay: &Stay) -> Result<Predecessor, Failure> {
        let earlier = if let Some(arrival) = stay.arrival {
            Stay {
                cell: arrival.from,
                id: arrival.source,
                arrival: None,
                end: End::Moved(arrival.position),
                ..stay.clone()
            }
        } else {
            if let Err(removed) = self.check_not_removed(stay) {
                return Ok(Predecessor::Lost(removed));
            }
            self.fetch_records(stay).await?;
            match self.records.deleted.get(&stay.uuid) {
                Some(deleted) => deleted.clone(),
                None => return Ok(Predecessor::Nothing),
            }
        };
        Ok(self
            .with_arrival(earlier)
            .await?
            .map_or_else(Predecessor::Lost, Predecessor::Stay))
    }

    /// Fills in `stay.arrival`. The inner failure means that the move is no longer on record, so the history is unusable.
    async fn with_arrival(&mut self, stay: Stay) -> Result<Result<Stay, Failure>, Failure> {
        if stay.id == LocalId::first(stay.uuid) {
            return Ok(Ok(stay));
        }
        if !self.records.arrivals.contains_key(&stay.id) {
            if let Err(removed) = self.check_not_removed(&stay) {
                return Ok(Err(removed));
            }
            self.fetch_records(&stay).await?;
        }
        Ok(match self.records.arrivals.get(&stay.id).copied() {
            None => Err(not_kept(&stay, "which no longer keeps that history")),
            arrival => Ok(Stay { arrival, ..stay }),
        })
    }

    async fn fetch_records(&mut self, stay: &Stay) -> Result<(), Failure> {
        let fetched = match stay.cell == self.own {
            true => Records::read(self.history.voter(), stay.uuid).await?,
            false => self.ask(stay, PastRequest::Records(stay.uuid)).await?,
        };
        self.records.arrivals.extend(fetched.arrivals);
        self.records.deleted.extend(fetched.deleted);
        Ok(())
    }

    pub(super) fn check_not_removed(&self, stay: &Stay) -> Result<(), Failure> {
        match self.history.directory().is_removed(stay.cell) {
            true => Err(not_kept(stay, "which was removed from the cluster")),
            false => Ok(()),
        }
    }
}

fn not_kept(stay: &Stay, reason: &str) -> Failure {
    let Stay { uuid, cell, .. } = stay;
    let text = format!(
        "that state of database {uuid} is from before its move out of cell {cell}, {reason}. Choose a later state, or get it \
         from a backup with `tidemark recover --database {uuid}`"
    );
    Failure::bad_request(text)
}
