//! The live queries of one client connection.
//!
//! A socket queues no messages. It stores the ETags that it has sent, and when polled compares them with the published results under
//! one lock. So all results in a `state` message are valid at one bookmark, and a slow client skips states. That message is withheld
//!
//! * if it is older than the previous one, or is the first and older than a bookmark that the client sent with `reach`;
//! * after a recovery (a new epoch), until the socket has checked that the last state sent was not lost;
//! * while the client holds a result from elsewhere that this socket cannot yet validate or replace.
//!
//! If it is still withheld when a heartbeat is due, the socket sends a `stale` message.
//!
//! Lag due to overload is reported only in the `stale` field of `state` messages. A `stale` message would make all clients switch to
//! the next node, and overload that one.

mod bookmarks;
mod interval;
mod job;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use tidemark_protocol::failure_texts::needs_interval;
use tidemark_protocol::live::{ETag, State, Subscription, Update, Watch};
use tidemark_protocol::render::ValueForm;
use tidemark_protocol::{Bookmark, Failure, FailureKind, Position};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use self::bookmarks::Bookmarks;
use self::interval::{EVERY_MAX, Interval};
use super::database::{Health, WatchedDatabase};
use super::query::Query;
use super::table::{ShownAnswer, Watcher, includes};

const BEHIND: &str = "this node has not yet reached the state that the client has seen";
const LAGGING: &str = "this node is too busy to keep its live queries up to date";

#[derive(derive_more::Debug)]
#[debug("Socket({:?})", self.database.uuid)]
pub(super) struct Socket {
    database: Arc<WatchedDatabase>,
    form: ValueForm,
    wake: Arc<Notify>,
    health: watch::Receiver<Health>,
    watches: BTreeMap<u64, WatchState>,
    bookmarks: Bookmarks,
    /// No state before this one may be sent.
    floor: Option<Position>,
    /// Whether a `state` message of the current epoch was sent.
    has_sent: bool,
    /// Whether a `reach` request is met, but not yet answered with a `state` message.
    must_send_state: bool,
    /// Whether a `stale` message was sent, and no `state` from a fresh copy since.
    sent_stale: bool,
    /// Whether the last `state` message reported that the live queries lag.
    sent_lagging: bool,
    /// Whether the last update was [`Update::RowsRead`]. If so, messages go first, as the gateway may pause after each such update.
    has_charged: bool,
    /// Whether sending is blocked, so that a newer position could lead to a message even if no result changes.
    is_blocked: bool,
    heartbeat: Instant,
}

struct WatchState {
    source: Source,
    /// The ETag of the result that the client has.
    etag: Option<ETag>,
    is_answered: bool,
    takes_patch: bool,
    /// The size of the last answer.
    bytes: usize,
}

enum Source {
    Rounds(Arc<Watcher>),
    Interval(Box<Interval>),
}

/// The id of a watch that must end, and the reason.
type Refusal = (u64, Failure);

/// A result that must be sent to the client.
struct UnsentAnswer {
    id: u64,
    shown: ShownAnswer,
    /// The result's own position, for a watch with a polling interval.
    position: Option<Position>,
}

#[async_trait]
impl Subscription for Socket {
    fn watch(&mut self, watch: Watch) -> Result<(), Failure> {
        let Watch {
            id,
            statement,
            precondition,
            tables,
            payer,
            after,
            etag,
            patch,
            every,
            run_max,
        } = watch;
        self.unwatch(id);
        let database = &self.database;
        let config = &database.shared.config;
        if self.watches.len() >= config.socket_watches_max {
            let max = config.socket_watches_max;
            let text = format!("a socket may watch {max} queries; end one, or open another socket");
            return Err(Failure::too_large(text));
        }
        after.map_or(Ok(()), |after| self.verify(after))?;
        let query = Arc::new(Query {
            statement,
            precondition,
            tables,
            form: self.form,
        });
        query.check_single()?;
        let source = match every {
            Some(every) if !(config.every_min..=EVERY_MAX).contains(&every) => {
                let min = config.every_min;
                let text = format!(
                    "Invalid property: every => is {every:?}, expected {min:?} to {EVERY_MAX:?}"
                );
                return Err(Failure::bad_request(text));
            }
            Some(every) => Source::Interval(Box::new(Interval::new(
                database, query, every, run_max, payer,
            )?)),
            None if query.may_be_pragma() => {
                return Err(needs_interval("is a PRAGMA or an EXPLAIN"));
            }
            None => Source::Rounds(
                database
                    .table
                    .lock()
                    .watch(&query, &self.wake, patch, run_max, payer)?,
            ),
        };
        database.work.notify_one();
        if let Some(after) = after {
            self.bookmarks.add(Some(id), after);
        }
        let watched = WatchState {
            source,
            etag,
            is_answered: false,
            takes_patch: patch,
            bytes: 0,
        };
        self.watches.insert(id, watched);
        Ok(())
    }

