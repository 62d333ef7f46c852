//! Paths, and what they name: an account and a database.

use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use tidemark_protocol::{DatabaseId, Failure, FailureKind, d1};

use crate::access::Guarded;

/// Where balancers ask whether to send anybody here.
pub(crate) const READY: &str = "/ready";
/// Where a node says that it lives.
pub(crate) const HEALTH: &str = "/health";

/// Below this lies what D1 does not have.
pub(crate) const OWN: &str = "/tidemark/v1/";

/// An account.
pub(crate) type AccountPath = Result<Path<String>, PathRejection>;
/// Account and database.
pub(crate) type DatabasePath = Result<Path<(String, String)>, PathRejection>;

/// The account of a path, once its text is known to be sound.
pub(crate) fn account(path: AccountPath) -> Result<String, Failure> {
    let Path(account) = path.map_err(|rejection| bad_path(&rejection))?;
    check_account(&account)?;
    Ok(account)
}

/// The database of a path, by name or id, once its text is known to be sound.
pub(crate) fn database(path: DatabasePath) -> Result<String, Failure> {
    let Path((account, database)) = path.map_err(|rejection| bad_path(&rejection))?;
    check_account(&account)?;
    check_database(&database)?;
    Ok(database)
}

/// A path whose parts are not text.
pub(crate) fn bad_path(rejection: &PathRejection) -> Failure {
    let text = format!("The request is malformed: {}", rejection.body_text());
    Failure::new(FailureKind::BadRequest, text)
}

/// Whether `account` can be one: any is accepted, there are no accounts here.
fn check_account(account: &str) -> Result<(), Failure> {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b == b'_' || b == b'-';
    if !account.is_empty() && account.bytes().all(plain) {
        return Ok(());
    }
    let text = "The request is malformed: the account is not of letters, digits, '-' and '_'";
    Err(Failure::new(FailureKind::BadRequest, text))
}

/// Checks the text of a path that stands for a database, before it goes anywhere: a UUID or a name.
/// The catalogue is none: whoever writes it breaks the cluster, whoever reads it has its secrets.
pub(crate) fn check_database(name_or_id: &str) -> Result<(), Failure> {
    match name_or_id.parse::<DatabaseId>() {
        Ok(DatabaseId::CATALOGUE) => Err(no_database(name_or_id)),
        Ok(_) => Ok(()),
        Err(_) => d1::check_name(name_or_id).map_err(|_| no_database(name_or_id)),
    }
}

pub(crate) fn no_database(name_or_id: &str) -> Failure {
    let shown: String = name_or_id.chars().take(d1::NAME_BYTES_MAX).collect();
    Failure::new(
        FailureKind::NoDatabase,
        format!("The database {shown} could not be found"),
    )
}

/// Why a database that this node could not resolve is not served. A node that is not ready does not know
/// what there is, and must not say that something is not: clients would believe it.
pub(crate) fn missing(node: &Guarded, name_or_id: &str) -> Failure {
    match node.ready() {
        Err(not_ready) => not_ready,
        // It became ready after it was asked.
        Ok(()) if node.resolve(name_or_id).is_some() => {
            Failure::new(FailureKind::Unavailable, "the node is still starting")
        }
        Ok(()) => no_database(name_or_id),
    }
}

/// The database of that name or id.
pub(crate) fn resolved(node: &Guarded, name_or_id: &str) -> Result<DatabaseId, Failure> {
    match node.resolve(name_or_id) {
        Some(DatabaseId::CATALOGUE) => Err(no_database(name_or_id)),
        None => Err(missing(node, name_or_id)),
        Some(id) => Ok(id),
    }
}
