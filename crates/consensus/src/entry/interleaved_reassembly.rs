//! Reassembles a very large command, whose chunks are interleaved with other entries in the Raft log.
//!
//! - At most one command is incomplete. It is discarded by the first chunk of another command, or by an entry of another term.
//! - Duplicate and out-of-order chunks are ignored, so the leader may safely propose chunks again.
//! - While a command is incomplete, the persisted log index stays before its first chunk, so a restart replays all chunks. The
//!   [`crate::Manifest`] shows which later commands the database files already contain.
//! - Each chunk is verified and written to a temporary [`Spill`] file, so reassembly needs little memory.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tidemark_engine::Spill;
use tidemark_host::DiskPath;
use tidemark_protocol::Term;
use tidemark_protocol::transaction::{RecordAssembler, TransactionError};

use super::chunk::Chunk;
use super::command::{Command, CommandError};
use super::reassembly::Reassembled;
use crate::Disk;

/// The large command that this node is proposing in chunks as leader. It is kept whole, so the leader skips reassembly.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnCommand(Arc<Mutex<Option<(Term, u64, Command)>>>);

impl OwnCommand {
    /// Registers the command until the guard is dropped.
    pub(crate) fn register(&self, term: Term, number: u64, command: Command) -> OwnCommandGuard {
        *self.0.lock() = Some((term, number, command));
        OwnCommandGuard(self.clone())
    }

    fn get(&self, term: Term, number: u64) -> Option<Command> {
        let held = self.0.lock();
        let (of, is, command) = held.as_ref()?;
        (*of == term && *is == number).then(|| command.clone())
    }
}

/// Clears the [`OwnCommand`] when it is dropped.
#[derive(Debug)]
pub(crate) struct OwnCommandGuard(OwnCommand);

impl Drop for OwnCommandGuard {
    fn drop(&mut self) {
        *self.0.0.lock() = None;
    }
}

/// The command that is being reassembled, if any. `P` is the state of the log before its first chunk.
#[derive(Debug)]
pub(crate) struct InterleavedReassembly<P> {
    /// The directory on whose disk the chunks are kept.
    directory: DiskPath,
    disk: Disk,
    own_command: OwnCommand,
    open: Option<Incomplete<P>>,
}

#[derive(Debug)]
struct Incomplete<P> {
    term: Term,
    /// The header that the next chunk must have.
    next: Chunk,
    before: P,
    record: Record,
}

#[derive(Debug)]
enum Record {
    OwnCommand(Command),
    RecordAssembler(Box<RecordAssembler>),
}

impl<P> InterleavedReassembly<P> {
    pub(crate) fn new(directory: DiskPath, disk: Disk, own_command: OwnCommand) -> Self {
        Self {
            directory,
            disk,
            own_command,
            open: None,
        }
    }

    /// Returns the state of the log before the first chunk of the incomplete command.
    pub(crate) fn before(&self) -> Option<&P> {
        self.open.as_ref().map(|open| &open.before)
    }

    /// Notes an entry of `term`, and discards an incomplete command from another term.
    pub(crate) fn observe(&mut self, term: Term) {
        if self.open.as_ref().is_some_and(|open| open.term != term) {
            self.discard();
        }
    }

    /// Discards the incomplete command.
    pub(crate) fn discard(&mut self) {
        if let Some(open) = self.open.take() {
            let (number, end, length) = (open.next.number, open.next.offset, open.next.length);
            let term = open.term;
            tracing::warn!(%term, number, end, length, "a command that was spread over the log was not completed");
        }
    }

    /// Processes the next log entry, which is a chunk. `before` returns the state of the log before it.
    pub(crate) async fn take(
        &mut self,
        term: Term,
        chunk: Chunk,
        before: impl FnOnce() -> P,
    ) -> io::Result<Reassembled> {
        self.observe(term);
        let is_known = |open: &Incomplete<P>| open.next.number == chunk.number;
        if chunk.offset == 0 && !self.open.as_ref().is_some_and(is_known) {
            self.discard();
            self.open = Some(self.begin(term, &chunk, before()).await?);
        }
        let Some(open) = self.open.as_mut().filter(|open| is_known(open)) else {
            return Ok(Reassembled::Stray);
        };
        if chunk.end() <= open.next.offset as usize {
            return Ok(Reassembled::Incomplete);
        }
        if chunk.offset != open.next.offset {
            return Ok(Reassembled::Stray);
        }
        open.next.offset += u32::try_from(chunk.data.len()).expect("validated");
        let is_complete = open.next.offset == open.next.length;
        let Some(Incomplete {
            term,
            next,
            before,
            record,
        }) = self.open.take()
        else {
            unreachable!("looked at above");
        };
        let record = match record {
            Record::OwnCommand(command) if is_complete => return Ok(Reassembled::Command(command)),
            Record::RecordAssembler(arriving) if is_complete => {
                let completed = self.disk.run(move || complete(*arriving, &chunk)).await?;
                return completed.map(Reassembled::Command);
            }
            Record::OwnCommand(command) => Record::OwnCommand(command),
            Record::RecordAssembler(mut arriving) => {
                let add = move || arriving.push(&chunk.data.on_heap()).map(|()| arriving);
                Record::RecordAssembler(self.disk.run(add).await??)
            }
        };
        self.open = Some(Incomplete {
            term,
            next,
            before,
            record,
        });
        Ok(Reassembled::Incomplete)
    }

    async fn begin(&self, term: Term, first: &Chunk, before: P) -> io::Result<Incomplete<P>> {
        let record = match self.own_command.get(term, first.number) {
            Some(command) => Record::OwnCommand(command),
            None => {
                let directory = self.directory.clone();
                let file = self.disk.run(move || Spill::new(&directory)).await??;
                Record::RecordAssembler(Box::new(RecordAssembler::new(Box::new(file))))
            }
        };
        Ok(Incomplete {
            term,
            next: first.without_data(),
            before,
            record,
        })
    }
}

fn complete(mut arriving: RecordAssembler, last: &Chunk) -> io::Result<Command> {
    arriving.push(&last.data.on_heap())?;
    let transaction = arriving.finish();
    let transaction = transaction.map_err(|error: TransactionError| {
        io::Error::new(io::ErrorKind::InvalidData, CommandError::from(error))
    })?;
    Ok(Command::Transaction(transaction))
}
