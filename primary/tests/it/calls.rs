//! Calls a voter as its gateway does, with all rights. The unit tests use this file too.

#![allow(dead_code)] // Each of the two test programs uses a part.

use std::time::Duration;

use async_trait::async_trait;
use tidemark_host::Deadline;
use tidemark_protocol::node::{
    CreateDatabase, DatabaseInfo, Deleted, OperationResult, Restored, Verification,
};
use tidemark_protocol::{
    Admin, Bookmark, Call, DatabaseId, Execute, Failure, Moment, Operation, RequestId, Rights,
};

const OPERATION_LIMIT: Duration = Duration::from_secs(60);

pub(crate) fn call(limit: Duration) -> Call {
    Deadline::after(limit).call(Rights::ALL, None)
}

/// Restarts a request's deadline from now. A test may have built the request long before, or changed its limit.
pub(crate) fn sent(mut execute: Execute) -> Execute {
    execute.call.expires = call(execute.call.limit).expires;
    execute
}

#[async_trait]
pub(crate) trait Operations: Admin {
    async fn ask<T: TryFrom<OperationResult>>(
        &self,
        operation: Operation,
        request: Option<RequestId>,
    ) -> Result<T, Failure> {
        let call = Call {
            request,
            ..call(OPERATION_LIMIT)
        };
        self.perform(call, operation)
            .await
            .map(OperationResult::into_result)
    }

    async fn create(
        &self,
        create: CreateDatabase,
        request: Option<RequestId>,
    ) -> Result<DatabaseInfo, Failure> {
        self.ask(Operation::Create(create), request).await
    }

    async fn delete(
        &self,
        database: DatabaseId,
        request: Option<RequestId>,
    ) -> Result<Deleted, Failure> {
        self.ask(Operation::Delete(database), request).await
    }

    async fn undelete(&self, database: DatabaseId) -> Result<DatabaseInfo, Failure> {
        self.ask(Operation::Undelete(database, None), None).await
    }

    async fn branch(
        &self,
        source: DatabaseId,
        at: Option<Moment>,
        name: &str,
        request: Option<RequestId>,
    ) -> Result<DatabaseInfo, Failure> {
        self.ask(Operation::Branch(source, at, name.to_owned()), request)
            .await
    }

    async fn restore(
        &self,
        database: DatabaseId,
        to: Moment,
        request: Option<RequestId>,
    ) -> Result<Restored, Failure> {
        self.ask(Operation::Restore(database, to, None), request)
            .await
    }

    async fn bookmark_at(&self, database: DatabaseId, at: Moment) -> Result<Bookmark, Failure> {
        self.ask(Operation::BookmarkAt(database, at), None).await
    }

    async fn verify(&self, database: DatabaseId) -> Result<Verification, Failure> {
        self.ask(Operation::Verify(database), None).await
    }
}

impl<T: Admin> Operations for T {}
