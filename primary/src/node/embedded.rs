//! What the embedded replicas of a database lack, from the node that leads.
//!
//! 1. The lease says that nobody else leads, and readers here see all that was committed: a client that has just written finds
//!    its write in the answer.
//! 2. One request per database at a time brings the [`PageLog`] to the newest state. Which pages were written since is known from the
//!    transactions in memory that replicas are sent, or from the history. If neither has them, two generations begin.
//! 3. Generations are in the catalogue before a client hears of them.
//! 4. The pages are read from a snapshot of that state, while others go on.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidemark_archive::History;
use tidemark_engine::{EngineError, Snapshot};
use tidemark_protocol::catalogue::EMBEDDED;
use tidemark_protocol::dump::DumpOutput;
use tidemark_protocol::embedded::{Generations, Pull, Pulled, Wanted};
use tidemark_protocol::{
    Catalogue, DatabaseId, Epoch, Failure, FailureKind, PAGE_SIZE, PageNo, Position, Statement,
    Term, Transaction, Value,
};
use tidemark_replication::After;
use tidemark_replication::embedded::{PageLog, Reply, first_generation};
use tokio::time::{Instant, timeout_at};

use super::exporting::while_open;
use crate::cell::Primary;
use crate::failures::not_leading;
use crate::pipeline::Line;

/// Bytes in front of a page in a frame: its number, the pages of the database if it is the last of its transaction, and sixteen that
/// no client looks at.
const FRAME_HEADER_BYTES: usize = 24;
/// Pages are handed over in pieces of about this.
const PIECE_BYTES: usize = 256 << 10;
/// Bytes of history that are read at most to find out what was written. A database of that size is sent as fast.
const HISTORY_BYTES_MAX: u64 = 64 << 20;
/// What follows the name of a database in the key of the setting that says where its range of generations begins. The value has
/// the form of [`Generations`]: both numbers are the first one, and the position is that of the catalogue. Its epoch tells
/// whether the cell was restored since.
const BEGINNING: &str = "/first";

/// A database under the name by which clients know it.
struct Named {
    name: String,
    line: Arc<Line>,
    term: Term,
}

impl Named {
    /// The newest generation, if that is all there is to say.
    fn nothing_new(&self, track: Option<&PageLog>, wanted: Wanted) -> Option<u32> {
        let track = track.filter(|track| track.term == self.term)?;
        if wanted != Wanted::Generation && Some(track.at) != self.line.database().position() {
            return None;
        }
        match track.reply(wanted, 1) {
            Ok(Reply::Newest(newest)) => Some(newest),
            Ok(Reply::File | Reply::Frames { .. }) | Err(_) => None,
        }
    }
}

impl Primary {
    pub(super) async fn pull_pages(
        &self,
        pull: Pull,
        output: DumpOutput,
    ) -> Result<Pulled, Failure> {
        let limit = pull.deadline;
        let expires = Instant::now() + limit;
        let pulled = timeout_at(expires, self.pull_until(pull, output, expires));
        pulled.await.unwrap_or_else(|_| Err(late(limit)))
    }

    async fn pull_until(
        &self,
        pull: Pull,
        output: DumpOutput,
        expires: Instant,
    ) -> Result<Pulled, Failure> {
        let Pull {
            database, wanted, ..
        } = pull;
        let term = self.leading_soon().await?;
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        let line = self.listed_line(&catalogue, database, expires).await?;
        let name = catalogue.get(database).map(|entry| entry.name.clone());
        let name = name.unwrap_or_default();
        let listed = |database| catalogue.get(database).is_some();
        let track = self.embedded.page_log(database, listed);
        // Who holds it makes others copy the whole of it for each change.
        drop(catalogue);
        if self.has_peers() && !self.leads_by_lease(term, expires).await {
            return Err(not_leading());
        }
        line.caught_up().await;
        let named = Named { name, line, term };
        if let Some(newest) = named.nothing_new(track.lock().await.as_ref(), wanted) {
            return Ok(Pulled::Newest(newest));
        }
        let may_be_large = matches!(wanted, Wanted::File { .. } | Wanted::Frames { from: 1, .. });
        let _place = if may_be_large {
            // Never closed.
            self.embedded.copies.acquire().await.ok()
        } else {
            None
        };
        let mut track = track.lock().await;
        let source = Arc::clone(named.line.database());
        let snapshot = self.on_sql_thread(move || source.snapshot()).await?;
        let snapshot = snapshot.map_err(|error| unreadable(&error))?;
        let state = (snapshot.position(), snapshot.page_count());
        self.follow(&named, &mut track, state).await?;
        let due = track
            .as_ref()
            .ok_or_else(not_leading)?
            .reply(wanted, state.1);
        drop(track);
        let due = due.map_err(|nowhere| {
            let text = format!("database {database}: {nowhere}");
            Failure::new(FailureKind::BadRequest, text)
        })?;
        if let Reply::Newest(newest) = due {
            return Ok(Pulled::Newest(newest));
        }
        let line = named.line;
        let write = move || {
            // As long as this has its readers, the files stay open.
            let _source = Arc::clone(line.database());
            write(snapshot, &due, while_open(Arc::clone(&line), output))
        };
        let written = self.on_sql_thread(write).await?;
        if written.map_err(|error| unreadable(&error))? {
            Ok(Pulled::Written)
        } else {
            let text = "the copy was broken off; begin again";
            Err(Failure::new(FailureKind::Unavailable, text).retry_after(Duration::from_secs(1)))
        }
    }

