//! `import`: runs a file of SQL as one transaction, in a background job. The client sends three actions:
//!
//! 1. `init` gives the file's md5, and returns an upload link. If the file is already uploaded, it acts as `ingest`.
//! 2. `ingest` starts the job, and returns its status.
//! 3. `poll` waits up to `POLL_WAIT` for the job to end, and returns its new progress messages and any result.
//!
//! A retried `init` or `ingest` attaches to the file's running job. If that job has ended and the file was not uploaded again,
//! `ingest` returns its result. `init` does so only for a success that no client has fetched, and otherwise starts over.
//!
//! Unlike in D1, an import continues without polls, and its result can be fetched again for 30 s in case a response is lost.

use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::envelope;
use tidemark_gateway::sql_request::{ProbeOutcome, reused_request_id};
use tidemark_gateway::transfer::spool::SpoolFile;
use tidemark_host::{BootInstant, Deadline, spawn_blocking};
use tidemark_protocol::convert::{ConversionReport, SourceFile};
use tidemark_protocol::d1::{invalid_property, malformed};
use tidemark_protocol::failure_texts::import_in_doubt;
use tidemark_protocol::node::Answer;
use tidemark_protocol::{Bookmark, DatabaseId, Failure, FailureKind, Operation, RequestId, Retry};
use tidemark_router::forwarder::Effect;
use tracing::{info, warn};

use super::conversion::{implied_source, to_sql};
use super::link_base::{LinkBase, Purpose};
use super::report::{self, Kind};
use super::routing::route_to_leader;
use super::{JOB_TIMEOUT, encoding, file_name, moved, spawn_job};
use crate::api::D1Gateway;
use crate::call::{Call, DatabaseCall, Reply};
use crate::transfer_state::jobs::{JobId, Stage};
use crate::transfer_state::links::{Upload, UploadLink};
use crate::transfer_state::{Etag, Imported, JobsOf, Secret};

/// File names in messages are truncated to this many characters.
const NAME_SHOWN_MAX: usize = 100;
/// D1's error message when an import is already running.
const BUSY: &str = "Currently processing a long-running import.";
/// Advice that is appended to D1's error message for a missing file.
const UPLOAD_LOST: &str = ". A move of the database or a change of its leader loses an upload. Upload the file again, \
                           unless an earlier try has imported it";
/// The minimum time for which a node deduplicates a committed request id.
const DEDUP_TIME_MIN: Duration = Duration::from_secs(14 * 60);
/// The placeholder result that a retry gets if the original result was too large to store.
const NO_RESULT: &[u8] = b"[]";
/// The `meta` that is reported when the original result was not stored.
const EMPTY_META: &str = r#"{"duration":0,"changes":0,"last_row_id":0,"changed_db":true,"size_after":0,"rows_read":0,"rows_written":0}"#;
const IMPORTS: JobsOf<Etag, Imported> = |state| &mut state.imports;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Init(Etag),
    Ingest { etag: Etag, filename: String },
    Poll { at: String },
}

/// The fields are kept as text, so that invalid ones get our own error messages.
#[derive(Deserialize)]
struct Body {
    action: Option<String>,
    etag: Option<String>,
    filename: Option<String>,
    current_bookmark: Option<String>,
    source: Option<SourceFile>,
}

impl Action {
    /// Parses the action, and the client's description of the file if it needs converting.
    pub(super) fn parse(body: &[u8]) -> Result<(Self, Option<SourceFile>), Failure> {
        let body: Body = serde_json::from_slice(body).map_err(|error| malformed(&error))?;
        let required = |name| invalid_property(name, "Required");
        let etag = || {
            let etag = body.etag.as_deref().ok_or_else(|| required("etag"))?;
            etag.parse()
                .map_err(|error| invalid_property("etag", error))
        };
        let action = match body.action.as_deref().ok_or_else(|| required("action"))? {
            "init" => Self::Init(etag()?),
            "ingest" => Self::Ingest {
                etag: etag()?,
                filename: body.filename.ok_or_else(|| required("filename"))?,
            },
            "poll" => Self::Poll {
                at: body
                    .current_bookmark
                    .ok_or_else(|| required("current_bookmark"))?,
            },
            other => {
                let reason = format!("'{other}' is none of 'init', 'ingest' and 'poll'");
                return Err(invalid_property("action", reason));
            }
        };
        Ok((action, body.source))
    }

