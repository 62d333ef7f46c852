//! Deliberate bugs in moves that tests can enable, to verify that the checkers detect them.
//!
//! Each function returns `false` unless a test has turned its fail point on. Other builds have no fail points.

use fail::fail_point;

/// Writes resume while the outcome of the handover is unknown.
pub(crate) fn releases_in_doubt() -> bool {
    fail_point!("sabotage::move_hold", |_| true);
    false
}

/// The source reports the handover to the target while it still serves reads.
pub(crate) fn answers_early() -> bool {
    fail_point!("sabotage::move_early", |_| true);
    false
}

/// The target ignores the response to its final request, and deletes its copy.
pub(crate) fn drops_copy_early() -> bool {
    fail_point!("sabotage::move_drop", |_| true);
    false
}

/// The source does not send the request table.
pub(crate) fn omits_requests() -> bool {
    fail_point!("sabotage::move_requests", |_| true);
    false
}
