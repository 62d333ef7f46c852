//! Syncs libSQL's embedded replicas: copies in clients, which pull WAL frames in numbered *generations*.
//!
//! 1. The leader confirms its lease, and waits until all commits are applied. So a client that has just written finds its
//!    write in the answer.
//! 2. One request per database at a time brings the [`PageLog`] to the newest state. The changed pages are found in the feed of
//!    recent transactions, or in the history. If neither has them, new generations begin and clients get all pages.
//! 3. The catalogue records generations before they are sent to a client.
//! 4. The pages are read from a snapshot of that state, while other requests continue. None is sent if the client
//!    could not load that state's schema, so it keeps the state that it has. Their unused space is blanked.
//!    Before a token that may not see the past gets its first pages, the traces of deleted rows are removed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidemark_archive::History;
use tidemark_catalogue::registry::GenerationRange;
use tidemark_catalogue::settings::{EMBEDDED, set_setting};
use tidemark_engine::{EngineError, Snapshot, UnusedSpace, genesis_position};
use tidemark_host::Deadline;
use tidemark_protocol::dump::DumpOutput;
use tidemark_protocol::embedded::{Generations, PullResult, PullTarget};
use tidemark_protocol::{
    Call, DatabaseId, Failure, FailureKind, LocalId, PAGE_SIZE, PageNo, Position, Term,
    Transaction, rounded_limit,
};
use tidemark_replication::After;
use tidemark_replication::embedded::{PageLog, Reply, first_generation};
use tokio::sync::OwnedMutexGuard;

use super::Leader;
use crate::failures::{not_leading, storage_failure};
use crate::pipeline::DatabaseHandle;

/// The size of a frame's header: the page number, the database's page count if the frame ends a transaction, and sixteen
/// unused bytes.
const FRAME_HEADER_BYTES: usize = 24;
/// Pages are sent in pieces of about this size.
const PIECE_BYTES: usize = 256 << 10;
/// The most history that is read to find the changed pages. Sending a whole database of that size is as fast.
const HISTORY_BYTES_MAX: u64 = 64 << 20;

/// A database under the name by which clients know it.
struct NamedDatabase {
    name: String,
    handle: Arc<DatabaseHandle>,
    term: Term,
}

impl NamedDatabase {
    /// Returns the newest generation if the client needs no pages.
    fn generation_if_current(&self, log: Option<&PageLog>, wanted: PullTarget) -> Option<u32> {
        let log = log.filter(|log| log.term == self.term)?;
        if wanted != PullTarget::Generation && Some(log.at) != self.handle.database().position() {
            return None;
        }
        match log.reply(wanted, 1) {
            Ok(Reply::Newest(newest)) => Some(newest),
            Ok(Reply::File | Reply::Frames { .. }) | Err(_) => None,
        }
    }
}

