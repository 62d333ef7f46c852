//! Decides who may do what.
//!
//! 1. [`authenticator`] finds the principal and the permissions of a request, from its token alone. Streams and reads by GET
//!    do so through a [`credential`], which also accepts a token for one query ([`query_claim`]).
//! 2. [`mod@required_right`] says what each route needs on the database that it names.
//! 3. The [`caller`] holds both for one request, and checks each call to the node. Statements carry their rights to SQLite,
//!    which refuses one that needs more. [`transaction_owners`] ties each interactive transaction to the token that began it.
//! 4. [`audit`] records what was done and refused, and [`audit_trail`] keeps the entries for administrators.

pub(crate) mod audit;
pub mod audit_trail;
mod authenticator;
mod caller;
mod claims;
mod credential;
mod keyring;
mod keys;
mod query_claim;
mod rate_limit;
mod required_right;
mod token_permit;
mod transaction_owners;

pub use self::audit_trail::{AuditEntry, AuditTrail};
pub(crate) use self::authenticator::is_loopback;
pub use self::authenticator::{Authenticator, header_token};
pub(crate) use self::caller::Permissions;
pub use self::caller::{Caller, Guard, Purpose};
pub use self::claims::Claims;
pub(crate) use self::claims::{Grants, PresentedClaims};
pub use self::credential::Credential;
pub use self::keyring::Keyring;
pub use self::keys::{KeyError, SigningKey, TokenKeys};
pub use self::query_claim::QueryClaim;
pub(crate) use self::rate_limit::RateLimit;
pub(crate) use self::required_right::required_right;
pub(crate) use self::token_permit::TokenPermit;
pub use self::transaction_owners::Owner;
