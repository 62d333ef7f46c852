//! The requests that a cell's leader sends to the home cell. [`crate::home`] handles them.

use serde::{Deserialize, Serialize};
use tidemark_catalogue::answers::AnswerRow;
use tidemark_catalogue::registry::{Claim, Notice, Sweep};
use tidemark_protocol::node::RevokedToken;
use tidemark_protocol::placement::{CellEntry, CellId};
use tidemark_protocol::{ClusterId, DatabaseId, Epoch, Position, RequestId};

/// The path to which a [`Message`] is posted.
pub(crate) const HOME_PATH: &str = "/tidemark/v1/home";

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Message {
    pub(crate) cluster: ClusterId,
    /// The cell that asks.
    pub(crate) cell: CellId,
    /// The epoch of the sender's catalogue.
    pub(crate) epoch: Epoch,
    /// The state of that catalogue, by which the home notices if the sender later starts on an old disk. Releases up to 0.4.0 do not
    /// send it, nor does a cell that has yet to rejoin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) catalogue: Option<Position>,
    pub(crate) question: HomeRequest,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HomeRequest {
    /// Looks up the registry row that would conflict with this request's claim of the name.
    Rival {
        name: String,
        request: Option<RequestId>,
    },
    Claim(Box<Claim>),
    /// Looks up the stored answer to this request id.
    FirstAnswer(RequestId),
    /// Can a deleted database of this name still be undeleted?
    WasDeleted(String),
    /// Has any database had this UUID?
    HasUuid(DatabaseId),
    Tell {
        notices: Vec<Notice>,
        history_ms: u64,
        /// The stored answers for the databases in `notices`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        answers: Vec<AnswerRow>,
    },
    Sweep(Sweep),
    Report(Report),
}

/// A cell's report of its voters and revoked tokens to the home cell.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) entry: CellEntry,
    pub(crate) revoked: Vec<RevokedToken>,
}

/// The home's answer to a [`Report`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reported {
    /// The newer epoch, if the reporting cell was replaced by a recovery on other nodes. Its report is then ignored.
    pub(crate) replaced_in: Option<Epoch>,
}
