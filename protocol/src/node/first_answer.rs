//! The stored result of an administrative operation on a database, so that a retry gets the original response.

use serde::{Deserialize, Serialize};

use super::DatabaseInfo;
use crate::bookmark::Bookmark;
use crate::id::{DatabaseId, RequestId};
use crate::placement::MoveStatus;

/// The stored response to a request that has taken effect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FirstAnswer {
    /// The request's id, with its digest.
    pub request: RequestId,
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
    /// The request created, branched or undeleted the database.
    Created(DatabaseInfo),
    /// The request changed the database's settings.
    Edited(DatabaseInfo),
    /// The request deleted the database.
    Deleted,
    /// The request deleted the database, but its final state is not in the leader's archive, so undeleting may fail.
    DeletedWithoutHistory,
    /// The request started a move, or found that none was needed.
    MoveStarted(MoveStatus),
    /// The request cancelled a move, or found none to cancel.
    MoveCancelled(MoveStatus),
    /// The request was a restore to the current state, so nothing changed. Any other restore is a write to the database.
    AlreadyRestored(Bookmark),
}
