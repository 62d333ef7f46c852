//! Rules of a move that a test can make this crate break, to see that the checkers notice.
//!
//! Each function returns `false` unless a test has turned its fail point on. Other builds have no fail points.

use fail::fail_point;

/// Writes continue while the decision is in doubt.
pub(crate) fn releases_in_doubt() -> bool {
    fail_point!("sabotage::move_hold", |_| true);
    false
}

/// The source answers *given* while it still serves reads.
pub(crate) fn answers_early() -> bool {
    fail_point!("sabotage::move_early", |_| true);
    false
}

/// The target gives up on its last question, and deletes its copy.
pub(crate) fn drops_unrefused() -> bool {
    fail_point!("sabotage::move_drop", |_| true);
    false
}

/// The requests stay behind.
pub(crate) fn leaves_requests() -> bool {
    fail_point!("sabotage::move_requests", |_| true);
    false
}
