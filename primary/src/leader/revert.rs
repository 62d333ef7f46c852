//! Reverts transactions, or previews that. [`tidemark_revert`] has the steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tidemark_catalogue::Catalogue;
use tidemark_host::Deadline;
use tidemark_host::budget::Holder;
use tidemark_protocol::node::{HistoryEntry, HistoryQuery, Moment};
use tidemark_protocol::revert::{OnConflict, RevertCounts, RevertPreview, RevertRequest, Reverted};
use tidemark_protocol::value::without_params;
use tidemark_protocol::{Bookmark, Call, DatabaseId, Failure, FailureKind, Value};
use tidemark_revert::{Report, Request, Resources, Revert};

use super::restore::progress_callback;
use super::visible_past::{is_visible, too_early};
use super::{Leader, LeaderError, Pending};
use crate::catalogue::read_rows;
use crate::failures::{read_failure, within};
use crate::history::{VoterPast, present_position};
use crate::pipeline::{DatabaseHandle, EMPTY_RESULTS, WriteResult};
use crate::stall_timeout::{step_deadline, with_stall_timeout};

/// How often the history is followed to its end. Each round is shorter, and the writer follows what commits after the last.
const ROUNDS: usize = 3;

impl Leader<'_> {
    pub(crate) async fn revert(
        &self,
        uuid: DatabaseId,
        request: RevertRequest,
        call: Call,
    ) -> Pending<Reverted> {
        let policy = request.conflicts;
        let decide = move |report: &Report| answer_for(report, policy).map(Some);
        let ran = self.run_revert(uuid, request, call, decide).await;
        let reverted = |(bookmark, written): (_, WriteResult)| Reverted {
            bookmark,
            rows: serde_json::from_slice(&written.rendered.results).ok(),
        };
        ran.unwrap_or_else(Pending::from).map(reverted)
    }

    pub(crate) async fn preview_revert(
        &self,
        uuid: DatabaseId,
        request: RevertRequest,
        mut call: Call,
    ) -> Pending<RevertPreview> {
        (call.request, call.retry) = (None, None);
        let found = Arc::new(Mutex::new(None));
        let keep = Arc::clone(&found);
        let decide = move |report: &Report| {
            *keep.lock() = Some(report.clone());
            Ok(None)
        };
        let ran = self.run_revert(uuid, request, call, decide).await;
        ran.unwrap_or_else(Pending::from).map(|(bookmark, _)| {
            let report: Report = found.lock().take().expect("the writer has run the revert");
            RevertPreview {
                bookmark,
                later_transactions: report.later_transactions,
                tables: report.tables,
                notes: report.notes,
            }
        })
    }

    async fn run_revert(
        &self,
        uuid: DatabaseId,
        request: RevertRequest,
        call: Call,
        decide: impl Fn(&Report) -> Result<Option<Vec<u8>>, Failure> + Send + 'static,
    ) -> Result<Pending<(Bookmark, WriteResult)>, LeaderError> {
        let deadline = Deadline::of(&call);
        let (catalogue, handle) =
            within(step_deadline(deadline), self.open(uuid, deadline)).await??;
        within(step_deadline(deadline), handle.caught_up()).await??;
        self.check_not_written_before(&handle, call.request).await?;
        let _permit = self.databases.begin_export()?;
        // Dropping this future drops the progress counter, which cancels the SQL thread's work.
        let progress = Arc::new(AtomicU64::new(0));
        let prepared = self.prepare_revert((&catalogue, &handle), request, &progress, call);
        let prepared =
            with_stall_timeout(deadline, || progress.load(Ordering::Relaxed), prepared).await;
        // Even a refusal goes through the writer. This may be a retry, whose first try has made the revert impossible.
        let prepared = prepared.and_then(|it| it);
        let written = handle
            .revert(prepared, decide, call, self.term, deadline)
            .await;
        let written = written.and_then(check_own_answer);
        let name = |it: &WriteResult| {
            Bookmark::issue_local(catalogue.bookmark_key(), handle.id(), it.position)
        };
        Ok(Pending::of_writer(handle.id(), written).map(|it| (name(&it), it)))
    }

    async fn prepare_revert(
        &self,
        (catalogue, handle): (&Catalogue, &Arc<DatabaseHandle>),
        request: RevertRequest,
        progress: &Arc<AtomicU64>,
        call: Call,
    ) -> Result<Revert, Failure> {
        let deadline = Deadline::of(&call);
        let (uuid, find) = (handle.uuid(), |name| {
            self.find_transaction(catalogue, handle, name, deadline)
        });
        let first = find(&request.transaction).await?;
        if !is_visible(&first.time, call) {
            return Err(too_early(call));
        }
        let last = match &request.through {
            Some(through) => find(through).await?.bookmark,
            None => first.bookmark,
        };
        if !last.claimed().reached(&first.bookmark.claimed()) {
            return Err(Failure::bad_request(
                "the range ends before it begins: name its older transaction first",
            ));
        }
        let previewed = request
            .previewed
            .map(|it| it.verify(catalogue.bookmark_key(), uuid));
        let previewed = previewed.transpose().map_err(|error| {
            Failure::new(FailureKind::BadBookmark, format!("previewed: {error}"))
        })?;
        let (database, advance) = (Arc::clone(handle.database()), progress_callback(progress));
        let names = without_params("SELECT name FROM sqlite_schema WHERE type = 'table'");
        let names = self
            .context
            .on_sql_thread(move || read_rows(&database, names))
            .await?;
        let names = names
            .map_err(|error| read_failure(error, uuid, deadline.limit))?
            .into_iter()
            .flatten();
        let request = Request {
            database: uuid,
            states: [first.previous_bookmark, last].map(|it| it.claimed()),
            tables: request.tables,
            present_tables: names
                .filter_map(|it| {
                    if let Value::Text(name) = it {
                        Some(name)
                    } else {
                        None
                    }
                })
                .collect(),
            conflicts: request.conflicts,
            previewed,
        };
        let (environment, open) = (&self.context.environment, Arc::downgrade(handle));
        let resources = Resources {
            folder: self.databases.directory(handle.id()),
            memory: (
                environment.budget.statement_bytes.clone(),
                Holder::of(handle.id()),
            ),
            is_wanted: Box::new(move || {
                advance() && open.upgrade().is_some_and(|it| !it.is_closing())
            }),
        };
        let (past, threads) = (
            Arc::new(VoterPast(Arc::clone(&self.history))),
            &*environment.threads,
        );
        let mut revert = Revert::begin(past, request, resources, threads).await?;
        for _ in 0..ROUNDS {
            revert = revert.follow(present_position(handle)?, threads).await?;
        }
        Ok(revert)
    }

    /// Finds the transaction that has led to the state with this name.
    async fn find_transaction(
        &self,
        catalogue: &Catalogue,
        handle: &DatabaseHandle,
        name: &str,
        deadline: Deadline,
    ) -> Result<HistoryEntry, Failure> {
        let advice =
            "give its bookmark or the short form, such as 1.42, from the history's column 'after'";
        let moment = name
            .parse()
            .ok()
            .filter(|it| matches!(it, Moment::Bookmark(_) | Moment::Short(_)));
        let unknown = || {
            Failure::bad_request(format!(
                "'{name}' names no transaction that the history has: {advice}"
            ))
        };
        let query = HistoryQuery {
            until: Some(moment.ok_or_else(unknown)?),
            schema_only: false,
            limit: 1,
        };
        let list = self
            .history
            .list(catalogue, handle, query, step_deadline(deadline))
            .await?;
        let entry = list
            .entries
            .into_iter()
            .find(|it| it.bookmark == list.until && !it.before_undelete);
        entry.ok_or_else(unknown)
    }
}

