//! What end users need to reach a database without a server in between. `tidemark-live` has the routes.
//!
//! 1. The operator's file lists the [`Apps`]. An [`App`] joins one issuer of tokens to its databases, and keeps the issuer's keys.
//! 2. A token that one of those keys has signed gives a [`User`], whose claims choose the database.
//! 3. The user's [`Account`] at this node admits the call.
//! 4. The call names a [`Definition`] in the database's view [`VIEW`]. It is bound to the arguments and the claims.
//! 5. It runs behind a precondition, which fails unless the view still has this very definition in the state that the call sees.
//!
//! Invariants:
//! - Nothing that a user sends becomes SQL.
//! - An issuer's keys verify no token of servers, and a user has no right outside the app's routes.
//! - Whatever is missing, unknown or ambiguous is refused.

mod account;
mod app;
mod definition;
mod guard;
pub mod jwt;
mod key_set;
mod keys;
mod settings;
mod statements;
mod test_users;
mod token;
mod values;

pub use account::{Account, Activity, Permit};
pub use app::{App, Apps};
pub use definition::{Definition, Step, Transaction, last_rows};
pub use guard::GuardFlaw;
pub use key_set::KeySet;
pub use settings::UserLimits;
pub use statements::{StatementsError, VIEW, is_name, parse_statements, view_sql};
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