impl Leader<'_> {
    pub(crate) async fn pull(
        &self,
        uuid: DatabaseId,
        wanted: PullTarget,
        output: DumpOutput,
        call: Call,
    ) -> Result<PullResult, Failure> {
        let (term, deadline) = (self.term, Deadline::of(&call));
        let (catalogue, handle) = self.open(uuid, deadline).await?;
        let database = handle.id();
        let name = catalogue.get(database).map(|entry| entry.name.clone());
        let name = name.unwrap_or_default();
        let listed = |database| catalogue.get(database).is_some();
        let log = self.embedded.page_log(database, listed);
        // Release the catalogue early: while it is held, each update must clone it.
        drop(catalogue);
        if self.consensus.has_other_voters() && !self.confirm_by_lease(deadline).await {
            return Err(not_leading());
        }
        handle.caught_up().await?;
        let named = NamedDatabase { name, handle, term };
        if let Some(newest) = named.generation_if_current(log.lock().await.as_ref(), wanted) {
            return Ok(PullResult::Newest(newest));
        }
        let may_be_large = matches!(
            wanted,
            PullTarget::File { .. } | PullTarget::Frames { from: 1, .. }
        );
        let _permit = if may_be_large {
            let copies = &self.context.environment.budget.embedded_copies;
            Some(copies.reserve(1).await)
        } else {
            None
        };
        let mut log = log.lock().await;
        let of_term = log.as_ref().filter(|it| it.term == term);
        let mut cleaned_ms = of_term.map_or(0, |it| it.cleaned_ms);
        if cleaned_ms < call.since_ms {
            cleaned_ms = self.context.environment.clock.unix_ms();
            let removed = self.remove_traces(&named.handle, deadline).await;
            removed.map_err(traces_remain)?;
        }
        let source = Arc::clone(named.handle.database());
        let snapshot = self
            .context
            .on_sql_thread(move || source.snapshot())
            .await?;
        let snapshot = snapshot.map_err(|error| storage_failure(&error, uuid))?;
        let state = (snapshot.position(), snapshot.page_count());
        self.advance_log(&named, &mut log, state).await?;
        let advanced = log.as_mut().ok_or_else(not_leading)?;
        advanced.cleaned_ms = cleaned_ms;
        let reply = advanced.reply(wanted, state.1);
        drop(log);
        let reply =
            reply.map_err(|error| Failure::bad_request(format!("database {uuid}: {error}")))?;
        if let Reply::Newest(newest) = reply {
            return Ok(PullResult::Newest(newest));
        }
        let handle = named.handle;
        let write = move || {
            // This keeps the files open.
            let _source = Arc::clone(handle.database());
            let unreadable = snapshot.unreadable_in_clients();
            if let Some(cause) = unreadable.map_err(|error| Failure::internal(error.to_string()))? {
                return Err(Failure::bad_request(format!(
                    "the embedded replica was not synced, because {cause}, and libSQL's clients would then fail or miss rows: \
                     drop or change that definition. If this sync followed a write, that write has taken effect"
                )));
            }
            let written = write(snapshot, &reply, Arc::clone(&handle).while_open(output));
            written.map_err(|error| storage_failure(&error, uuid))
        };
        if self.context.on_sql_thread(write).await?? {
            Ok(PullResult::Written)
        } else {
            let text = "the copy was broken off; begin again";
            Err(Failure::unavailable(text).retry_after(Duration::from_secs(1)))
        }
    }

    /// Has all pages sent to the clients again, before a restore. That uses free pages without writing them, and the clients have those
    /// blank. No client syncs until the result is dropped.
    pub(super) async fn forget_embedded_pages(
        &self,
        handle: &Arc<DatabaseHandle>,
    ) -> Result<OwnedMutexGuard<Option<PageLog>>, Failure> {
        let log = self.embedded.page_log(handle.id(), |_| true);
        let mut log = log.lock_owned().await;
        *log = None;
        let catalogue = self.catalogue.require()?;
        let name = catalogue.get(handle.id()).map(|it| it.name.clone());
        if let Some(name) = name
            && let Some(mut known) = catalogue.generations(&name)
        {
            known.since = genesis_position();
            let (handle, term) = (Arc::clone(handle), self.term);
            let named = NamedDatabase { name, handle, term };
            self.record_generations(&named, known, None).await?;
        }
        Ok(log)
    }

    /// Brings a page log to a state with this position and page count. After a failure, the log is still valid.
    async fn advance_log(
        &self,
        named: &NamedDatabase,
        held: &mut Option<PageLog>,
        (at, pages): (Position, u32),
    ) -> Result<(), Failure> {
        let database = named.handle.id();
        let mut beginning = None;
        let (range, since) = match held.as_mut().filter(|log| log.term == named.term) {
            Some(log) => {
                let written = self.written(database, log.at, at).await;
                if let Some(written) = &written {
                    log.advance(written, at);
                    if !log.is_long(pages) {
                        return Ok(());
                    }
                }
                let since = written.is_some().then(|| log.since.clone());
                ((log.first, Some(log.generations)), since)
            }
            None => {
                let now = self.databases.position(LocalId::CATALOGUE);
                let now = now.ok_or_else(not_leading)?;
                let catalogue = self.catalogue.require()?;
                let known = catalogue.generations(&named.name);
                let range = GenerationRange::of(&catalogue, &named.name, now.epoch);
                drop(catalogue);
                let (first, known) = match range.and_then(|range| range.first) {
                    Some(first) => (first, known),
                    None => {
                        let random = self.context.environment.random.bytes16();
                        let newest = known.map(|known| known.newest);
                        (first_generation(newest, random), None)
                    }
                };
                beginning = Some(Generations {
                    database,
                    full: first,
                    newest: first,
                    since: now,
                });
                let since = match known {
                    Some(known) if known.database == database => {
                        self.written(database, known.since, at).await
                    }
                    Some(_) | None => None,
                };
                ((first, known), since)
            }
        };
        let begun = PageLog::begin(range, database, named.term, (at, pages), since);
        let begun = begun.ok_or_else(|| {
            let uuid = named.handle.uuid();
            let text = format!("no generation is left for the replicas of database {uuid}");
            Failure::internal(text)
        })?;
        self.record_generations(named, begun.generations, beginning)
            .await?;
        *held = Some(begun);
        Ok(())
    }

    /// Returns the pages that were written between two states, or `None` if the feed and the history no longer have them.
    async fn written(
        &self,
        database: LocalId,
        from: Position,
        to: Position,
    ) -> Option<BTreeSet<PageNo>> {
        if from == to {
            return Some(BTreeSet::new());
        }
        let recent = self.context.feed.after(database, from, usize::MAX);
        if let After::Transactions(chain) = recent
            && let Some(last) = chain.iter().position(|one| one.header().next == to)
        {
            let pages = chain[..=last].iter().flat_map(Transaction::pages);
            return Some(pages.map(|(page, _)| page).collect());
        }
        let read = move |history: &History| history.written(from, to, HISTORY_BYTES_MAX);
        let written = self.history.archive.as_ref()?.read(database, read).await;
        written.unwrap_or_else(|error| {
            tracing::warn!(%database, %error, "embedded replicas are sent all pages");
            None
        })
    }

    /// Commits generations to the catalogue. This must happen before they are sent to any client.
    async fn record_generations(
        &self,
        named: &NamedDatabase,
        generations: Generations,
        beginning: Option<Generations>,
    ) -> Result<(), Failure> {
        let setting =
            |suffix, value| set_setting(EMBEDDED, format!("{}{suffix}", named.name), value);
        let mut settings = vec![setting("", generations)];
        settings.extend(
            beginning.map(|beginning| setting(GenerationRange::FIRST_KEY_SUFFIX, beginning)),
        );
        // Fail if the database was moved or deleted: its successor has inherited the generation counter, and could reuse a number.
        self.write_if_owned((named.handle.id(), named.handle.uuid()), settings, None)
            .await?;
        let refreshed = self.catalogue.refresh().await;
        refreshed.map_err(|error| Failure::unavailable(error.to_string()))?;
        tracing::info!(name = named.name, %generations, "new generations for embedded replicas");
        Ok(())
    }
}

