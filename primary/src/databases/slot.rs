//! What a node holds of one database while its files are closed, or open.

use std::sync::Arc;

use tidemark_protocol::Position;

use crate::pipeline::{HighestProposed, Line};

/// A database of this node.
#[derive(Clone, Debug)]
pub(crate) enum Slot {
    /// Its files are open.
    Open(Arc<Line>),
    /// Its files are closed, or closing: whoever opens it waits for that. A listed database to which nothing
    /// has been written has none yet.
    Asleep(Asleep),
}

/// A database whose files are closed.
#[derive(Clone, Debug)]
pub(crate) struct Asleep {
    /// Durable in its own files. What was committed beyond that is in the log behind the file `chain`, whose
    /// repetition opens it.
    pub(crate) durable: Position,
    /// Whether this process closed the files. Then the log has nothing that could mend them.
    pub(crate) was_open: bool,
    /// See [`HighestProposed`].
    pub(crate) proposed: HighestProposed,
}
