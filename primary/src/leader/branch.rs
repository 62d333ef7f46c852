//! A branch is a database that begins with a present or past state of another one: its *origin*.
//!
//! The content is the branch's first transaction. A small branch has it before it gets its name ([`super::create`]). A
//! large branch is usable earlier:
//!
//! 1. Every member of the cell confirms that its history has the origin, and keeps it. If one does not, because it is
//!    down, joined later or runs the first release, the branch is created like a small one.
//! 2. The leader gets the origin's pages, usually without a copy, and verifies their checksum ([`content`]).
//! 3. One commit lists the branch in the catalogue with its origin, under the client's request id. The request is
//!    answered, and the branch is *pending*.
//! 4. The leader's readers see the origin's pages, at the position that the first transaction will lead to. So their
//!    bookmarks stay valid. All other requests wait for the content. Followers and replicas do not read an empty copy of
//!    a database that has an origin.
//! 5. The leader or its successor commits the first transaction ([`fill`]).
//!
//! The branch is durable from step 3 on. Its entry is in the log of a majority. Every member has the content in its
//! history, or in the part of its log that a restart replays, and keeps it until its own copy has it. So any next leader
//! completes the branch, even if the parent was written to, restored or deleted meanwhile. A leader whose history lacks
//! the origin, such as one that joined later, hands over to a voter that has it. After step 5 the branch depends on no
//! history.

mod content;
mod fill;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use tidemark_engine::StatePages;
use tidemark_host::Deadline;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::node::{Branch, CreateDatabase, DatabaseInfo};
use tidemark_protocol::{Catalogue, Failure, Seq};
use tokio::sync::{Notify, Semaphore};

use self::content::ParentSnapshot;
use super::Leader;
use super::create::{Creation, NewDatabase, Plan, check_size, transaction_bytes, with_settings_of};
use crate::failures::{no_database, within};
use crate::history::present_position;

/// The most pending branches at a time. Each keeps the WAL of its parent from starting over, or takes the disk space of a
/// copy. Further branches get their content before their name.
const PENDING_MAX: usize = 4;

/// A node's state for pending branches.
#[derive(Debug)]
pub(crate) struct Branches {
    /// The pages of each origin hold one permit.
    permits: Arc<Semaphore>,
    /// Notified when the catalogue has changed or this node has begun to serve.
    pub(super) changed: Notify,
}

impl Default for Branches {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(PENDING_MAX)),
            changed: Notify::new(),
        }
    }
}

/// A branch that gets its name before its content.
pub(crate) struct PendingBranch {
    pub(super) create: CreateDatabase,
    origin: Origin,
    content: Arc<dyn StatePages>,
}

impl<'a> Leader<'a> {
    pub(crate) async fn branch(
        &self,
        branch: Branch,
        deadline: Deadline,
    ) -> Result<DatabaseInfo, Failure> {
        let plan = within(deadline, self.plan_branch(branch, deadline)).await??;
        self.carry_out(plan, deadline).await
    }

    pub(super) async fn plan_branch(
        &self,
        branch: Branch,
        deadline: Deadline,
    ) -> Result<Plan, Failure> {
        let (source, request) = (branch.source, branch.request);
        if let Some(created) = self.created_before(&branch.name, request).await? {
            return Ok(Plan::Done(created));
        }
        let (catalogue, handle) = self.open(source, deadline).await?;
        let entry = catalogue.get(source);
        let entry = entry.ok_or_else(|| no_database(source))?;
        let create = with_settings_of(entry, branch.name, request);
        let mut base = None;
        let (database, position) = match branch.at {
            Some(past) => self.history.find(&catalogue, &handle, past).await?,
            None => {
                handle.caught_up().await?;
                let bytes = usize::try_from(handle.database().file_size());
                if self.consensus.is_interleaved(bytes.unwrap_or(usize::MAX)) {
                    // Pin it before the parent's next write, so that no page has to come from the history.
                    base = self.pin(source).await;
                }
                let pinned = base.as_ref().map(ParentSnapshot::position);
                (
                    source,
                    pinned.map_or_else(|| present_position(&handle), Ok)?,
                )
            }
        };
        let origin = Origin { database, position };
        let content = if position.seq == Seq::ZERO {
            None
        } else {
            let pages = self.history.keep_origin(&catalogue, origin).await?;
            check_size(source, pages as usize)?;
            if let Some(content) = self
                .pending_content(&catalogue, origin, pages, base)
                .await?
            {
                return Ok(Plan::Pending(PendingBranch {
                    create,
                    origin,
                    content,
                }));
            }
            Some(self.history.build(&catalogue, database, position).await?)
        };
        Ok(Plan::Create(NewDatabase {
            database: self.new_database_id(),
            create,
            content,
            settings: Vec::new(),
        }))
    }

    /// Steps 1 and 2. Returns `None` if the branch has to get its content first.
    async fn pending_content(
        &self,
        catalogue: &Catalogue,
        origin: Origin,
        pages: u32,
        base: Option<ParentSnapshot>,
    ) -> Result<Option<Arc<dyn StatePages>>, Failure> {
        if !self
            .consensus
            .is_interleaved(transaction_bytes(pages as usize))
        {
            return Ok(None);
        }
        let Ok(permit) = Arc::clone(&self.branches.permits).try_acquire_owned() else {
            return Ok(None);
        };
        if !self.history.all_keep(origin).await {
            return Ok(None);
        }
        let content = self.origin_pages(catalogue, origin, base, permit);
        content.await.map(Some)
    }

    /// Steps 3 and 4. Step 5 begins when the result is dropped.
    pub(super) async fn list_pending(
        &self,
        branch: PendingBranch,
    ) -> Result<Creation<'a>, Failure> {
        let (id, origin) = (self.new_database_id(), branch.origin);
        let creation = Creation::begin(self.resources, id);
        self.list(id, branch.create, Some(origin)).await?;
        // It is missing if an earlier try of the request came first. Nothing may fail now, and step 5 can find the pages again.
        if let Some(handle) = self.databases.wake(id).await {
            handle.database().show(origin.first(), branch.content);
            handle.notify_readers();
        }
        Ok(creation)
    }
}
