//! `GET dump`: returns the database as an SQL script with one transaction, for `.dump` in Turso's shell.
//!
//! 1. If the local copy is not fresh enough for the client, the request goes to the leader. If no leader is reachable and the client
//!    requested no consistency level, the local copy is dumped with a warning comment.
//! 2. A SQL thread writes the dump to a temporary file, so that a slow client holds no thread and no snapshot.
//! 3. The response streams that file while it grows.
//!
//! A partial dump must never look complete. A failure within the first [`BUFFERED_BYTES_MAX`] gets an HTTP error status. After a later
//! failure, the script ends with `ROLLBACK` instead of `COMMIT`, and the connection is aborted. HTTP/1.0 clients cannot detect an
//! abort, so their response waits for the whole dump and has a `Content-Length`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Version};
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::header::BOOKMARK;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::{PathParts, variables};
use tidemark_gateway::metrics::Route;
use tidemark_gateway::sql_request::{ProbeOutcome, probe};
use tidemark_gateway::transfer::spool;
use tidemark_gateway::transfer::spool::{SpoolFile, SpoolWriter};
use tidemark_host::{Deadline, DiskFile, DiskPath, spawn_blocking};
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::d1::invalid_property;
use tidemark_protocol::dump::{DumpOptions, DumpOutput, TRANSACTION_BEGIN, TRANSACTION_END};
use tidemark_protocol::{
    Bookmark, DatabaseId, Exported, Failure, FailureKind, Freshness, OnMiss, Operation,
    ReadContract, headers,
};
use tidemark_router::forwarder::{Effect, is_outage};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

use super::address::{database, with_db_in_path};
use super::job::is_bookmark_error;
use super::refusal;
use crate::api::{HranaGateway, Shared};

/// The answer begins when the export has ended or has written this much.
const BUFFERED_BYTES_MAX: u64 = 1 << 20;
/// Bytes that are sent at a time.
const PIECE_BYTES: u64 = 256 << 10;
/// The time that the export may take. The client may take longer to fetch it.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(600);
/// How long to let the last line of a failed dump flush before its connection is dropped.
const ABORT_DELAY: Duration = Duration::from_secs(1);

const SQL: HeaderValue = HeaderValue::from_static("application/sql");
const NO_STORE: HeaderValue = HeaderValue::from_static("private, no-store");

/// How far an export has come.
#[derive(Default)]
struct Progress {
    /// The file's length up to the last complete statement. No more is sent, so that an error message can follow.
    bytes: u64,
    end: Option<Result<(), Failure>>,
    /// Keeps the file counted against the spool's limits from the end of the export to the end of the response.
    _file: Option<Arc<SpoolFile>>,
}

pub(crate) async fn dump(gateway: Shared, path: PathParts, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let caller = &gateway.caller(Route::Hrana, &head);
    let work = async {
        let name = database(variables(path)?.remove("database"), &head)?;
        let dump_options = dump_options(&head)?;
        let options = RequestOptions::read_within(DEADLINE_MAX, &head.headers)?;
        let is_held = head.version < Version::HTTP_11;
        let (reader, seen, may_be_stale) = loop {
            let (database, seen, may_be_stale) =
                match catch_up(&gateway, caller, &head, &name, options).await? {
                    DumpSource::Forwarded(response)
                        if is_held && response.status().is_success() =>
                    {
                        return buffer_in_spool(&gateway, response).await;
                    }
                    DumpSource::Forwarded(response) => return Ok(response),
                    DumpSource::Fresh(database, seen) => (database, seen, false),
                    DumpSource::Stale(database, seen) => (database, seen, true),
                };
            let mut reader = begin(&gateway, caller, database, dump_options.clone()).await?;
            match options
                .within_deadline(reader.wait_for_beginning(is_held))
                .await
            {
                Ok(()) => {
                    caller.check_after_read(database).await?;
                    break (reader, seen, may_be_stale);
                }
                // The database has left this node since `catch_up`, so route the request again.
                Err(_) if gateway.names.resolve(&name).is_none() => {}
                Err(failure) => return Err(failure),
            }
        };
        let notice = may_be_stale.then(|| {
            format!(
                "-- No leader can be reached, so this dump may lack the newest writes. It has all up to position {}.\n",
                seen.claimed()
            )
        });
        let frame_bytes = TRANSACTION_BEGIN.len()
            + notice.as_ref().map_or(0, String::len)
            + TRANSACTION_END.len();
        let bytes = reader.progress.borrow().bytes + frame_bytes as u64;
        let mut response = Response::new(reader.into_body(notice));
        if may_be_stale {
            envelope::note_bookmark(&mut response, &seen);
        }
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, SQL);
        headers.insert(CACHE_CONTROL, NO_STORE);
        headers.extend(is_held.then(|| (CONTENT_LENGTH, bytes.into())));
        Ok(response)
    };
    let refuse = refusal::of_request;
    gateway.answer_as(refuse, caller, &head, work).await
}

