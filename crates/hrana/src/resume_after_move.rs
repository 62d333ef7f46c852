//! Finishes a request whose database moved to another cell after one of its statements had committed.
//!
//! The request cannot restart in the new cell: its earlier statements would see the effects of later ones. So this node sends the
//! remaining statements to that cell, and merges the results. Finished statements are replaced by no-ops rather than removed, because
//! the id that deduplicates a retried statement derives from its index.

use axum::http::{HeaderName, HeaderValue};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::Deserialize;
use serde_json::value::RawValue;
use tidemark_directory::Names;
use tidemark_gateway::http::header::{self, BOOKMARK, WROTE};
use tidemark_gateway::http::options::RequestOptions;
use tidemark_protocol::DatabaseId;

use super::batch::{self, Outcome};
use super::baton::{self, Baton};
use super::job::{Job, Reply, Work, broken, successful_body};
use super::refusal::of_statement;
use super::run_requests::batch_result;
use super::stream::{Stop, Stream};
use super::wire::{Batch, Condition, Refusal, Request, Step, Stmt};

/// A header with the index of the statement at which the new cell must resume a `sequence` request (an SQL script).
/// Any other remainder has it with a dash.
pub(super) const RESUME: HeaderName = HeaderName::from_static("tidemark-resume");

/// The value of a request's response, if it has one.
type RequestResult = Result<Option<Bytes>, Refusal>;

#[derive(Deserialize)]
struct Answer<'a> {
    baton: Option<String>,
    #[serde(borrow)]
    results: Vec<Entry<'a>>,
}

#[derive(Deserialize)]
struct Entry<'a> {
    #[serde(borrow)]
    response: Option<Value<'a>>,
    error: Option<Refusal>,
}

#[derive(Deserialize)]
struct Value<'a> {
    #[serde(borrow, alias = "is_autocommit")]
    result: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct Steps<'a> {
    #[serde(borrow)]
    step_results: Vec<Option<&'a RawValue>>,
    step_errors: Vec<Option<Refusal>>,
}

/// Sends the rest of `first` (after the steps in `done`) and `later` to the new cell. Returns a result for each.
pub(super) async fn resume_requests(
    job: &Job<'_>,
    stream: &mut Stream<'_>,
    (first, done): (&Request, Vec<Outcome>),
    later: &[Request],
) -> Vec<RequestResult> {
    if let Request::Batch { batch } = first {
        let (count, batch) = (batch.steps.len(), rest_of(batch, &done));
        let mut results = send(job, stream, Request::Batch { batch }, later).await;
        results[0] = Ok(Some(
            batch_result(&merge_outcomes(done, &results[0], count)).into(),
        ));
        return results;
    }
    let mut head = job.head.clone();
    if !done.is_empty() {
        let place = format!("{}.{}", stream.place.0, done.len());
        head.headers
            .insert(RESUME, place.try_into().expect("plain ASCII"));
    }
    send(
        &Job {
            head: &head,
            ..*job
        },
        stream,
        first.clone(),
        later,
    )
    .await
}

/// Returns how many statements of the current text have run in another cell, if any have.
pub(super) fn statements_done(stream: &Stream<'_>) -> Option<usize> {
    let (at, done) = header::text(stream.headers, RESUME)?.split_once('.')?;
    done.parse()
        .ok()
        .filter(|_| at.parse() == Ok(stream.place.0))
}

/// Runs a batch that is a whole request. If its database moves meanwhile, the new cell also runs `later`.
pub(super) async fn whole_batch(
    job: &Job<'_>,
    stream: &mut Stream<'_>,
    whole: &Batch,
    later: &[Request],
) -> Result<Vec<Outcome>, Stop> {
    match batch::run(stream, whole).await {
        Err(Stop::Moved(done)) => {
            let batch = rest_of(whole, &done);
            let results = send(job, stream, Request::Batch { batch }, later).await;
            Ok(merge_outcomes(done, &results[0], whole.steps.len()))
        }
        outcomes => outcomes,
    }
}

/// Returns a batch that skips the finished steps, and has their outcomes as constants in its conditions.
fn rest_of(batch: &Batch, done: &[Outcome]) -> Batch {
    let skipped = Step {
        condition: Some(constant(false)),
        stmt: Stmt::default(),
    };
    let mut steps = vec![skipped; done.len()];
    steps.extend(batch.steps[done.len()..].iter().map(|step| Step {
        condition: step.condition.as_ref().map(|it| fold_condition(it, done)),
        stmt: step.stmt.clone(),
    }));
    Batch { steps }
}

