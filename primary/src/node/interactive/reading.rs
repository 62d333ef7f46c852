//! Transactions that stay open and have not written yet: see [`mod@crate::pipeline::reading`].

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tidemark_engine::{Control, ReadError, ReadPermit};
use tidemark_host::Deadline;
use tidemark_protocol::interactive::{Mode, Run};
use tidemark_protocol::render::Rendered;
use tidemark_protocol::{Failure, FailureKind, Position, RequestId, Right, Rights, Term};
use tidemark_replication::read::INLINE_WAIT;
use tokio::time::timeout_at;

use crate::cell::Primary;
use crate::failures::{deadline, not_leading, shut_down};
use crate::node::reading::read_failure;
use crate::pipeline::{AtWork, Begun, Line, Outcome, Placed, Start, check_unchanged, lock};

impl Primary {
    /// Begins a transaction that takes its state with its first statement. Gives the newest state now.
    pub(super) fn begin_reading(
        &self,
        line: &Arc<Line>,
        name: RequestId,
        begun: Begun,
    ) -> Result<Position, Failure> {
        let open = &self.context.open;
        if open.has(line.id()) {
            // An earlier try of the same request may have come as far as the writer.
            line.give_up(name);
        }
        let listed = open.list(line.id(), Arc::downgrade(line));
        line.reading().begin(name, begun, listed)?;
        line.database().position().ok_or_else(not_leading)
    }

    /// Runs statements in a turn of such a transaction, here or, if they write, at the writer. `None`: this node may lead no
    /// more.
    pub(super) async fn read_on(
        &self,
        line: &Arc<Line>,
        mut work: AtWork<'_>,
        (rights, run): (Rights, Run),
        term: Term,
        until: Deadline,
    ) -> Result<Option<Outcome>, Failure> {
        let Begun { mode, reader, .. } = work.begun();
        let (mode, known) = (*mode, reader.clone());
        // That verdict may be of before the schema changed, and this mode has no writer to correct it.
        if mode == Mode::Read || !line.known_to_write(&run.statements) {
            let is_new = known.is_none();
            let reader = match known {
                Some(reader) => reader,
                None => {
                    // A replica may have shown what the readers here do not see yet.
                    let caught_up = timeout_at(until.expires, line.caught_up()).await;
                    caught_up.map_err(|_| deadline(until.limit))?;
                    match line.reading().place(line.database(), until).await {
                        Ok(placed) => Arc::new(Mutex::new(placed)),
                        Err(failure) => return Ok(Some(refused(work, failure))),
                    }
                }
            };
            let read = self.read_pinned(line, &reader, &run, until);
            let read = read.await?;
            if let Err(error @ ReadError::Deadline) = read {
                // The thread may be at it still, and has the reader.
                let failure = read_failure(error, until.limit);
                let is_open = false;
                return Ok(Some(Outcome::Refused { failure, is_open }));
            }
            let has_answered = lock(&reader).pinned.has_answered();
            if is_new && has_answered {
                match self.leads_in_time(term, until).await {
                    Ok(true) => {}
                    not => return Ok(not.err().map(ended_late)),
                }
            }
            // A state of which its client knows nothing is none that it has to keep.
            work.begun().reader = has_answered.then_some(reader);
            match read {
                Ok((rendered, position)) => {
                    work.put_back();
                    return Ok(Some(Outcome::Done(rendered, position)));
                }
                Err(ReadError::NotReadOnly { .. }) => {}
                Err(error) => {
                    let failure = read_failure(error, until.limit);
                    return Ok(Some(refused(work, failure)));
                }
            }
        }
        if mode == Mode::Read {
            let text = "attempt to write a readonly database: SQLITE_READONLY: the transaction was begun to read";
            let failure = Failure::new(FailureKind::Sql, text);
            return Ok(Some(refused(work, failure)));
        }
        if !rights.has(Right::Write) {
            return Ok(Some(refused(work, Failure::lacks(Right::Write))));
        }
        line.note_write(&run.statements);
        self.go_on_writing(line, work, (rights, run), term, until)
            .await
    }

    /// Takes a transaction to the writer, and runs there what writes.
    async fn go_on_writing(
        &self,
        line: &Arc<Line>,
        mut work: AtWork<'_>,
        run: (Rights, Run),
        term: Term,
        until: Deadline,
    ) -> Result<Option<Outcome>, Failure> {
        let (name, number) = (work.name, work.number);
        let read = work.position();
        if let Err(failure) = check_unchanged(read, line.database().position()) {
            return Ok(Some(refused(work, failure)));
        }
        let Begun { after, reader, .. } = work.begun();
        let savepoints = reader.as_deref().map(|reader| {
            let placed = lock(reader);
            placed.pinned.savepoints().to_vec()
        });
        let (start, after) = (
            Start {
                number,
                read,
                savepoints: savepoints.unwrap_or_default(),
            },
            *after,
        );
        match line.begin(name, start, (after, term), until).await {
            Ok(_) => drop(work),
            Err(failure) if failure.kind == FailureKind::Sql => {
                return Ok(Some(refused(work, failure)));
            }
            Err(failure) if failure.kind == FailureKind::Deadline => {
                // As SQLite says when others write for too long. The client may try again.
                let busy = Failure::new(FailureKind::Overloaded, failure.message);
                return Ok(Some(refused(work, busy)));
            }
            Err(failure) => return Err(failure),
        }
        // What it had read before was confirmed then.
        if read.is_none() {
            let leads = self.leads_in_time(term, until).await;
            if !matches!(leads, Ok(true)) {
                line.give_up(name);
                return Ok(leads.err().map(ended_late));
            }
        }
        let ran = line.go_on((name, number), run, until).await;
        ran.map(Some)
    }

    /// Reads where it is, or on a SQL thread if that takes long. The transaction stays open.
    async fn read_pinned(
        &self,
        line: &Line,
        reader: &Arc<Mutex<Placed>>,
        run: &Run,
        until: Deadline,
    ) -> Result<Result<(Rendered, Position), ReadError>, Failure> {
        let limit = until.expires.into_std();
        let inline = Control {
            deadline: limit.min(Instant::now() + INLINE_WAIT),
            steps_max: Some(self.config.inline_steps_max),
        };
        let (bounds, served_by) = (self.context.answer, self.context.served_by.clone());
        let mut sink = run.renderer(bounds, &served_by);
        let read = lock(reader)
            .pinned
            .read(&run.statements, &inline, &mut sink);
        match read {
            Err(ReadError::Budget { .. } | ReadError::Busy { .. } | ReadError::Deadline) => {}
            read => return Ok(read.map(|position| (sink.finish(), position))),
        }
        let (reader, run) = (Arc::clone(reader), run.clone());
        let read = move |turn: &ReadPermit| {
            let mut sink = run.renderer(bounds, &served_by);
            let position = lock(&reader)
                .pinned
                .read_in(turn, &run.statements, &mut sink)?;
            Ok((sink.finish(), position))
        };
        let threads = &*self.environment.threads;
        let read = line.database().queue_read(threads, limit, read).await;
        read.ok_or_else(shut_down)
    }
}

/// The transaction goes on without what was refused.
fn refused(work: AtWork<'_>, failure: Failure) -> Outcome {
    work.put_back();
    Outcome::Refused {
        failure,
        is_open: true,
    }
}

/// The deadline passed before this node knew that it still leads. The transaction is over, and may be tried again.
fn ended_late(failure: Failure) -> Outcome {
    Outcome::Refused {
        failure: Failure::new(FailureKind::Overloaded, failure.message),
        is_open: false,
    }
}
