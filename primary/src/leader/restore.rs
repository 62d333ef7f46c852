//! Time travel: finding a past state of a database, reading it, and restoring it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tidemark_engine::{Control, ReadError, genesis_position};
use tidemark_host::Deadline;
use tidemark_protocol::dump::{DumpOptions, DumpOutput};
use tidemark_protocol::node::{Answer, Moment, Outcome, Restored};
use tidemark_protocol::{Bookmark, Call, DatabaseId, Execute, Exported, Failure, FailureKind};
use tidemark_replication::read::export_failure;

use super::{Leader, Pending};
use crate::failures::{read_failure, within};
use crate::pipeline::WriteResult;
use crate::stall_timeout::{commit_deadline, step_deadline, with_stall_timeout};

impl Leader<'_> {
    /// The bookmark of the state at a moment.
    pub(crate) async fn bookmark_at(
        &self,
        uuid: DatabaseId,
        moment: Moment,
        call: Call,
    ) -> Result<Bookmark, Failure> {
        let (catalogue, _, found) = self.find_past(uuid, moment, call).await?;
        Ok(found.bookmark(catalogue.bookmark_key()))
    }

    pub(crate) async fn export_past(
        &self,
        uuid: DatabaseId,
        at: Moment,
        options: DumpOptions,
        call: Call,
        mut output: DumpOutput,
    ) -> Result<Exported, Failure> {
        let deadline = Deadline::of(&call);
        let (catalogue, handle, found) = self.find_past(uuid, at, call).await?;
        let permit = self.databases.begin_export()?;
        let state = self.history.open(&handle, &found, deadline).await?;
        // Dropping this future drops the progress counter, which cancels the SQL thread's work.
        let progress = Arc::new(AtomicU64::new(0));
        let advance = progress_callback(&progress);
        let output = Box::new(move |piece| advance() && output(piece));
        let exported = self.context.on_sql_thread(move || {
            let _permit = permit;
            let (expires, output) = (deadline.expires.into_std(), handle.while_open(output));
            state
                .database()
                .export_for(call.hides_traces(), &options, expires, output)
        });
        let failure =
            |error| export_failure(error, |error| read_failure(error, uuid, deadline.limit));
        let exported = with_stall_timeout(deadline, || progress.load(Ordering::Relaxed), exported);
        exported.await??.map_err(failure)?;
        let bookmark = found.bookmark(catalogue.bookmark_key());
        Ok(Exported { bookmark })
    }

    /// Runs statements on a past state. The answer has the bookmark of that state.
    pub(crate) async fn read_past(
        &self,
        request: Execute,
        past: Moment,
        deadline: Deadline,
    ) -> Result<Answer, Failure> {
        let (uuid, limit) = (request.database, request.time_max());
        let (catalogue, handle, found) = self.find_past(uuid, past, request.call).await?;
        let database = handle.id();
        let state = self.history.open(&handle, &found, deadline).await?;
        let (answer, served_by) = (self.context.answer, self.context.served_by.clone());
        let read = self.context.on_sql_thread(move || {
            let mut sink = request.renderer(answer, &served_by);
            let control = Control::until(deadline.expires.into_std()).within(request.run_max);
            let source = state.database();
            let read = source.read(&request.statements, &control, &mut sink);
            read.map(|position| (sink.finish(), position))
        });
        let (rendered, mut position) = read.await?.map_err(|error| {
            if let ReadError::NotReadOnly { .. } = error {
                return Failure::bad_request("a past state is read-only");
            }
            if matches!(error, ReadError::Storage(_)) && handle.database().damage().is_some() {
                // A recent past state shares pages with the damaged live copy. A retry rebuilds the state from the history.
                return read_failure(ReadError::Damaged { database }, uuid, limit);
            }
            read_failure(error, uuid, limit)
        })?;
        if found.stay.uuid != uuid {
            // The state belongs to the database's former UUID. Return the initial position, so that the bookmark is valid for the new one.
            position = genesis_position();
        }
        Ok(
            WriteResult::of_read(rendered, position)
                .into_answer(catalogue.bookmark_key(), database),
        )
    }

    /// Brings a database back to a past state, by a new transaction.
    pub(crate) async fn restore(
        &self,
        uuid: DatabaseId,
        to: Moment,
        if_newest: Option<Bookmark>,
        call: Call,
    ) -> Pending<Restored> {
        let restored = self.run_restore(uuid, to, if_newest, call).await;
        let position = restored.as_ref().ok().map(|it| it.bookmark.claimed());
        Pending::confirmed_if_ok(restored).showing(self.catalogue.local(uuid), position)
    }

    async fn run_restore(
        &self,
        uuid: DatabaseId,
        to: Moment,
        if_newest: Option<Bookmark>,
        call: Call,
    ) -> Result<Restored, Failure> {
        let deadline = Deadline::of(&call);
        let (catalogue, handle, found) = self.find_past(uuid, to, call).await?;
        let database = handle.id();
        let (key, position) = (*catalogue.bookmark_key(), found.position);
        let if_newest = if_newest.map(|it| it.verify(&key, uuid)).transpose();
        let if_newest = if_newest.map_err(|error| {
            Failure::new(FailureKind::BadBookmark, format!("if_bookmark: {error}"))
        })?;
        let name = move |position| Bookmark::issue_local(&key, database, position);
        let restored = |now, previous| Restored {
            past: found.bookmark(&key),
            bookmark: name(now),
            previous,
        };
        within(step_deadline(deadline), handle.caught_up()).await??;
        self.check_not_written_before(&handle, call.request).await?;
        // A restore that changes no page is not in the request table. Record it in the catalogue, or a retry could undo later writes.
        let unchanged = async |present| {
            if if_newest.is_some_and(|it| it != present) {
                let text = format!(
                    "nothing was restored, because if_bookmark is not the newest state: the database is at {}",
                    name(present)
                );
                return Err(Failure::bad_request(text));
            }
            let entry = catalogue.owned(database);
            let entry = entry.ok_or_else(|| Failure::no_database(uuid))?;
            // Wait first, because any voter replays a stored answer at once.
            self.await_holders(database, Some(present), &call).await?;
            let outcome = Outcome::AlreadyRestored(name(present));
            let statements = self.record_answer(call.request, entry, &outcome);
            if !statements.is_empty() {
                self.write_if_owned((database, uuid), statements, None)
                    .await?;
            }
            Ok(restored(present, name(present)))
        };
        if handle.database().position() == Some(position) {
            return unchanged(position).await;
        }
        // The writer compares the page hashes with its newest state, so writes that arrive meanwhile are undone too.
        let state = within(deadline, self.history.pages(&handle, &found, deadline)).await??;
        let _syncing = within(deadline, self.forget_embedded_pages(&handle)).await??;
        let deadline = commit_deadline(deadline, state.fetched_count());
        let previous = move |position| name(position).text().to_vec();
        let written = handle.restore(state, if_newest, previous, Some(call), self.term, deadline);
        let written = written.await?;
        if !written.wrote {
            return unchanged(written.position).await;
        }
        let previous = std::str::from_utf8(&written.rendered.results);
        let previous = previous.ok().and_then(|text| text.parse().ok());
        let previous = previous.ok_or_else(|| {
            Failure::bad_request("the request id was that of another request, which took effect")
        })?;
        tracing::info!(%database, to = %position, now = %written.position, "database restored");
        Ok(restored(written.position, previous))
    }
}

/// Returns a progress callback that increments `progress`, and returns false once the caller has dropped that counter.
pub(super) fn progress_callback(progress: &Arc<AtomicU64>) -> impl Fn() -> bool + use<> {
    let progress = Arc::downgrade(progress);
    move || {
        let count = progress.upgrade();
        count.map(|it| it.fetch_add(1, Ordering::Relaxed)).is_some()
    }
}
