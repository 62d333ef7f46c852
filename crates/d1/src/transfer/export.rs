//! `export`: writes one state of a database as a file of SQL, which the client downloads by a link.
//!
//! A request without `current_bookmark` begins an export, and later ones poll it. As in D1, an export is cancelled if
//! no client polls it for [`UNPOLLED_MAX`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::envelope;
use tidemark_gateway::sql_request::ProbeOutcome;
use tidemark_gateway::transfer::spool::{SpoolError, SpoolFile, SpoolWriter};
use tidemark_host::budget::Reservation;
use tidemark_host::{BootInstant, Deadline};
use tidemark_protocol::contract::LONG_WORK_MAX;
use tidemark_protocol::convert::{Conversion, FileFormat, OutputFile};
use tidemark_protocol::d1::{invalid_property, malformed};
use tidemark_protocol::dump::{DumpOptions, DumpOutput};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{
    Bookmark, DatabaseId, Failure, FailureKind, Freshness, Moment, Operation, node,
};
use tidemark_router::forwarder::Effect;
use tracing::{info, warn};

use super::link_base::{LinkBase, Purpose};
use super::report::{self, Kind};
use super::routing::route_export;
use super::{JOB_TIMEOUT, moved, spawn_job};
use crate::api::D1Gateway;
use crate::call::{Call, DatabaseCall, Reply};
use crate::transfer_state::jobs::{Busy, JobId, JobStatus};
use crate::transfer_state::links::Download;
use crate::transfer_state::{ExportFile, JobsOf, Secret};

/// An export is cancelled after this long without a poll, as in D1.
const UNPOLLED_MAX: Duration = Duration::from_secs(15);
/// The number of tables that a request may name, each in up to [`TABLE_BYTES_MAX`].
const TABLES_MAX: usize = 1000;
const TABLE_BYTES_MAX: usize = 1024;
/// The largest request body: enough for all table names, fully escaped. Parsing can take 20 times as much memory.
const BODY_BYTES_MAX: usize = 8 * TABLES_MAX * TABLE_BYTES_MAX;
/// The job reports progress each time the file has grown by this much.
const PART_BYTES: u64 = 8 << 20;
const TITLE_CHARS_MAX: usize = 100;

/// D1's error message when an export is already running.
const BUSY: &str = "Currently processing a long-running export. Cannot start a new export until that completes or times out.";
const UNPOLLED: &str = "Cancelled due to no poll() received in 15000ms.";
const EXPORTS: JobsOf<(), ExportFile> = |state| &mut state.exports;

/// The result of an export, as the client gets it.
#[derive(Serialize)]
struct Exported {
    filename: String,
    signed_url: String,
}

#[derive(Deserialize)]
struct Body {
    output_format: Option<String>,
    current_bookmark: Option<String>,
    dump_options: Option<Options>,
    file_format: Option<FileFormat>,
    escape_formulas: Option<bool>,
}

/// `dump_options`. D1's option for the SQL flavour is ignored, since readers of both flavours accept our output.
#[derive(Deserialize)]
struct Options {
    no_schema: Option<bool>,
    no_data: Option<bool>,
    tables: Option<Vec<String>>,
}

/// What an export reads.
struct Content {
    options: DumpOptions,
    /// The past state to export, or `None` for the current one.
    past: Option<Moment>,
}

pub(super) enum Action {
    Begin(DumpOptions, OutputFile),
    Poll { at: String },
}

impl Action {
    pub(super) fn parse(body: &[u8]) -> Result<Self, Failure> {
        if body.len() > BODY_BYTES_MAX {
            let text =
                format!("the request for an export exceeds the limit of {BODY_BYTES_MAX} bytes");
            return Err(Failure::too_large(text));
        }
        let body: Body = serde_json::from_slice(body).map_err(|error| malformed(&error))?;
        match body.output_format.as_deref() {
            Some("polling") => {}
            Some(other) => {
                let reason = format!("'{other}' is not 'polling'");
                return Err(invalid_property("output_format", reason));
            }
            None => return Err(invalid_property("output_format", "Required")),
        }
        if let Some(at) = body.current_bookmark {
            return Ok(Self::Poll { at });
        }
        let options = body.dump_options.map(|options| DumpOptions {
            no_schema: options.no_schema.unwrap_or_default(),
            no_data: options.no_data.unwrap_or_default(),
            tables: options.tables.unwrap_or_default(),
            keeps_rowids: false,
        });
        let options = options.unwrap_or_default();
        let tables = &options.tables;
        if tables.len() > TABLES_MAX {
            let reason = format!("{} names, the limit is {TABLES_MAX}", tables.len());
            return Err(invalid_property("dump_options.tables", reason));
        }
        if let Some(long) = tables.iter().find(|name| name.len() > TABLE_BYTES_MAX) {
            let bytes = long.len();
            let reason = format!("a name of {bytes} bytes, the limit is {TABLE_BYTES_MAX}");
            return Err(invalid_property("dump_options.tables", reason));
        }
        let format = body.file_format.unwrap_or_default();
        if options.no_schema && format != FileFormat::Sql {
            let reason = format!("only for 'sql', not for '{}'", format.file_extension());
            return Err(invalid_property("dump_options.no_schema", reason));
        }
        let output = OutputFile {
            format,
            tables: tables.clone(),
            escape_formulas: body.escape_formulas.unwrap_or_default(),
        };
        Ok(Self::Begin(options, output))
    }

