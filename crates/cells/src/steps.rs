//! The requests between cells' leaders that carry out an operation. [`crate::operations`] handles them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidemark_catalogue::moves::recovery::{MoveEnd, Stay};
use tidemark_directory::ClusterSettings;
use tidemark_protocol::placement::{CellEntry, CellId};
use tidemark_protocol::{DatabaseId, Epoch, Region};

pub(crate) const STEP_PATH: &str = "/tidemark/v1/cells/step";

/// A request from one cell's leader to another's. The first five go to the home cell, and most others come from it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Step {
    Drain(Drain),
    Reopen(CellId),
    Remove { cell: CellId, forget_history: bool },
    RemoveLost(CellId),
    Rejoin(Rejoin),
    Describe,
    Adopt(ClusterSettings),
    MoveAway(Drain),
    CancelMoves,
    Obstacles { cell: CellId, forget_history: bool },
    Fence { cell: CellId, epoch: Epoch },
    Stays(Vec<DatabaseId>),
    Apply(Change),
    TellAgain,
    Serve(Epoch),
}

/// The answer to [`Step::Describe`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) entry: CellEntry,
    pub(crate) settings: ClusterSettings,
    pub(crate) awaits_rejoin: bool,
    pub(crate) databases: usize,
    pub(crate) moves: usize,
}

impl Description {
    pub(crate) fn epoch(&self) -> Epoch {
        self.settings.position.epoch
    }
}

/// One round of a drain.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Drain {
    pub cell: CellId,
    /// The target region. Defaults to each database's location hint, then this cell's region, then the lowest-numbered cell's.
    pub to: Option<Region>,
    /// [`DrainProgress::after`](crate::DrainProgress::after) of the round before. The first round has none, and marks the cell as draining.
    pub after: Option<u64>,
}

/// A recovered cell's request to the home cell to rejoin the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Rejoin {
    pub(crate) cell: CellId,
    pub(crate) epoch: Epoch,
    /// Voter URLs that override those on record. Includes one for the recovered cell.
    pub(crate) peers: BTreeMap<CellId, String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Change {
    Settle(Box<Stay>, Action),
    Rename {
        uuid: DatabaseId,
        from: String,
        to: String,
    },
}

/// What a rejoin makes a cell do with its copy or record of one database.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    /// Raises the move count above that of every lost move, so that no stale record can win later.
    Raise {
        moves: u32,
    },
    TakeBack {
        moves: u32,
        name: String,
    },
    /// Undoes a move whose target was lost. The database then counts as deleted in the source cell.
    UndoMove,
    /// Deletes a stale copy of a database that has moved to another cell. Its history is kept.
    GiveUp(MoveEnd),
}