/// Returns another node's dump once all of it has arrived.
async fn buffer_in_spool(gateway: &HranaGateway, dump: Response) -> Result<Response, Failure> {
    let (head, body) = dump.into_parts();
    let mut file = gateway
        .transfer_resources
        .spool()?
        .create_off_thread()
        .await?;
    let mut pieces = body.into_data_stream();
    while let Some(piece) = pieces.next().await {
        let piece = piece.map_err(|error| {
            Failure::unavailable(format!(
                "the leader's dump broke off ({error}). If it does so again, the leader's log has the reason"
            ))
        })?;
        let written = spawn_blocking(move || file.write(&piece).map(|()| file)).await;
        file = written.expect("writing a file does not panic")?;
    }
    let mut response = file.finish().sent().await?;
    response.headers_mut().extend(head.headers);
    Ok(response)
}

/// Reads `preserve_row_ids`, the only dump parameter of libSQL's server.
fn dump_options(head: &Parts) -> Result<DumpOptions, Failure> {
    let mut pairs = head.uri.query().unwrap_or_default().split('&');
    let keeps_rowids = match pairs.find_map(|pair| pair.strip_prefix("preserve_row_ids=")) {
        None | Some("false") => false,
        Some("true") => true,
        Some(other) => {
            let reason = format!("'{other}' is neither 'true' nor 'false'");
            return Err(invalid_property("preserve_row_ids", reason));
        }
    };
    Ok(DumpOptions {
        keeps_rowids,
        ..DumpOptions::default()
    })
}

/// Which node produces a dump.
enum DumpSource {
    /// This node, at this bookmark or later, which is as fresh as the client requested.
    Fresh(DatabaseId, Bookmark),
    /// This node, at this bookmark or later, which may be stale because no leader is reachable.
    Stale(DatabaseId, Bookmark),
    Forwarded(Response),
}

