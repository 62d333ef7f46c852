//! The bookmarks that the local copy must reach before a socket may answer its client.
//!
//! A bookmark is satisfied once the published results are at or after it in the same epoch. Any other bookmark is validated as for an
//! ordinary read, because a recovery may have lost its state, or the copy may never reach it.

use std::sync::Arc;
use std::time::Duration;

use tidemark_protocol::live::Update;
use tidemark_protocol::{Bookmark, Failure, Freshness, OnMiss, Position, ReadContract, Why};
use tokio::sync::Notify;

use super::job::Job;
use crate::copies::{Admission, Contract};
use crate::queries::database::WatchedDatabase;
use crate::queries::table::includes;

/// If the local copy does not reach a bookmark in this time, the socket is forwarded to the leader.
const BOOKMARK_TIMEOUT: Duration = Duration::from_secs(5);
/// Pending `reach` requests beyond this number are merged into one, with the newest bookmark.
const REACHES_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Bookmarks {
    wanted: Vec<PendingBookmark>,
    check: Option<Job<(Bookmark, Result<Admission, Failure>)>>,
}

struct PendingBookmark {
    /// The id of the watch that gave this bookmark as `after`, or `None` for a `reach` request.
    watch: Option<u64>,
    bookmark: Bookmark,
    is_checked: bool,
}

impl Bookmarks {
    /// Adds a bookmark whose signature is verified.
    pub(super) fn add(&mut self, watch: Option<u64>, bookmark: Bookmark) {
        let new = PendingBookmark {
            watch,
            bookmark,
            is_checked: false,
        };
        let mut reaches = self.wanted.iter_mut().filter(|it| it.watch.is_none());
        match reaches.nth(REACHES_MAX).filter(|_| watch.is_none()) {
            Some(last) if last.bookmark.claimed().reached(&bookmark.claimed()) => {}
            Some(last) => *last = new,
            None => self.wanted.push(new),
        }
    }

    pub(super) fn remove(&mut self, watch: u64) {
        self.wanted.retain(|it| it.watch != Some(watch));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.wanted.is_empty()
    }

    pub(super) fn waits(&self, watch: u64) -> bool {
        self.wanted.iter().any(|it| it.watch == Some(watch))
    }

    /// Removes the bookmarks that `shown` has reached, and if any, raises `floor` to `shown`. Returns whether one was a `reach`.
    pub(super) fn remove_met(&mut self, shown: Position, floor: &mut Option<Position>) -> bool {
        let is_met = |it: &mut PendingBookmark| {
            let wanted = it.bookmark.claimed();
            (it.is_checked || wanted.epoch == shown.epoch) && includes(shown, wanted)
        };
        let mut has_reached = false;
        for met in self.wanted.extract_if(.., is_met) {
            has_reached |= met.watch.is_none();
            *floor = floor.filter(|floor| floor.reached(&shown)).or(Some(shown));
        }
        has_reached
    }

    /// Checks one bookmark at a time. Returns the update for the gateway if one cannot be met on this node.
    pub(super) fn check(
        &mut self,
        database: &WatchedDatabase,
        socket: &Arc<Notify>,
    ) -> Option<Update> {
        match Job::finish(&mut self.check) {
            Ok(Some((bookmark, outcome))) => {
                for wanted in self.wanted.iter_mut().filter(|it| it.bookmark == bookmark) {
                    match (outcome.clone(), wanted.watch) {
                        (Ok(Admission::At(..)), _) => wanted.is_checked = true,
                        (Ok(Admission::Forward(why)), _) => return Some(Update::Forward(why)),
                        (Err(failure), _) if failure.kind.retryable() => {
                            return Some(Update::Forward(Why::Behind));
                        }
                        (Err(failure), Some(id)) => return Some(Update::Refused { id, failure }),
                        (Err(failure), None) => return Some(Update::Failed(failure)),
                    }
                }
                socket.notify_one();
            }
            Ok(None) => {}
            Err(failure) => return Some(Update::Failed(failure)),
        }
        let bookmark = self.wanted.iter().find(|it| !it.is_checked)?.bookmark;
        self.check.get_or_insert_with(|| {
            let (copies, uuid) = (Arc::clone(&database.shared.copies), database.uuid);
            let contract = Contract {
                read: ReadContract::Bookmark(bookmark),
                freshness: Freshness::Any,
                on_miss: OnMiss::Error,
                deadline: BOOKMARK_TIMEOUT,
            };
            Job::spawn(socket, async move {
                (bookmark, copies.admit(uuid, contract).await)
            })
        });
        None
    }
}
