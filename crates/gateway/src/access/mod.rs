//! Who may do what.
//!
//! 1. [`crate::auth`] finds out what a request may do, by its token alone, without asking anybody.
//! 2. [`mod@table`] says what each kind of request needs of the database that it names.
//! 3. [`guarded`] stands before the node and lets through what is allowed; the statements of a request go on with its rights,
//!    and where SQLite runs them, one that needs more is refused.
//!    [`owners`] keeps each open transaction to the token that began it.
//! 4. [`audit`] tells of what was done, and of what was refused; [`trail`] keeps it for who asks.

pub(crate) mod audit;
mod claims;
pub(crate) mod guarded;
mod keyring;
mod keys;
mod owners;
mod pace;
mod share;
mod table;
pub(crate) mod trail;

use std::sync::Arc;

pub use self::claims::Claims;
pub(crate) use self::claims::{Grants, Said};
pub(crate) use self::guarded::Guarded;
pub use self::keyring::Keyring;
pub use self::keys::{KeyError, SigningKey, TokenKeys};
pub(crate) use self::owners::Owner;
pub(crate) use self::pace::Pace;
pub(crate) use self::share::Share;
pub(crate) use self::table::needed;
pub use self::trail::{AuditEntry, AuditTrail};

/// What a request may do.
#[derive(Clone, Debug)]
pub(crate) enum Leave {
    /// Everything with everything: it has a token of the file, or needs none.
    Everything,
    /// What its signed token says.
    Some(Arc<Grants>),
    /// Nothing at all.
    Nothing,
}
