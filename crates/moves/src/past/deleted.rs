//! Lists the deleted databases of all cells. Only the cell that deleted a database lists it.

use futures_util::future::{BoxFuture, try_join_all};
use serde::{Deserialize, Serialize};
use tidemark_protocol::node::DeletedDatabase;
use tidemark_protocol::{DatabaseId, Failure};

use super::Search;
use super::remote::{PAST_PATH, PastRequest};

/// Serializes a [`DeletedDatabase`] between cells, including `is_undeleted`, which clients do not get.
#[derive(Serialize, Deserialize)]
#[serde(remote = "DeletedDatabase")]
struct AllFields {
    uuid: DatabaseId,
    name: String,
    created_at: String,
    deleted_at: String,
    is_undeleted: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Deleted(#[serde(with = "AllFields")] pub(super) DeletedDatabase);

impl Search<'_> {
    /// Lists all deleted databases, or those of one name, the last deletion first. Fails unless every cell answers.
    pub fn deleted<'a>(
        &'a self,
        name: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<DeletedDatabase>, Failure>> {
        Box::pin(async move {
            let directory = self.history.directory();
            let Some(cells) = directory.cells() else {
                return self.history.deleted_here(name).await;
            };
            let question = &PastRequest::Deleted(name.map(str::to_owned));
            let mut asked = Vec::new();
            for cell in cells
                .living()
                .map(|cell| cell.id)
                .filter(|cell| *cell != self.own)
            {
                let deadline = self.deadline_for(question);
                asked.push(async move {
                    let listed = directory.call::<Vec<Deleted>>(cell, PAST_PATH, question, deadline);
                    listed.await.map_err(|failure| {
                        let text = format!(
                            "the deleted databases of cell {cell} cannot be listed: {failure}. Those of other cells can be \
                             undeleted by their UUIDs"
                        );
                        Failure::new(failure.kind, text)
                    })
                });
            }
            let others = try_join_all(asked).await?;
            let mut all = self.history.deleted_here(name).await?;
            all.extend(others.into_iter().flatten().map(|deleted| deleted.0));
            all.sort_by(|a, b| b.deleted_at.cmp(&a.deleted_at));
            Ok(all)
        })
    }
}
