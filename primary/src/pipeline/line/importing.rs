//! A file of SQL, in the queue of writes.

use std::sync::Arc;
use std::time::Duration;

use tidemark_engine::SqlFile;
use tidemark_protocol::{Failure, RequestId, Rights, Term};
use tokio::time::Instant;

use super::{Line, RunsOn, Written};

impl Line {
    /// Runs a file as one transaction, as [`Line::write`] does statements.
    pub(crate) async fn import(
        self: &Arc<Self>,
        file: SqlFile,
        rights: Rights,
        request: RequestId,
        term: Term,
        (limit, expires): (Duration, Instant),
    ) -> Result<Written, Failure> {
        let until = (limit, expires.into_std());
        self.submit(
            Some(request),
            term,
            (limit, expires),
            RunsOn::Thread,
            move |writer, waiter, spans| {
                writer.import(&file, rights, request, term, until, waiter, spans);
            },
        )
        .await
    }
}
