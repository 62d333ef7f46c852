//! Imports a file of SQL as one transaction, without loading it into memory.

use std::sync::Arc;

use tidemark_engine::{SqlFile, SqlFileError};
use tidemark_host::{Deadline, on_thread};
use tidemark_protocol::env::StoredFile;
use tidemark_protocol::node::Answer;
use tidemark_protocol::{Call, DatabaseId, Failure, FailureKind, TableRights};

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

    /// Reads the whole file once, to check its encoding.
    async fn open_sql(&self, file: Arc<dyn StoredFile>) -> Result<SqlFile, Failure> {
        let opened = on_thread(&*self.context.environment.threads, || SqlFile::open(file)).await;
        let opened = opened.unwrap_or_else(|| {
            let panicked = std::io::Error::other("the thread that read it panicked");
            Err(panicked.into())
        });
        opened.map_err(|error| {
            let kind = match &error {
                SqlFileError::Encoding { .. } => FailureKind::BadRequest,
                SqlFileError::Io(_) => FailureKind::Internal,
            };
            Failure::new(kind, error.to_string())
        })
    }
}