/// Waits until the local copy is as fresh as a read by this client requires, or forwards the request.
async fn catch_up(
    gateway: &HranaGateway,
    caller: &Caller<'_>,
    head: &Parts,
    name: &str,
    mut options: RequestOptions,
) -> Result<DumpSource, Failure> {
    if let Freshness::At(_) = options.freshness {
        let text = "a dump shows the present state: for a past one, make a branch of it and dump the branch";
        return Err(Failure::bad_request(text));
    }
    let has_bookmark =
        head.headers.contains_key(&BOOKMARK) || matches!(options.read, ReadContract::Bookmark(_));
    let database = gateway.names.resolve(name);
    let is_fresh = options.freshness == Freshness::Any
        && database.is_some_and(|it| gateway.names.has_fresh_reads(it));
    if !has_bookmark {
        let database = database.filter(|_| !options.forwarded && !is_fresh);
        let cache = &gateway.bookmarks;
        let noted =
            database.and_then(|database| cache.get(cache.key(&head.headers, database.tag())));
        options.read = match (noted, options.freshness) {
            (Some(noted), _) => ReadContract::Bookmark(noted),
            (None, Freshness::MaxStaleness(_)) => ReadContract::FirstUnconstrained,
            (None, _) => ReadContract::FirstPrimary,
        };
    }
    let takes_any = !has_bookmark
        && database.is_some()
        && !is_fresh
        && !options.forwarded
        && !head.headers.contains_key(headers::READ)
        && options.on_miss != OnMiss::Error;
    let mut is_leaderless = false;
    let head = with_db_in_path(head, name);
    loop {
        let failure = match probe(
            gateway,
            caller,
            &head,
            &Bytes::new(),
            name,
            Effect::Reads,
            &options,
        )
        .await
        {
            Ok(ProbeOutcome::Here(id, bookmark)) if is_leaderless => {
                return Ok(DumpSource::Stale(id, bookmark));
            }
            Ok(ProbeOutcome::Here(id, bookmark)) => return Ok(DumpSource::Fresh(id, bookmark)),
            Ok(ProbeOutcome::Forwarded(response)) => return Ok(DumpSource::Forwarded(response)),
            Err(failure) => failure,
        };
        if is_leaderless {
            return Err(failure);
        }
        // Without a leader, fall back to the local copy, unless a cached bookmark requires the client's own writes.
        let no_leader = failure.kind == FailureKind::Unavailable && is_outage(&failure);
        if takes_any && no_leader && options.read == ReadContract::FirstPrimary {
            (options.read, options.on_miss) = (ReadContract::FirstUnconstrained, OnMiss::Stale);
            is_leaderless = true;
            continue;
        }
        // The database was restored or recreated since this client saw it. The leader has the newest state.
        let is_lost = is_bookmark_error(failure.kind);
        if has_bookmark || !is_lost || options.read == ReadContract::FirstPrimary {
            return Err(failure);
        }
        options.read = ReadContract::FirstPrimary;
    }
}

/// Starts the export, which stops when the reader is dropped.
async fn begin(
    gateway: &Arc<HranaGateway>,
    caller: &Caller<'_>,
    database: DatabaseId,
    dump_options: DumpOptions,
) -> Result<Reader, Failure> {
    let spool = gateway.transfer_resources.spool()?;
    let permit = gateway.transfer_resources.enter()?;
    let file = spool.create_off_thread().await?;
    let (progress, watched) = watch::channel(Progress::default());
    let reader = Reader::open(file.path(), watched).await?;
    let writer = Arc::new(Mutex::new(Writer {
        file: Some(file),
        progress,
    }));
    let output: DumpOutput = {
        let writer = Arc::clone(&writer);
        Box::new(move |piece| {
            // The permit is held for as long as a SQL thread works.
            let _ = &permit;
            writer.lock().write(&piece)
        })
    };
    let (gateway, caller) = (Arc::clone(gateway), caller.detach());
    let run = async move {
        let caller = gateway.guard.attach(caller);
        let export = Operation::Export(database, dump_options, output);
        let exported = caller
            .run::<Exported>(export, Deadline::after(EXPORT_TIMEOUT), None, None)
            .await;
        let exported = exported.map_err(|failure| gateway.explain_if_moved(database, failure));
        writer.lock().end(exported.map(drop));
    };
    // The task is detached. If it dies, the reader sees the progress channel close.
    drop(tokio::spawn(run));
    Ok(reader)
}

/// The writing end of a dump's spool file.
struct Writer {
    /// `None` once the export has ended.
    file: Option<SpoolWriter>,
    progress: watch::Sender<Progress>,
}

impl Writer {
    /// Returns whether the export should continue.
    fn write(&mut self, piece: &[u8]) -> bool {
        let Some(file) = self.file.as_mut().filter(|_| !self.progress.is_closed()) else {
            return false;
        };
        if let Err(error) = file.write(piece) {
            self.end(Err(error.into()));
            return false;
        }
        if piece.ends_with(b"\n") {
            let bytes = file.bytes();
            self.progress.send_modify(|progress| progress.bytes = bytes);
        }
        true
    }