    fn effect(&self) -> Effect {
        match self {
            Self::Begin(..) => Effect::Writes,
            Self::Poll { .. } => Effect::Reads,
        }
    }
}

pub(crate) async fn export(call: Call<'_>, body: axum::body::Body) -> Reply {
    let (gateway, caller) = (call.gateway, call.caller);
    let mut call = DatabaseCall::read(call, body).await?;
    let action = Action::parse(call.body())?;
    let mut past = None;
    if let Freshness::At(moment) = call.options.freshness {
        caller.check_freshness(call.options.freshness)?;
        // The export job rebuilds the past state. The request itself only has to reach the leader.
        (past, call.options.freshness) = (Some(moment), Freshness::Linearizable);
    }
    let (link, cell) = (
        LinkBase::from_headers(&call.head.headers)?,
        gateway.directory.own(),
    );
    let show = |status: Option<JobStatus<ExportFile>>| {
        // Any reader of the database may poll any of its exports, so check history access again before returning the link.
        if let Some(JobStatus {
            end: Some(Ok(file)),
            ..
        }) = &status
            && (file.is_past || file.since_ms < caller.since_ms())
            && let Err(failure) =
                caller.check_history_since(file.since_ms, "the export of a past state")
        {
            return envelope::failure(&failure);
        }
        report::status(Kind::Export, status.map(|it| with_link(it, &link, cell)))
    };
    if let Action::Poll { at } = &action
        && gateway.directory.has_cells()
    {
        return moved::poll(&call, EXPORTS, at, show).await;
    }
    let (database, at) = match route_export(&call, action.effect()).await? {
        ProbeOutcome::Forwarded(response) => return Ok(response),
        ProbeOutcome::Here(database, at) => (database, at),
    };
    let job = match action {
        Action::Begin(options, output) => {
            let title = title(call.database.clone(), &output);
            let content = Content { options, past };
            match begin(gateway, caller, database, content, output, title, at)? {
                Ok(job) => Some(job),
                Err(Busy) => return Ok(report::refusal(Kind::Export, BUSY)),
            }
        }
        Action::Poll { at } => {
            let state = gateway.transfers.state.lock();
            state.exports.named(database, &at, BootInstant::now())
        }
    };
    let status = gateway
        .transfers
        .poll(EXPORTS, job, caller, &call.options)
        .await?;
    Ok(show(status))
}

fn begin(
    gateway: &Arc<D1Gateway>,
    caller: &Caller<'_>,
    database: DatabaseId,
    content: Content,
    output: OutputFile,
    title: String,
    at: Bookmark,
) -> Result<Result<JobId, Busy>, Failure> {
    let transfers = &gateway.transfers;
    if transfers.state.lock().exports.is_running(database) {
        return Ok(Err(Busy));
    }
    transfers.make_room()?;
    let mut state = transfers.state.lock();
    let permit = Arc::new(transfers.enter()?);
    let random = &*gateway.environment.random;
    let Ok(job) = state
        .exports
        .begin(database, (), at, random, BootInstant::now())
    else {
        return Ok(Err(Busy));
    };
    state.exports.set_table_tag(job, caller.table_tag());
    state.exports.add_message(job, "Starting export...");
    drop(state);
    let (gateway, caller) = (Arc::clone(gateway), caller.detach());
    let work = async move {
        let caller = &gateway.guard.attach(caller);
        run(
            &gateway,
            caller,
            database,
            content,
            (output, title),
            job,
            permit,
        )
        .await
    };
    spawn_job(transfers, EXPORTS, job, work);
    Ok(Ok(job))
}

async fn run(
    gateway: &D1Gateway,
    caller: &Caller<'_>,
    database: DatabaseId,
    content: Content,
    (output, title): (OutputFile, String),
    job: JobId,
    permit: Arc<Reservation>,
) {
    let options = &content.options;
    let (no_schema, no_data) = (options.no_schema, options.no_data);
    let tables = options.tables.len();
    info!(%database, no_schema, no_data, tables, "export begins");
    let transfers = &gateway.transfers;
    let (format, is_past) = (output.format, content.past.is_some());
    let conversion = Conversion::FromSql(output);
    let written = write(gateway, caller, database, content, job, Arc::clone(&permit));
    let outcome = async {
        let (sql, bookmark) = written.await?;
        if format == FileFormat::Sql {
            return Ok((sql, bookmark));
        }
        let message = "Converting...";
        transfers.state.lock().exports.add_message(job, message);
        let (converter, spool) = (&transfers.converter, transfers.spool()?);
        let (file, converted) = converter
            .convert(spool, sql, conversion, JOB_TIMEOUT)
            .await?;
        for note in &converted.notes {
            transfers.state.lock().exports.add_message(job, note);
        }
        Ok::<_, Failure>((file, bookmark))
    };
    let outcome = outcome.await;
    drop(permit);
    let now = BootInstant::now();
    let end = match outcome {
        Ok((file, bookmark)) => {
            info!(%database, bytes = file.bytes(), %bookmark, "export ended");
            let name = format!("{database}.{bookmark}.{}", format.file_extension());
            let secret = Secret(gateway.environment.random.bytes16());
            let age_max = transfers.spool().map(|spool| spool.config.age_max);
            let expires = now + age_max.unwrap_or_default();
            let download = Download {
                file,
                name: name.clone(),
                title,
                expires,
            };
            transfers.state.lock().links.add_download(secret, download);
            transfers.expire_later(expires);
            // Ignore a failure to free spool space: it only affects later files.
            let _ = transfers.make_room();
            Ok(ExportFile {
                name,
                secret,
                since_ms: caller.since_ms(),
                is_past,
            })
        }
        Err(failure) => {
            warn!(%database, kind = failure.kind.name(), %failure, "export failed");
            Err(gateway.explain_if_moved(database, failure).message)
        }
    };
    transfers.state.lock().exports.end(job, end, now);
    transfers.notify_end();
}

