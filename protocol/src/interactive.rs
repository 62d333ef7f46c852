//! Interactive transactions: they stay open between requests, and run one [`Step`] at a time.
//!
//! Only the leader has them. The gateway names each one after the id of its first request, or else at random. The record of
//! its commit has that name as its request id, so any later leader can say how a commit ended whose answer was lost.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::connection_state::ConnectionState;
use crate::contract::{ReadContract, Why};
use crate::error::Failure;
use crate::id::{DatabaseId, RequestId};
use crate::node::{Answer, Call};
use crate::render::{AnswerBounds, AnswerShape, Renderer, ServedBy, ValueForm};
use crate::value::Statement;

/// One action in an interactive transaction.
#[derive(Clone, PartialEq, Debug)]
pub struct Step {
    /// The caller and the deadline.
    pub call: Call,
    /// The database.
    pub database: DatabaseId,
    /// The name of the transaction.
    pub transaction: RequestId,
    /// The number of steps before this one. A step that arrives twice runs once.
    pub number: u32,
    /// What to do.
    pub action: Action,
    /// The state that the client has seen. The transaction commits after it.
    pub read: ReadContract,
}

/// What to do in a step.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    /// Begin the transaction. An open one of the same name is rolled back.
    Begin {
        /// Whether it reads or writes.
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
    /// Form of the values in it.
    pub form: ValueForm,
    /// The state of the client's connection.
    pub connection: ConnectionState,
}

impl Run {
    /// A sink for their answer.
    pub fn renderer(&self, bounds: AnswerBounds, served_by: &ServedBy) -> Renderer {
        Renderer::new(self.shape, self.form, bounds, served_by).on(Some(self.connection.clone()))
    }
}

/// What a transaction is begun for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// To read one state. What would write is refused. Nobody waits for its end.
    Read,
    /// To read one state, and perhaps to write. Its first write is refused if anything was committed since that state;
    /// otherwise it goes on as one that was begun to write.
    Deferred,
    /// To write. It begins once no other such transaction is open and nobody waited for longer.
    Write,
}

/// The result of a step.
#[derive(Clone, PartialEq, Debug)]
pub enum StepResult {
    /// It was done. Only statements have results.
    Answer(Answer),
    /// It was refused.
    Refused {
        /// The cause.
        failure: Failure,
        /// Whether the transaction is open still, without what was refused.
        is_open: bool,
    },
    /// The transaction had ended before this step.
    Ended(EndReason),
    /// The step was taken before, or others are still to come before it. The transaction is as it was.
    OutOfOrder,
    /// This node has no open transactions. It does not lead, so the gateway forwards the step.
    Forward(Why),
}

/// Why a transaction ended while its client believed that it was open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndReason {
    /// It was committed.
    Committed,
    /// Its client rolled it back.
    RolledBack,
    /// It was rolled back, because its client was idle while others waited.
    Idle {
        /// How long the client was idle.
        after: Duration,
    },
    /// It was rolled back, because it took long while others waited.
    Long {
        /// How long it was open.
        after: Duration,
    },
    /// It was rolled back when its leader's term ended or its database moved, or so long ago that the reason is forgotten.
    Lost,
}
