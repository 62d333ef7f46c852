//! Reads the account and the database from a path, and names the paths that several modules need.

use std::borrow::Cow;
use std::collections::HashMap;

use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use axum::http::HeaderName;
use axum::http::header::HOST;
use axum::http::request::Parts;
use serde::{Deserialize, Deserializer};
use tidemark_protocol::d1::malformed;
use tidemark_protocol::{DatabaseId, Failure, FailureKind, d1, headers};

use super::header;

pub use tidemark_router::http::no_database;
pub(crate) use tidemark_router::http::{HEALTH, READY};

/// The prefix of Tidemark's additions to D1's API.
pub const OWN: &str = "/tidemark/v1/";
/// The prefix of the only routes that accept end users' tokens.
pub const APPS: &str = "/tidemark/v1/apps/";

/// Names the database, for libSQL's clients that can send it.
const NAMESPACE: HeaderName = HeaderName::from_static("x-namespace");

/// A path with one variable part.
pub type NamePath = Result<Path<String>, PathRejection>;
/// The variable parts of a path, by their names in the router.
pub type PathParts = Result<Path<HashMap<String, String>>, PathRejection>;
pub type DatabasePath = Result<Path<(String, String)>, PathRejection>;

/// Whether voters send their votes or probes to this path.
pub(crate) fn is_for_consensus(path: &str) -> bool {
    matches!(path.strip_prefix(OWN), Some("raft" | "cell"))
}

/// Whether this path serves other nodes or operators, whose requests go before those of a crowd of clients.
pub(crate) fn has_priority(path: &str) -> bool {
    match path.strip_prefix(OWN) {
        Some(own) => !own.starts_with("databases/") && !path.starts_with(APPS),
        None => matches!(path, HEALTH | READY | "/metrics"),
    }
}

/// Returns the database's name or UUID from a path, after checking its text.
pub fn database(path: DatabasePath) -> Result<String, Failure> {
    let (account, database) = variables(path)?;
    check_account(&account)?;
    check_database(&database)?;
    Ok(database)
}

/// Returns the database name from the `x-namespace` header, or else from the first label of `Host`.
pub fn database_in_headers(head: &Parts) -> Result<String, Failure> {
    if let Some(named) = head.headers.get(&NAMESPACE) {
        let named = named.to_str().map(str::to_owned);
        return named.map_err(|_| Failure::bad_request("x-namespace is not plain text"));
    }
    let host = header::text(&head.headers, HOST).unwrap_or_default();
    // The last label of a host name has a letter, and that of an IP address has none.
    let (name, _) = host.rsplit_once(':').unwrap_or((host, ""));
    let is_address = name.ends_with(|end: char| end.is_ascii_digit() || end == ']');
    match name.split_once('.') {
        Some((label, _)) if !is_address && !label.is_empty() => Ok(label.to_owned()),
        _ => {
            let text = "no database is named: put it into the URL, as in http://host/db/NAME/, or into the header \
                        x-namespace, or before the name of the host";
            Err(Failure::new(FailureKind::NoDatabase, text))
        }
    }
}

/// Returns the name or UUID of the database that a request of any route is about. The text is not checked.
pub(crate) fn database_of(head: &Parts) -> Option<Cow<'_, str>> {
    let parts = head.uri.path().split('/').filter(|part| !part.is_empty());
    match Vec::from_iter(parts.take(7))[..] {
        ["client", "v4", "accounts", _, "d1", "database", name]
        | ["tidemark", "v1", "databases", name, ..]
        | ["db" | "d1", name, ..] => Some(name.into()),
        ["client" | "tidemark" | "metrics", ..] => None,
        ["query" | "execute"] => header::text(&head.headers, headers::DATABASE).map(Cow::from),
        _ => database_in_headers(head).ok().map(Cow::from),
    }
}

/// Returns the variable parts of a path. Fails if they are not text.
pub fn variables<T>(path: Result<Path<T>, PathRejection>) -> Result<T, Failure> {
    let Path(parts) = path.map_err(|rejection| malformed(&rejection.body_text()))?;
    Ok(parts)
}

/// Deserializes a value. An error names the invalid field.
pub fn parse_fields<'a, T: Deserialize<'a>>(from: impl Deserializer<'a>) -> Result<T, Failure> {
    serde_path_to_error::deserialize(from).map_err(|error| malformed(&error))
}

/// Reads a query string, as [`parse_fields`] does.
pub fn parse_query<'a, T: Deserialize<'a>>(query: &'a str) -> Result<T, Failure> {
    let pairs = form_urlencoded::parse(query.as_bytes());
    parse_fields(serde_urlencoded::Deserializer::new(pairs))
}

/// Checks only the form of `account`. Tidemark has no accounts, so it accepts any.
pub fn check_account(account: &str) -> Result<(), Failure> {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b == b'_' || b == b'-';
    if !account.is_empty() && account.bytes().all(plain) {
        return Ok(());
    }
    let text = "The request is malformed: the account is not of letters, digits, '-' and '_'";
    Err(Failure::bad_request(text))
}

/// Checks that a text is a database's UUID or name. It refuses the catalogue: a write to it breaks the cluster, and a
/// read reveals its secrets.
pub fn check_database(name_or_id: &str) -> Result<(), Failure> {
    match name_or_id.parse::<DatabaseId>() {
        Ok(DatabaseId::CATALOGUE) => Err(no_database(name_or_id)),
        Ok(_) => Ok(()),
        Err(_) => d1::check_name(name_or_id).map_err(|_| no_database(name_or_id)),
    }
}