fn fold_condition(condition: &Condition, done: &[Outcome]) -> Condition {
    let each = |conds: &[Condition]| conds.iter().map(|it| fold_condition(it, done)).collect();
    match condition {
        Condition::Ok { step } | Condition::Error { step } if *step < done.len() => {
            constant(batch::holds(condition, done, true))
        }
        Condition::Not { cond } => Condition::Not {
            cond: Box::new(fold_condition(cond, done)),
        },
        Condition::And { conds } => Condition::And { conds: each(conds) },
        Condition::Or { conds } => Condition::Or { conds: each(conds) },
        Condition::Ok { .. } | Condition::Error { .. } | Condition::IsAutocommit => {
            condition.clone()
        }
    }
}

fn constant(holds: bool) -> Condition {
    match holds {
        true => Condition::And { conds: Vec::new() },
        false => Condition::Or { conds: Vec::new() },
    }
}

/// Returns the outcomes of all `count` steps. If the rest failed as a whole, each of its steps has that failure.
fn merge_outcomes(mut done: Vec<Outcome>, rest: &RequestResult, count: usize) -> Vec<Outcome> {
    if let Ok(Some(json)) = rest
        && let Ok(steps) = serde_json::from_slice::<Steps<'_>>(json)
    {
        let steps = steps.step_results.into_iter().zip(steps.step_errors);
        done.extend(steps.skip(done.len()).map(|step| match step {
            (Some(result), _) => Outcome::Done(json.slice_ref(result.get().as_bytes())),
            (None, Some(refusal)) => Outcome::Failed(refusal),
            (None, None) => Outcome::Skipped,
        }));
    }
    done.resize(
        count,
        Outcome::Failed(rest.clone().err().unwrap_or_else(broken)),
    );
    done
}

/// Sends `first` and `later` to the new cell, and returns a result for each. Boxed, as the future is recursive.
fn send<'a>(
    job: &'a Job<'_>,
    stream: &'a mut Stream<'_>,
    first: Request,
    later: &'a [Request],
) -> BoxFuture<'a, Vec<RequestResult>> {
    Box::pin(async move {
        let at = stream.place.0;
        let mut requests = vec![Request::GetAutocommit; at];
        requests.push(first);
        requests.extend_from_slice(later);
        let count = requests.len();
        let (mut results, refusal) = match exchange(job, stream, requests).await {
            Ok(results) => (results, broken()),
            Err(refusal) => (Vec::new(), refusal),
        };
        results.resize(count, Err(refusal));
        results.split_off(at)
    })
}

async fn exchange(
    job: &Job<'_>,
    stream: &mut Stream<'_>,
    requests: Vec<Request>,
) -> Result<Vec<RequestResult>, Refusal> {
    // Route by UUID, since the name may have been reused. Seeding the directory saves a lookup.
    let (uuid, directory) = (stream.database.to_string(), &job.gateway.directory);
    let names = job.name.parse::<DatabaseId>().is_err().then(|| Names {
        uuid: stream.database,
        name: job.name.to_owned(),
    });
    directory.remember(&uuid, directory.own(), names);
    let mut head = job.head.clone();
    head.headers
        .entry(RESUME)
        .or_insert(HeaderValue::from_static("-"));
    let job = Job {
        head: &head,
        name: &uuid,
        body: None,
        baton: &Baton {
            seen: stream.seen,
            state: stream.state.clone(),
        },
        work: &Work::Requests(requests),
        ..*job
    };
    // Forwarding again cannot loop forever, because each node that sends a remainder has run a statement.
    let options = RequestOptions {
        forwarded: false,
        ..stream.options
    };
    let response = match job.run(&options).await {
        Ok(Reply::Http(response)) => response,
        Ok(Reply::Message(..)) => unreachable!("only a message is answered with one"),
        Err(failure) => return Err(of_statement(&failure)),
    };
    stream.seen = header::parsed(response.headers(), BOOKMARK).or(stream.seen);
    stream.changed |= header::parsed(response.headers(), WROTE) != Some(false);
    let body = successful_body(response).await?;
    let answer: Answer<'_> = serde_json::from_slice(&body).map_err(|_| broken())?;
    let next = answer.baton.as_deref().map(baton::read).transpose();
    stream.state = next.map_err(|_| broken())?.unwrap_or_default().state;
    let results = answer.results.into_iter().map(|entry| {
        let value = entry
            .response
            .ok_or_else(|| entry.error.unwrap_or_else(broken))?;
        Ok(value.result.map(|it| body.slice_ref(it.get().as_bytes())))
    });
    Ok(results.collect())
}
