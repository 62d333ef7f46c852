//! Making, finding, listing, changing and deleting databases.
//!
//! All of it is the primary's business. Another node passes such a request on; what only looks is
//! answered from this node's own catalogue when the primary cannot be reached.

use std::sync::Arc;

use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, Request, State};
use axum::http::Uri;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidemark_protocol::d1::{CreateBody, Database, DatabaseSummary, EditBody, ResultInfo};
use tidemark_protocol::node::{CreateDatabase, EditDatabase, ListDatabases};
use tidemark_protocol::{DatabaseId, Failure, FailureKind};

use crate::ask::Ask;
use crate::call::Call;
use crate::envelope;
use crate::gateway::Gateway;
use crate::handover::settled;
use crate::metrics::Route;
use crate::names::{self, DatabasePath, missing, no_database};
use crate::primary::{Primary, ask_primary, at_primary, looked};

/// D1's own figures.
const PER_PAGE_DEFAULT: u64 = 1000;
const PER_PAGE_MAX: u64 = 10_000;

pub(crate) async fn create(
    State(gateway): State<Arc<Gateway>>,
    account: Result<Path<String>, PathRejection>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        names::account(account)?;
        let ask = Ask::read(&head.headers)?;
        let body = gateway.gate.read(&head.headers, body, ask.expires).await?;
        let create = CreateBody::parse(&body.bytes)?.validate()?;
        if let Some(response) = at_primary(&gateway, &head, &body.bytes, &ask).await? {
            return Ok(response);
        }
        let create = CreateDatabase {
            request: ask.request,
            ..create
        };
        let made = settled(ask.remaining()?, gateway.node.create(create)).await?;
        Ok(envelope::success(&Database::from(made), None))
    };
    gateway.answer(Route::Create, &head, work).await
}

pub(crate) async fn delete(
    State(gateway): State<Arc<Gateway>>,
    path: DatabasePath,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        let call = Call::read(&gateway, path, &head, body).await?;
        if let Some(response) = call.at_primary().await? {
            return Ok(response);
        }
        let known = gateway.node.resolve(&call.database);
        // Perhaps an earlier try of this request deleted it: the node knows.
        let gone = || {
            call.database
                .parse()
                .ok()
                .filter(|_| call.ask.request.is_some())
        };
        match known.or_else(gone) {
            Some(DatabaseId::CATALOGUE) => Err(no_database(&call.database)),
            None => Err(missing(&gateway.node, &call.database)),
            Some(id) => {
                settled(
                    call.ask.remaining()?,
                    gateway.node.delete(id, call.ask.request),
                )
                .await?;
                Ok(envelope::success(&(), None))
            }
        }
    };
    gateway.answer(Route::Delete, &head, work).await
}

/// `PUT`: the body stands for all that can be changed of a database.
pub(crate) async fn replace(
    State(gateway): State<Arc<Gateway>>,
    path: DatabasePath,
    request: Request,
) -> Response {
    change(&gateway, path, request, true).await
}

/// `PATCH`.
pub(crate) async fn edit(
    State(gateway): State<Arc<Gateway>>,
    path: DatabasePath,
    request: Request,
) -> Response {
    change(&gateway, path, request, false).await
}

async fn change(gateway: &Gateway, path: DatabasePath, request: Request, whole: bool) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        let call = Call::read(gateway, path, &head, body).await?;
        let edit = EditBody::parse(call.body())?;
        let named = edit.clone();
        let edit = edit.validate(whole)?;
        if let Some(response) = call.at_primary().await? {
            return Ok(response);
        }
        let id = call.resolved()?;
        if named.name.is_some()
            && let Some(info) = looked(&call.ask, gateway.node.database(&call.database)).await?
        {
            named.check_name(&info.name)?;
        }
        let edit = EditDatabase {
            request: call.ask.request,
            ..edit
        };
        let edited = settled(call.ask.remaining()?, gateway.node.edit(id, edit)).await?;
        Ok(envelope::success(&Database::from(edited), None))
    };
    gateway.answer(Route::Edit, &head, work).await
}

