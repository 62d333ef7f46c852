//! Converts failures to the errors that libSQL's clients expect, for one statement or for a whole request.

use axum::response::Response;
use serde::Serialize;
use tidemark_gateway::http::envelope;
use tidemark_protocol::{Cause, Failure, FailureKind};

use super::wire::Refusal;

/// The prefix of SQLite's codes, also in its messages.
const CODE_PREFIX: &str = "SQLITE_";
/// This text precedes the extended code.
const EXTENDED: &str = " (extended: ";

pub(super) fn refusal(code: &str, message: impl Into<String>) -> Refusal {
    Refusal {
        message: message.into(),
        code: code.to_owned(),
        extended_code: None,
    }
}

/// Converts the failure of a statement.
pub(super) fn of_statement(failure: &Failure) -> Refusal {
    let text = failure.message.as_str();
    if failure.kind == FailureKind::Sql {
        return of_sqlite(text);
    }
    let busy = [
        FailureKind::Overloaded,
        FailureKind::Unavailable,
        FailureKind::Damaged,
        FailureKind::Stale,
    ];
    if busy.contains(&failure.kind) {
        refusal("SQLITE_BUSY", text)
    } else if failure.kind == FailureKind::Deadline {
        // A write that timed out waiting for the writer maps to `SQLITE_BUSY`.
        if failure.cause == Some(Cause::WriterBusy) {
            refusal("SQLITE_BUSY", text)
        } else {
            refusal("SQLITE_INTERRUPT", text)
        }
    } else if failure.kind != FailureKind::TooLarge {
        refusal(&code(failure.kind), text)
    } else if failure.cause == Some(Cause::AnswerTooLarge) {
        refusal("RESPONSE_TOO_LARGE", text)
    } else {
        refusal("SQLITE_TOOBIG", text)
    }
}

/// Converts a message in D1's form: `<message>[ at offset <byte>]: <CODE>[ (extended: <CODE>)]`.
fn of_sqlite(text: &str) -> Refusal {
    // The primary code is the last one before the extended code.
    let before = text.rfind(EXTENDED).unwrap_or(text.len());
    let Some(at) = text[..before].rfind(&format!(": {CODE_PREFIX}")) else {
        return refusal("SQLITE_UNKNOWN", text);
    };
    let (message, codes) = (&text[..at], &text[at + 2..]);
    let end = |text: &str| {
        let more = |c: char| !(c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_');
        text.find(more).unwrap_or(text.len())
    };
    let primary = &codes[..end(codes)];
    let extended = codes.split_once(EXTENDED).map(|(_, code)| code);
    let extended = extended.map(|code| code[..end(code)].to_owned());
    // What follows the codes belongs to the message.
    let rest = codes.split_once("): ").map_or("", |(_, rest)| rest);
    let colon = if rest.is_empty() { "" } else { ": " };
    if primary != "SQLITE_ERROR" {
        return Refusal {
            message: format!("SQLite error: {message}{colon}{rest}"),
            code: primary.to_owned(),
            extended_code: extended,
        };
    }
    match message.rsplit_once(" at offset ") {
        Some((message, offset)) => {
            let text = format!("SQLite input error: {message} (at offset {offset})");
            refusal("SQL_INPUT_ERROR", text)
        }
        None => refusal("SQLITE_UNKNOWN", format!("SQLite error: {message}")),
    }
}

fn code(kind: FailureKind) -> String {
    if kind == FailureKind::Unauthenticated {
        "AUTH_JWT_INVALID".to_owned()
    } else if kind == FailureKind::Unknown {
        // An unknown outcome gets its own code, so that clients do not take it for a rollback.
        "OUTCOME_UNKNOWN".to_owned()
    } else {
        kind.name().to_ascii_uppercase()
    }
}

/// The answer to a request that failed as a whole.
pub(super) fn of_request(failure: &Failure) -> Response {
    let body = body(&failure.message, &code(failure.kind));
    envelope::refused(envelope::status(failure), body, failure)
}

/// Builds the error response to a request that consisted of a single statement.
pub(super) fn single_statement(refused: &Refusal) -> Response {
    let failure = Failure::new(FailureKind::Sql, refused.message.as_str());
    let body = body(&refused.message, &refused.code);
    envelope::refused(envelope::status(&failure), body, &failure)
}

/// Builds an error body with the message twice: some clients read only `error`, others `message` and `code`.
fn body(message: &str, code: &str) -> Vec<u8> {
    #[derive(Serialize)]
    struct Body<'a> {
        error: &'a str,
        message: &'a str,
        code: &'a str,
    }
    let error = message;
    let body = Body {
        error,
        message,
        code,
    };
    serde_json::to_vec(&body).expect("texts are plain data")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, message: &str, code: &str, extended: Option<&str>) {
        let got = of_statement(&Failure::new(FailureKind::Sql, text));
        let want = Refusal {
            message: message.to_owned(),
            code: code.to_owned(),
            extended_code: extended.map(str::to_owned),
        };
        assert_eq!(got, want);
    }

    #[test]
    fn sqlites_words_and_codes_are_kept() {
        check(
            "UNIQUE constraint failed: t.a: SQLITE_CONSTRAINT (extended: SQLITE_CONSTRAINT_UNIQUE)",
            "SQLite error: UNIQUE constraint failed: t.a",
            "SQLITE_CONSTRAINT",
            Some("SQLITE_CONSTRAINT_UNIQUE"),
        );
        check(
            "no such table: t at offset 14: SQLITE_ERROR",
            "SQLite input error: no such table: t (at offset 14)",
            "SQL_INPUT_ERROR",
            None,
        );
        check(
            "table t already exists: SQLITE_ERROR",
            "SQLite error: table t already exists",
            "SQLITE_UNKNOWN",
            None,
        );
        check(
            "FOREIGN KEY constraint failed: SQLITE_CONSTRAINT (extended: SQLITE_CONSTRAINT_FOREIGNKEY): row 1 of \
             table \"b\" refers to no row of \"a\"",
            "SQLite error: FOREIGN KEY constraint failed: row 1 of table \"b\" refers to no row of \"a\"",
            "SQLITE_CONSTRAINT",
            Some("SQLITE_CONSTRAINT_FOREIGNKEY"),
        );
        check("No SQL.", "No SQL.", "SQLITE_UNKNOWN", None);
    }
}
