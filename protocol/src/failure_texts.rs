//! Error messages that other processes match on, so their wording must not change.
//!
//! Only an error's kind and message cross the network, so released nodes and clients identify specific errors by their text. Each
//! constructor here is next to the function that recognises its message. Within one process, use a [`Cause`](crate::Cause) instead.

use crate::{CellId, DatabaseId, Failure, FailureKind, Right};

const SUSPENDED: &str = "The database is suspended";

/// Returns the error for any request to a suspended database.
pub fn suspended() -> Failure {
    Failure::new(FailureKind::Forbidden, SUSPENDED)
}

/// The failure of an operation that changes something, in a request with the header `tidemark-read-only`.
pub fn read_only() -> Failure {
    Failure::bad_request(
        "this would change something, but the request is read-only: send it without the header tidemark-read-only",
    )
}

/// Returns the error for a write to a database that is suspended but still readable.
pub fn suspended_for_writes() -> Failure {
    Failure::new(
        FailureKind::Forbidden,
        format!("{SUSPENDED}: it can only be read"),
    )
}

/// Whether this node or another has refused a request because its database is suspended.
pub fn is_suspension(failure: &Failure) -> bool {
    failure.message.contains(SUSPENDED)
}

/// Returns the error for a step that would begin to write in a transaction which an earlier try of its request has committed.
pub fn committed_by_earlier_try() -> Failure {
    Failure::bad_request(
        "an earlier try of this request committed the transaction: it is not done again",
    )
}

/// Returns the error for a request whose id belongs to another one.
pub fn request_id_reused() -> Failure {
    Failure::bad_request(
        "Invalid header: tidemark-request-id => names an earlier request that asked for something \
         else, so this one did not run. Give each new request a new id",
    )
}

impl Failure {
    /// Returns the error for a token without the permission `right`. It does not reveal whether the database exists.
    pub fn lacks(right: Right) -> Self {
        let text = format!("The token does not have the right '{right}' for this database");
        Self::new(FailureKind::Forbidden, text)
    }
}

/// Recognises [`Failure::lacks`].
pub fn is_missing_right(message: &str, right: Right) -> bool {
    message.contains(&format!("does not have the right '{right}'"))
}

/// Returns the error for a request to or from voters that were replaced when their cell was recovered on other nodes.
pub fn replaced(cell: CellId) -> Failure {
    Failure::unavailable(format!(
        "cell {cell} was recovered on other nodes: stop its old voters, and send their clients and replicas to the new ones"
    ))
}

/// Returns the error for another cell's history request that is malformed or comes from a newer version.
pub fn malformed_history_request() -> Failure {
    Failure::unavailable("the question about the past is malformed")
}

/// Recognises [`malformed_history_request`].
pub fn is_malformed_history_request(failure: &Failure) -> bool {
    failure.message == malformed_history_request().message
}

const WRONG_CLOCK: &str = "cannot be told, because the leader's clock was wrong";

/// The failure for a time that cannot be resolved to a state, because the leader's clock was wrong then.
pub fn doubtful_time(database: DatabaseId, time: &str) -> Failure {
    Failure::bad_request(format!(
        "the state of database {database} at {time} {WRONG_CLOCK} when transactions near that time were recorded: name the \
         state by its bookmark, which `tidemark db history` lists. A new branch has right times again"
    ))
}

/// Recognises [`doubtful_time`], also after context was added to its text.
pub fn is_doubtful_time(failure: &Failure) -> bool {
    failure.message.contains(WRONG_CLOCK)
}

const IMPORT_IN_DOUBT: &str = " (the import may have taken effect)";

/// Returns the error of an import of which this try or an earlier one may have committed.
pub fn import_in_doubt(reason: &str) -> Failure {
    Failure::new(FailureKind::Unknown, format!("{reason}{IMPORT_IN_DOUBT}"))
}

/// Recognises [`import_in_doubt`] in D1's report of an import, which has no kind of failure.
pub fn is_import_in_doubt(message: &str) -> bool {
    message.ends_with(IMPORT_IN_DOUBT)
}

const NO_APP: &str = "This node has no such app";
const NO_KEY: &str = "This node does not have the token's key yet: try again";
const USER_LIMIT: &str = "This user has reached the limit of";

/// Returns the error for an unknown app.
pub fn no_app() -> Failure {
    Failure::new(FailureKind::NoDatabase, NO_APP)
}

/// Returns the error for a token whose signing key this node has not been able to fetch.
pub fn no_key() -> Failure {
    Failure::unavailable(NO_KEY)
}

/// Returns the error for an end user who has reached a limit, such as "8 sockets".
pub fn user_limit(limit: &str) -> Failure {
    Failure::overloaded(format!("{USER_LIMIT} {limit} at this node"))
}

/// Recognises [`no_app`], [`no_key`] and [`user_limit`]. End users may see these texts, unlike others of the same kinds.
pub fn is_for_end_user(Failure { kind, message, .. }: &Failure) -> bool {
    (*kind == FailureKind::NoDatabase && message == NO_APP)
        || (*kind == FailureKind::Unavailable && message == NO_KEY)
        || (*kind == FailureKind::Overloaded && message.starts_with(USER_LIMIT))
}

const CALL_REFUSED: &str = "The call was refused: ";

/// Returns the failure of a `require` in a named statement.
pub fn call_refused(reason: &str) -> Failure {
    Failure::new(FailureKind::Forbidden, format!("{CALL_REFUSED}{reason}"))
}