    fn unwatch(&mut self, id: u64) {
        self.bookmarks.remove(id);
        if let Some(Source::Rounds(watcher)) = self.watches.remove(&id).map(|it| it.source) {
            self.database.table.lock().unwatch(&watcher);
        }
    }

    fn reach(&mut self, bookmark: Bookmark) -> Result<(), Failure> {
        self.verify(bookmark)?;
        self.bookmarks.add(None, bookmark);
        // The reply replaces a heartbeat that fell due while the socket was not polled. That one would report the wait as staleness.
        if self.heartbeat < Instant::now() {
            self.heartbeat = self.database.shared.heartbeats.next();
        }
        Ok(())
    }

    async fn next(&mut self) -> Update {
        let database = Arc::clone(&self.database);
        loop {
            let advanced = database.advanced.notified();
            let charge = if self.has_charged {
                None
            } else {
                self.take_rows_read()
            };
            if let Some(update) = charge
                .or_else(|| self.update())
                .or_else(|| self.take_rows_read())
            {
                self.has_charged = matches!(update, Update::RowsRead(_));
                match &update {
                    Update::Refused { id, .. } => self.unwatch(*id),
                    Update::State(_) | Update::Stale(_) => {
                        self.sent_stale |= matches!(update, Update::Stale(_));
                        self.heartbeat = database.shared.heartbeats.next();
                    }
                    Update::RowsRead(_) | Update::Forward(_) | Update::Failed(_) => {}
                }
                return update;
            }
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                () = advanced, if self.is_blocked || !self.bookmarks.is_empty() => {}
                _ = self.health.changed() => {}
                () = sleep_until(self.heartbeat) => {}
            }
        }
    }
}

impl Socket {
    pub(super) fn new(database: Arc<WatchedDatabase>, form: ValueForm) -> Self {
        database.add_subscriber();
        Self {
            form,
            wake: Arc::default(),
            health: database.health.subscribe(),
            watches: BTreeMap::new(),
            bookmarks: Bookmarks::default(),
            floor: None,
            has_sent: false,
            must_send_state: false,
            sent_stale: false,
            sent_lagging: false,
            has_charged: false,
            is_blocked: false,
            heartbeat: database.shared.heartbeats.next(),
            database,
        }
    }

    fn verify(&self, bookmark: Bookmark) -> Result<(), Failure> {
        let verified = bookmark.verify(&self.database.key, self.database.uuid);
        verified.map(drop).map_err(|error| {
            Failure::new(
                FailureKind::BadBookmark,
                format!("bookmark {bookmark}: {error}"),
            )
        })
    }

    /// Returns and resets the count of rows read for each watch, or `None` if all are zero.
    fn take_rows_read(&mut self) -> Option<Update> {
        let shares = self
            .watches
            .iter_mut()
            .map(|(id, watched)| match &mut watched.source {
                Source::Rounds(watcher) => (*id, watcher.rows_read.swap(0, Ordering::Relaxed)),
                Source::Interval(interval) => (*id, std::mem::take(&mut interval.rows_read)),
            });
        let shares: Vec<_> = shares.filter(|(_, rows)| *rows > 0).collect();
        (!shares.is_empty()).then_some(Update::RowsRead(shares))
    }

    /// Returns the message that is due now.
    fn update(&mut self) -> Option<Update> {
        let health = *self.health.borrow_and_update();
        let is_lagging = health == Health::Lagging;
        let stale = match health {
            Health::Fresh | Health::Lagging => None,
            Health::Stale(reason) => Some(reason),
            Health::Ended(why) => return Some(Update::Forward(why)),
        };
        let compared = match self.collect_unsent() {
            Ok(compared) => compared,
            Err((id, failure)) => return Some(Update::Refused { id, failure }),
        };
        if let Some(update) = self.bookmarks.check(&self.database, &self.wake) {
            return Some(update);
        }
        self.is_blocked = compared.is_none();
        let reason = stale.or(is_lagging.then_some(LAGGING));
        let is_heartbeat = Instant::now() >= self.heartbeat;
        if let Some((position, unsent)) = compared {
            for watched in self.watches.values_mut() {
                if let Source::Interval(interval) = &mut watched.source
                    && interval.take()
                {
                    self.wake.notify_one();
                }
            }
            let shows_health = stale.is_none()
                && (is_heartbeat || self.sent_stale || is_lagging != self.sent_lagging);
            if !unsent.is_empty() || self.must_send_state || shows_health {
                self.sent_stale &= stale.is_some();
                self.sent_lagging = is_lagging;
                return Some(Update::State(self.state(position, unsent, reason)));
            }
        }
        (is_heartbeat || (stale.is_some() && !self.sent_stale))
            .then(|| Update::Stale(reason.unwrap_or(BEHIND).to_owned()))
    }

