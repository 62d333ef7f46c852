//! A database that begins with what another one holds, or held: its *origin*.
//!
//! The content is the branch's first transaction. A small branch has it before it gets its name ([`super::making`]). A large
//! one is usable earlier:
//!
//! 1. Every member of the cell confirms that its history has the origin, and keeps it ([`members`]). If one does not, because
//!    it is down, joined later or runs the first 0.1.0, the branch is made as a small one is.
//! 2. The leader gets at the origin's pages, mostly without a copy, and compares their checksum ([`content`]).
//! 3. One commit lists the branch in the catalogue with its origin, under the client's request id. The request is answered.
//! 4. The leader's readers see the origin's pages, at the position that the first transaction will lead to. So their bookmarks
//!    stay valid. All other requests wait for the content ([`super::unfilled`]). Followers and replicas do not read an empty copy of a
//!    database that has an origin.
//! 5. The leader commits the first transaction, or its successor does ([`filling`]).
//!
//! # When it is durable
//!
//! From step 3 on. The entry is in the log of a majority. The content is in the history of every member, or in the part of its
//! log that a start repeats, and is not removed before that member's copy has it. So whichever of them leads next completes the
//! branch, also if the parent was written to, restored or deleted meanwhile. A leader whose history lacks the origin all the
//! same, such as one that joined since, hands over to a voter that has it. After step 5 the branch depends on no history.

mod content;
mod filling;
mod members;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use tidemark_engine::StatePages;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::node::{Branch, CreateDatabase, DatabaseInfo};
use tidemark_protocol::{Catalogue, Failure, Seq};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use self::content::Base;
pub(crate) use self::members::routes;
use super::history::present;
use super::making::{Early, Making, New, Plan, check_size, transaction_bytes};
use crate::cell::Primary;
use crate::failures::{no_database, not_leading};

/// Branches at a time that are read from their origin. Each keeps the WAL of its parent from starting over, or takes the room of
/// a copy. Further ones get their content before their name.
const EARLY_MAX: usize = 4;

/// What a node holds for branches whose content is still to come.
#[derive(Debug)]
pub(crate) struct Branches {
    /// Held by the pages of each origin.
    places: Arc<Semaphore>,
    /// There may be another one to fill.
    changed: Notify,
}

impl Default for Branches {
    fn default() -> Self {
        Self {
            places: Arc::new(Semaphore::new(EARLY_MAX)),
            changed: Notify::new(),
        }
    }
}

impl Branches {
    /// The catalogue changed, or this node began to lead.
    pub(crate) fn look_again(&self) {
        self.changed.notify_one();
    }
}

impl Primary {
    pub(super) async fn branch_database(&self, branch: Branch) -> Result<DatabaseInfo, Failure> {
        let limit = branch.deadline;
        let expires = Instant::now() + limit;
        let plan = self.plan_branch(branch, expires);
        self.make(plan, (limit, expires)).await
    }

    pub(super) async fn plan_branch(
        &self,
        branch: Branch,
        expires: Instant,
    ) -> Result<Plan, Failure> {
        let Branch {
            source,
            at,
            name,
            request,
            deadline: _,
        } = branch;
        let term = self.leading_soon().await?;
        if let Some(made) = self.made_before(&name, request, term).await? {
            return Ok(Plan::Made(made));
        }
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        let line = self.listed_line(&catalogue, source, expires).await?;
        let entry = catalogue.get(source);
        let entry = entry.ok_or_else(|| no_database(&source.to_string()))?;
        let create = CreateDatabase {
            name,
            primary_location_hint: entry.primary_location_hint.clone(),
            jurisdiction: entry.jurisdiction.clone(),
            replicated: entry.replicated,
            request,
        };
        let mut base = None;
        let (database, position) = match at {
            Some(past) => self.past_position(&catalogue, &line, past).await?,
            None => {
                line.caught_up().await;
                let bytes = usize::try_from(line.database().file_size());
                if self.consensus.is_interleaved(bytes.unwrap_or(usize::MAX)) {
                    // Before the parent goes on: then no page has to be looked for in the history.
                    base = self.pin(source).await;
                }
                let pinned = base.as_ref().map(Base::position);
                (source, pinned.map_or_else(|| present(&line), Ok)?)
            }
        };
        let origin = Origin { database, position };
        let content = if position.seq == Seq::ZERO {
            None
        } else {
            let pages = self.keep_origin(&catalogue, origin).await?;
            check_size(source, pages as usize)?;
            if let Some(content) = self.early_content(&catalogue, origin, pages, base).await? {
                return Ok(Plan::Early(Early {
                    create,
                    origin,
                    content,
                    term,
                }));
            }
            Some(self.past_state(&catalogue, database, position).await?)
        };
        Ok(Plan::Make(New {
            database: self.new_database(),
            create,
            content,
            settings: Vec::new(),
            term,
        }))
    }

    /// Steps 1 and 2, for an origin of so many pages. `None`: the branch has to get its content first.
    async fn early_content(
        &self,
        catalogue: &Catalogue,
        origin: Origin,
        pages: u32,
        base: Option<Base>,
    ) -> Result<Option<Arc<dyn StatePages>>, Failure> {
        if !self
            .consensus
            .is_interleaved(transaction_bytes(pages as usize))
        {
            return Ok(None);
        }
        let Ok(place) = Arc::clone(&self.branches.places).try_acquire_owned() else {
            return Ok(None);
        };
        if !self.all_keep(origin).await {
            return Ok(None);
        }
        let content = self.origin_pages(catalogue, origin, base, place);
        content.await.map(Some)
    }

    /// Steps 3 and 4. Step 5 begins when the result is dropped.
    pub(super) async fn list_early(&self, early: Early) -> Result<Making<'_>, Failure> {
        let Early {
            create,
            origin,
            content,
            term,
        } = early;
        let branch = self.new_database();
        let making = Making::begin(self, branch);
        self.list_database(branch, create, Some(origin), term)
            .await?;
        self.catalogue_is_read().await?;
        // Not listed: an earlier try of the request came first. Nothing may fail now, and step 5 looks for the pages anew.
        if let Some(line) = self.databases.wake(branch).await {
            line.database().show(origin.first(), content);
            line.tell_readers();
        }
        Ok(making)
    }
}