    fn effect(&self) -> Effect {
        match self {
            Self::Init(_) | Self::Ingest { .. } => Effect::Writes,
            Self::Poll { .. } => Effect::Reads,
        }
    }
}

/// The answer that gives a client its upload link.
#[derive(Serialize)]
struct UploadOffer {
    success: bool,
    #[serde(rename = "type")]
    kind: Kind,
    filename: String,
    upload_url: String,
    messages: [&'static str; 0],
}

pub(crate) async fn import(call: Call<'_>, body: axum::body::Body) -> Reply {
    let gateway = call.gateway;
    let call = DatabaseCall::read(call, body).await?;
    let (action, source) = Action::parse(call.body())?;
    if let Action::Poll { at } = &action
        && gateway.directory.has_cells()
    {
        return moved::poll(&call, IMPORTS, at, |status| {
            report::status(Kind::Import, status)
        })
        .await;
    }
    if !matches!(action, Action::Poll { .. }) {
        call.caller.check_may_change()?;
    }
    let (database, at) = match route_to_leader(&call, action.effect()).await? {
        ProbeOutcome::Forwarded(response) => return Ok(response),
        ProbeOutcome::Here(database, at) => (database, at),
    };
    let job = match action {
        Action::Poll { at } => {
            let state = gateway.transfers.state.lock();
            state.imports.named(database, &at, BootInstant::now())
        }
        Action::Ingest { etag, filename } if filename != file_name(database, etag) => {
            return Ok(missing_file(&filename, ""));
        }
        Action::Init(etag) | Action::Ingest { etag, .. } => {
            let phase = if matches!(action, Action::Init(_)) {
                Phase::Init
            } else {
                Phase::Ingest
            };
            match begin(gateway, &call, database, etag, source, phase, at)? {
                StartOutcome::Job(job) => Some(job),
                StartOutcome::Busy => return Ok(report::refusal(Kind::Import, BUSY)),
                StartOutcome::NoFile if phase == Phase::Init => {
                    let link = LinkBase::from_headers(&call.head.headers)?;
                    return offer_upload(gateway, &link, database, etag);
                }
                StartOutcome::NoFile => {
                    let advice = gateway.directory.has_cells().then_some(UPLOAD_LOST);
                    return Ok(missing_file(
                        &file_name(database, etag),
                        advice.unwrap_or(""),
                    ));
                }
            }
        }
    };
    let status = gateway
        .transfers
        .poll(IMPORTS, job, call.caller, &call.options)
        .await?;
    Ok(report::status(Kind::Import, status))
}

/// The action that asks to run a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Init,
    Ingest,
}

/// The outcome of trying to run a file.
enum StartOutcome {
    Job(JobId),
    /// Another import of the database is running.
    Busy,
    NoFile,
}

fn offer_upload(
    gateway: &D1Gateway,
    link: &LinkBase,
    database: DatabaseId,
    etag: Etag,
) -> Result<Response, Failure> {
    let transfers = &gateway.transfers;
    let secret = Secret(gateway.environment.random.bytes16());
    let now = BootInstant::now();
    let slot = UploadLink {
        database,
        etag,
        expires: now + transfers.spool()?.config.age_max,
    };
    transfers
        .state
        .lock()
        .links
        .add_upload_link(secret, slot, now);
    let offer = UploadOffer {
        success: true,
        kind: Kind::Import,
        filename: file_name(database, etag),
        upload_url: link.url(Purpose::Upload, secret, gateway.directory.own()),
        messages: [],
    };
    Ok(envelope::success(&offer, None))
}

