//! Runs one request of a WebSocket as a job. If the answer is an HTTP response, it extracts the result.

use std::sync::Arc;

use axum::http::request::Parts;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::metrics::Route;

use crate::api::HranaGateway;
use crate::baton::{self, Baton};
use crate::job::{Job, Reply, Work, broken, successful_body};
use crate::refusal::of_request;
use crate::run_requests::write_response;
use crate::wire::Refusal;

/// Extra buffer capacity for the JSON envelope around a response's value.
pub(super) const ENVELOPE_BYTES: usize = 64;

/// What the requests of a connection have in common, from one `hello` to the next.
pub(super) struct Client {
    pub(super) gateway: Arc<HranaGateway>,
    /// The name of the database.
    pub(super) name: String,
    pub(super) head: Parts,
}

impl Client {
    /// Runs the work and advances the baton. Returns the response as JSON, or a cursor's entries, one per line.
    pub(super) async fn exchange(&self, baton: &mut Baton, work: &Work) -> Result<Bytes, Refusal> {
        let (gateway, head) = (&self.gateway, &self.head);
        let caller = &gateway.caller(Route::Hrana, head);
        let job = Job {
            gateway,
            caller,
            head,
            body: None,
            name: &self.name,
            baton,
            work,
        };
        let time = gateway.admission.limits().statements_deadline;
        let options = RequestOptions::read_within(time, &head.headers);
        let run = async { job.run(&options?).await };
        let refuse = |failure: &_| Reply::Http(of_request(failure));
        let reply = gateway.answer_as(refuse, caller, head, run).await;
        // The request may have used the transaction, so forbid restarting it unless the response's baton allows that.
        baton.state.unused = None;
        match (reply, work) {
            (Reply::Message(result, next), Work::Message(request)) => {
                *baton = next;
                let value = result?;
                let mut out =
                    Vec::with_capacity(value.as_ref().map_or(0, Bytes::len) + ENVELOPE_BYTES);
                write_response(&mut out, request, value);
                Ok(out.into())
            }
            (Reply::Message(..), _) => unreachable!("only a message is answered with one"),
            (Reply::Http(response), Work::Cursor(_)) => {
                entries(&successful_body(response).await?, baton)
            }
            (Reply::Http(response), _) => only_response(&successful_body(response).await?, baton),
        }
    }
}

/// The response of `pipeline`, or the first line of the response of `cursor`.
#[derive(Deserialize)]
struct Answer<'a> {
    baton: Option<String>,
    #[serde(borrow, default)]
    results: Vec<Outcome<'a>>,
}

#[derive(Deserialize)]
struct Outcome<'a> {
    #[serde(borrow)]
    response: Option<&'a RawValue>,
    error: Option<Refusal>,
}

/// Parses a response, and updates `baton` from it.
fn read<'a>(json: &'a [u8], baton: &mut Baton) -> Result<Vec<Outcome<'a>>, Refusal> {
    let answer: Answer<'_> = serde_json::from_slice(json).map_err(|_| broken())?;
    let next = answer.baton.as_deref().map(baton::read).transpose();
    *baton = next.map_err(|_| broken())?.unwrap_or_default();
    Ok(answer.results)
}

fn only_response(body: &Bytes, baton: &mut Baton) -> Result<Bytes, Refusal> {
    let Some(Outcome { response, error }) = read(body, baton)?.pop() else {
        return Ok(Bytes::new());
    };
    let response = response.map(|response| body.slice_ref(response.get().as_bytes()));
    response.ok_or_else(|| error.unwrap_or_else(broken))
}

/// Returns the lines between the baton and the line that ends the answer.
fn entries(body: &Bytes, baton: &mut Baton) -> Result<Bytes, Refusal> {
    let mut lines = body.split_inclusive(|byte| *byte == b'\n');
    let (first, last) = lines.next().zip(lines.next_back()).ok_or_else(broken)?;
    read(first, baton)?;
    Ok(body.slice(first.len()..body.len() - last.len()))
}
