//! Asks one voter of a cell, whether or not it leads.

use std::time::Duration;

use axum::http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidemark_host::Deadline;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Failure, headers};

use super::{Directory, failure_of, is_not_leader, read_json, unreachable};
use crate::reply::to_json;

/// The reason why a voter gave no answer.
#[derive(Debug, derive_more::From)]
pub enum VoterError {
    /// The voter is running, but does not lead its cell.
    NotLeader,
    /// The node runs an older version, or is a replica.
    UnknownRoute,
    /// The voter was unreachable, or rejected the request.
    #[from]
    Failed(Failure),
}

impl Directory {
    /// Sends one request to the voter at `url`: a POST of `payload` as JSON, or a GET if there is none.
    pub async fn call_voter<A: DeserializeOwned>(
        &self,
        cell: CellId,
        url: &str,
        path: &str,
        payload: Option<&(impl Serialize + Sync)>,
        limit: Duration,
    ) -> Result<A, VoterError> {
        let request = match payload {
            Some(payload) => self.client.post(url, path, to_json(payload)?),
            None => self.client.get(url, path),
        };
        let request = request.header(headers::CELL, cell.0);
        let deadline = Deadline::after(limit);
        let sent = deadline.timeout(request.send()).await;
        let answer = sent
            .map_err(|_| unreachable(cell, &format!("{url} did not answer in time")))?
            .map_err(|error| unreachable(cell, &format!("{url}: {error}")))?;
        if answer.status().is_success() {
            return Ok(read_json(cell, answer, deadline).await?);
        }
        let error = match answer.status() {
            StatusCode::NOT_FOUND => Some(VoterError::UnknownRoute),
            _ => is_not_leader(&answer).then_some(VoterError::NotLeader),
        };
        // Always read the response body, so that the connection can be reused.
        let failure = failure_of(cell, url, answer, deadline).await;
        Err(error.unwrap_or(VoterError::Failed(failure)))
    }
}
