//! Transactions that stay open between requests, as a node takes them: step by step.
//!
//! Only the node that leads has them, each under a name that whoever begins it draws. The record of the commit has that
//! name as its request, so any later leader can say how a commit ended whose answer was lost.

use std::time::Duration;

use crate::connection::ConnectionState;
use crate::contract::{ReadContract, Why};
use crate::error::Failure;
use crate::id::{DatabaseId, RequestId};
use crate::node::Answer;
use crate::render::{AnswerBounds, AnswerShape, Renderer, ServedBy, ValueForm};
use crate::rights::Rights;
use crate::value::Statement;

/// What comes next in a transaction.
#[derive(Clone, PartialEq, Debug)]
pub struct Step {
    /// Of this database.
    pub database: DatabaseId,
    /// Its name.
    pub transaction: RequestId,
    /// How many steps it has had. One that comes twice is not taken again.
    pub number: u32,
    /// What to do.
    pub action: Action,
    /// What its client has seen: what it commits is later than that.
    pub read: ReadContract,
    /// By when, from now.
    pub deadline: Duration,
    /// What the client may do here. See [`Execute::rights`](crate::Execute::rights).
    pub rights: Rights,
}

/// What to do in a step.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    /// Begin it. An open one of the same name is undone.
    Begin {
        /// What for.
        mode: Mode,
    },
    /// Run statements, savepoints among them.
    Run(Run),
    /// Commit it.
    Commit,
    /// Undo it. Whatever its number.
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
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// To read one state. What would write is refused. Nobody waits for its end.
    Read,
    /// To read one state, and perhaps to write. Its first write is refused if anything was committed since that state;
    /// otherwise it goes on as one that was begun to write.
    Deferred,
    /// To write. It begins once no other such transaction is open and nobody waited for longer.
    Write,
}

/// What came of a step.
#[derive(Clone, PartialEq, Debug)]
pub enum StepResult {
    /// It was done. Only statements have results.
    Answer(Answer),
    /// It was refused.
    Refused {
        /// Why.
        failure: Failure,
        /// Whether the transaction is open still, without what was refused.
        is_open: bool,
    },
    /// The transaction was over already.
    Ended(EndReason),
    /// The step was taken before, or others are still to come before it. The transaction is as it was.
    OutOfOrder,
    /// This node has no open transactions. Only one that does not lead says so.
    Forward(Why),
}

/// How a transaction ended that its client takes for open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndReason {
    /// It was committed.
    Committed,
    /// It was undone, for its client did nothing while others waited.
    Idle {
        /// For how long.
        after: Duration,
    },
    /// It was undone, for others waited and it took long.
    Long {
        /// How long.
        after: Duration,
    },
    /// It was undone with the leadership under which it was begun, or long ago.
    Lost,
}
