//! Deduplicates retries through the catalogue's table of [`answers`]. That covers the cases that a database's own request table
//! cannot: operations on a whole database, such as creating it, and writes to a database that was since deleted.

use tidemark_catalogue::answers::{self, AnswerRow, EarlierWrites};
use tidemark_host::timestamp;
use tidemark_protocol::node::Outcome;
use tidemark_protocol::{CatalogueEntry, Failure, RequestId, Statement};

use super::Leader;
use crate::pipeline::DatabaseHandle;

impl Leader<'_> {
    /// Returns the statements that store the answer for retries. They must commit in the request's own transaction.
    pub(super) fn record_answer(
        &self,
        request: Option<RequestId>,
        entry: &CatalogueEntry,
        outcome: &Outcome,
    ) -> Vec<Statement> {
        let row = request.map(|request| AnswerRow::new(request, entry, outcome, self.now_ms()));
        row.map_or_else(Vec::new, |row| {
            row.record(self.context.environment.clock.expiry_ms())
        })
    }

    /// Refuses an operation whose request id has a stored answer.
    ///
    /// The gateway has looked for that answer too, but perhaps before this voter had applied the entries of earlier terms.
    pub(crate) async fn check_not_answered(
        &self,
        request: Option<RequestId>,
    ) -> Result<(), Failure> {
        match request {
            Some(request) if self.cluster.first_answer(request).await?.is_some() => {
                Err(answers::already_answered())
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Refuses a write whose first try went to an earlier database of the same name.
    pub(crate) async fn check_not_written_before(
        &self,
        handle: &DatabaseHandle,
        request: Option<RequestId>,
    ) -> Result<(), Failure> {
        let Some(request) = request else {
            return Ok(());
        };
        // Read the earlier write ids only once: they are in the catalogue before the database gets its name.
        let earlier = match handle.earlier_writes.get() {
            Some(earlier) => earlier,
            None => {
                let read = || self.read_earlier_writes(handle);
                Box::pin(handle.earlier_writes.get_or_try_init(read)).await?
            }
        };
        if earlier.ids.binary_search(&request).is_err() {
            return self.check_ids_complete(earlier);
        }
        let text = "an earlier try of this request may have written to a database of this name, which was deleted afterwards. \
                    The request did not run again, and its first answer is no longer known. An undeleted database has \
                    what the first try committed; to write anew, use a new request id";
        Err(Failure::bad_request(text))
    }

    fn check_ids_complete(&self, earlier: &EarlierWrites) -> Result<(), Failure> {
        if earlier.cut_until_ms == 0 || earlier.cut_until_ms <= self.now_ms() {
            return Ok(());
        }
        let text = format!(
            "a database of this name was deleted after more writes than there was room to remember, and this may be a retry \
             of one of them. Write again after {}, or use a database of another name",
            timestamp(earlier.cut_until_ms)
        );
        Err(Failure::bad_request(text))
    }

    async fn read_earlier_writes(&self, handle: &DatabaseHandle) -> Result<EarlierWrites, Failure> {
        let name = (self.catalogue.require()?.owned(handle.id())).map(|it| it.name.clone());
        let name = name.ok_or_else(|| Failure::no_database(handle.uuid()))?;
        answers::earlier_writes(&*self.catalogue, &name).await
    }
}