/// Starts a job that imports the uploaded file, or returns the existing job if this request is a retry.
fn begin(
    gateway: &Arc<D1Gateway>,
    call: &DatabaseCall<'_>,
    database: DatabaseId,
    etag: Etag,
    source: Option<SourceFile>,
    phase: Phase,
    at: Bookmark,
) -> Result<StartOutcome, Failure> {
    let transfers = &gateway.transfers;
    let now = BootInstant::now();
    let mut state = transfers.state.lock();
    let is_here = state.links.upload(database, etag, now).is_some();
    match state.imports.find_by_key(database, &etag, now) {
        Some((job, Stage::Running)) => return Ok(StartOutcome::Job(job)),
        // Return the finished job, unless an upload is present: that file is new or awaits a retry, so it must run.
        Some((job, stage)) if !is_here && (phase == Phase::Ingest || stage == Stage::Done) => {
            return Ok(StartOutcome::Job(job));
        }
        _ => {}
    }
    if !is_here {
        return Ok(StartOutcome::NoFile);
    }
    if state.imports.is_running(database) {
        return Ok(StartOutcome::Busy);
    }
    let permit = transfers.enter()?;
    let Some(mut upload) = state.links.begin(database, etag, call.options.request, now) else {
        return Ok(StartOutcome::NoFile);
    };
    upload.retry = upload.retry.or(call.options.retry);
    let random = &*gateway.environment.random;
    let Ok(job) = state.imports.begin(database, etag, at, random, now) else {
        return Ok(StartOutcome::Busy);
    };
    state.imports.set_table_tag(job, call.caller.table_tag());
    state.imports.add_message(job, "Starting import...");
    drop(state);
    transfers.expire_later(upload.expires);
    let (gateway, caller) = (Arc::clone(gateway), call.caller.detach());
    spawn_job(transfers, IMPORTS, job, async move {
        let caller = &gateway.guard.attach(caller);
        run(&gateway, caller, database, etag, upload, source, job).await;
        drop(permit);
    });
    Ok(StartOutcome::Job(job))
}

async fn run(
    gateway: &D1Gateway,
    caller: &Caller<'_>,
    database: DatabaseId,
    etag: Etag,
    upload: Upload<Arc<SpoolFile>>,
    source: Option<SourceFile>,
    job: JobId,
) {
    let (file, retry) = (upload.file, upload.retry);
    let request = upload.request.for_content(&(etag.0, &source));
    let this_try = Retry {
        age_ms: 0,
        sent_ms: gateway.environment.clock.unix_ms(),
    };
    // Cap a retry's deadline. Once the first attempt's request id has expired, the retry could import the file twice.
    let until = upload.begun.map_or(JOB_TIMEOUT, |begun| {
        DEDUP_TIME_MIN.saturating_sub(begun.elapsed())
    });
    let deadline = JOB_TIMEOUT.min(until);
    let bytes = file.bytes();
    info!(%database, bytes, %request, "import begins");
    let source = match source {
        None => implied_source(gateway, &file).await,
        given => given,
    };
    let outcome = match source {
        None => execute(gateway, caller, database, file, (request, retry), deadline).await,
        Some(source) => {
            convert_and_execute(
                gateway,
                caller,
                database,
                (file, source),
                (request, retry),
                deadline,
                job,
            )
            .await
        }
    };
    match &outcome {
        Ok(Imported { num_queries, .. }) => info!(%database, %request, num_queries, "import ended"),
        // Do not log SQLite's message: it quotes user data, which would stay in the log file after the database is erased.
        Err(failure) if failure.kind == FailureKind::Sql => {
            warn!(%database, %request, kind = failure.kind.name(), "import failed")
        }
        Err(failure) => {
            warn!(%database, %request, kind = failure.kind.name(), %failure, "import failed")
        }
    }
    let retryable = outcome.as_ref().err().filter(|it| it.kind.retryable());
    // The first try that may have taken effect, if the outcome is still open.
    let try_in_doubt =
        retryable.and_then(|it| retry.or((it.kind == FailureKind::Unknown).then_some(this_try)));
    let mut state = gateway.transfers.state.lock();
    // Keep the file after a retryable failure: the retry needs no upload, and takes effect only once.
    if retryable.is_some() {
        state.links.set_retry(database, etag, request, try_in_doubt);
    } else {
        state.links.remove(database, etag, request);
    }
    if let Ok(imported) = &outcome {
        let message = if imported.is_forgotten {
            "Processed by an earlier request.".to_owned()
        } else {
            format!("Processed {} queries.", imported.num_queries)
        };
        state.imports.add_message(job, message);
    }
    let end = outcome.map_err(|failure| {
        let reason = gateway.explain_if_moved(database, failure).message;
        if try_in_doubt.is_some() {
            import_in_doubt(&reason).message
        } else {
            reason
        }
    });
    state.imports.end(job, end, BootInstant::now());
    drop(state);
    gateway.transfers.notify_end();
}

