//! The requests and responses between two cells' leaders during a move. Every request is idempotent.

use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidemark_catalogue::moves::steps::MovedMetadata;
use tidemark_protocol::{CatalogueEntry, CellId, Failure, LocalId, Position};

use crate::frame::{self, Kind, malformed};

/// A request to another cell about one move attempt.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MoveRequest {
    /// The cell that must answer. Any other cell would have no record of the attempt, and refuse it.
    pub(crate) to: CellId,
    /// The database's local id at the target, which identifies the attempt.
    pub(crate) attempt: LocalId,
    pub(crate) ask: RequestKind,
    /// The hashes of the target's pages, with [`RequestKind::Pages`].
    #[serde(skip)]
    pub(crate) hashes: Vec<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RequestKind {
    /// The source offers a database. All other requests come from the target.
    Offer {
        from: CellId,
        entry: Box<CatalogueEntry>,
    },
    /// Queries whether the source has handed the database over or aborted the move.
    State,
    /// Requests the pages that differ from the target's copy, which is committed at `base`.
    Pages {
        base: Position,
        wish: NextStep,
        /// All members of the target compute the corrected results of SQL functions, as releases from 0.4.0 do.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        corrects_results: bool,
        /// The state of the target's catalogue. Releases up to 0.4.0 do not send it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        catalogue: Option<Position>,
    },
    /// The target serves the database, from this state on.
    Done {
        position: Position,
        /// The state of the target's catalogue. 0.2.0 does not send it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        catalogue: Option<Position>,
    },
}

/// The next step that the target requests for an undecided move.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NextStep {
    More,
    Finish,
    Cancel { reason: String },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MoveReply {
    /// The target has the attempt on record. `problem` is why it makes no progress.
    Accepted {
        problem: Option<String>,
    },
    /// The source still owns the database. Pages follow if they were asked for.
    Undecided,
    /// The source has handed the database over. The last pages follow if they were requested.
    Given(MovedMetadata),
    Refused {
        reason: String,
    },
    /// The source has no copy any more.
    Deleted,
    /// The request failed, and the attempt's state is unknown. May also come in place of pages.
    Failed {
        reason: String,
    },
}

impl MoveRequest {
    pub fn encode(&self) -> Bytes {
        let hashes: Vec<u8> = self.hashes.iter().flat_map(|it| it.to_le_bytes()).collect();
        [to_frame(self), frame::encode(Kind::Hashes, &hashes)]
            .concat()
            .into()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, Failure> {
        let mut rest = BytesMut::from(bytes);
        let frames = (frame::decode(&mut rest)?, frame::decode(&mut rest)?);
        let (Some(message), Some((Kind::Hashes, hashes))) = frames else {
            return Err(malformed("it lacks a frame"));
        };
        let (hashes, odd) = hashes.as_chunks();
        if !(odd.is_empty() && rest.is_empty()) {
            return Err(malformed("it has bytes left over"));
        }
        let hashes = hashes.iter().copied().map(u64::from_le_bytes).collect();
        Ok(Self {
            hashes,
            ..from_frame(&message)?
        })
    }
}

pub(crate) fn to_frame(message: &impl Serialize) -> Bytes {
    let json = serde_json::to_vec(message).expect("it has no map, and no float");
    frame::encode(Kind::Message, &json)
}

pub(crate) fn from_frame<T: DeserializeOwned>((kind, json): &(Kind, Bytes)) -> Result<T, Failure> {
    if *kind != Kind::Message {
        return Err(malformed(format!(
            "it has a frame of kind {} out of place",
            *kind as u8
        )));
    }
    serde_json::from_slice(json).map_err(malformed)
}

impl MoveReply {
    /// Converts a failed or unexpected response into a failure.
    pub(crate) fn into_failure(self) -> Failure {
        let Self::Failed { reason } = self else {
            return malformed("it does not fit the question");
        };
        Failure::unavailable(reason)
    }
}
