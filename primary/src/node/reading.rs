//! A voter's readers, and what their failures mean to a client.

use std::time::Duration;

use tidemark_engine::{EngineError, ReadError};
use tidemark_host::on_thread;
use tidemark_protocol::render::{Rendered, ServedBy};
use tidemark_protocol::{Failure, FailureKind, Position};
use tidemark_replication::read::Readers;

use crate::cell::Primary;
use crate::failures::{deadline, shut_down};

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
    pub(super) fn readers<'a>(&'a self, served_by: &'a ServedBy) -> Readers<'a> {
        Readers {
            threads: &*self.environment.threads,
            inline_steps_max: self.config.inline_steps_max,
            bounds: self.context.answer,
            served_by,
        }
    }

    /// Runs what blocks on a thread for that.
    pub(super) async fn on_sql_thread<A: Send + 'static>(
        &self,
        job: impl FnOnce() -> A + Send + 'static,
    ) -> Result<A, Failure> {
        let answer = on_thread(&*self.environment.threads, job).await;
        answer.ok_or_else(shut_down)
    }
}

pub(super) fn read_outcome(
    read: Result<(Rendered, Position), ReadError>,
    deadline: Duration,
) -> Result<Read, Failure> {
    match read {
        Ok((rendered, position)) => Ok(Read::Done(rendered, position)),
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
