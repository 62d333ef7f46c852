//! Checks a token for a database that this node does not hold.
//!
//! The owning cell checks every request itself. This check keeps a client from learning which databases exist, or where: a request
//! without rights gets the same refusal, from the same node, whether the database exists or not. A token may grant rights by name
//! while the request has the UUID, or the reverse. Only then does the check need a look-up.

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
        let needs_names = !self.caller.may_name(&[database]);
        let names = needs_names.then(|| self.node().name(uuid)).flatten();
        let names = names.map(|name| Names { uuid, name });
        directory.remember(database, cell, names);
        Some(cell)
    }

    /// Fails unless the request has the right that its route needs.
    pub(crate) async fn authorize(self, deadline: Deadline) -> Result<(), Failure> {
        let database = self.database.unwrap_or_default();
        let cached = || self.directory().cached_names(database);
        if self.caller.may_name(&[database]) || cached().is_some_and(|it| self.allows(&it)) {
            return Ok(());
        }
        self.listing(deadline).await.map(drop)
    }

    /// Returns the database as its cell lists it, if the request has the right that its route needs.
    pub async fn listing(self, deadline: Deadline) -> Result<Option<Listing>, Failure> {
        let database = self.database.unwrap_or_default();
        let is_named = self.caller.may_name(&[database]);
        if is_named || self.caller.may_name_otherwise(database) {
            let found = Box::pin(self.directory().find(database, deadline)).await?;
            if is_named || found.as_ref().is_some_and(|it| self.allows(&it.into())) {
                return Ok(found);
            }
        }
        Err(self.caller.refuse_name(database))
    }

    fn allows(self, names: &Names) -> bool {
        self.caller
            .may_name(&[&names.name, &names.uuid.to_string()])
    }
}
