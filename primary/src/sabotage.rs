//! Deliberate bugs that a test can turn on, to verify that the checkers detect them.
//!
//! Each function returns `false` unless a test has turned its fail point on. Other builds have no fail points.

use std::time::Duration;

use fail::fail_point;
use tidemark_host::poll_until;

/// Clients are answered before their write is committed.
pub(crate) fn answers_before_commit() -> bool {
    fail_point!("sabotage::gate", |_| true);
    false
}

/// A retried request is treated as a new one.
pub(crate) fn skips_dedup() -> bool {
    fail_point!("sabotage::retry", |_| true);
    false
}

/// A leader answers reads without its lease.
pub(crate) fn ignores_lease() -> bool {
    fail_point!("sabotage::lease", |_| true);
    false
}

/// A write is answered before the holders of read leases know of it.
pub(crate) fn answers_before_holders() -> bool {
    fail_point!("sabotage::holders", |_| true);
    false
}

/// A new leader does not wait for the read leases that earlier leaders granted.
pub(crate) fn ignores_earlier_leases() -> bool {
    fail_point!("sabotage::earlier_leases", |_| true);
    false
}

/// A voter uses its own wall clock instead of the cell's time.
pub(crate) fn uses_wall_clock() -> bool {
    fail_point!("sabotage::clock", |_| true);
    false
}

/// A branch is made visible before it has content, as an earlier release did, and its content is withheld.
pub(crate) fn holds_back_content() -> bool {
    fail_point!("primary::before_fill", |_| true);
    false
}

/// A transaction may write although what it has read has changed since.
pub(crate) fn writes_on_old_states() -> bool {
    fail_point!("sabotage::snapshot", |_| true);
    false
}

/// Writes that waited for a move run although the database has moved to another cell.
pub(crate) fn writes_after_a_move() -> bool {
    fail_point!("sabotage::move_writer", |_| true);
    false
}

/// Creation from a template reads the template before it reserves the new name.
pub(crate) fn reads_template_first() -> bool {
    fail_point!("sabotage::template", |_| true);
    false
}

/// An operation that is answered from the catalogue is not checked against a replaced cell.
pub(crate) fn answers_in_replaced_cell() -> bool {
    fail_point!("sabotage::replaced_cell", |_| true);
    false
}

/// Pauses a creation after it has read its template, until the test turns the fail point off.
pub(crate) async fn wait_after_template() {
    fn is_held() -> bool {
        fail_point!("primary::after_template", |_| true);
        false
    }

    if is_held() {
        tracing::warn!("a copy waits after it has read its template");
        poll_until(Duration::from_secs(600), || !is_held()).await;
    }
}

/// Keeps a voter from applying its log, until the test turns the fail point off.
pub(crate) async fn wait_before_apply() {
    fn is_held() -> bool {
        fail_point!("primary::before_apply", |_| true);
        false
    }

    if is_held() {
        poll_until(Duration::from_secs(600), || !is_held()).await;
    }
}
