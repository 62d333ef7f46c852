//! A replica's copies, as the [scrub](tidemark_replication::scrub) reads them.
//!
//! A copy that differs stops serving at once and is resynchronised. Until then its reads are forwarded or refused.

use std::sync::Arc;
use std::time::Duration;

use tidemark_host::DiskPath;
use tidemark_protocol::{LocalId, Position};
use tidemark_replication::scrub::{Scrub, ScrubbedCopies};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::copy::{Command, OpenCopy};
use crate::copy_status::Condition;
use crate::metrics::Age;
use crate::state::ReplicaState;

/// A copy that takes longer to open is left for the next round.
const REOPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// Scrubs the copies until the node stops.
pub(crate) async fn audit(state: Arc<ReplicaState>, age: Arc<Age>, stop: CancellationToken) {
    let scrub = Scrub {
        directory: state.config.directory.clone(),
        every: state.config.databases.audit_every,
        rate: state.config.databases.audit_rate,
        threads: Arc::clone(&state.resources.threads),
        intact: state.metrics().audits.clone(),
        damaged: state.metrics().audit_violations.clone(),
        bytes: state.metrics().audited_bytes.clone(),
    };
    stop.run_until_cancelled(scrub.run(ReplicaCopies { state, age }))
        .await;
}

struct ReplicaCopies {
    state: Arc<ReplicaState>,
    age: Arc<Age>,
}

impl ScrubbedCopies for ReplicaCopies {
    type Open = Arc<OpenCopy>;

    fn list(&self) -> Vec<LocalId> {
        self.state.copies().iter().map(|copy| copy.id()).collect()
    }

    fn asleep(&self, database: LocalId) -> Option<(DiskPath, Position)> {
        let copy = self.state.copy(database)?;
        let status = copy.status();
        let sleeps = matches!(status.condition, Condition::Asleep { .. });
        sleeps.then(|| copy.directory()).zip(status.position)
    }

    async fn open(&self, database: LocalId) -> Option<Self::Open> {
        let copy = self.state.copy(database)?;
        match copy.peek() {
            Some(open) => Some(open),
            None => copy.ensure_open(Instant::now() + REOPEN_TIMEOUT).await,
        }
    }

    fn report_failure(&self, database: LocalId) {
        if let Some(copy) = self.state.copy(database) {
            copy.send(Command::Verify);
        }
    }

    fn report_oldest(&self, checked: Instant) {
        self.age.set(checked);
    }
}
