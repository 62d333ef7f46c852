//! Resolves database names and UUIDs, without revealing to an unauthorized client whether a database exists.
//!
//! If the token lacks permission, [`Caller::resolve`] returns `None` and stores a "forbidden" error. The gateway then sends that
//! error instead of the handler's response.

use std::borrow::Cow;

use tidemark_protocol::node::DatabaseInfo;
use tidemark_protocol::{DatabaseId, Failure, Rights};
use tidemark_router::Access;

use super::{Caller, Permissions};
use crate::access::audit::Object;
use crate::access::required_right;
use crate::http::options::RequestOptions;
use crate::http::paths::no_database;

impl Caller<'_> {
    pub fn resolve(&self, name_or_id: &str, options: &RequestOptions) -> Option<DatabaseId> {
        let found = self.guard.node.resolve(name_or_id);
        *self.found.lock() = found;
        let allowed = self.may_access(name_or_id, found, options);
        found.filter(|_| allowed)
    }

    /// Resolves a name or UUID, and fails if there is no such database.
    pub fn require_id(
        &self,
        name_or_id: &str,
        options: &RequestOptions,
    ) -> Result<DatabaseId, Failure> {
        match self.resolve(name_or_id, options) {
            Some(DatabaseId::CATALOGUE) => Err(no_database(name_or_id)),
            None => Err(self.missing(name_or_id, options)),
            Some(id) => Ok(id),
        }
    }

    pub async fn database(
        &self,
        name_or_id: &str,
        options: &RequestOptions,
    ) -> Result<Option<DatabaseInfo>, Failure> {
        let node = &self.guard.node;
        match self.may_access(name_or_id, node.resolve(name_or_id), options) {
            true => node.database(name_or_id).await,
            false => Ok(None),
        }
    }

    /// Whether the request has the permission that it needs on `name_or_id`, which resolved to `found`.
    fn may_access(
        &self,
        name_or_id: &str,
        found: Option<DatabaseId>,
        options: &RequestOptions,
    ) -> bool {
        let rights = match (&self.permissions, found) {
            (Ok(Permissions::All), _) => return true,
            (Err(_), _) => Rights::NONE,
            // The text is not a UUID, so it is the database's name, which need not be looked up.
            (Ok(Permissions::Granted(_)), Some(database))
                if name_or_id.parse::<DatabaseId>().is_err() =>
            {
                self.rights_of(database, || Cow::Borrowed(name_or_id))
            }
            (Ok(Permissions::Granted(_)), Some(database)) => self.rights(database),
            (Ok(Permissions::Granted(grants)), None) => grants.on(&[name_or_id]),
        };
        if rights.has(required_right(self.route)) {
            return true;
        }
        let node = &self.guard.node;
        if options.is_searching && found.is_none_or(|it| node.name(it).is_none()) {
            return false;
        }
        // Do not refuse an unknown UUID yet: this node may lag behind the leader, which checks the token again.
        let is_unknown_id = found.is_none() && name_or_id.parse::<DatabaseId>().is_ok();
        if !(is_unknown_id && node.upstream().is_some()) {
            // All refusals of a request are equal, so the first one is kept.
            let _ = self.refused.set(self.refuse_name(name_or_id));
        }
        false
    }
}

impl Access for Caller<'_> {
    fn may_access_named(&self, names: &[&str]) -> bool {
        self.rights_by(|grants| grants.on(names))
            .has(required_right(self.route))
    }

    fn may_access_by_alias(&self, name_or_id: &str) -> bool {
        matches!(&self.permissions, Ok(Permissions::Granted(grants)) if grants.can_match_uuid())
            || name_or_id.parse::<DatabaseId>().is_ok()
    }

    fn refuse_name(&self, name_or_id: &str) -> Failure {
        let failure = self.explain_denial(Failure::lacks(required_right(self.route)));
        self.refuse(failure, || Some(Object::named(name_or_id)))
    }

    fn check_not_refused(&self) -> Result<(), Failure> {
        self.refused.get().cloned().map_or(Ok(()), Err)
    }

    fn is_name_reassigned(&self, name: &str) -> bool {
        let (found, now) = (*self.found.lock(), self.guard.node.resolve(name));
        found.zip(now).is_some_and(|(found, now)| found != now)
    }

    fn clear_cached_rights(&self) {
        *self.cached.lock() = None;
    }

    fn missing(&self, name_or_id: &str, options: &RequestOptions) -> Failure {
        match self.guard.node.ready() {
            // The router is searching for the database's cell, and that search decides whether the database exists.
            _ if options.is_searching => no_database(name_or_id),
            Err(not_ready) => not_ready,
            // The node became ready after the first lookup.
            Ok(()) if self.resolve(name_or_id, options).is_some() => {
                Failure::unavailable("the node is still starting")
            }
            Ok(()) => no_database(name_or_id),
        }
    }
}