/// Fails if a retry has got the stored answer of another kind of request.
fn check_own_answer(written: WriteResult) -> Result<WriteResult, Failure> {
    let answer = &written.rendered.results;
    let is_own = || serde_json::from_slice::<RevertCounts>(answer).is_ok();
    match !written.repeated || *answer == EMPTY_RESULTS || is_own() {
        true => Ok(written),
        false => Err(Failure::bad_request(
            "the request id was that of another request, which took effect",
        )),
    }
}

/// Returns the answer to record, or fails if the revert must not commit. A retry runs again after a failure, and so needs no record.
fn answer_for(report: &Report, policy: OnConflict) -> Result<Vec<u8>, Failure> {
    let counts = RevertCounts::of(&report.tables);
    let mut conflicts = report
        .tables
        .iter()
        .flat_map(|it| it.conflicts.iter().map(|conflict| (&it.name, conflict)));
    if let Some((table, conflict)) = conflicts.next().filter(|_| policy == OnConflict::Stop) {
        return Err(Failure::bad_request(format!(
            "nothing was reverted, because of conflicts in {} of the rows. In table \"{table}\" where {}, {}. \
             Look at the preview, and choose whether to keep the later values or to overwrite them",
            counts.kept, conflict.key, conflict.reason
        )));
    }
    if !report.tables.iter().any(|it| it.changes()) {
        return Err(Failure::bad_request(
            "nothing was reverted, because no row is left that could go back",
        ));
    }
    Ok(serde_json::to_vec(&counts).expect("plain data"))
}
