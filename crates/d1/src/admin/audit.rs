//! Lists this node's audit trail, for administrators of all databases.

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request};
use axum::response::Response;
use serde::Deserialize;
use tidemark_gateway::access::audit_trail::AuditFilter;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::metrics::Route;
use tidemark_protocol::d1::{invalid_property, malformed};
use tidemark_protocol::{Failure, Right};

use crate::api::Shared;
use crate::databases::number;
use crate::time_travel::moment;

const LIMIT_DEFAULT: u64 = 100;
const LIMIT_MAX: u64 = 1000;

#[derive(Deserialize)]
pub(crate) struct AuditParams {
    since: Option<String>,
    until: Option<String>,
    database: Option<String>,
    limit: Option<String>,
}

/// Lists the audit entries of requests that this node ran or refused, newest first. Never forwarded.
pub(crate) async fn list(
    gateway: Shared,
    asked: Result<Query<AuditParams>, QueryRejection>,
    request: Request,
) -> Response {
    let (head, _) = request.into_parts();
    let caller = &gateway.caller(Route::Audit, &head);
    let work = async {
        caller.check_everywhere(Right::Administer)?;
        let Query(asked) = asked.map_err(|rejection| malformed(&rejection.body_text()))?;
        let options = RequestOptions::read(&head.headers)?;
        let filter = asked.filter(gateway.environment.clock.unix_ms())?;
        let entries = options
            .within_deadline(gateway.guard.audit.query(filter))
            .await?;
        Ok(envelope::success(&entries, None))
    };
    gateway.answer(caller, &head, work).await
}

impl AuditParams {
    fn filter(self, now_ms: u64) -> Result<AuditFilter, Failure> {
        let time =
            |name, text: Option<String>| text.map(|text| time_ms(name, &text, now_ms)).transpose();
        let count = number("limit", self.limit.as_deref(), LIMIT_DEFAULT, LIMIT_MAX)?;
        Ok(AuditFilter {
            since: time("since", self.since)?.unwrap_or(0),
            until: time("until", self.until)?.unwrap_or(u64::MAX),
            database: self.database,
            count: usize::try_from(count).unwrap_or(usize::MAX),
        })
    }
}

fn time_ms(property: &str, text: &str, now_ms: u64) -> Result<u64, Failure> {
    moment(property, text)?.time_ms(now_ms).ok_or_else(|| {
        let reason =
            format!("'{text}' is a bookmark, and the audit trail needs a time such as '5m ago'");
        invalid_property(property, reason)
    })
}