    /// Records the export's result. The first call wins, so a full spool is reported instead of the abort that it causes.
    fn end(&mut self, end: Result<(), Failure>) {
        if let Some(file) = self.file.take() {
            self.progress.send_modify(|progress| {
                if end.is_ok() {
                    progress.bytes = file.bytes();
                }
                (progress.end, progress._file) = (Some(end), Some(file.finish()));
            });
        }
    }
}

/// The reading end of a dump's spool file, which feeds the response.
struct Reader {
    file: DiskFile,
    sent_bytes: u64,
    /// Whether what was sent ends between two statements.
    is_between_statements: bool,
    progress: watch::Receiver<Progress>,
}

impl Reader {
    async fn open(path: &DiskPath, progress: watch::Receiver<Progress>) -> Result<Self, Failure> {
        Ok(Self {
            file: spool::open(path)
                .await
                .map_err(|error| unreadable(&error))?,
            sent_bytes: 0,
            is_between_statements: true,
            progress,
        })
    }

    /// Waits until the response can start. Fails if the export fails before then.
    async fn wait_for_beginning(&mut self, is_held: bool) -> Result<(), Failure> {
        let held = if is_held {
            u64::MAX
        } else {
            BUFFERED_BYTES_MAX
        };
        match self.wait_for_more_than(held).await? {
            (bytes, Some(end)) if bytes <= held => end,
            _ => Ok(()),
        }
    }

    /// Waits until the file is longer than `bytes` or the export has ended. Returns the length and any result.
    async fn wait_for_more_than(
        &mut self,
        bytes: u64,
    ) -> Result<(u64, Option<Result<(), Failure>>), Failure> {
        let is_there = |progress: &Progress| progress.bytes > bytes || progress.end.is_some();
        match self.progress.wait_for(is_there).await {
            Ok(progress) => Ok((progress.bytes, progress.end.clone())),
            Err(_) => Err(Failure::internal("the export vanished")),
        }
    }

    fn into_body(self, notice: Option<String>) -> Body {
        let rest = stream::unfold(Some(self), async |reader| {
            let mut reader = reader?;
            Some(match reader.next_piece().await {
                Ok(Some(piece)) => (vec![Ok(piece)], Some(reader)),
                Ok(None) => (vec![Ok(Bytes::from(TRANSACTION_END))], None),
                Err(failure) => (reader.error_trailer(failure), None),
            })
        });
        let first = [Bytes::from(TRANSACTION_BEGIN)].into_iter();
        let first = stream::iter(first.chain(notice.map(Bytes::from)).map(Ok));
        let pieces = first.chain(rest.flat_map(stream::iter));
        Body::from_stream(pieces.then(async |piece| {
            if piece.is_err() {
                sleep(ABORT_DELAY).await;
            }
            piece
        }))
    }

    /// Returns `None` once all of the export was sent.
    async fn next_piece(&mut self) -> Result<Option<Bytes>, Failure> {
        let (bytes, end) = self.wait_for_more_than(self.sent_bytes).await?;
        if let Some(end) = end.filter(|_| bytes == self.sent_bytes) {
            return end.map(|()| None);
        }
        let length = PIECE_BYTES.min(bytes - self.sent_bytes);
        let piece = spool::read(&self.file, self.sent_bytes, length).await;
        let piece = piece.map_err(|error| unreadable(&error))?;
        self.sent_bytes += length;
        self.is_between_statements = self.sent_bytes == bytes;
        Ok(Some(piece.into()))
    }

    /// The last pieces of a dump that failed.
    fn error_trailer(&self, failure: Failure) -> Vec<Result<Bytes, Failure>> {
        warn!(kind = failure.kind.name(), %failure, "a dump broke off");
        let reason = failure.message.replace(['\n', '\r'], " ");
        let last = format!("ROLLBACK; -- this dump is incomplete: {reason}\n");
        // Send the error only between statements: inside a string literal, its text could be run as SQL.
        let last = self.is_between_statements.then(|| Ok(last.into()));
        last.into_iter().chain([Err(failure)]).collect()
    }
}

fn unreadable(error: &io::Error) -> Failure {
    let text = format!("this node cannot read the dump that it writes: {error}");
    Failure::internal(text)
}
