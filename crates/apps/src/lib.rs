//! Lets end users access a database directly, with a JWT and predefined SQL statements. `tidemark-live` has the HTTP routes.
//!
//! 1. A configuration file lists the [`Apps`]. Each [`App`] maps one JWT issuer to databases, and caches the issuer's public keys.
//! 2. Verifying a token yields a [`User`], whose claims select the database. A *visitor* is a user without a token.
//! 3. The user's [`Account`] applies this node's rate limits.
//! 4. The user calls a [`Definition`] by name: SQL stored in the database's view [`VIEW`]. Arguments and claims are its parameters.
//! 5. The transaction first checks that the stored definition is unchanged, and then runs it.
//!
//! Invariants:
//! - User input is only bound as parameters, and never becomes SQL text.
//! - An issuer's keys never verify a server's API token, and a user has no permissions outside the app's routes.
//! - A request is rejected if anything that it needs is missing, unknown or ambiguous.

mod account;
mod app;
mod conflict;
mod definition;
mod guard;
pub mod jwt;
mod key_set;
mod keys;
mod limits;
mod settings;
mod statements;
pub mod syntax;
mod test_users;
mod token;
mod values;

pub use account::{Account, Activity, Permit, Work};
pub use app::{App, Apps};
pub use conflict::Conflict;
pub use definition::{Definition, Step, Transaction, last_rows};
pub use guard::GuardFlaw;
pub use key_set::KeySet;
pub use limits::UserLimits;
pub use statements::{
    StatementsError, VIEW, is_name, near_marks, parse_statements, parse_stored, view_sql,
};
pub use token::User;
pub use values::{ARGUMENTS_BYTES_MAX, Claims, TypedName, ValueType};

/// Returns the SHA-256 of a text in hexadecimal, cut to 128 bits.
fn short_hash(text: &str) -> String {
    format!("{:032x}", u128::from_be_bytes(hash128(text)))
}

fn hash128(text: &str) -> [u8; 16] {
    let hash = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    *hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}
