//! Exposes a voter's databases to the [scrub](tidemark_replication::scrub). [`super::repair`] handles the damage found.

use std::sync::Arc;

use tidemark_engine::Database;
use tidemark_host::DiskPath;
use tidemark_protocol::{LocalId, Position};
use tidemark_replication::scrub::{Scrub, ScrubbedCopies};
use tokio::time::Instant;

use super::Databases;
use crate::config::PrimaryConfig;

impl Databases {
    /// Scrubs the copies until the future is dropped.
    pub(crate) fn scrub(
        self: &Arc<Self>,
        config: &PrimaryConfig,
    ) -> impl Future<Output = ()> + use<> {
        let metrics = &self.context.metrics;
        let scrub = Scrub {
            directory: config.directory.clone(),
            every: config.databases.audit_every,
            rate: config.databases.audit_rate,
            threads: Arc::clone(&self.context.environment.threads),
            intact: metrics.audits.clone(),
            damaged: metrics.audit_violations.clone(),
            bytes: metrics.audited_bytes.clone(),
        };
        scrub.run(VoterCopies(Arc::clone(self)))
    }
}

struct VoterCopies(Arc<Databases>);

impl ScrubbedCopies for VoterCopies {
    type Open = Arc<Database>;

    fn list(&self) -> Vec<LocalId> {
        self.0.walk(None, |database, _| Some(database)).collect()
    }

    fn asleep(&self, database: LocalId) -> Option<(DiskPath, Position)> {
        let asleep = self.0.asleep(database)?;
        Some((self.0.directory(database), asleep.durable))
    }

    async fn open(&self, database: LocalId) -> Option<Self::Open> {
        let handle = match self.0.peek(database) {
            Some(handle) => handle,
            None => self.0.wake(database).await?,
        };
        handle
            .damage()
            .is_none()
            .then(|| Arc::clone(handle.database()))
    }

    fn report_oldest(&self, checked: Instant) {
        let seconds = i64::try_from(checked.elapsed().as_secs()).unwrap_or(i64::MAX);
        self.0.context.metrics.audit_age_seconds.set(seconds);
    }
}
