//! Interactive transactions, which stay open on the leader between requests and run one [`Step`] at a time.
//!
//! A transaction's id is the id of its first request, or else random. The commit is stored in the Raft log with that id, so if its
//! response is lost, even a new leader can report whether it committed.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::connection_state::ConnectionState;
use crate::contract::{ReadContract, Why};
use crate::error::Failure;
use crate::id::{DatabaseId, RequestId};
use crate::node::{Answer, Call};
use crate::render::{AnswerBounds, AnswerShape, Renderer, ServedBy, ValueForm};
use crate::table_rights::TableRights;
use crate::value::Statement;

/// One action in an interactive transaction.
#[derive(Clone, PartialEq, Debug)]
pub struct Step {
    /// The caller and the deadline.
    pub call: Call,
    /// The database.
    pub database: DatabaseId,
    /// The transaction's id.
    pub transaction: RequestId,
    /// The sequence number of this action within the transaction, from 0. It keeps a retry from running twice.
    pub number: u32,
    /// What to do.
    pub action: Action,
    /// The state that the client has seen. The transaction commits after it.
    pub read: ReadContract,
}

/// What to do in a step.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    /// Begin the transaction. An open one with the same id is rolled back.
    Begin {
        /// Whether the transaction reads or writes.
        mode: Mode,
    },
    /// Run statements, savepoints among them.
    Run(Run),
    /// Commit the transaction.
    Commit,
    /// Roll the transaction back. The number of the step is ignored.
    RollBack,
}

/// Statements for an open transaction.
#[derive(Clone, PartialEq, Debug)]
pub struct Run {
    /// The statements.
    pub statements: Vec<Statement>,
    /// Shape of the answer.
    pub shape: AnswerShape,
    /// The encoding of values in the response.
    pub form: ValueForm,
    /// The state of the client's connection.
    pub connection: ConnectionState,
    /// The tables to which the caller is limited, if any.
    pub tables: Option<Arc<TableRights>>,
    /// See [`Call::hides_traces`](crate::Call::hides_traces).
    pub hides_traces: bool,
}

impl Run {
    /// Returns a renderer for the statements' results.
    pub fn renderer(&self, bounds: AnswerBounds, served_by: &ServedBy) -> Renderer {
        Renderer::new(self.shape, self.form, bounds, served_by)
            .on(Some(self.connection.clone()))
            .limited_to(self.tables.clone())
            .hiding_traces(self.hides_traces)
    }
}

/// The access mode of an interactive transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Read-only, on one snapshot. Writes are refused. It blocks no other transaction.
    Read,
    /// Starts on a snapshot, and upgrades at its first write. That write fails if anything was committed since the snapshot.
    Deferred,
    /// Takes the database's write lock at the start. Waiters get the lock in order of arrival.
    Write,
}

/// The result of a step.
#[derive(Clone, PartialEq, Debug)]
pub enum StepResult {
    /// The step succeeded. Only statements have results.
    Answer(Answer),
    /// The step failed.
    Refused {
        /// The cause.
        failure: Failure,
        /// Whether the transaction is still open, without the effects of what failed.
        is_open: bool,
    },
    /// The transaction had ended before this step.
    Ended(EndReason),
    /// The step's number is not the next one expected. The transaction is unchanged.
    OutOfOrder,
    /// This node is not the leader, so the gateway must forward the request.
    Forward(Why),
}

/// What an open transaction keeps waiting. It is always something in the transaction's own database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
pub enum Blocked {
    /// A write, a move or a deletion.
    #[display("another request waited for the write lock of its database")]
    Writer,
    /// A transaction that reads.
    #[display(
        "another transaction waited for one of its database's readers, which were all in use"
    )]
    Reader,
    /// A checkpoint that is due.
    #[display(
        "its snapshot kept the WAL of its database from starting over, although 16 MB or more were written"
    )]
    Checkpoint,
}

/// The reason why a transaction ended while its client believed that it was open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndReason {
    /// The transaction was committed.
    Committed,
    /// The client rolled the transaction back.
    RolledBack,
    /// Rolled back, because the client was idle for too long.
    Idle {
        /// How long the client was idle.
        after: Duration,
        /// What waited for the transaction, and so shortened its time limit.
        blocked: Option<Blocked>,
    },
    /// Rolled back, because the transaction stayed open too long while others waited.
    Long {
        /// How long the transaction was open.
        after: Duration,
        /// What waited for it.
        blocked: Blocked,
    },
    /// Rolled back when the leader's term ended or the database moved, or so long ago that the reason is no longer stored.
    Lost,
}
