//! The header `tidemark-read-only`. Such a request changes nothing, whatever its token may do.
//!
//! Its statements run with only the right `read`, so SQLite decides whether they write. An operation is refused unless it only reads.

use std::sync::atomic::Ordering;

use axum::http::HeaderMap;
use tidemark_protocol::{Call, Failure, Right, failure_texts};

use super::Caller;
use crate::http::options::is_read_only;

impl Caller<'_> {
    pub(crate) fn note_read_only(&self, headers: &HeaderMap) -> Result<(), Failure> {
        self.is_read_only
            .store(is_read_only(headers)?, Ordering::Relaxed);
        Ok(())
    }

    /// Fails if the request is read-only.
    pub fn check_may_change(&self) -> Result<(), Failure> {
        match self.is_read_only.load(Ordering::Relaxed) {
            true => Err(failure_texts::read_only()),
            false => Ok(()),
        }
    }

    /// Takes the right to write from the call of a read-only request. Returns whether it had that.
    pub(super) fn give_up_writing(&self, call: &mut Call) -> bool {
        let gives_up = self.is_read_only.load(Ordering::Relaxed) && call.rights.has(Right::Write);
        if gives_up {
            call.rights = Right::Read.into();
        }
        gives_up
    }
}

/// Names the header as the reason for a failure, if the request has given up the right that it lacked.
pub(super) fn explain(failure: Failure, has_given_up: bool) -> Failure {
    match has_given_up
        && [Right::Write, Right::Schema]
            .map(Failure::lacks)
            .contains(&failure)
    {
        true => Failure::bad_request("the SQL would write, but the request is read-only"),
        false => failure,
    }
}
