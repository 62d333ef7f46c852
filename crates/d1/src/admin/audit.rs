//! Lists this node's audit trail, for administrators of all databases.

use axum::body::Body;
use serde::Deserialize;
use tidemark_gateway::access::audit_trail::AuditFilter;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_protocol::d1::invalid_property;
use tidemark_protocol::{Failure, Right};

use crate::call::{Call, Reply};
use crate::databases::number;
use crate::time_travel::moment;

const LIMIT_DEFAULT: u64 = 100;
const LIMIT_MAX: u64 = 1000;

#[derive(Deserialize)]
struct AuditParams {
    since: Option<String>,
    until: Option<String>,
    database: Option<String>,
    limit: Option<String>,
}

/// Lists the audit entries of requests that this node ran or refused, newest first. Never forwarded.
pub(crate) async fn list(call: Call<'_>, _: Body) -> Reply {
    let gateway = call.gateway;
    call.caller.check_everywhere(Right::Administer)?;
    let asked: AuditParams = call.parameters()?;
    let options = RequestOptions::read(&call.head.headers)?;
    let filter = asked.filter(gateway.environment.clock.unix_ms())?;
    let entries = options
        .within_deadline(gateway.guard.audit.query(filter))
        .await?;
    Ok(envelope::success(&entries, None))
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
