//! One change stream: holds the client's cursor, and finds the entries that follow it.

mod open;

use std::collections::VecDeque;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tidemark_host::budget::Reservation;
use tidemark_protocol::changes::{Cursor, Forward, Item};
use tidemark_protocol::{Bookmark, DatabaseId, Failure, FailureKind, Position};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::buffer::{Buffer, Lookup};
use super::catch_up::{CatchUp, Producer};
use super::context::{Context, Stop, interrupted};
use super::entry::{Entry, Header};
use super::selection::{EntryReader, Selection, heartbeat, late_heartbeat, lost, with_stale};

/// How long an established stream waits for a replay permit. A new stream is refused much sooner.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) struct Consumer {
    context: Arc<Context>,
    selection: Arc<Selection>,
    buffer: watch::Receiver<Buffer>,
    /// The client has all selected changes up to here. Its bookmark is verified.
    cursor: Cursor,
    /// The entry that follows the cursor's bookmark.
    reading: Option<EntryReader>,
    /// The next entries, from `catch_up`.
    fetched: VecDeque<Arc<Entry>>,
    catch_up: Option<CatchUp>,
    /// Whether the stream's starting cursor has yet to be sent to the client.
    must_send_start: bool,
    /// Whether the client was sent [`Item::Stale`], and nothing from a current copy since.
    sent_stale: bool,
    heartbeat_at: Instant,
    /// How long the next replay may wait for a permit.
    permit_wait: Duration,
    _counted: Reservation,
}

impl Consumer {
    /// Waits for the next item of the stream. The call is not safe to cancel.
    pub(super) async fn next(&mut self) -> Result<Item, Stop> {
        let mut item = self.next_item().await.map_err(|failure| {
            // If the leader must take over, it serves only up to the newest buffered position, from which this node can resume. Net
            // changes never use the buffer, so they are forwarded entirely.
            let buffer = self.buffer.borrow();
            let takes_over = buffer.ended.is_none() && !self.selection.request.net;
            let head = buffer.head.filter(|_| takes_over);
            drop(buffer);
            let until = head.map(|head| self.selection.bookmark(head));
            let until = until.filter(|until| !self.cursor.has_reached(until));
            forward_or_fail(&self.context, self.selection.database, failure, until)
        })?;
        self.must_send_start = false;
        self.permit_wait = PERMIT_TIMEOUT;
        let stale = self.buffer.borrow().stale;
        if let (Item::Changes { json, .. }, Some(reason)) = (&mut item, stale) {
            *json = with_stale(json, reason).into();
        } else {
            self.sent_stale = matches!(item, Item::Stale(_));
        }
        self.heartbeat_at = self.context.heartbeats.next();
        Ok(item)
    }

    async fn next_item(&mut self) -> Result<Item, Failure> {
        loop {
            // Mark the buffer as seen, so that any later change wakes the wait below.
            let (stale, applied) = match &*self.buffer.borrow_and_update() {
                Buffer {
                    ended: Some(failure),
                    ..
                } => return Err(failure.clone()),
                buffer => (buffer.stale, buffer.applied),
            };
            let is_at_end = self.selection.request.until.map(Cursor::from) == Some(self.cursor);
            if !is_at_end && self.reading.is_none() {
                self.reading = self.find()?;
            }
            let is_due = || Instant::now() >= self.heartbeat_at;
            let is_waiting = self.reading.is_none() && self.catch_up.is_some();
            if self.must_send_start && (!is_waiting || is_due()) {
                return Ok(self.heartbeat(is_waiting));
            }
            if is_at_end {
                return Ok(Item::End(self.cursor));
            }
            let mut has_skipped = false;
            if let Some(reading) = self.reading.take() {
                let header = &reading.entry.header;
                if reading.total > 0 || header.is_snapshot() {
                    return self.send(reading).await;
                }
                self.cursor = self.selection.bookmark(header.next).into();
                has_skipped = true;
            }
            let is_idle = !has_skipped && !is_waiting;
            if is_due() || (is_idle && stale.is_some() != self.sent_stale) {
                let stale = stale.map(|why| Item::Stale(why.to_owned()));
                let is_late = is_waiting || applied.is_some_and(|it| !self.position().reached(&it));
                return Ok(stale.unwrap_or_else(|| self.heartbeat(is_late)));
            }
            if has_skipped {
                tokio::task::consume_budget().await;
            } else {
                self.wait().await?;
            }
        }
    }

    fn heartbeat(&self, is_late: bool) -> Item {
        match is_late {
            true => late_heartbeat(self.cursor),
            false => heartbeat(self.cursor),
        }
    }

