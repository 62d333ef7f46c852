//! The one way in which the result of a request leaves the leader.
//!
//! A query, a step of a transaction, an operation and another voter's request each end as a [`Pending`] result. Only
//! [`Leader::release`] opens that:
//!
//! 1. If the result shows a state of a database's writer, it waits for the holders of read leases ([`super::holders`]).
//! 2. It confirms the term, unless a commit or an earlier confirmation has done so for this result.
//! 3. It checks that no recovered cell has replaced this one. This comes last, because the process may be paused in any wait.

use tidemark_host::Deadline;
use tidemark_protocol::lease::LeaseNote;
use tidemark_protocol::{Call, Failure, FailureKind, LocalId, Position};

use super::holders::depends_on_content;
use super::{Leader, LeaderError};
use crate::pipeline::WriteResult;
use crate::sabotage;

/// A result that no client may see yet.
#[must_use]
pub(crate) struct Pending<T> {
    result: Result<T, LeaderError>,
    confirmation: Confirmation,
    /// The database whose writer gave the result, and the state if the answer's bookmark names it.
    shown: Option<(LocalId, Option<Position>)>,
    /// Only a fault that a test injects depends on this.
    is_of_operation: bool,
}

/// How the term must still be confirmed.
#[derive(Clone, Copy)]
enum Confirmation {
    Done,
    /// By the lease while that is valid, and else by a majority.
    ByLease,
    ByQuorum,
}

impl<T> Pending<T> {
    /// A result for which the term is confirmed already, as strictly as the request asks for.
    pub(crate) fn confirmed(result: Result<T, Failure>) -> Self {
        Self::new(result, Confirmation::Done)
    }

    /// A result that was read from this node's state, which a later leader may have changed.
    pub(crate) fn unconfirmed(result: Result<T, Failure>) -> Self {
        Self::new(result, Confirmation::ByLease)
    }

    /// The result of work whose success proves the term, as a commit does. Its failure proves nothing.
    pub(crate) fn confirmed_if_ok(result: Result<T, Failure>) -> Self {
        match result {
            Ok(_) => Self::confirmed(result),
            Err(_) => Self::unconfirmed(result),
        }
    }

    fn new(result: Result<T, Failure>, confirmation: Confirmation) -> Self {
        Self {
            result: result.map_err(LeaderError::Failed),
            confirmation,
            shown: None,
            is_of_operation: false,
        }
    }

    /// Marks that the result is that of an operation.
    pub(crate) fn for_operation(mut self) -> Self {
        self.is_of_operation = true;
        self
    }

    /// Marks that the result shows a state of this database. Without a position, that may be any committed state.
    pub(super) fn showing(self, database: LocalId, position: Option<Position>) -> Self {
        let shown = Some((database, position));
        Self { shown, ..self }
    }

    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Pending<U> {
        Pending {
            result: self.result.map(convert),
            confirmation: self.confirmation,
            shown: self.shown,
            is_of_operation: self.is_of_operation,
        }
    }
}

impl Pending<WriteResult> {
    /// The result of a request that the writer of `database` has run.
    pub(super) fn of_writer(database: LocalId, written: Result<WriteResult, Failure>) -> Self {
        let (confirmation, position) = match &written {
            Ok(written) if written.wrote => (Confirmation::Done, Some(written.position)),
            Ok(unchanged) => (Confirmation::ByQuorum, Some(unchanged.position)),
            Err(_) => (Confirmation::ByLease, None),
        };
        Self::new(written, confirmation).showing(database, position)
    }
}

impl<T> From<LeaderError> for Pending<T> {
    /// The result of a request that has ended early.
    fn from(error: LeaderError) -> Self {
        Self {
            result: Err(error),
            confirmation: Confirmation::ByLease,
            shown: None,
            is_of_operation: false,
        }
    }
}

impl Leader<'_> {
    /// Returns a result once a client may see it. Also returns the read lease that it has waited for, if any.
    pub(crate) async fn release<T>(
        &self,
        pending: Pending<T>,
        call: &Call,
    ) -> Result<(T, Option<LeaseNote>), LeaderError> {
        let result = match pending.result {
            Ok(answer) => Ok(answer),
            Err(LeaderError::Failed(failure)) if depends_on_state(&failure) => Err(failure),
            Err(error) => return Err(error),
        };
        if let Some((database, Some(position))) = pending.shown {
            debug_assert!(
                self.is_committed(database, position) || sabotage::answers_before_commit(),
                "an answer shows {position} of database {database}, which is not committed"
            );
        }
        let mut waited = None;
        if let Some((database, position)) = pending.shown
            && result.as_ref().err().is_none_or(depends_on_content)
        {
            waited = self.await_holders(database, position, call).await?;
        }
        let deadline = Deadline::of(call);
        let leads = match pending.confirmation {
            Confirmation::Done => true,
            Confirmation::ByLease if self.has_lease(deadline).await => true,
            Confirmation::ByLease | Confirmation::ByQuorum => {
                self.confirm_or_time_out(deadline).await?
            }
        };
        if !leads {
            return Err(LeaderError::NotLeading);
        }
        if pending.is_of_operation
            && pending.shown.is_none()
            && sabotage::answers_in_replaced_cell()
        {
            return Ok((result?, waited));
        }
        let answer = self.tracker.check.ok_unless_replaced(result).await?;
        Ok((answer, waited))
    }

    /// Returns false only if this node's copy proves it. That copy may have been removed or damaged since the result was made.
    fn is_committed(&self, database: LocalId, position: Position) -> bool {
        let newest = self.databases.newest_committed(database);
        newest.is_none_or(|newest| newest.reached(&position)) || self.databases.is_empty(database)
    }

    async fn has_lease(&self, deadline: Deadline) -> bool {
        self.consensus.has_other_voters() && self.confirm_by_lease(deadline).await
    }
}

/// Whether a failure says something about the cell's state, such as that a name is taken. The others need none of the steps.
fn depends_on_state(failure: &Failure) -> bool {
    !failure.kind.retryable() && failure.kind != FailureKind::Internal
}
