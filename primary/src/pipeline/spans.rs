//! The tracing spans of one write. Unless a log or a collector asks for them, each costs one comparison.

use tidemark_consensus::LogIndex;
use tidemark_protocol::trace::TARGET;
use tidemark_protocol::{LocalId, Position, RequestId, Term};
use tracing::field::{Empty, display};
use tracing::{Span, debug, debug_span};

use crate::metrics::Stage;

/// One span around the whole write, and one within it for the current stage. Stages are named as in the metrics.
#[derive(Debug)]
pub(crate) struct Spans {
    write: Span,
    stage: Span,
}

impl Spans {
    /// Begins the spans of a write that enters the queue, within the current span.
    pub(crate) fn begin(database: LocalId, term: Term, request: Option<RequestId>) -> Self {
        let write = debug_span!(
            target: TARGET,
            "write",
            db = %database,
            %term,
            request = request.map(display),
            position = Empty,
            failure = Empty,
        );
        let mut spans = Self {
            write,
            stage: Span::none(),
        };
        spans.enter(Stage::Queue);
        spans
    }

    /// Ends the current stage and begins another.
    pub(crate) fn enter(&mut self, stage: Stage) {
        let write = &self.write;
        self.stage = match stage {
            Stage::Queue => debug_span!(target: TARGET, parent: write, "queue"),
            Stage::Execute => debug_span!(target: TARGET, parent: write, "execute"),
            Stage::Replicate => debug_span!(target: TARGET, parent: write, "replicate"),
            Stage::Apply => debug_span!(target: TARGET, parent: write, "flush"),
        };
    }

    /// The span of the current stage, for events on other threads.
    pub(crate) fn stage(&self) -> Span {
        self.stage.clone()
    }

    /// Records the answer: a position, or the kind of failure.
    pub(crate) fn record_outcome(&mut self, outcome: Result<Position, &'static str>) {
        self.stage = Span::none();
        match outcome {
            Ok(position) => self.write.record("position", display(position)),
            Err(failure) => self.write.record("failure", failure),
        };
        debug!(target: TARGET, parent: &self.write, "answered");
    }

    /// Records that an earlier try of the same request supplies the answer.
    pub(crate) fn record_retry(&self) {
        debug!(target: TARGET, parent: &self.write, "an earlier try of the same request answers");
    }
}

/// Records that the transaction is committed and was passed to its database.
pub(crate) fn committed(stage: &Span, index: LogIndex) {
    debug!(target: TARGET, parent: stage, index = index.0, "committed");
}
