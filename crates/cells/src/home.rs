//! What the leader of a cell asks the home, and how the home answers. Every question is safe to repeat.

use fail::fail_point;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidemark_protocol::placement::{CellId, CellState};
use tidemark_protocol::{ClusterId, Epoch, Failure, RequestId, Term};

use crate::answers::AnswerRow;
use crate::cluster::Cluster;
use crate::operations::refused;
use crate::registry::{Claim, Notice, Registry, Sweep};
use crate::replaced::{removed, replaced};
use crate::settings::Report;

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

impl Cluster {
    /// Answers as the home's leader, whose term was just confirmed.
    pub(crate) async fn answer(
        &self,
        term: Term,
        message: Message,
    ) -> Result<serde_json::Value, Failure> {
        self.check_sender(&message).await?;
        // Its registry may lack names.
        if self.awaits_rejoin()
            && matches!(
                message.question,
                Question::Rival { .. } | Question::Claim(_)
            )
        {
            return Err(crate::not_rejoined(CellId::HOME));
        }
        let (registry, now_ms) = (self.registry(), self.clock.unix_ms());
        let sender = (message.cell, message.epoch);
        Ok(match message.question {
            Question::Rival { name, request } => json!(registry.rival(&name, request).await?),
            Question::Claim(claim) => json!(self.decide_claim(term, sender, &claim).await?),
            Question::FirstAnswer(request) => json!(self.answer_row(request).await?),
            Question::Tell {
                notices,
                history_ms,
                answers,
            } => {
                fail_point!("cells::before_notices");
                registry
                    .take(term, sender, &notices, &answers, (now_ms, history_ms))
                    .await?;
                fail_point!("cells::after_notices");
                json!(null)
            }
            Question::Sweep(sweep) => {
                registry.sweep(term, sender, &sweep, now_ms).await?;
                json!(registry.duplicates().await?)
            }
            Question::Report(report) => json!(self.take_report(term, sender, report).await?),
        })
    }

    async fn check_sender(&self, message: &Message) -> Result<(), Failure> {
        let (cluster, cell) = (self.catalogue()?.cluster(), message.cell);
        if cluster != message.cluster || self.own() != CellId::HOME {
            let (own, wanted) = (self.own(), message.cluster);
            return Err(refused(format!(
                "this is cell {own} of cluster {cluster}, not the home of cluster {wanted}: check --home"
            )));
        }
        let state = self.cells()?.all.get(&cell).map(|entry| entry.state);
        if state == Some(CellState::Removed) {
            return Err(removed(cell));
        }
        // The answer to a report says so in a form that the sender acts on.
        let is_report = matches!(message.question, Question::Report(_));
        if !is_report && self.later_epoch(cell, message.epoch).await?.is_some() {
            return Err(replaced(cell));
        }
        Ok(())
    }

    pub(crate) fn registry(&self) -> Registry<'_> {
        Registry(&*self.voter)
    }
}
