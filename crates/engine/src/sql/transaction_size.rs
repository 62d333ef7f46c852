//! Fails the statement with which a transaction outgrows its record, so that a client does not learn of that only at its COMMIT.

use super::authorizer::StatementFacts;
use super::errors::{error_with_code, failure};
use super::{RunError, RunOptions, Sql};
use crate::ffi::Code;

impl Sql {
    /// Checks the size after a statement that writes. `stepped` is its result.
    pub(super) fn check_size(
        &mut self,
        stepped: Result<(), RunError>,
        facts: &StatementFacts,
        options: &RunOptions<'_>,
        statement: usize,
    ) -> Result<(), RunError> {
        // SQLite's cache holds changed pages back, and may exceed its size by those in use. Near the limit they must be counted.
        let cached_max = 2 * self.cache_size.bytes();
        if !(options.is_too_large)(cached_max.max(1)) {
            return stepped;
        }
        let checked = stepped.and_then(|()| {
            let connection = &self.connection;
            let flushed = connection.flush_cache();
            flushed.map_err(|code| failure(connection, code, None, statement, "write pages"))?;
            let message = "the transaction is too large".to_owned();
            match (options.is_too_large)(0) {
                true => Err(error_with_code(message, Code(Code::FULL), statement)),
                false => Ok(()),
            }
        });
        if checked.is_err() {
            // The index only adds advice to the error, so a failure to find it does not matter.
            let index = (facts.vectors).find_written_index(&self.connection, &facts.written);
            self.large_index = index.ok().flatten();
        }
        checked
    }

    /// Returns the vector index that a statement was writing when the transaction ran out of room.
    pub(crate) fn take_large_index(&mut self) -> Option<String> {
        self.large_index.take()
    }
}
