//! Deliberate bugs that a test can turn on, to verify that the checkers detect them.
//!
//! Each function returns `false` unless a test has turned its fail point on. Other builds have no fail points.

use fail::fail_point;

/// A backup is dated with the uploader's present time, even while the first pass has not reached every database.
pub(crate) fn dates_backup_with_present() -> bool {
    fail_point!("sabotage::backup_catch_up", |_| true);
    false
}
