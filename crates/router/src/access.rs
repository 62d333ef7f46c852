//! What the router asks of the caller of a request.

use tidemark_protocol::Failure;

use crate::http::options::RequestOptions;

/// The rights of a request on the names of databases. The router keeps a caller without them from learning which databases
/// exist, or where.
pub trait Access: Sync {
    /// Whether the request has the right that its route needs on a database with these names.
    fn may_name(&self, names: &[&str]) -> bool;

    /// Whether the token could grant rights by the UUID of this name, or by the name of this UUID.
    fn may_name_otherwise(&self, name_or_id: &str) -> bool;

    /// Returns the refusal of a request without rights on a name, whether a database has it or not.
    fn refuse_name(&self, name_or_id: &str) -> Failure;

    /// Fails if a database was hidden from the request.
    fn check_not_refused(&self) -> Result<(), Failure>;

    /// Whether this name now leads to another database than the one that the request has last found.
    fn names_another(&self, name: &str) -> bool;

    /// Forgets the cached rights. They lack those by name if the database was away.
    fn forget_rights(&self);

    /// Returns the failure for a database that this node could not resolve. A node that is not ready does not know all
    /// databases, and must not claim that one is missing: clients would believe it.
    fn missing(&self, name_or_id: &str, options: &RequestOptions) -> Failure;
}
