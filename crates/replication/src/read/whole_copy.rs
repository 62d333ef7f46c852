//! Reads of a whole copy, which every kind of node serves: exports and verification.

use std::time::Duration;

use tidemark_engine::{Database, EngineError, ExportError, ReadError, VerifyError};
use tidemark_host::budget::{Budget, Holder, Reservation};
use tidemark_protocol::node::Verification;
use tidemark_protocol::{Failure, FailureKind};

/// Takes one of the node's export permits. `holders` is the error message's word for the running operations.
pub fn export_permit(budget: &Budget, holders: &str) -> Result<Reservation, Failure> {
    budget.exports.try_reserve(Holder::NODE, 1).ok_or_else(|| {
        let max = budget.exports.size();
        let text = format!("{max} {holders} are running, which is this node's limit");
        Failure::overloaded(text).retry_after(Duration::from_secs(5))
    })
}

/// Converts an export error to the client's `Failure`. `of_read` converts read errors.
pub fn export_failure(error: ExportError, of_read: impl FnOnce(ReadError) -> Failure) -> Failure {
    match error {
        ExportError::Plan(error) => Failure::bad_request(error.to_string()),
        ExportError::Read(error) => of_read(error),
        ExportError::Unwanted => Failure::unavailable(error.to_string()),
        error => Failure::internal(error.to_string()),
    }
}

/// Recomputes the checksum of all pages. It blocks.
pub fn verify(database: &Database) -> Result<Verification, Failure> {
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
