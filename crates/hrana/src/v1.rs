//! Version 1 of Hrana over HTTP: each request has a stream of its own, which ends with it.
//!
//! Old clients speak it, such as PyPI's `libsql-client`. They get either a result or one failure for the whole request.

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Deserialize;
use tidemark_gateway::http::envelope;

use super::job::Job;
use super::refusal;
use super::resume_after_move::whole_batch;
use super::run_requests::{batch_result, refuse_lost_begin};
use super::stream::{Stop, Stream};
use super::wire::{Batch, Request, Stmt};

/// The body of `execute`.
#[derive(Deserialize)]
pub(super) struct ExecuteBody {
    pub(super) stmt: Stmt,
}

/// The body of `batch`.
#[derive(Deserialize)]
pub(super) struct BatchBody {
    pub(super) batch: Batch,
}

pub(super) enum V1Request {
    Stmt(Stmt),
    Batch(Batch),
}

pub(super) async fn answer(
    job: &Job<'_>,
    stream: &mut Stream<'_>,
    whole: &V1Request,
) -> Result<Response, Stop> {
    let result = match whole {
        V1Request::Stmt(stmt) => {
            let ready = refuse_lost_begin(stream, &stmt.text).and_then(|()| stream.bind_stmt(stmt));
            stream.execute(stmt, ready).await?
        }
        V1Request::Batch(batch) => {
            let outcomes = whole_batch(job, stream, batch, &[Request::Close]).await?;
            Ok(batch_result(&outcomes).into())
        }
    };
    if stream.state.open.is_some() {
        // No client could continue the transaction. It does not matter if it has ended already.
        let _ = stream.roll_back().await?;
    }
    Ok(match result {
        Ok(result) => {
            let body = [br#"{"result":"#.as_slice(), &result, b"}"].concat();
            envelope::json(StatusCode::OK, Body::from(body))
        }
        Err(refused) => refusal::single_statement(&refused),
    })
}
