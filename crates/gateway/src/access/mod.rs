//! Authentication, authorization and auditing, in the order in which a request meets them:
//!
//! 1. [`authenticator`] derives the sender's identity and permissions from the token. Streams and reads by GET use a [`credential`],
//!    which also accepts tokens that are limited to one query ([`query_claim`]).
//! 2. [`mod@required_right`] gives the minimum permission of each route.
//! 3. [`caller`] checks the permissions on each call to the node, and passes them to SQLite's authorizer for statements.
//!    [`transaction_owners`] ties each interactive transaction to the token that began it.
//! 4. [`audit`] logs actions and denials, and [`audit_trail`] stores them for administrators.

pub(crate) mod audit;
pub mod audit_trail;
mod authenticator;
mod caller;
mod claims;
mod credential;
mod keyring;
mod keys;
mod misplaced_rights;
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
