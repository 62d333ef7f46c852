//! Reserves memory for lists of transactions and of differences. They hold names and definitions, which may be of any length.

use std::io;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use tidemark_gateway::http::envelope;
use tidemark_host::budget::{Holder, Work, WorkingMemory};
use tidemark_protocol::d1::{ENVELOPE_HEAD, ENVELOPE_TAIL};
use tidemark_protocol::render::counted;
use tidemark_protocol::{DatabaseId, Failure, LocalId};

use crate::api::D1Gateway;

/// Returns an empty reservation in the node's memory for answers.
pub(super) fn for_answer(gateway: &D1Gateway, database: DatabaseId, work: Work) -> WorkingMemory {
    let pool = &gateway.environment.budget.answer_bytes;
    WorkingMemory::new(pool, Holder::of(LocalId::first(database)), work)
}

/// Builds a success response. Its JSON is added to `memory` before it is written, and stays reserved until its last byte is sent.
pub(super) fn success(
    result: impl Serialize,
    mut memory: WorkingMemory,
) -> Result<Response, Failure> {
    let mut length = Length(ENVELOPE_HEAD.len() + ENVELOPE_TAIL.len());
    serde_json::to_writer(&mut length, &result).expect("the API's types are plain data");
    memory.grow(length.0)?;
    let mut json = Vec::with_capacity(length.0);
    json.extend_from_slice(ENVELOPE_HEAD);
    serde_json::to_writer(&mut json, &result).expect("the API's types are plain data");
    json.extend_from_slice(ENVELOPE_TAIL);
    drop(result);
    memory.resize(json.len())?;
    Ok(envelope::json(
        StatusCode::OK,
        Body::from(counted(json, memory)),
    ))
}

/// Counts the bytes that are written to it.
struct Length(usize);

impl io::Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
