//! What a session carries from one request to the next.

use parking_lot::Mutex;
use tidemark_protocol::Bookmark;

use crate::history::Freshness;

const ANYTHING: &str = "first-unconstrained";
const EVERYTHING: &str = "first-primary";

/// A session's token, by the rules of Cloudflare's client: a constraint until the first answer, then the greatest bookmark. Newer
/// bookmarks compare greater as text.
#[derive(Debug)]
pub(super) struct Token {
    keeps: bool,
    now: Mutex<String>,
}

impl Token {
    /// Starts with `first-primary` if `everything` is set, and otherwise with `first-unconstrained`.
    pub(super) fn new(everything: bool) -> Self {
        let start = if everything { EVERYTHING } else { ANYTHING };
        Self {
            keeps: true,
            now: Mutex::new(start.to_owned()),
        }
    }

    /// A token that ignores all bookmarks, for the control clients.
    pub(super) fn careless() -> Self {
        Self {
            keeps: false,
            ..Self::new(false)
        }
    }

    /// Returns the token for the next request, and the freshness that it requests.
    pub(super) fn now(&self) -> (String, Freshness) {
        let text = self.now.lock().clone();
        let asked = match &*text {
            ANYTHING => Freshness::Anything,
            EVERYTHING => Freshness::Everything,
            bookmark => {
                let bookmark: Bookmark = bookmark.parse().expect("a node's bookmark");
                Freshness::From(bookmark.claimed())
            }
        };
        (text, asked)
    }

    /// Records a response's bookmark.
    pub(super) fn observe(&self, bookmark: &Bookmark) {
        if !self.keeps {
            return;
        }
        let text = bookmark.to_string();
        let mut now = self.now.lock();
        if [ANYTHING, EVERYTHING].contains(&&**now) || *now < text {
            *now = text;
        }
    }
}