    /// Brings a track to this state, which has so many pages. If that fails, it is as good as before.
    async fn follow(
        &self,
        named: &Named,
        held: &mut Option<PageLog>,
        (at, pages): (Position, u32),
    ) -> Result<(), Failure> {
        let database = named.line.id();
        let mut beginning = None;
        let (range, since) = match held.as_mut().filter(|track| track.term == named.term) {
            Some(track) => {
                let written = self.written(database, track.at, at).await;
                if let Some(written) = &written {
                    track.advance(written, at);
                    if !track.is_long(pages) {
                        return Ok(());
                    }
                }
                let since = written.is_some().then(|| track.since.clone());
                ((track.first, Some(track.generations)), since)
            }
            None => {
                let now = self.databases.position(DatabaseId::CATALOGUE);
                let now = now.ok_or_else(not_leading)?;
                let catalogue = self.catalogue().ok_or_else(not_leading)?;
                let known = catalogue.generations(&named.name);
                let first = first_of(&catalogue, &named.name, now.epoch);
                drop(catalogue);
                let (first, known) = match first {
                    Some(first) => (first, known),
                    None => {
                        let random = self.environment.random.bytes16();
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
            let text = format!("no generation is left for the replicas of database {database}");
            Failure::new(FailureKind::Internal, text)
        })?;
        self.record(named, begun.generations, beginning).await?;
        *held = Some(begun);
        Ok(())
    }

    /// The pages that were written between two states. `None`: that is not known any more.
    async fn written(
        &self,
        database: DatabaseId,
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
        let written = self.archive.as_ref()?.read(database, read).await;
        written.unwrap_or_else(|error| {
            tracing::warn!(%database, %error, "embedded replicas are sent all pages");
            None
        })
    }

    /// Puts generations on record, before any client hears of them.
    async fn record(
        &self,
        named: &Named,
        generations: Generations,
        beginning: Option<Generations>,
    ) -> Result<(), Failure> {
        let setting = |suffix: &str, value: Generations| Statement {
            sql: "INSERT OR REPLACE INTO settings(key, value) VALUES (?, ?)".to_owned(),
            params: vec![
                Value::Text(format!("{EMBEDDED}{}{suffix}", named.name)),
                Value::Text(value.to_string()),
            ],
        };
        let mut settings = vec![setting("", generations)];
        settings.extend(beginning.map(|beginning| setting(BEGINNING, beginning)));
        self.write_catalogue(settings, None, named.term).await?;
        let refreshed = self.refresh_catalogue().await;
        refreshed.map_err(|error| Failure::new(FailureKind::Unavailable, error.to_string()))?;
        tracing::info!(name = named.name, %generations, "new generations for embedded replicas");
        Ok(())
    }
}

/// The number with which the generations of a name begin in the cell of this `epoch`. `None`: it has given out none yet.
fn first_of(catalogue: &Catalogue, name: &str, epoch: Epoch) -> Option<u32> {
    let known = catalogue.generations(name)?;
    if let Some(beginning) = catalogue.generations(&format!("{name}{BEGINNING}")) {
        return (beginning.since.epoch == epoch).then_some(beginning.full);
    }
    // An earlier version wrote the record, and counted from 1. A database that is younger than the restore is in the first epoch;
    // the epoch of the cell is the time of that restore.
    let created = catalogue.get(known.database);
    let created = created.and_then(|entry| entry.created_at.parse::<jiff::Timestamp>().ok());
    let is_younger = created.is_some_and(|created| created.as_second() >= i64::from(epoch.0));
    (known.since.epoch == epoch || is_younger).then_some(1)
}

/// Writes what is due, of this state. `false`: nobody wants it any more.
fn write(mut from: Snapshot, due: &Reply, output: DumpOutput) -> Result<bool, EngineError> {
    let pages = from.page_count();
    let mut pieces = Pieces {
        output,
        piece: Vec::new(),
    };
    let mut image = [0; PAGE_SIZE];
    match due {
        Reply::Newest(_) => {}
        Reply::File => {
            for page in (1..=pages).map(PageNo) {
                from.page(page, &mut image)?;
                if !pieces.put(&[&image]) {
                    return Ok(false);
                }
            }
        }
        Reply::Frames { pages: due, count } => {
            let surplus = due.iter().take(1).cycle().take(count - due.len());
            for (before, page) in surplus.chain(due).enumerate() {
                from.page(*page, &mut image)?;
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

/// Bytes on their way out, in pieces of some size.
struct Pieces {
    output: DumpOutput,
    piece: Vec<u8>,
}

impl Pieces {
    /// `false`: nobody wants more.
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

fn unreadable(error: &EngineError) -> Failure {
    let is_damage = matches!(error, EngineError::Damaged { .. });
    let kind = if is_damage {
        FailureKind::Damaged
    } else {
        FailureKind::Internal
    };
    Failure::new(kind, error.to_string())
}

fn late(limit: Duration) -> Failure {
    let text = format!("the pages were not read within the deadline of {limit:?}");
    Failure::new(FailureKind::Deadline, text)
}
