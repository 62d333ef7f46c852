//! The command whose parts are spread over the log, with other commands between them.
//!
//! Invariants:
//!
//! - At most one is being gathered. What becomes of it depends on the log alone: the first part of another takes its
//!   place, and an entry of another term ends it. Whatever does not continue it, or repeats what is there, changes nothing;
//!   so the leader may send parts again from where one was refused ([`super::super::spreading`]).
//! - What is durable without the log never has the first part and not the last: before it, the state machine reports
//!   where the log stood before its first part. Other commands lie behind that; the machine knows those that its own
//!   files have ([`crate::manifest`]).
//! - Memory: none to speak of. The pieces go to a file ([`Spill`]), and each is checked as it comes.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tidemark_engine::Spill;
use tidemark_protocol::Term;
use tidemark_protocol::transaction::{Arriving, TransactionError};

use super::{Part, Taken};
use crate::Command;
use crate::command::CommandError;
use crate::disk::Disk;

/// The command that this node itself spreads over the log at the moment: it is not put together here.
#[derive(Clone, Debug, Default)]
pub(crate) struct AtHand(Arc<Mutex<Option<(Term, u64, Command)>>>);

impl AtHand {
    /// Until what this gives is dropped.
    pub(crate) fn hold(&self, term: Term, number: u64, command: Command) -> Held {
        *self.lock() = Some((term, number, command));
        Held(self.clone())
    }

    fn get(&self, term: Term, number: u64) -> Option<Command> {
        let held = self.lock();
        let (of, is, command) = held.as_ref()?;
        (*of == term && *is == number).then(|| command.clone())
    }

    fn lock(&self) -> MutexGuard<'_, Option<(Term, u64, Command)>> {
        self.0.lock()
    }
}

/// See [`AtHand::hold`].
#[derive(Debug)]
pub(crate) struct Held(AtHand);

impl Drop for Held {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

/// See the module. `P` is where the log stood before the first part.
#[derive(Debug)]
pub(crate) struct Gathering<P> {
    /// Where the pieces are kept.
    directory: PathBuf,
    disk: Disk,
    at_hand: AtHand,
    open: Option<Open<P>>,
}

#[derive(Debug)]
struct Open<P> {
    term: Term,
    /// Without its piece.
    next: Part,
    before: P,
    record: Record,
}

#[derive(Debug)]
enum Record {
    AtHand(Command),
    Arriving(Box<Arriving>),
}

impl<P> Gathering<P> {
    pub(crate) fn new(directory: PathBuf, disk: Disk, at_hand: AtHand) -> Self {
        Self {
            directory,
            disk,
            at_hand,
            open: None,
        }
    }

    /// Where the log stood before the first part of what is incomplete.
    pub(crate) fn before(&self) -> Option<&P> {
        self.open.as_ref().map(|open| &open.before)
    }

    /// An entry of `term`, whatever it is.
    pub(crate) fn pass(&mut self, term: Term) {
        if self.open.as_ref().is_some_and(|open| open.term != term) {
            self.drop_open();
        }
    }

    /// Drops what is incomplete.
    pub(crate) fn drop_open(&mut self) {
        if let Some(open) = self.open.take() {
            let (number, end, length) = (open.next.number, open.next.offset, open.next.length);
            let term = open.term;
            tracing::warn!(%term, number, end, length, "a command that was spread over the log was not completed");
        }
    }

    /// The next part in the log. `before` says where that stands before it.
    pub(crate) async fn take(
        &mut self,
        term: Term,
        part: Part,
        before: impl FnOnce() -> P,
    ) -> io::Result<Taken> {
        self.pass(term);
        let is_known = |open: &Open<P>| open.next.number == part.number;
        if part.offset == 0 && !self.open.as_ref().is_some_and(is_known) {
            self.drop_open();
            self.open = Some(self.begin(term, &part, before()).await?);
        }
        let Some(open) = self.open.as_mut().filter(|open| is_known(open)) else {
            return Ok(Taken::Stray);
        };
        if part.end() <= open.next.offset as usize {
            return Ok(Taken::Part);
        }
        if part.offset != open.next.offset {
            return Ok(Taken::Stray);
        }
        open.next.offset += u32::try_from(part.piece.len()).expect("validated");
        let is_complete = open.next.offset == open.next.length;
        let Some(Open {
            term,
            next,
            before,
            record,
        }) = self.open.take()
        else {
            unreachable!("looked at above");
        };
        let record = match record {
            Record::AtHand(command) if is_complete => return Ok(Taken::Command(command)),
            Record::Arriving(arriving) if is_complete => {
                let completed = self.disk.run(move || complete(*arriving, &part)).await?;
                return completed.map(Taken::Command);
            }
            Record::AtHand(command) => Record::AtHand(command),
            Record::Arriving(mut arriving) => {
                let add = move || arriving.push(&part.piece).map(|()| arriving);
                Record::Arriving(self.disk.run(add).await??)
            }
        };
        self.open = Some(Open {
            term,
            next,
            before,
            record,
        });
        Ok(Taken::Part)
    }

    async fn begin(&self, term: Term, first: &Part, before: P) -> io::Result<Open<P>> {
        let record = match self.at_hand.get(term, first.number) {
            Some(command) => Record::AtHand(command),
            None => {
                let directory = self.directory.clone();
                let file = self.disk.run(move || Spill::new(&directory)).await??;
                Record::Arriving(Box::new(Arriving::new(Box::new(file))))
            }
        };
        Ok(Open {
            term,
            next: first.without_piece(),
            before,
            record,
        })
    }
}

fn complete(mut arriving: Arriving, last: &Part) -> io::Result<Command> {
    arriving.push(&last.piece)?;
    let transaction = arriving.finish();
    let transaction = transaction.map_err(|error: TransactionError| {
        io::Error::new(io::ErrorKind::InvalidData, CommandError::from(error))
    })?;
    Ok(Command::Transaction(transaction))
}
