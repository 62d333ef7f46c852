//! The protocol of a Cloudflare Worker's D1 binding: `POST /query` and `POST /execute`.
//!
//! The header `x-d1-database-id` or the path prefix `/d1/{database}` names the database. The two routes differ only in their errors:
//! `execute` also reports which line failed.
//!
//! The header `x-cf-d1-session-commit-token` selects how fresh a read must be:
//!
//! - Without the header, the leader answers and returns no token.
//! - `first-unconstrained`, `first-primary` and a bookmark mean the same as in the REST API's `x-d1-bookmark`.
//! - An invalid token is treated as `first-primary`. The binding keeps whichever token sorts last, so it may resend an invalid one
//!   for ever, and an error would break the session.
//! - A valid bookmark that is not in the database's history is an error, because the state that it names is lost.

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use axum::response::Response;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::{NamePath, check_database, variables};
use tidemark_gateway::http::{envelope, header};
use tidemark_gateway::metrics::Route;
use tidemark_gateway::sql_request::{SqlOutcome, SqlRequest};
use tidemark_protocol::render::{AnswerShape, Elements, RowShape};
use tidemark_protocol::{Failure, FailureKind, ReadContract, Rules, d1, headers};
use tidemark_router::forwarder::Effect;

use crate::api::{D1Gateway, Shared};

const SESSION: HeaderName = HeaderName::from_static(headers::SESSION);

pub(crate) async fn by_path(gateway: Shared, path: NamePath, request: Request) -> Response {
    run(&gateway, variables(path), request).await
}

pub(crate) async fn by_header(gateway: Shared, request: Request) -> Response {
    let named = header::text(request.headers(), headers::DATABASE);
    let database = named.map(str::to_owned).ok_or_else(|| {
        Failure::bad_request(format!("Invalid header: {} => Required", headers::DATABASE))
    });
    run(&gateway, database, request).await
}

async fn run(gateway: &D1Gateway, database: Result<String, Failure>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let refuse: fn(&Failure) -> Response = if head.uri.path().ends_with("/execute") {
        exec_failure
    } else {
        failure
    };
    let caller = &gateway.caller(Route::Binding, &head);
    let work = async {
        let database = database?;
        check_database(&database)?;
        let session = head.headers.contains_key(&SESSION);
        let time = gateway.admission.limits().statements_deadline;
        let mut options = RequestOptions::read_in(contract(&head.headers), time, &head.headers)?;
        let body = gateway.read_body(&head, body, &options).await?;
        let shape = AnswerShape {
            rows: rows(&head.uri),
            elements: Elements::Texts,
        };
        let mut request = SqlRequest {
            gateway,
            caller,
            head: &head,
            body: &body.bytes,
            database: &database,
            effect: Effect::MayWrite,
            shape,
            rules: Rules::Request,
            parse: d1::parse_binding,
        };
        let ran = match request.run(&options).await {
            Err(failure) if failure.kind == FailureKind::BadBookmark => {
                options.read = ReadContract::FirstPrimary;
                request.run(&options).await
            }
            ran => ran,
        };
        match ran? {
            SqlOutcome::Forwarded(response) => Ok(response),
            SqlOutcome::WrongShape(failure, bookmark) => {
                let mut response = refuse(&failure);
                envelope::note_repeated(&mut response, &bookmark);
                Ok(response)
            }
            SqlOutcome::Here(_, answer) => {
                let mut response = envelope::json(StatusCode::OK, Body::from(answer.results));
                envelope::note_delivered(&mut response, answer.delivered);
                envelope::note_lease(&mut response, answer.lease);
                if answer.repeated {
                    envelope::note_repeated(&mut response, &answer.bookmark);
                } else if options.forwarded {
                    // A replica with a read lease answers its later reads from no older state.
                    envelope::note_bookmark(&mut response, &answer.bookmark);
                }
                if session {
                    let token = HeaderValue::try_from(answer.bookmark.to_string())
                        .expect("hex digits and dashes");
                    response.headers_mut().insert(SESSION, token);
                }
                Ok(response)
            }
        }
    };
    gateway.answer_as(refuse, caller, &head, work).await
}

/// Returns the read consistency that the session header requests, or `None` without the header.
fn contract(from: &HeaderMap) -> Option<ReadContract> {
    let token = from.get(SESSION)?.to_str().ok();
    let understood = token.and_then(|token| token.trim().parse().ok());
    Some(understood.unwrap_or(ReadContract::FirstPrimary))
}

/// Returns the row shape in the query string. The binding's `run()` sends `NONE`, but programs still read its rows.
fn rows(uri: &Uri) -> RowShape {
    let mut pairs = uri.query().unwrap_or_default().split('&');
    if pairs.any(|pair| pair == "resultsFormat=ROWS_AND_COLUMNS") {
        RowShape::Arrays
    } else {
        RowShape::Objects
    }
}

fn failure(failure: &Failure) -> Response {
    let body = d1::write_binding_failure(failure);
    envelope::refused(envelope::status(failure), body, failure)
}

fn exec_failure(failure: &Failure) -> Response {
    let body = d1::write_exec_failure(failure);
    envelope::refused(envelope::status(failure), body, failure)
}