    fn position(&self) -> Position {
        self.cursor.bookmark.claimed()
    }

    /// Returns the entry that follows the cursor if it is ready. Otherwise it starts a catch-up, if one is needed.
    fn find(&mut self) -> Result<Option<EntryReader>, Failure> {
        let entry = match self.fetched.pop_front() {
            Some(entry) => Some(entry),
            None if self.catch_up.is_some() => None,
            None => self.look_up()?,
        };
        let Some(entry) = entry else {
            return Ok(None);
        };
        let Header { base, next, .. } = entry.header;
        assert_eq!(base, self.position(), "an entry does not follow the cursor");
        if let Some(until) = self.selection.request.until
            && next.reached(&until.claimed())
            && next != until.claimed()
        {
            return Err(lost(until.into()));
        }
        if self.selection.needs_legacy_renames(&entry, self.cursor) {
            let work = |task: Producer| task.send_net_change(entry.header, true);
            self.catch_up = Some(CatchUp::spawn(&self.context, &self.selection, work));
            self.fetched.clear();
            return Ok(None);
        }
        self.selection.begin(entry, self.cursor).map(Some)
    }

    fn look_up(&mut self) -> Result<Option<Arc<Entry>>, Failure> {
        let (context, selection, buffer) = (&self.context, &self.selection, &self.buffer);
        let at = self.position();
        let net_until = selection.request.until.filter(|_| selection.request.net);
        self.catch_up = Some(if self.cursor.is_in_snapshot() {
            CatchUp::spawn(context, selection, |task| task.send_past_snapshot(at))
        } else if let Some(until) = net_until {
            let header = Header::between(at, until.claimed());
            CatchUp::spawn(context, selection, |task| {
                task.send_net_change(header, false)
            })
        } else {
            match buffer.borrow().after(at) {
                Lookup::Entry(entry) if selection.can_share(entry) => {
                    return Ok(Some(Arc::clone(entry)));
                }
                Lookup::Nothing => return Ok(None),
                Lookup::Lost => return Err(lost(self.cursor)),
                Lookup::Entry(_) | Lookup::Gap => {}
            }
            CatchUp::spawn(context, selection, |task| {
                task.replay(at, buffer.clone(), self.permit_wait)
            })
        });
        Ok(None)
    }

    async fn send(&mut self, mut reading: EntryReader) -> Result<Item, Failure> {
        let (cursor, count, json) = if reading.entry.is_spooled() {
            let (selection, reading) = (Arc::clone(&self.selection), reading.clone());
            // Boxed, to keep the future of an idle consumer small.
            Box::pin(
                self.context
                    .run(move |job| selection.next_message(&reading, &job.context.answer_bytes)),
            )
            .await?
        } else {
            self.selection
                .next_message(&reading, &self.context.answer_bytes)?
        };
        reading.sent += count;
        self.reading = cursor.inside.map(|_| reading);
        self.cursor = cursor;
        Ok(Item::Changes {
            cursor,
            rows: count as u64,
            json,
        })
    }

    /// Waits for the catch-up, the buffer or the next heartbeat.
    async fn wait(&mut self) -> Result<(), Failure> {
        let fetched = async {
            match &mut self.catch_up {
                Some(catch_up) => catch_up.next().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            fetched = fetched => match fetched {
                Some(entries) => self.fetched = entries?.into(),
                None => (self.catch_up, self.fetched) = Default::default(),
            },
            changed = self.buffer.changed() => changed.map_err(|_| interrupted())?,
            () = sleep_until(self.heartbeat_at) => {}
        }
        Ok(())
    }
}

/// Forwards the stream if the failure is specific to this node and another node leads. Otherwise fails it.
fn forward_or_fail(
    context: &Context,
    database: DatabaseId,
    mut failure: Failure,
    until: Option<Bookmark>,
) -> Stop {
    // Report these failures as `Unavailable`, because clients would not reconnect otherwise.
    if matches!(
        failure.kind,
        FailureKind::Deadline | FailureKind::Stale | FailureKind::Unknown
    ) {
        failure.kind = FailureKind::Unavailable;
    }
    let copy = context.copies.find(database);
    let Some(copy) = copy.filter(|_| failure.kind != FailureKind::NoDatabase) else {
        return Stop::Forward(Forward::default());
    };
    let is_local = matches!(
        failure.kind,
        FailureKind::Gone | FailureKind::Unavailable | FailureKind::Damaged
    );
    if is_local && !copy.leads {
        Stop::Forward(Forward { until })
    } else {
        Stop::Failed(failure)
    }
}
