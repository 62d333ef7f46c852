//! The failures that several parts of this crate report.

pub(crate) use tidemark_protocol::failure_texts::replaced;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Failure, FailureKind};

use crate::waits::PAUSE_MAX;

/// The message that explains the limits of a cell recovered with `--rehearsal`.
pub const REHEARSAL: &str = "this cell is the rehearsal of a recovery: it is a cluster of its own, has no backup, reaches no \
     other node, and can never rejoin. For a real recovery, run `tidemark recover` without --rehearsal";

pub(crate) fn refused(text: impl Into<String>) -> Failure {
    Failure::new(FailureKind::BadRequest, text)
}

pub(crate) fn unavailable(text: impl Into<String>) -> Failure {
    Failure::new(FailureKind::Unavailable, text)
}

pub(crate) fn not_serving() -> Failure {
    unavailable("this node does not lead its cell, or not yet")
}

/// The failure of any request to a cell that has yet to rejoin.
pub fn not_rejoined(cell: CellId) -> Failure {
    let text = format!(
        "cell {cell} was recovered, and serves nothing until `tidemark cells rejoin` has succeeded"
    );
    unavailable(text).retry_after(2 * PAUSE_MAX)
}

pub(crate) fn removed(cell: CellId) -> Failure {
    unavailable(format!(
        "cell {cell} was removed from the cluster: stop its nodes"
    ))
}

pub(crate) fn outdated(cell: CellId, reason: &str) -> Failure {
    unavailable(format!(
        "cell {cell} runs on an old copy of its data ({reason}): stop its voters and start them on their newest disks. If \
         those are lost, use `tidemark recover` and then `tidemark cells rejoin`"
    ))
}
