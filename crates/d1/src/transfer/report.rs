//! D1's answers to a client that begins or polls an import or an export.
//!
//! A failed job is reported inside a successful answer: `success` of the envelope is true.

use axum::response::Response;
use serde::Serialize;
use tidemark_gateway::http::envelope;

use crate::transfer_state::jobs::JobStatus;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    Import,
    Export,
}

/// The status of a job.
#[derive(Serialize)]
struct Report<R> {
    success: bool,
    #[serde(rename = "type")]
    kind: Kind,
    status: Status,
    at_bookmark: String,
    messages: Vec<String>,
    /// D1 documents `error`, but wrangler reads `errors` for an import, so both are sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<R>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Status {
    Active,
    Complete,
    Error,
}

/// Reports the status of a job, or that there is no such job.
pub(super) fn status<R: Serialize>(kind: Kind, job: Option<JobStatus<R>>) -> Response {
    let Some(JobStatus { at, messages, end }) = job else {
        // D1's error messages for a poll whose job no longer exists.
        return match kind {
            Kind::Import => refusal(kind, "Not currently importing anything."),
            Kind::Export => refusal(kind, "Not currently exporting anything."),
        };
    };
    let (status, result, error) = match end {
        None => (Status::Active, None, None),
        Some(Ok(result)) => (Status::Complete, Some(result), None),
        Some(Err(error)) => (Status::Error, None, Some(error)),
    };
    let report = Report {
        success: true,
        kind,
        status,
        at_bookmark: at,
        messages,
        errors: error.iter().cloned().collect(),
        error,
        result,
    };
    envelope::success(&report, None)
}

/// The answer if there is no such job, or it cannot begin.
#[derive(Serialize)]
struct JobRefusal {
    success: bool,
    #[serde(rename = "type")]
    kind: Kind,
    error: String,
}

pub(super) fn refusal(kind: Kind, error: &str) -> Response {
    let refused = JobRefusal {
        success: false,
        kind,
        error: error.to_owned(),
    };
    envelope::success(&refused, None)
}