/// Builds a file name from the database name in the request, plus the table name if only one table is exported.
fn title(mut stem: String, output: &OutputFile) -> String {
    if let [table] = &output.tables[..] {
        stem.extend(["-", table]);
    }
    let plain = |one: char| {
        if one.is_alphanumeric() || one == '-' {
            one
        } else {
            '_'
        }
    };
    let stem: String = stem.chars().take(TITLE_CHARS_MAX).map(plain).collect();
    format!("{stem}.{}", output.format.file_extension())
}

/// The export file, while a SQL thread writes it.
#[derive(Default)]
struct Sink {
    /// It is `None` after an error, or once the file was taken.
    writer: Option<SpoolWriter>,
    error: Option<SpoolError>,
    parts: u64,
}

impl Sink {
    /// Returns `None` if the write failed, and otherwise whether one more part is full.
    fn write(&mut self, piece: &[u8]) -> Option<bool> {
        let writer = self.writer.as_mut()?;
        if let Err(error) = writer.write(piece) {
            self.error = Some(error);
            self.writer = None;
            return None;
        }
        let parts = writer.bytes() / PART_BYTES;
        Some(std::mem::replace(&mut self.parts, parts) < parts)
    }
}

async fn write(
    gateway: &D1Gateway,
    caller: &Caller<'_>,
    database: DatabaseId,
    content: Content,
    job: JobId,
    permit: Arc<Reservation>,
) -> Result<(Arc<SpoolFile>, Bookmark), Failure> {
    let transfers = Arc::clone(&gateway.transfers);
    let sink = Arc::new(Mutex::new(Sink {
        writer: Some(transfers.spool()?.create_off_thread().await?),
        ..Sink::default()
    }));
    let unpolled = Arc::new(AtomicBool::new(false));
    let output: DumpOutput = {
        let (sink, unpolled) = (Arc::clone(&sink), Arc::clone(&unpolled));
        Box::new(move |piece| {
            // The permit is held while a SQL thread works, even if no task waits for it any more.
            let _ = &permit;
            let mut state = transfers.state.lock();
            let is_unpolled = state
                .exports
                .is_unpolled(job, UNPOLLED_MAX, BootInstant::now());
            drop(state);
            if is_unpolled {
                unpolled.store(true, Ordering::Relaxed);
                return false;
            }
            let mut sink = sink.lock();
            let Some(part_is_full) = sink.write(&piece) else {
                return false;
            };
            if part_is_full {
                let message = format!("Uploaded part {}", sink.parts);
                transfers.state.lock().exports.add_message(job, message);
            }
            true
        })
    };
    let (export, limit) = match content.past {
        // The export of a past state gets a longer deadline, since the leader aborts it if it stalls.
        Some(at) => (
            Operation::ExportPast(database, at, content.options, output),
            LONG_WORK_MAX,
        ),
        None => (
            Operation::Export(database, content.options, output),
            JOB_TIMEOUT,
        ),
    };
    let exported = caller
        .run::<node::Exported>(export, Deadline::after(limit), None, None)
        .await;
    let Sink { writer, error, .. } = std::mem::take(&mut *sink.lock());
    if let Some(error) = error {
        return Err(error.into());
    }
    if unpolled.load(Ordering::Relaxed) {
        return Err(Failure::new(FailureKind::Deadline, UNPOLLED));
    }
    let bookmark = exported?.bookmark;
    caller.check_after_read(database).await?;
    let writer = writer.expect("it is there unless there was an error");
    Ok((writer.finish(), bookmark))
}

/// Gives the file of a finished export its download link.
fn with_link(status: JobStatus<ExportFile>, link: &LinkBase, cell: CellId) -> JobStatus<Exported> {
    let JobStatus { at, messages, end } = status;
    let end = end.map(|end| {
        end.map(|ExportFile { name, secret, .. }| Exported {
            filename: name,
            signed_url: link.url(Purpose::Download, secret, cell),
        })
    });
    JobStatus { at, messages, end }
}
