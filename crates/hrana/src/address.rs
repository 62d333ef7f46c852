//! Finds the database that a request is for.

use axum::http::HeaderName;
use axum::http::request::Parts;
use tidemark_gateway::http::paths::{check_database, database_in_headers};
use tidemark_protocol::Failure;

/// Turso's clients send this header for a database that they expect to be encrypted.
const ENCRYPTION_KEY: HeaderName = HeaderName::from_static("x-turso-encryption-key");

/// Returns the name of a request's database, after checking it. `in_path` is the name in the path, if that has one.
pub(super) fn database(in_path: Option<String>, head: &Parts) -> Result<String, Failure> {
    let name = in_path.map_or_else(|| database_in_headers(head), Ok)?;
    check_database(&name)?;
    refuse_key(head)?;
    Ok(name)
}

/// Returns the head with the database in its path, because the host name is not forwarded.
pub(super) fn with_db_in_path(head: &Parts, name: &str) -> Parts {
    let mut head = head.clone();
    let path = head.uri.path();
    if !path.starts_with("/db/") {
        // A valid database name always fits into a path.
        let target = head.uri.path_and_query().map_or(path, |all| all.as_str());
        if let Ok(uri) = format!("/db/{name}{target}").parse() {
            head.uri = uri;
        }
    }
    head
}

/// Refuses a request with an encryption key. Ignoring the key would suggest that the database is encrypted.
pub(super) fn refuse_key(head: &Parts) -> Result<(), Failure> {
    if head.headers.contains_key(&ENCRYPTION_KEY) {
        let text = "this database is not encrypted: the client sent a key for it";
        return Err(Failure::bad_request(text));
    }
    Ok(())
}