    /// Returns the published position and the results to send, or `None` if sending is blocked. Fails if a watch must end.
    fn collect_unsent(&mut self) -> Result<Option<(Position, Vec<UnsentAnswer>)>, Refusal> {
        let table = self.database.table.lock();
        let Some(at) = table.shown_at() else {
            return Ok(None);
        };
        // A new epoch: the recovery may have lost the client's last state, so check it as if the client were resuming.
        if let Some(seen) = self.floor.take_if(|floor| floor.epoch < at.epoch) {
            self.bookmarks.add(None, self.database.bookmark(seen));
            self.has_sent = false;
        }
        self.must_send_state |= self.bookmarks.remove_met(at, &mut self.floor);
        // Never send a resuming client an older state than it has seen, not even as a heartbeat.
        if self.floor.is_some_and(|floor| !includes(at, floor))
            || (!self.has_sent && !self.bookmarks.is_empty())
        {
            return Ok(None);
        }
        let max = self.database.shared.config.socket_bytes_max;
        let mut bytes: usize = self.watches.values().map(|it| it.bytes).sum();
        let (mut unsent, mut is_blocked) = (Vec::new(), false);
        for (&id, watched) in &mut self.watches {
            let waits = !watched.is_answered && self.bookmarks.waits(id);
            let (answer, patch, position) = match &mut watched.source {
                Source::Rounds(watcher) => {
                    if let Some(failure) = watcher.refusal.get() {
                        return Err((id, failure.clone()));
                    }
                    let Some(shown) = table.shown(watcher).filter(|_| !waits) else {
                        // This watch has no result yet. That also delays the reply to a `reach`, which must cover all watches.
                        is_blocked |= watched.etag.is_some() || self.must_send_state;
                        continue;
                    };
                    (&shown.answer, shown.patch.as_ref(), None)
                }
                Source::Interval(_) if waits => continue,
                Source::Interval(interval) => match interval.poll(&self.database, &self.wake, at) {
                    Ok(Some(found)) => (&found.answer, None, Some(found.position)),
                    Ok(None) => continue,
                    Err(failure) => return Err((id, failure)),
                },
            };
            if let Some(failure) = answer.unmet() {
                return Err((id, failure.clone()));
            }
            if watched.is_answered && watched.etag == Some(answer.body.etag) {
                continue;
            }
            bytes = bytes - watched.bytes + answer.body.json.len();
            if bytes > max {
                let text = format!(
                    "the answers of this socket exceed the limit of {max} bytes; watch this query on another socket"
                );
                return Err((id, Failure::too_large(text)));
            }
            let shown = ShownAnswer {
                answer: Arc::clone(answer),
                patch: patch.cloned(),
            };
            unsent.push(UnsentAnswer {
                id,
                shown,
                position,
            });
        }
        Ok((!is_blocked).then_some((at, unsent)))
    }

    /// Builds a `state` message, and records it as sent.
    fn state(
        &mut self,
        position: Position,
        unsent: Vec<UnsentAnswer>,
        stale: Option<&str>,
    ) -> State {
        (self.floor, self.has_sent, self.must_send_state) = (Some(position), true, false);
        let bookmark = self.database.bookmark(position);
        let mut json = format!(r#"{{"type":"state","bookmark":"{bookmark}","answers":["#);
        let (mut etags, mut rows) = (Vec::with_capacity(unsent.len()), 0);
        let mut errors = Vec::new();
        for UnsentAnswer {
            id,
            shown,
            position,
        } in unsent
        {
            let watched = self.watches.get_mut(&id).expect("it was just compared");
            let body = &shown.answer.body;
            let comma = if etags.is_empty() { "" } else { "," };
            let _ = write!(json, r#"{comma}{{"id":{id},"etag":"{}""#, body.etag);
            if let Some(position) = position {
                let _ = write!(
                    json,
                    r#","bookmark":"{}""#,
                    self.database.bookmark(position)
                );
            }
            let base = watched.etag.filter(|_| watched.takes_patch);
            if let Some(patch) = shown.patch.filter(|patch| Some(patch.base) == base) {
                let _ = write!(json, r#","patch":{}"#, patch.json);
                rows += patch.rows;
            } else if watched.etag != Some(body.etag) {
                let fields = &body.json[1..body.json.len() - 1];
                json.reserve(body.json.len() + 2);
                json.push(',');
                json.push_str(std::str::from_utf8(fields).expect("a body is JSON"));
                rows += shown.answer.tally.rows_returned;
                errors.extend(shown.answer.error.as_deref().map(|it| (id, it.clone())));
            }
            json.push('}');
            etags.push((id, body.etag));
            (watched.etag, watched.is_answered) = (Some(body.etag), true);
            watched.bytes = body.json.len();
        }
        json.push(']');
        if let Some(reason) = stale {
            let _ = write!(json, r#","stale":{}"#, serde_json::json!(reason));
        }
        json.push('}');
        State {
            json,
            bookmark,
            etags,
            errors,
            rows,
            held_bytes: self.watches.values().map(|it| it.bytes).sum(),
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        while let Some(&id) = self.watches.keys().next() {
            self.unwatch(id);
        }
        self.database.remove_subscriber();
    }
}
