//! A placeholder account, user and token. D1's tools request them before anything else.

use serde::{Deserialize, Serialize};

/// The id of the only listed account. URL paths accept any other account id too.
pub const ACCOUNT: &str = "tidemark";

/// An account.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Account {
    /// The account's id in URL paths.
    pub id: String,
    /// The display name.
    pub name: String,
}

impl Account {
    /// Creates an account with this id.
    pub fn new(id: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            name: "Tidemark".to_owned(),
        }
    }
}

/// The user's membership in the account.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Membership {
    /// The identifier.
    pub id: String,
    /// Always `accepted`.
    pub status: String,
    /// The account.
    pub account: Account,
    /// The user's roles, which always grant everything.
    pub roles: Vec<String>,
}

impl Default for Membership {
    fn default() -> Self {
        Self {
            id: ACCOUNT.to_owned(),
            status: "accepted".to_owned(),
            account: Account::new(ACCOUNT),
            roles: vec!["Super Administrator - All Privileges".to_owned()],
        }
    }
}

/// The placeholder user. Tokens belong to no person, so the email address is a dummy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct User {
    /// The user's id.
    pub id: String,
    /// The dummy email address.
    pub email: String,
}

impl Default for User {
    fn default() -> Self {
        Self {
            id: ACCOUNT.to_owned(),
            email: "operator@tidemark.invalid".to_owned(),
        }
    }
}

/// The status of a valid token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TokenStatus {
    /// The token's id. It is a constant, since tokens have no names here.
    pub id: String,
    /// Always `active`.
    pub status: String,
}

impl Default for TokenStatus {
    fn default() -> Self {
        Self {
            id: ACCOUNT.to_owned(),
            status: "active".to_owned(),
        }
    }
}
