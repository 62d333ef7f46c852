//! Deliberate bugs that a test can enable, to verify that the checks detect them.
//!
//! Each function returns `false` unless a test has enabled its fail point. Other builds have no fail points.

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

/// A parent answers a child's freshness probe without asking the leader.
pub(crate) fn answers_probes_itself() -> bool {
    fail_point!("sabotage::parent_answers", |_| true);
    false
}

/// A parent sends an image to a child that is ahead, and a child takes it.
pub(crate) fn takes_older_images() -> bool {
    fail_point!("sabotage::older_image", |_| true);
    false
}
