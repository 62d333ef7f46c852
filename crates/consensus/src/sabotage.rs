//! Deliberate bugs that tests can enable, to verify that the checkers detect them.
//!
//! Each function returns `false` unless a test has turned its fail point on. Other builds have no fail points.

use fail::fail_point;

/// The log reports as durable what it has not synced.
pub(crate) fn skips_fsync() -> bool {
    fail_point!("sabotage::fsync", |_| true);
    false
}

/// A leader answers reads without its lease, and does not resign without a majority.
pub(crate) fn ignores_lease() -> bool {
    fail_point!("sabotage::lease", |_| true);
    false
}