/// Writes a reply from a snapshot. Returns false if the client is gone.
fn write(mut from: Snapshot, reply: &Reply, output: DumpOutput) -> Result<bool, EngineError> {
    let pages = from.page_count();
    let unused = UnusedSpace::find(pages, |page, into| from.page(page, into))?;
    let mut read = |page, into: &mut _| from.page(page, into).map(|()| unused.blank(page, into));
    let mut pieces = Output {
        output,
        piece: Vec::new(),
    };
    let mut image = [0; PAGE_SIZE];
    match reply {
        Reply::Newest(_) => {}
        Reply::File => {
            for page in (1..=pages).map(PageNo) {
                read(page, &mut image)?;
                if !pieces.put(&[&image]) {
                    return Ok(false);
                }
            }
        }
        Reply::Frames {
            pages: reply,
            count,
        } => {
            let surplus = reply.iter().take(1).cycle().take(count - reply.len());
            for (before, page) in surplus.chain(reply).enumerate() {
                read(*page, &mut image)?;
                let mut header = [0; FRAME_HEADER_BYTES];
                header[..4].copy_from_slice(&page.0.to_be_bytes());
                if before + 1 == *count {
                    header[4..8].copy_from_slice(&pages.to_be_bytes());
                }
                if !pieces.put(&[&header, &image]) {
                    return Ok(false);
                }
            }
        }
    }
    Ok(pieces.end())
}

/// Collects output into pieces.
struct Output {
    output: DumpOutput,
    piece: Vec<u8>,
}

impl Output {
    /// Returns false if the client is gone.
    fn put(&mut self, parts: &[&[u8]]) -> bool {
        parts
            .iter()
            .for_each(|part| self.piece.extend_from_slice(part));
        self.piece.len() < PIECE_BYTES || self.end()
    }

    fn end(&mut self) -> bool {
        let piece = std::mem::take(&mut self.piece);
        piece.is_empty() || (self.output)(Bytes::from(piece))
    }
}

fn traces_remain(mut failure: Failure) -> Failure {
    let why = "the embedded replica was not synced, because the traces of deleted rows could not be removed, \
        which only a token that was made with --history may get: ";
    failure.message.insert_str(0, why);
    failure
}

pub(crate) fn pull_timed_out(limit: Duration) -> Failure {
    let limit = rounded_limit(limit);
    let text = format!("the pages were not read within the deadline of {limit:?}");
    Failure::new(FailureKind::Deadline, text)
}
