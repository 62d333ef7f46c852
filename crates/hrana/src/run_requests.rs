//! Runs the requests of a stream, and writes their responses as JSON.

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use tidemark_gateway::http::envelope;
use tidemark_protocol::sql::{Verb, head};

use super::batch::Outcome;
use super::classify::only_statement;
use super::job::Job;
use super::refusal::refusal;
use super::resume_after_move;
use super::stream::{Stop, Stream};
use super::wire::{Batch, Refusal, Request, Text};
use super::{batch, baton, results};

/// The initial capacity of a response body, enough for a point read.
const BODY_BYTES: usize = 1024;

const PLAIN: HeaderValue = HeaderValue::from_static("text/plain");

pub(super) async fn pipeline_answer(
    job: &Job<'_>,
    stream: &mut Stream<'_>,
    requests: &[Request],
) -> Result<Response, Stop> {
    // The body is written once, in its final form: a copy would show in the cost of a point read.
    let mut body = Vec::with_capacity(BODY_BYTES);
    body.extend_from_slice(br#"{"results":["#);
    let mut is_closed = false;
    let mut elsewhere = Vec::new();
    for (at, request) in requests.iter().enumerate() {
        if at > 0 {
            body.push(b',');
        }
        stream.place = (at, 0);
        let result = if is_closed {
            Err(refusal("STREAM_CLOSED", "the stream was closed"))
        } else if let Some(result) = elsewhere.pop() {
            result
        } else if let Some(text) = last_text(request, &requests[at + 1..])
            && let Err(refused) = refuse_lost_begin(stream, text)
        {
            Err(refused)
        } else {
            match perform(stream, request).await {
                Err(Stop::Moved(done)) => {
                    let later = &requests[at + 1..];
                    elsewhere = Box::pin(resume_after_move::resume_requests(
                        job,
                        stream,
                        (request, done),
                        later,
                    ))
                    .await;
                    elsewhere.reverse();
                    elsewhere.pop().expect("each request has a result")
                }
                result => result?,
            }
        };
        is_closed |= *request == Request::Close;
        match result {
            Ok(value) => {
                body.extend_from_slice(br#"{"type":"ok","response":"#);
                write_response(&mut body, request, value);
            }
            Err(refusal) => {
                body.extend_from_slice(br#"{"type":"error","error":"#);
                write(&mut body, &refusal);
            }
        }
        body.push(b'}');
    }
    let baton = (!is_closed).then(|| baton::write(stream.seen.as_ref(), &stream.state));
    body.extend_from_slice(br#"],"baton":"#);
    write(&mut body, &baton);
    body.extend_from_slice(br#","base_url":null}"#);
    Ok(envelope::json(StatusCode::OK, Body::from(body)))
}

/// Returns the SQL of a request that has only one text, if the `later` ones close the stream and
/// run nothing before that.
fn last_text<'r>(request: &'r Request, later: &[Request]) -> Option<&'r Text> {
    let text = match request {
        Request::Execute { stmt } => &stmt.text,
        Request::Sequence { text } => text,
        Request::Batch { batch } if batch.steps.len() == 1 => &batch.steps[0].stmt.text,
        Request::Batch { .. }
        | Request::Close
        | Request::Describe { .. }
        | Request::StoreSql { .. }
        | Request::CloseSql { .. }
        | Request::GetAutocommit => return None,
    };
    let is_idle = |it: &&Request| matches!(it, Request::GetAutocommit | Request::CloseSql { .. });
    (later.iter().find(|it| !is_idle(it)) == Some(&Request::Close)).then_some(text)
}

/// Fails if a stream's last text only begins a transaction. The client would take its next
/// statements for a part of that, and each would commit at once.
pub(super) fn refuse_lost_begin(stream: &Stream<'_>, text: &Text) -> Result<(), Refusal> {
    let begins = |sql: &str| {
        matches!(head(sql).verb, Verb::Begin | Verb::Savepoint) && only_statement(sql).is_ok()
    };
    if !(stream.is_autocommit() && stream.sql(text).is_ok_and(begins)) {
        return Ok(());
    }
    let text = "no transaction has begun, because the client closes its connection right after this statement. Use the client's \
                own call for transactions, such as transaction() or batch(). In Python, run BEGIN before a SAVEPOINT";
    Err(refusal("TRANSACTION_CLOSED", text))
}

/// Runs a request. Returns the value of its response, if it has one.
pub(super) async fn perform(
    stream: &mut Stream<'_>,
    request: &Request,
) -> Result<Result<Option<Bytes>, Refusal>, Stop> {
    Ok(match request {
        Request::Close => {
            if stream.state.open.is_some() {
                // It does not matter if the transaction has ended already.
                let _ = Box::pin(stream.roll_back()).await?;
            }
            Ok(None)
        }
        Request::Execute { stmt } => {
            let ready = stream.bind_stmt(stmt);
            stream.execute(stmt, ready).await?.map(Some)
        }
        // Boxed, so that the future of a single statement stays small.
        Request::Batch { batch } => {
            let outcomes = Box::pin(batch::run(stream, batch)).await?;
            Ok(Some(batch_result(&outcomes).into()))
        }
        Request::Sequence { text } => Box::pin(stream.sequence(text)).await?.map(|()| None),
        Request::Describe { text } => Box::pin(stream.describe(text)).await?.map(Some),
        Request::StoreSql { sql_id, sql } => stream.state.store(*sql_id, sql).map(|()| None),
        Request::CloseSql { sql_id } => {
            stream.state.forget(*sql_id);
            Ok(None)
        }
        Request::GetAutocommit => Ok(Some(stream.is_autocommit().to_string().into())),
    })
}

/// Writes the response to a request that succeeded.
pub(super) fn write_response(out: &mut Vec<u8>, request: &Request, value: Option<Bytes>) {
    out.extend_from_slice(br#"{"type":""#);
    out.extend_from_slice(request.name().as_bytes());
    out.push(b'"');
    if let Some(value) = value {
        let field = if *request == Request::GetAutocommit {
            r#","is_autocommit":"#
        } else {
            r#","result":"#
        };
        out.extend_from_slice(field.as_bytes());
        out.extend_from_slice(&value);
    }
    out.push(b'}');
}

pub(super) fn batch_result(outcomes: &[Outcome]) -> Vec<u8> {
    let mut out = br#"{"step_results":["#.to_vec();
    for (step, outcome) in outcomes.iter().enumerate() {
        if step > 0 {
            out.push(b',');
        }
        match outcome {
            Outcome::Done(result) => out.extend_from_slice(result),
            Outcome::Skipped | Outcome::Failed(_) => out.extend_from_slice(b"null"),
        }
    }
    out.extend_from_slice(br#"],"step_errors":["#);
    for (step, outcome) in outcomes.iter().enumerate() {
        if step > 0 {
            out.push(b',');
        }
        match outcome {
            Outcome::Failed(refusal) => write(&mut out, refusal),
            Outcome::Skipped | Outcome::Done(_) => out.extend_from_slice(b"null"),
        }
    }
    out.extend_from_slice(b"]}");
    out
}

pub(super) fn write(out: &mut Vec<u8>, plain: &impl Serialize) {
    serde_json::to_writer(out, plain).expect("a Vec takes every write of plain data");
}

pub(super) async fn cursor_answer(
    job: &Job<'_>,
    stream: &mut Stream<'_>,
    batch: &Batch,
) -> Result<Response, Stop> {
    let outcomes = resume_after_move::whole_batch(job, stream, batch, &[]).await?;
    let baton = baton::write(stream.seen.as_ref(), &stream.state);
    let mut body = br#"{"baton":"#.to_vec();
    write(&mut body, &baton);
    body.extend_from_slice(b",\"base_url\":null}\n");
    for (step, outcome) in outcomes.iter().enumerate() {
        match outcome {
            Outcome::Skipped => {}
            Outcome::Done(result) => results::lines(&mut body, step, result),
            Outcome::Failed(refusal) => {
                let begun = format!(r#"{{"type":"step_error","step":{step},"error":"#);
                body.extend_from_slice(begun.as_bytes());
                write(&mut body, refusal);
                body.extend_from_slice(b"}\n");
            }
        }
    }
    // This last line tells the client that the answer is complete.
    body.extend_from_slice(b"{\"type\":\"replication_index\",\"replication_index\":null}\n");
    let mut response = Response::new(Body::from(body));
    response.headers_mut().insert(CONTENT_TYPE, PLAIN);
    Ok(response)
}
