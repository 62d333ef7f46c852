//! A test can make this crate break these promises, to see that the checks notice.
//!
//! Each function returns `false` unless a test has turned its point on. Other builds have no points.

use fail::fail_point;

/// The replica follows a source of an older term.
pub(crate) fn takes_old_terms() -> bool {
    fail_point!("sabotage::term", |_| true);
    false
}

/// A read loses its session's bookmark.
pub(crate) fn loses_bookmark() -> bool {
    fail_point!("sabotage::bookmark", |_| true);
    false
}

/// A read does not wait for its bookmark.
pub(crate) fn skips_wait() -> bool {
    fail_point!("sabotage::wait", |_| true);
    false
}
