//! The audit trail of this node, for whoever may administer everything.

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::response::Response;
use serde::Deserialize;
use tidemark_protocol::{Failure, FailureKind, Right};

use crate::access::trail::Wanted;
use crate::ask::Ask;
use crate::d1::databases::number;
use crate::d1::time_travel::moment_ms;
use crate::envelope;
use crate::gateway::Gateway;
use crate::metrics::Route;
use crate::primary::looked;

const LIMIT_DEFAULT: u64 = 100;
const LIMIT_MAX: u64 = 1000;

#[derive(Deserialize)]
pub(crate) struct Asked {
    since: Option<String>,
    until: Option<String>,
    database: Option<String>,
    limit: Option<String>,
}

/// What this node has done and refused, the newest first; never another one's.
pub(crate) async fn list(
    State(gateway): State<Arc<Gateway>>,
    asked: Result<Query<Asked>, QueryRejection>,
    request: Request,
) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        gateway.node.check_everywhere(Right::Administer)?;
        let Query(asked) = asked.map_err(|rejection| {
            let text = format!("The request is malformed: {}", rejection.body_text());
            Failure::new(FailureKind::BadRequest, text)
        })?;
        let ask = Ask::read(&head.headers)?;
        let entries = looked(&ask, gateway.node.audit.tell(asked.wanted()?)).await?;
        Ok(envelope::success(&entries, None))
    };
    gateway.answer(Route::Audit, &head, work).await
}

impl Asked {
    fn wanted(self) -> Result<Wanted, Failure> {
        let time = |name, text: Option<String>| text.map(|text| moment_ms(name, &text)).transpose();
        let count = number("limit", self.limit.as_deref(), LIMIT_DEFAULT, LIMIT_MAX)?;
        Ok(Wanted {
            since: time("since", self.since)?.unwrap_or(0),
            until: time("until", self.until)?.unwrap_or(u64::MAX),
            database: self.database,
            count: usize::try_from(count).unwrap_or(usize::MAX),
        })
    }
}
