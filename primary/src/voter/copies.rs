//! Gives change streams and watched queries access to a voter's databases.

use std::sync::Arc;

use async_trait::async_trait;
use tidemark_engine::Listeners;
use tidemark_protocol::{DatabaseId, Execute, Executed, Failure, Names, Seq, Sql};
use tidemark_watch::{Copies, CopyInfo, OpenCopy};

use super::Primary;

#[async_trait]
impl Copies for Primary {
    fn listeners(&self) -> &Arc<Listeners> {
        &self.databases.listeners
    }

    fn find(&self, database: DatabaseId) -> Option<CopyInfo> {
        self.resources.check_rejoined().ok()?;
        let catalogue = self.catalogue.get()?;
        let entry = catalogue.owned(catalogue.local(database))?;
        let position = self.databases.position(entry.id);
        let stale = if self.tracker.contact.election_wait().is_zero() {
            Some("this voter has no contact with a majority of its cell")
        } else if self.progress.lock().is_stale() {
            Some("this voter has fallen behind its cell")
        } else if position.is_none() {
            Some("this voter's copy is being repaired")
        } else {
            None
        };
        Some(CopyInfo {
            id: entry.id,
            key: *catalogue.bookmark_key(),
            position: position
                .filter(|at| at.seq > Seq::ZERO || catalogue.origin(entry.id).is_none()),
            has_jurisdiction: entry.jurisdiction.is_some(),
            leads: self.tracker.serves_with_quorum(),
            stale,
        })
    }

    fn name_of(&self, database: DatabaseId) -> Option<String> {
        self.name(database)
    }

    async fn open(&self, database: DatabaseId) -> Option<OpenCopy> {
        let copy = self.find(database).filter(|copy| copy.position.is_some())?;
        let files = self.databases.reserve_files(copy.id).await;
        let handle = match files {
            Some(_) => self.databases.wake(copy.id).await?,
            None => self.databases.get(copy.id)?,
        };
        handle.check_intact().ok()?;
        Some(OpenCopy::new(
            Arc::clone(handle.database()),
            Arc::new((handle, files)),
        ))
    }

    async fn read(&self, request: Execute) -> Result<Executed, Failure> {
        self.execute(request).await
    }
}
