//! Requests from a cell's leader to the home cell, and their handlers. Every request is idempotent.

use fail::fail_point;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde_json::json;
use tidemark_catalogue::answers::{self, AnswerRow};
use tidemark_catalogue::malformed;
use tidemark_catalogue::registry::Registry;
use tidemark_host::Deadline;
use tidemark_protocol::node::FirstAnswer;
use tidemark_protocol::placement::{CellId, CellState};
use tidemark_protocol::{Failure, LocalId, RequestId, Term};

use crate::cluster::Cluster;
use crate::failures::{not_rejoined, refused, removed, replaced};
use crate::home_requests::{HOME_PATH, HomeRequest, Message};

impl Cluster {
    /// Sends a request to the home cell's leader, which may be this node.
    pub(crate) async fn call_home<A: DeserializeOwned>(
        &self,
        term: Term,
        question: HomeRequest,
        deadline: Deadline,
    ) -> Result<A, Failure> {
        self.check_in_cluster()?;
        let position = self.position()?;
        let message = Message {
            cluster: self.catalogue()?.cluster(),
            cell: self.cells()?.own,
            epoch: position.epoch,
            catalogue: (!self.awaits_rejoin()).then_some(position),
            question,
        };
        self.confirm(term, deadline).await?;
        if message.cell == CellId::HOME {
            let answer = Box::pin(self.answer(term, message)).await?;
            return serde_json::from_value(answer).map_err(malformed);
        }
        let directory = &self.directory;
        directory
            .call(CellId::HOME, HOME_PATH, &message, deadline)
            .await
    }

    /// Handles a cell's request at the home cell's leader. The caller has just verified that this node still leads.
    pub(crate) async fn answer(
        &self,
        term: Term,
        message: Message,
    ) -> Result<serde_json::Value, Failure> {
        self.check_sender(&message).await?;
        if let Some(position) = message.catalogue {
            self.remember_seen(message.cell, position);
        }
        // A recovered home cell's registry may lack names until the rejoin.
        if self.awaits_rejoin()
            && matches!(
                message.question,
                HomeRequest::Rival { .. } | HomeRequest::Claim(_)
            )
        {
            return Err(not_rejoined(CellId::HOME));
        }
        let (registry, now_ms) = (self.registry(), self.clock.unix_ms());
        let sender = (message.cell, message.epoch);
        Ok(match message.question {
            HomeRequest::Rival { name, request } => {
                json!(registry.find_conflict(&name, request).await?)
            }
            HomeRequest::Claim(claim) => json!(self.decide_claim(term, sender, &claim).await?),
            HomeRequest::FirstAnswer(request) => json!(self.answer_row(request).await?),
            HomeRequest::WasDeleted(name) => json!(self.was_deleted_anywhere(&name).await?),
            HomeRequest::HasUuid(uuid) => json!(self.has_uuid_anywhere(uuid).await?),
            HomeRequest::Tell {
                notices,
                history_ms,
                answers,
            } => {
                fail_point!("cells::before_notices");
                registry
                    .take(term, sender, &notices, &answers, (&*self.clock, history_ms))
                    .await?;
                fail_point!("cells::after_notices");
                json!(null)
            }
            HomeRequest::Sweep(sweep) => {
                registry.sweep(term, sender, &sweep, now_ms).await?;
                json!(registry.duplicates().await?)
            }
            HomeRequest::Report(report) => json!(self.record_report(term, sender, report).await?),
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
        // Accept a report even from a replaced cell: the response carries the newer epoch, which makes that cell stop.
        let is_report = matches!(message.question, HomeRequest::Report(_));
        if !is_report && self.later_epoch(cell, message.epoch).await?.is_some() {
            return Err(replaced(cell));
        }
        Ok(())
    }

    /// Returns the answer to an earlier try of a request, if this voter has it.
    pub fn first_answer(
        &self,
        request: RequestId,
    ) -> BoxFuture<'_, Result<Option<FirstAnswer>, Failure>> {
        Box::pin(async move {
            let row = self.answer_row(request).await?;
            row.map(|row| row.first_answer()).transpose()
        })
    }

    /// Looks up a request's stored answer in the catalogue, and at the home cell also in the registry.
    pub(crate) async fn answer_row(
        &self,
        request: RequestId,
    ) -> Result<Option<AnswerRow>, Failure> {
        let has_registry = self.uses_registry() && self.own() == CellId::HOME;
        let registry = has_registry.then_some(LocalId::REGISTRY);
        for database in [LocalId::CATALOGUE].into_iter().chain(registry) {
            if let Some(row) = answers::of_request(&*self.voter, database, request).await? {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    pub(crate) fn registry(&self) -> Registry<'_> {
        Registry(&*self.voter)
    }
}
