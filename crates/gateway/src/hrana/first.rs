//! Version 1 of Hrana over HTTP: a stream for each request, of which nothing is kept.
//!
//! Old clients speak it, such as PyPI's `libsql-client`. They read a result, or the failure of the whole.

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Deserialize;

use super::answers::batch_result;
use super::stream::{Stop, Stream};
use super::wire::{Batch, Stmt};
use super::{batch, refusal};
use crate::envelope;

/// The body of `execute`.
#[derive(Deserialize)]
pub(super) struct Single {
    pub(super) stmt: Stmt,
}

/// The body of `batch`.
#[derive(Deserialize)]
pub(super) struct Several {
    pub(super) batch: Batch,
}

/// What such a request has.
pub(super) enum Whole {
    Stmt(Stmt),
    Batch(Batch),
}

pub(super) async fn answer(stream: &mut Stream<'_>, whole: &Whole) -> Result<Response, Stop> {
    let result = match whole {
        Whole::Stmt(stmt) => {
            let ready = stream.ready(stmt);
            stream.execute(stmt, ready).await?
        }
        Whole::Batch(batch) => {
            let outcomes = batch::run(stream, batch).await?;
            Ok(batch_result(&outcomes).into())
        }
    };
    if stream.kept.open.is_some() {
        // Nobody could go on with it. What had ended is ended.
        let _ = stream.roll_back().await?;
    }
    Ok(match result {
        Ok(result) => {
            let body = [br#"{"result":"#.as_slice(), &result, b"}"].concat();
            envelope::json(StatusCode::OK, Body::from(body))
        }
        Err(refused) => refusal::alone(&refused),
    })
}