/// One database, or those of its properties that `fields` names: in one list, or one by one.
pub(crate) async fn get(
    State(gateway): State<Arc<Gateway>>,
    path: DatabasePath,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        let call = Call::read(&gateway, path, &head, body).await?;
        let gone = match ask_primary(&gateway, &head, &call.ask).await? {
            Primary::Said(response) => return Ok(response),
            Primary::Gone(failure) => Some(failure),
            Primary::Here => None,
        };
        match looked(&call.ask, gateway.node.database(&call.database)).await? {
            Some(info) => Ok(envelope::success(
                &shown(&Database::from(info), &head.uri),
                None,
            )),
            // What is not in this copy of the catalogue may well be in the primary's.
            None => Err(gone.unwrap_or_else(|| missing(&gateway.node, &call.database))),
        }
    };
    gateway.answer(Route::Get, &head, work).await
}

/// A database with the properties that `fields` of the query string names, or all.
fn shown(database: &impl Serialize, uri: &Uri) -> Value {
    let mut whole = serde_json::to_value(database).expect("the API's types are plain data");
    let given = Query::<Vec<(String, String)>>::try_from_uri(uri);
    let given = given.map(|Query(pairs)| pairs).unwrap_or_default();
    let fields: Vec<&str> = given
        .iter()
        .filter(|(name, _)| name == "fields")
        .flat_map(|(_, value)| value.split(','))
        .collect();
    if let Value::Object(properties) = &mut whole
        && !fields.is_empty()
    {
        properties.retain(|name, _| fields.contains(&name.as_str()));
    }
    whole
}

/// As text, so that a bad number is refused in our own words.
#[derive(Deserialize)]
pub(crate) struct ListQuery {
    name: Option<String>,
    page: Option<String>,
    per_page: Option<String>,
}

pub(crate) async fn list(
    State(gateway): State<Arc<Gateway>>,
    account: Result<Path<String>, PathRejection>,
    query: Result<Query<ListQuery>, QueryRejection>,
    request: Request,
) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        names::account(account)?;
        let Query(ListQuery {
            name,
            page,
            per_page,
        }) = query.map_err(|rejection| {
            let text = format!("The request is malformed: {}", rejection.body_text());
            Failure::new(FailureKind::BadRequest, text)
        })?;
        let page = number("page", page.as_deref(), 1, u64::MAX)?;
        let per_page = number(
            "per_page",
            per_page.as_deref(),
            PER_PAGE_DEFAULT,
            PER_PAGE_MAX,
        )?;
        let ask = Ask::read(&head.headers)?;
        if let Primary::Said(response) = ask_primary(&gateway, &head, &ask).await? {
            return Ok(response);
        }
        let offset = (page - 1).saturating_mul(per_page);
        let wanted = ListDatabases {
            name,
            offset,
            limit: per_page,
        };
        let found = looked(&ask, gateway.node.databases(wanted)).await?;
        let databases: Vec<_> = found
            .databases
            .into_iter()
            .map(|info| shown(&DatabaseSummary::from(info), &head.uri))
            .collect();
        let count = databases.len() as u64;
        let info = ResultInfo {
            page,
            per_page,
            count,
            total_count: found.total,
        };
        Ok(envelope::success(&databases, Some(&info)))
    };
    gateway.answer(Route::List, &head, work).await
}

/// A number from 1 to `max` of the query string.
pub(crate) fn number(
    property: &str,
    text: Option<&str>,
    default: u64,
    max: u64,
) -> Result<u64, Failure> {
    let Some(text) = text else {
        return Ok(default);
    };
    match text.parse() {
        Ok(number) if (1..=max).contains(&number) => Ok(number),
        _ => {
            let text =
                format!("Invalid property: {property} => '{text}' is not a number from 1 to {max}");
            Err(Failure::new(FailureKind::BadRequest, text))
        }
    }
}
