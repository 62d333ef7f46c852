//! Reads a connection's schema within the node's memory, and keeps it from outgrowing that.
//!
//! A connection reads it only for its first statement. One that applies or copies pages never does, so a node can always start.

use std::ffi::CString;

use tidemark_protocol::sql::tokens;

use super::errors::{coded, engine_error, failure};
use super::{RunError, Sql};
use crate::ffi::{Code, refusal};

impl Sql {
    /// To be called before the connection runs SQL.
    #[inline]
    pub(crate) fn load_schema(&mut self) -> Result<(), RunError> {
        self.cache_kib_to_set
            .map_or(Ok(()), |kib| self.set_cache(kib))
    }

    /// SQLite reads the schema for this PRAGMA.
    #[cold]
    fn set_cache(&mut self, kib: u32) -> Result<(), RunError> {
        let pragma =
            CString::new(format!("PRAGMA cache_size=-{kib}")).expect("a number has no zero byte");
        let (connection, doing) = (&self.connection, "read the schema");
        let _account = connection.open_account();
        connection
            .run_internal(&pragma)
            .map_err(|code| match refusal() {
                Some(_) => failure(connection, Code(Code::NOMEM), None, 0, doing),
                None => RunError::Storage(engine_error(connection, code, doing)),
            })?;
        connection.measure_schema();
        self.cache_kib_to_set = None;
        Ok(())
    }

    /// Loads the schema, which has this version, and drops the statements of older ones. SQLite would recompile those by
    /// itself, but their facts would still describe the old views.
    pub(crate) fn use_schema(&mut self, version: u32) -> Result<(), RunError> {
        self.load_schema()?;
        if self.cached_for_schema.replace(version) != Some(version) {
            self.cached.clear();
            self.read_schema();
        }
        Ok(())
    }

    /// Refuses the CREATE or ALTER that `sql` begins with, if the schema is too large already. A DROP passes.
    pub(super) fn check_schema_may_grow(
        &self,
        sql: &str,
        statement: usize,
    ) -> Result<(), RunError> {
        match self.connection.exceeded_schema_limit() {
            Some(limit) if !tokens(sql).next().is_some_and(|word| word.is("DROP")) => {
                let text = format!(
                    "this database's schema takes more than {} MiB, an eighth of the node's memory; drop tables, views or \
                     triggers, or give the node more memory",
                    limit >> 20
                );
                Err(coded(text, Code(Code::NOMEM), statement))
            }
            _ => Ok(()),
        }
    }
}
