//! What the cluster keeps of an operation on a database as a whole, so that a retry gets the first answer.

use serde::{Deserialize, Serialize};

use super::DatabaseInfo;
use crate::bookmark::Bookmark;
use crate::id::DatabaseId;
use crate::placement::MoveStatus;

/// The answer to a request that has taken effect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FirstAnswer {
    /// The database that the request created or changed.
    pub uuid: DatabaseId,
    /// The name of that database.
    pub name: String,
    /// What the request did.
    pub outcome: Outcome,
}

/// What a request did, with its result.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It created, branched or undeleted the database.
    Created(DatabaseInfo),
    /// It changed the database's settings.
    Edited(DatabaseInfo),
    /// It deleted the database.
    Deleted,
    /// It deleted the database, and the leader's history lacked the last state.
    DeletedWithoutHistory,
    /// It started a move, or found that none was needed.
    MoveStarted(MoveStatus),
    /// It cancelled a move, or found none to cancel.
    MoveCancelled(MoveStatus),
    /// It asked to restore this state, which was the present one. Any other restore is a write to the database.
    AlreadyRestored(Bookmark),
}
