//! Running statements on a database's readers.
//!
//! Short reads run where they are; one that turns long, or finds no reader free at once, starts over on a SQL
//! thread when it is its turn. A read may be given up at any time, and is once its caller is gone: it is never of
//! unknown outcome.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_engine::{Control, Database, EngineError, ReadError, ReadPermit, VerifyError};
use tidemark_protocol::node::Verification;
use tidemark_protocol::render::{Rendered, ServedBy};
use tidemark_protocol::{Execute, Failure, FailureKind, Position};
use tokio::sync::oneshot;

use crate::cell::Primary;
use crate::failures::{deadline, shut_down};
use crate::pipeline::Line;

/// How long a read may hold the thread that received it, waiting for a reader included.
pub(super) const INLINE_PATIENCE: Duration = Duration::from_micros(500);

/// How long a client should wait whose read found no room.
const OVERLOADED_WAIT: Duration = Duration::from_secs(1);

/// What a read on this node came to.
pub(super) enum Read {
    /// The answer, and the state it was read from.
    Done(Rendered, Position),
    /// Some statement writes.
    Writes,
}

impl Primary {
    /// Runs statements where the readers are, if SQLite says that they only read, until `expires`. `None`: the node
    /// is shutting down. After that, and after its deadline, the request may have lost its statements.
    pub(super) async fn read(
        &self,
        line: &Arc<Line>,
        request: &mut Execute,
        expires: tokio::time::Instant,
        served_by: &ServedBy,
    ) -> Option<Result<Read, ReadError>> {
        let now = Instant::now();
        let deadline = expires.into_std();
        let inline = Control {
            deadline: deadline.min(now + INLINE_PATIENCE),
            steps_max: Some(self.config.inline_steps_max),
        };
        let mut sink = request.renderer(self.context.answer, served_by);
        let database = line.database();
        let read = database.read(&request.statements, &inline, &mut sink);
        match read.map(|position| Read::Done(sink.finish(), position)) {
            Err(ReadError::Budget { .. } | ReadError::Busy { .. } | ReadError::Deadline) => {
                // Boxed, like all that few requests come to: every request's future is as large as its largest part.
                Box::pin(self.read_long(line, request, deadline, served_by)).await
            }
            read => Some(read),
        }
    }

    async fn read_long(
        &self,
        line: &Arc<Line>,
        request: &mut Execute,
        deadline: Instant,
        served_by: &ServedBy,
    ) -> Option<Result<Read, ReadError>> {
        // The thread borrows the statements: their parameters can take hundreds of megabytes.
        let statements = Arc::new(std::mem::take(&mut request.statements));
        let (source, lent) = (Arc::clone(line.database()), Arc::clone(&statements));
        let asked = request.clone();
        let (answer, served_by) = (self.context.answer, served_by.clone());
        let read = move |turn: &ReadPermit| {
            let mut sink = asked.renderer(answer, &served_by);
            let position = source.read_in(turn, asked.run_max, &lent, &mut sink)?;
            Ok(Read::Done(sink.finish(), position))
        };
        let threads = &*self.environment.threads;
        let read = line.database().queue_read(threads, deadline, read).await?;
        // After the deadline the thread may still have them, and the request is over.
        if !matches!(read, Err(ReadError::Deadline)) {
            request.statements = Arc::unwrap_or_clone(statements);
        }
        Some(read)
    }

    /// Runs what blocks on a thread for that.
    pub(super) async fn on_sql_thread<A: Send + 'static>(
        &self,
        job: impl FnOnce() -> A + Send + 'static,
    ) -> Result<A, Failure> {
        let (done, answer) = oneshot::channel();
        self.environment.threads.run(Box::new(move || {
            // A caller that is gone wants no answer.
            let _ = done.send(job());
        }));
        answer.await.map_err(|_| shut_down())
    }
}

/// Recomputes the checksum of all pages.
pub(super) fn verify(database: &Database) -> Result<Verification, Failure> {
    database.verify().map_err(|error| {
        let kind = match error {
            VerifyError::Slow { .. } => FailureKind::Deadline,
            VerifyError::Busy { .. } => FailureKind::Overloaded,
            VerifyError::Large { .. } => FailureKind::TooLarge,
            VerifyError::Engine(EngineError::Damaged { .. }) => FailureKind::Damaged,
            VerifyError::Engine(_) | _ => FailureKind::Internal,
        };
        Failure::new(kind, error.to_string())
    })
}

pub(super) fn read_outcome(
    read: Result<Read, ReadError>,
    deadline: Duration,
) -> Result<Read, Failure> {
    match read {
        Ok(read) => Ok(read),
        Err(ReadError::NotReadOnly { .. }) => Ok(Read::Writes),
        Err(error) => Err(read_failure(error, deadline)),
    }
}

/// What a failed read means to whoever asked.
pub(super) fn read_failure(error: ReadError, limit: Duration) -> Failure {
    match error {
        ReadError::Sql(error) => error.into(),
        ReadError::Answer(limit) => limit.into(),
        ReadError::Deadline => deadline(limit),
        error @ ReadError::Busy { .. } => {
            Failure::new(FailureKind::Overloaded, error.to_string()).retry_after(OVERLOADED_WAIT)
        }
        error @ (ReadError::Damaged { .. } | ReadError::Storage(EngineError::Damaged { .. })) => {
            Failure::new(FailureKind::Damaged, error.to_string())
        }
        error @ (ReadError::NotReadOnly { .. }
        | ReadError::Budget { .. }
        | ReadError::Storage(_)
        | _) => Failure::new(FailureKind::Internal, error.to_string()),
    }
}
