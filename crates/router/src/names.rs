//! Authorizes a request for a database that this node does not hold.
//!
//! An unauthorized client must not find out which databases exist, or where. So this node rejects it before forwarding, with the same
//! error whether or not the database exists. The owning cell checks the request again. A lookup is needed only if the token names the
//! database by name and the request by UUID, or the reverse.

use tidemark_directory::{Listing, Names};
use tidemark_host::Deadline;
use tidemark_protocol::Failure;
use tidemark_protocol::placement::CellId;

use super::DatabaseRoute;

impl DatabaseRoute<'_> {
    /// Returns the cell of the database, if this node holds it. It also fills the cache, so that the first request after a
    /// move needs no look-up.
    pub(crate) fn cell_if_held(self) -> Option<CellId> {
        let (database, directory) = (self.database?, self.directory());
        let uuid = self.node().resolve(database)?;
        let cell = self.node().cell_of(uuid).unwrap_or_else(|| directory.own());
        let needs_names = !self.caller.may_access_named(&[database]);
        let names = needs_names.then(|| self.node().name(uuid)).flatten();
        let names = names.map(|name| Names { uuid, name });
        directory.remember(database, cell, names);
        Some(cell)
    }

    /// Fails unless the request has the permission that its route needs.
    pub(crate) async fn authorize(self, deadline: Deadline) -> Result<(), Failure> {
        let database = self.database.unwrap_or_default();
        let cached = || self.directory().cached_names(database);
        if self.caller.may_access_named(&[database]) || cached().is_some_and(|it| self.allows(&it))
        {
            return Ok(());
        }
        self.listing(deadline).await.map(drop)
    }

    /// Returns the database as its cell lists it, if the request has the permission that its route needs.
    pub async fn listing(self, deadline: Deadline) -> Result<Option<Listing>, Failure> {
        let database = self.database.unwrap_or_default();
        let is_named = self.caller.may_access_named(&[database]);
        if is_named || self.caller.may_access_by_alias(database) {
            let found = Box::pin(self.directory().find(database, deadline)).await?;
            if is_named || found.as_ref().is_some_and(|it| self.allows(&it.into())) {
                return Ok(found);
            }
        }
        Err(self.caller.refuse_name(database))
    }

    fn allows(self, names: &Names) -> bool {
        self.caller
            .may_access_named(&[&names.name, &names.uuid.to_string()])
    }
}