/// Imports a file that is not SQL. A failure names the place in that file.
async fn convert_and_execute(
    gateway: &D1Gateway,
    caller: &Caller<'_>,
    database: DatabaseId,
    (file, source): (Arc<SpoolFile>, SourceFile),
    request: (RequestId, Option<Retry>),
    deadline: Duration,
    job: JobId,
) -> Result<Imported, Failure> {
    let begun = BootInstant::now();
    let name: String = source.name.chars().take(NAME_SHOWN_MAX).collect();
    let located = |converted: &ConversionReport, failure: Failure| Failure {
        message: converted.locate(&name, &failure.message),
        ..failure
    };
    let sql = to_sql(gateway, caller, database, file, source, deadline).await;
    let (sql, converted) = sql.map_err(|failure| located(&ConversionReport::default(), failure))?;
    for note in &converted.notes {
        let mut state = gateway.transfers.state.lock();
        state.imports.add_message(job, note);
    }
    let left = deadline.saturating_sub(begun.elapsed());
    let imported = execute(gateway, caller, database, sql, request, left).await;
    imported.map_err(|failure| located(&converted, failure))
}

async fn execute(
    gateway: &D1Gateway,
    caller: &Caller<'_>,
    database: DatabaseId,
    file: Arc<SpoolFile>,
    (request, retry): (RequestId, Option<Retry>),
    deadline: Duration,
) -> Result<Imported, Failure> {
    let spool = Arc::clone(gateway.transfers.spool()?);
    let read = spawn_blocking(move || encoding::ensure_utf_8(file, &spool));
    let (spooled, file) = read.await.expect("reading a file does not panic")?;
    let import = Operation::Import(database, Arc::new(file), None);
    let answer = caller
        .run(import, Deadline::after(deadline), Some(request), retry)
        .await?;
    // Until here the file counts against the spool's limits.
    drop(spooled);
    parse_result(&answer)
}

/// The one element of a script's answer.
#[derive(Deserialize)]
struct Element {
    num_queries: u64,
    meta: Box<RawValue>,
}

fn parse_result(answer: &Answer) -> Result<Imported, Failure> {
    let final_bookmark = answer.bookmark.to_string();
    if answer.repeated && &answer.results[..] == NO_RESULT {
        let meta = RawValue::from_string(EMPTY_META.to_owned());
        return Ok(Imported {
            num_queries: 0,
            meta: meta.expect("it is JSON"),
            final_bookmark,
            is_forgotten: true,
        });
    }
    let read: Result<[Element; 1], _> = serde_json::from_slice(&answer.results);
    let [Element { num_queries, meta }] = read.map_err(|error| {
        if answer.repeated {
            return reused_request_id();
        }
        let text = format!("the import took effect, but its answer cannot be read: {error}");
        Failure::internal(text)
    })?;
    Ok(Imported {
        num_queries,
        meta,
        final_bookmark,
        is_forgotten: false,
    })
}

fn missing_file(filename: &str, advice: &str) -> Response {
    let shown: String = filename.chars().take(NAME_SHOWN_MAX).collect();
    let error = format!("Input file {shown} missing or invalid{advice}");
    report::refusal(Kind::Import, &error)
}
