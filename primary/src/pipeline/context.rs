//! What all writers of a node share.

use std::sync::{Arc, OnceLock};

use tidemark_consensus::Consensus;
use tidemark_host::Environment;
use tidemark_protocol::Term;
use tidemark_protocol::render::{AnswerBounds, ServedBy};
use tidemark_replication::Feed;
use tokio::sync::{Notify, watch};

use super::open::OpenTransactions;
use super::room::Room;
use crate::metrics::Metrics;

/// What all writers of a node share.
#[derive(Debug)]
pub(crate) struct PipelineContext {
    /// Set once consensus has started, which needs the databases first.
    pub(crate) consensus: OnceLock<Consensus>,
    /// Rung when the catalogue changed.
    pub(crate) catalogue_changed: Notify,
    /// Why this node's process has to exit and recover from its files, once it has to.
    pub(crate) fatal: watch::Sender<Option<String>>,
    pub(crate) feed: Arc<Feed>,
    pub(crate) environment: Environment,
    pub(crate) served_by: ServedBy,
    pub(crate) answer: AnswerBounds,
    pub(crate) writes_in_flight_max: usize,
    /// VM steps that a write may take on the thread that brought it.
    pub(crate) inline_steps_max: u64,
    pub(crate) room: Room,
    pub(crate) open: Arc<OpenTransactions>,
    pub(crate) metrics: Arc<Metrics>,
}

impl PipelineContext {
    /// This node cannot go on: what it holds in memory and what is in its files may differ.
    pub(crate) fn give_up(&self, reason: String) {
        tracing::error!(reason, "this node cannot go on");
        self.fatal.send_if_modified(|fatal| {
            let first = fatal.is_none();
            fatal.get_or_insert(reason);
            first
        });
    }

    /// The term in which this node leads, and knows everything committed before.
    pub(super) fn term(&self) -> Option<Term> {
        let consensus = self.consensus.get()?;
        let leadership = consensus.leadership();
        let leadership = leadership.borrow();
        leadership.leading.then_some(leadership.term)
    }
}
