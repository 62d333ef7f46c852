//! Where a session began, and the newest state that it has seen.

use tidemark_protocol::Bookmark;
use tokio::sync::watch;

/// How fresh the first read of a session must be.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum SessionStart {
    /// Whatever the nearest node has: fastest, possibly old.
    #[default]
    Unconstrained,
    /// Everything committed so far: the first request goes to the primary.
    Primary,
    /// At least as new as this bookmark, taken from an earlier session, possibly in another process.
    Bookmark(String),
}

/// What the clones of a session share.
#[derive(Debug)]
pub(crate) struct SessionState {
    start: SessionStart,
    /// The newest bookmark seen. Newer bookmarks compare greater as text.
    newest: watch::Sender<Option<String>>,
}

impl SessionState {
    pub(crate) fn new(start: SessionStart) -> Self {
        // Bookmarks are compared as text, so a malformed one could sort above all real ones and never be replaced. Keep it out of
        // `newest`. The first request still sends it, and the server validates it.
        let newest = match &start {
            SessionStart::Bookmark(text) if text.parse::<Bookmark>().is_ok() => Some(text.clone()),
            SessionStart::Bookmark(_) | SessionStart::Unconstrained | SessionStart::Primary => None,
        };
        Self {
            start,
            newest: watch::Sender::new(newest),
        }
    }

    /// The value of `x-d1-bookmark` for the next request.
    pub(crate) fn constraint(&self) -> String {
        self.newest().unwrap_or_else(|| match &self.start {
            SessionStart::Unconstrained => "first-unconstrained".to_owned(),
            SessionStart::Primary => "first-primary".to_owned(),
            SessionStart::Bookmark(text) => text.clone(),
        })
    }

    /// Records a response's bookmark. Responses may arrive out of order, so the greatest wins.
    pub(crate) fn observe(&self, bookmark: &str) {
        self.newest.send_if_modified(|newest| {
            let is_newer = newest.as_deref().is_none_or(|held| held < bookmark);
            if is_newer {
                *newest = Some(bookmark.to_owned());
            }
            is_newer
        });
    }

    pub(crate) fn bookmark(&self) -> Option<Bookmark> {
        self.newest.borrow().as_deref()?.parse().ok()
    }

    /// Returns a receiver that wakes when the bookmark moves.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.newest.subscribe()
    }

    /// Whether the session's start has a freshness constraint that no request has yet resolved to a bookmark.
    pub(crate) fn needs_first_request(&self) -> bool {
        self.start != SessionStart::Unconstrained && self.bookmark().is_none()
    }

    pub(crate) fn newest(&self) -> Option<String> {
        self.newest.borrow().clone()
    }
}
