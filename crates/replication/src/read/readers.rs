//! Runs a request's statements on the read-only connections of a database.
//!
//! A short read runs on the thread that received it. If it takes long or finds no free connection, it starts over on a SQL thread.
//! Dropping the future cancels the read, which is safe because a read changes nothing.

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_engine::{Control, Database, ReadError, ReadPermit};
use tidemark_host::Threads;
use tidemark_protocol::render::{AnswerBounds, Rendered, ServedBy};
use tidemark_protocol::{Execute, Position};

/// How long a read may hold the thread that received it, including the wait for a connection.
pub const INLINE_TIMEOUT: Duration = Duration::from_micros(500);

/// How a node runs reads.
#[derive(Clone, Copy, derive_more::Debug)]
#[debug("Readers")]
pub struct Readers<'a> {
    /// The threads for long reads.
    pub threads: &'a dyn Threads,
    /// The VM steps that a read may take on the thread that received it.
    pub inline_steps_max: u64,
    pub bounds: AnswerBounds,
    /// This node's identity, as reported in the response.
    pub served_by: &'a ServedBy,
}

impl Readers<'_> {
    /// Runs the statements on one snapshot, if SQLite reports them as read-only. Returns the answer and the snapshot's position.
    ///
    /// Returns `None` if the SQL thread gave no result. In that case, and after `expires`, `request.statements` may be left empty.
    pub async fn run<T: Borrow<Database> + Send + Sync + 'static>(
        &self,
        open: &Arc<T>,
        request: &mut Execute,
        expires: Instant,
    ) -> Option<Result<(Rendered, Position), ReadError>> {
        let inline = Control {
            deadline: expires.min(Instant::now() + INLINE_TIMEOUT),
            steps_max: Some(self.inline_steps_max),
        };
        let mut sink = request.renderer(self.bounds, self.served_by);
        let read = database(open).read(&request.statements, &inline, &mut sink);
        match read.map(|position| (sink.finish(), position)) {
            Err(ReadError::Budget { .. } | ReadError::Busy { .. } | ReadError::Deadline) => {
                // Boxed, because the future of every request is as large as its largest part.
                Box::pin(self.run_on_thread(open, request, expires)).await
            }
            read => Some(read),
        }
    }

    async fn run_on_thread<T: Borrow<Database> + Send + Sync + 'static>(
        &self,
        open: &Arc<T>,
        request: &mut Execute,
        expires: Instant,
    ) -> Option<Result<(Rendered, Position), ReadError>> {
        // Share the statements with the thread instead of cloning them: their parameters can take hundreds of megabytes.
        let statements = Arc::new(std::mem::take(&mut request.statements));
        let (held, shared) = (Arc::clone(open), Arc::clone(&statements));
        let (asked, bounds, served_by) = (request.clone(), self.bounds, self.served_by.clone());
        let read = move |permit: &ReadPermit| {
            let mut sink = asked.renderer(bounds, &served_by);
            let position = database(&held).read_in(permit, asked.run_max, &shared, &mut sink)?;
            Ok((sink.finish(), position))
        };
        let read = database(open)
            .queue_read(self.threads, expires, read)
            .await?;
        // Put the statements back, except after a timeout: the thread may still hold them, and the request has failed anyway.
        if !matches!(read, Err(ReadError::Deadline)) {
            request.statements = Arc::unwrap_or_clone(statements);
        }
        Some(read)
    }
}

fn database<T: Borrow<Database>>(open: &Arc<T>) -> &Database {
    <T as Borrow<Database>>::borrow(open)
}
