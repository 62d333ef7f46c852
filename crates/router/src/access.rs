//! The authorization checks that the router needs for a request.

use tidemark_protocol::Failure;

use crate::http::options::RequestOptions;

/// A request's permissions by database name. An unauthorized caller must not find out which databases exist, or where.
pub trait Access: Sync {
    /// Whether the request has the permission that its route needs on a database with these names.
    fn may_access_named(&self, names: &[&str]) -> bool;

    /// Whether the token could grant access through the database's other identifier: its UUID for a name, and vice versa.
    fn may_access_by_alias(&self, name_or_id: &str) -> bool;

    /// Returns the error for a request without permission on a name. It does not reveal whether the database exists.
    fn refuse_name(&self, name_or_id: &str) -> Failure;

    /// Fails if an earlier lookup in this request was denied for lack of permission.
    fn check_not_refused(&self) -> Result<(), Failure>;

    /// Whether `name` now resolves to a different database than at the request's last lookup.
    fn is_name_reassigned(&self, name: &str) -> bool;

    /// Clears the cached permissions, which lack the grants by name if the database was in another cell.
    fn clear_cached_rights(&self);

    /// Returns the failure for a database that this node could not resolve. A node that is not ready does not know all
    /// databases, and must not claim that one is missing: clients would believe it.
    fn missing(&self, name_or_id: &str, options: &RequestOptions) -> Failure;
}
