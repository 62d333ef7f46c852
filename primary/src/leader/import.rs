//! Imports a file of SQL as one transaction, without loading it into memory.

use std::sync::Arc;

use tidemark_engine::{SqlFile, SqlFileError};
use tidemark_host::{Deadline, on_thread};
use tidemark_protocol::dump::check_file;
use tidemark_protocol::env::StoredFile;
use tidemark_protocol::node::Answer;
use tidemark_protocol::{Call, DatabaseId, Failure, TableRights};

use super::{Leader, LeaderError, Pending};
use crate::failures::within;

impl Leader<'_> {
    pub(crate) async fn import(
        &self,
        database: DatabaseId,
        file: Arc<dyn StoredFile>,
        tables: Option<Arc<TableRights>>,
        call: Call,
    ) -> Pending<Answer> {
        let ran = self.run_import(database, file, tables, call).await;
        ran.unwrap_or_else(Pending::from)
    }

    async fn run_import(
        &self,
        database: DatabaseId,
        file: Arc<dyn StoredFile>,
        tables: Option<Arc<TableRights>>,
        call: Call,
    ) -> Result<Pending<Answer>, LeaderError> {
        let deadline = Deadline::of(&call);
        let request = call.request.expect("an import has an id");
        let (catalogue, handle) = within(deadline, self.open(database, deadline)).await??;
        self.check_not_written_before(&handle, Some(request))
            .await?;
        let file = within(deadline, self.open_sql(file)).await??;
        let written = handle
            .import(file, (call, tables), self.term, deadline)
            .await;
        let pending = Pending::of_writer(handle.id(), written);
        Ok(pending.map(|written| written.into_answer(catalogue.bookmark_key(), handle.id())))
    }

    /// Reads the whole file, to check its encoding and that it is not cut off.
    async fn open_sql(&self, file: Arc<dyn StoredFile>) -> Result<SqlFile, Failure> {
        let open = || {
            let file = SqlFile::open(file).map_err(|error| match error {
                SqlFileError::Encoding { .. } => Failure::bad_request(error.to_string()),
                SqlFileError::Io(_) => Failure::internal(error.to_string()),
            })?;
            check_file(file.text()).map_err(|cut| Failure::bad_request(cut.to_string()))?;
            Ok(file)
        };
        let opened = on_thread(&*self.context.environment.threads, open).await;
        opened.unwrap_or_else(|| Err(Failure::internal("the thread that read the file panicked")))
    }
}
