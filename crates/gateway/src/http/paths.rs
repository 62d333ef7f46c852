//! Reads the account and the database from a path, and names the paths that several modules need.

use std::collections::HashMap;
use std::fmt::Display;

use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use serde::{Deserialize, Deserializer};
use tidemark_protocol::{DatabaseId, Failure, FailureKind, d1};

pub(crate) use tidemark_router::http::{HEALTH, READY, no_database};

/// The prefix of Tidemark's additions to D1's API.
pub(crate) const OWN: &str = "/tidemark/v1/";

/// A path with one variable part.
pub(crate) type NamePath = Result<Path<String>, PathRejection>;
/// The variable parts of a path, by their names in the router.
pub(crate) type PathParts = Result<Path<HashMap<String, String>>, PathRejection>;
pub(crate) type DatabasePath = Result<Path<(String, String)>, PathRejection>;

/// Returns the account of a path, after checking its text.
pub(crate) fn account(path: NamePath) -> Result<String, Failure> {
    let account = variables(path)?;
    check_account(&account)?;
    Ok(account)
}

/// Returns the database's name or UUID from a path, after checking its text.
pub(crate) fn database(path: DatabasePath) -> Result<String, Failure> {
    let (account, database) = variables(path)?;
    check_account(&account)?;
    check_database(&database)?;
    Ok(database)
}

/// Returns the variable parts of a path. Fails if they are not text.
pub(crate) fn variables<T>(path: Result<Path<T>, PathRejection>) -> Result<T, Failure> {
    let Path(parts) = path.map_err(|rejection| malformed(&rejection.body_text()))?;
    Ok(parts)
}

/// Returns the failure for a request that cannot be parsed.
pub(crate) fn malformed(reason: &dyn Display) -> Failure {
    let text = format!("The request is malformed: {reason}");
    Failure::new(FailureKind::BadRequest, text)
}

/// Reads a value. A failure names the field that has caused it.
pub(crate) fn parse_fields<'a, T: Deserialize<'a>>(
    from: impl Deserializer<'a>,
) -> Result<T, Failure> {
    serde_path_to_error::deserialize(from).map_err(|error| malformed(&error))
}

/// Reads a query string, as [`parse_fields`] does.
pub(crate) fn parse_query<'a, T: Deserialize<'a>>(query: &'a str) -> Result<T, Failure> {
    let pairs = form_urlencoded::parse(query.as_bytes());
    parse_fields(serde_urlencoded::Deserializer::new(pairs))
}

/// Returns the failure for a property of a body or a query string, in D1's words.
pub(crate) fn invalid_property(name: &str, reason: impl Display) -> Failure {
    let text = format!("Invalid property: {name} => {reason}");
    Failure::new(FailureKind::BadRequest, text)
}

/// Checks only the form of `account`. Tidemark has no accounts, so it accepts any.
fn check_account(account: &str) -> Result<(), Failure> {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b == b'_' || b == b'-';
    if !account.is_empty() && account.bytes().all(plain) {
        return Ok(());
    }
    let text = "The request is malformed: the account is not of letters, digits, '-' and '_'";
    Err(Failure::new(FailureKind::BadRequest, text))
}

/// Checks that a text is a database's UUID or name. It refuses the catalogue: a write to it breaks the cluster, and a
/// read reveals its secrets.
pub(crate) fn check_database(name_or_id: &str) -> Result<(), Failure> {
    match name_or_id.parse::<DatabaseId>() {
        Ok(DatabaseId::CATALOGUE) => Err(no_database(name_or_id)),
        Ok(_) => Ok(()),
        Err(_) => d1::check_name(name_or_id).map_err(|_| no_database(name_or_id)),
    }
}