/// Returns the reason that was given to [`call_refused`].
pub fn why_call_refused(failure: &Failure) -> Option<&str> {
    let reason = failure.message.strip_prefix(CALL_REFUSED);
    reason.filter(|_| failure.kind == FailureKind::Forbidden)
}

const USE_INTERVAL: &str = "; watch it with an interval";

/// Returns the error for a live query that must be polled at an interval. `reason` completes "the query …".
pub fn needs_interval(reason: &str) -> Failure {
    Failure::bad_request(format!(
        "the query {reason}, so it cannot follow each write{USE_INTERVAL}, such as \"every\":\"5s\""
    ))
}

/// Returns the text of [`needs_interval`] without its advice.
pub fn why_needs_interval(failure: &Failure) -> Option<&str> {
    let (why, _) = failure.message.split_once(USE_INTERVAL)?;
    (failure.kind == FailureKind::BadRequest).then_some(why)
}

const CHECK_DROPS_FAILED: &str = "check_drops failed: ";

/// Returns the error of `PRAGMA check_drops`.
pub fn check_drops_failed(harm: &str) -> String {
    format!("{CHECK_DROPS_FAILED}{harm}")
}

/// Extracts the description of the problem from a [`check_drops_failed`] message.
pub fn why_check_drops_failed(message: &str) -> Option<&str> {
    Some(message.split_once(CHECK_DROPS_FAILED)?.1)
}

/// Begins the last sentence of the error for a double-quoted string, which says how to allow them.
pub const DOUBLE_QUOTES_ADVICE: &str = " Only for old SQL whose strings are in double quotes, ";

/// Adds the failed statement of a script to an error's message.
pub fn with_location(message: &str, number: usize, line: usize, statement: &str) -> String {
    format!("{message}, in statement {number} on line {line}: {statement}")
}

/// Splits the text of [`with_location`] into the message, the line and the statement.
pub fn split_location(text: &str) -> Option<(&str, usize, &str)> {
    let (message, location) = text.split_once(", in statement ")?;
    let (line, statement) = location.split_once(" on line ")?.1.split_once(": ")?;
    Some((message, line.parse().ok()?, statement))
}

/// The message for an unknown route.
pub const UNKNOWN_ROUTE: &str = "No route for that URI";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_have_their_released_texts_and_are_recognised() {
        #[track_caller]
        fn check(failure: &Failure, recognises: fn(&Failure) -> bool, released: &str) {
            assert_eq!(format!("{}: {failure}", failure.kind.name()), released);
            assert!(recognises(failure));
            assert!(!recognises(&Failure::new(failure.kind, "another text")));
        }

        check(
            &suspended(),
            is_suspension,
            "forbidden: The database is suspended",
        );
        check(
            &suspended_for_writes(),
            is_suspension,
            "forbidden: The database is suspended: it can only be read",
        );
        check(
            &Failure::lacks(Right::Schema),
            |it| is_missing_right(&it.message, Right::Schema),
            "forbidden: The token does not have the right 'schema' for this database",
        );
        let cell = CellId::HOME;
        let released = format!(
            "unavailable: cell {cell} was recovered on other nodes: stop its old voters, and send their clients and replicas \
             to the new ones"
        );
        assert_eq!(format!("unavailable: {}", replaced(cell)), released);
        check(
            &malformed_history_request(),
            is_malformed_history_request,
            "unavailable: the question about the past is malformed",
        );
        let database = "11111111-2222-4333-8444-555555555555".parse();
        check(
            &doubtful_time(database.expect("a UUID"), "noon"),
            is_doubtful_time,
            "bad_request: the state of database 11111111-2222-4333-8444-555555555555 at noon cannot be told, because the \
             leader's clock was wrong when transactions near that time were recorded: name the state by its bookmark, which \
             `tidemark db history` lists. A new branch has right times again",
        );
        check(
            &import_in_doubt("no quorum"),
            |it| is_import_in_doubt(&it.message),
            "unknown: no quorum (the import may have taken effect)",
        );
        check(
            &no_app(),
            is_for_end_user,
            "no_database: This node has no such app",
        );
        check(
            &no_key(),
            is_for_end_user,
            "unavailable: This node does not have the token's key yet: try again",
        );
        check(
            &user_limit("8 sockets"),
            is_for_end_user,
            "overloaded: This user has reached the limit of 8 sockets at this node",
        );
        check(
            &call_refused("closed"),
            |it| why_call_refused(it) == Some("closed"),
            "forbidden: The call was refused: closed",
        );
        check(
            &needs_interval("is slow"),
            |it| {
                why_needs_interval(it) == Some("the query is slow, so it cannot follow each write")
            },
            r#"bad_request: the query is slow, so it cannot follow each write; watch it with an interval, such as "every":"5s""#,
        );
        assert_eq!(UNKNOWN_ROUTE, "No route for that URI");
    }

    #[test]
    fn errors_of_scripts_have_their_released_texts_and_are_read_back() {
        let released = "check_drops failed: rows are lost";
        assert_eq!(check_drops_failed("rows are lost"), released);
        assert_eq!(why_check_drops_failed(released), Some("rows are lost"));
        assert_eq!(split_location(released), None);

        let released = "failed, in statement 2 on line 7: SELECT ': '";
        assert_eq!(with_location("failed", 2, 7, "SELECT ': '"), released);
        assert_eq!(split_location(released), Some(("failed", 7, "SELECT ': '")));
    }
}
