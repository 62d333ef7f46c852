//! What the leader of a cell asks the home. [`crate::home`] answers.

use serde::{Deserialize, Serialize};
use tidemark_catalogue::answers::AnswerRow;
use tidemark_catalogue::registry::{Claim, Notice, Sweep};
use tidemark_protocol::node::RevokedToken;
use tidemark_protocol::placement::{CellEntry, CellId};
use tidemark_protocol::{ClusterId, Epoch, RequestId};

/// The path to which a [`Message`] is posted.
pub(crate) const HOME_PATH: &str = "/tidemark/v1/home";

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Message {
    pub(crate) cluster: ClusterId,
    /// The cell that asks.
    pub(crate) cell: CellId,
    /// The epoch of its catalogue.
    pub(crate) epoch: Epoch,
    pub(crate) question: Question,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    /// Which row would keep this request from the name?
    Rival {
        name: String,
        request: Option<RequestId>,
    },
    Claim(Claim),
    /// What was the first answer to this request?
    FirstAnswer(RequestId),
    /// Can a deleted database of this name still be undeleted?
    WasDeleted(String),
    Tell {
        notices: Vec<Notice>,
        history_ms: u64,
        /// The first answers that concern these databases.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        answers: Vec<AnswerRow>,
    },
    Sweep(Sweep),
    Report(Report),
}

/// What a cell says of itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) entry: CellEntry,
    pub(crate) revoked: Vec<RevokedToken>,
}

/// The home's answer to a [`Report`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reported {
    /// The epoch in which the cell was recovered on other nodes. The report then has no effect.
    pub(crate) replaced_in: Option<Epoch>,
}
