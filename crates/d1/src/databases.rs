//! Creates, finds, lists, changes and deletes databases.
//!
//! A request about one database goes to the leader of its cell. A list goes to the leader of the home cell. If the leader is
//! unreachable, a read that need not be linearizable falls back on this node's catalogue (its table of databases). A list falls back
//! only if that catalogue covers the whole cluster.

use axum::body::Body;
use axum::extract::Query;
use axum::http::Uri;
use axum::response::Response;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::{self, no_database};
use tidemark_gateway::placement::{choose_cell, is_cell_chosen};
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::d1::{
    CreateBody, Database, DatabaseSummary, EditBody, ErrorItem, ResultInfo, invalid_property,
};
use tidemark_protocol::node::{CreateDatabase, DatabaseInfo, Deleted, ListDatabases};
use tidemark_protocol::placement::{CellId, Cells, Destination};
use tidemark_protocol::{DatabaseId, Failure, Freshness, Operation, Right};
use tidemark_router::Access;
use tidemark_router::forwarder::Effect;
use tracing::warn;

use super::once::{RequestKind, add_digest, once};
use crate::api::D1Gateway;
use crate::call::{Call, DatabaseCall, Reply};

/// The code of the warning that a deletion may be irreversible.
const NO_HISTORY_WARNING: u32 = 7910;
/// The code of the warning that an undeleted database may lack its last writes.
const MAY_LACK_WRITES: u32 = 7911;

/// The page sizes are D1's.
const PER_PAGE_DEFAULT: u64 = 1000;
const PER_PAGE_MAX: u64 = 10_000;

pub(crate) async fn create(call: Call<'_>, body: Body) -> Reply {
    let (gateway, caller, head) = (call.gateway, call.caller, call.head);
    paths::check_account(call.name()?)?;
    let mut options = RequestOptions::read(&head.headers)?;
    let body = gateway.read_body(head, body, &options).await?;
    add_digest(&mut options, "create", &body.bytes);
    let asked = CreateBody::parse(&body.bytes)?;
    if asked.template.is_some() {
        let text = "send this request to POST /tidemark/v1/databases";
        return Err(invalid_property("template", text));
    }
    let wanted = asked.cell;
    let create = &asked.validate()?;
    let mut cell = gateway.directory.own();
    if !is_cell_chosen(gateway, head, &options) {
        caller.check_name(&create.name, Right::Administer)?;
        cell = choose_cell(gateway, create, wanted, &options).await?;
    }
    let route = gateway.route_to(caller, cell);
    let work = |options| async move {
        check_own_cell(gateway, create, wanted)?;
        caller
            .change(Operation::Create(create.clone()), &options)
            .await
            .map(info_response)
    };
    let asked = RequestKind::Create(&create.name);
    let work = |options: RequestOptions| once(caller, options.request, asked, work(options));
    route
        .at_leader(head, &body.bytes, Effect::Writes, &options, work)
        .await
}

/// Returns the answer that describes a database.
pub(crate) fn info_response(info: DatabaseInfo) -> Response {
    if !info.may_lack_writes {
        return envelope::success(&Database::from(info), None);
    }
    let message = format!(
        "database '{}' may lack its last writes. It has the last state that this cell's history has, and any later writes are missing. \
         Check its newest rows",
        info.name
    );
    let warning = ErrorItem {
        code: MAY_LACK_WRITES,
        message,
    };
    envelope::warning(&Database::from(info), warning)
}

/// Fails if the request names another cell than this leader's.
pub(crate) fn check_own_cell(
    gateway: &D1Gateway,
    create: &CreateDatabase,
    wanted: Option<CellId>,
) -> Result<(), Failure> {
    let Some(cell) = wanted.filter(|cell| *cell != gateway.directory.own()) else {
        return Ok(());
    };
    // Check readiness first: until its cell has joined the cluster, a voter has no list of other cells.
    gateway.health.ready()?;
    Err(placement_error(gateway, create, cell))
}

/// Returns the error that explains why the requested cell does not accept a new database.
fn placement_error(gateway: &D1Gateway, create: &CreateDatabase, cell: CellId) -> Failure {
    let wanted = Destination {
        region: None,
        cell: Some(cell),
    };
    let (name, jurisdiction) = (&create.name, create.jurisdiction.as_deref());
    let refuse = |cells: &Cells| {
        let chosen = cells.choose(name, jurisdiction, &wanted, None, &gateway.regions);
        chosen.err().unwrap_or_else(|| {
            let text = format!(
                "database '{name}' was not created, because the node that was asked had yet to learn of cell {cell}: try again"
            );
            Failure::unavailable(text)
        })
    };
    let refusal = gateway.directory.cells().as_deref().map(refuse);
    refusal.unwrap_or_else(|| invalid_property("cell", format!("the cluster has no cell {cell}")))
}

pub(crate) async fn delete(call: Call<'_>, body: Body) -> Reply {
    let caller = call.caller;
    let call = &DatabaseCall::read(call, body).await?;
    let work = |options: RequestOptions| async move {
        let known = caller.resolve(&call.database, &options);
        // The database may be gone because this is a retry: a 0.2.0 leader stored a deletion's request id, but no response.
        let gone = || {
            call.database
                .parse()
                .ok()
                .filter(|_| options.request.is_some() && caller.may_access_named(&[&call.database]))
        };
        match known.or_else(gone) {
            Some(DatabaseId::CATALOGUE) => Err(no_database(&call.database)),
            None => Err(caller.missing(&call.database, &options)),
            Some(id) => {
                let done: Deleted = caller.change(Operation::Delete(id), &options).await?;
                Ok(deleted(done.lacks_last_state))
            }
        }
    };
    let asked = RequestKind::Delete(&call.database);
    let work = |options: RequestOptions| once(caller, options.request, asked, work(options));
    call.at_leader(Effect::Writes, work).await
}

/// Builds the response to a deletion. In D1's API it has no result, so a warning goes in `messages`.
pub(super) fn deleted(lacks_last_state: bool) -> Response {
    if !lacks_last_state {
        return envelope::success(&(), None);
    }
    let message = "the deletion may be final, because the leader's history lacks the last state. The history is off, or its \
                   disk was full or has failed. Another voter or a backup may have that state";
    let warning = ErrorItem {
        code: NO_HISTORY_WARNING,
        message: message.to_owned(),
    };
    envelope::warning(&(), warning)
}

/// Handles `PUT`, whose body has all properties that can be changed.
pub(crate) async fn replace(call: Call<'_>, body: Body) -> Reply {
    change(call, body, true).await
}

/// Handles `PATCH`.
pub(crate) async fn edit(call: Call<'_>, body: Body) -> Reply {
    change(call, body, false).await
}

async fn change(call: Call<'_>, body: Body, whole: bool) -> Reply {
    let caller = call.caller;
    let call = &DatabaseCall::read(call, body).await?;
    let edit = EditBody::parse(call.body())?;
    let named = &edit.clone();
    let edit = edit.validate(whole)?;
    call.gateway.check_restriction(&edit)?;
    let work = |options| async move {
        let id = call.require_id(&options)?;
        if named.name.is_some()
            && let Some(info) = call.info(&options).await?
        {
            named.check_name(&info.name)?;
        }
        caller
            .change(Operation::Edit(id, edit), &options)
            .await
            .map(info_response)
    };
    let asked = RequestKind::Edit(&call.database);
    let work = |options: RequestOptions| once(caller, options.request, asked, work(options));
    call.at_leader(Effect::Writes, work).await
}

/// Returns one database. `fields` selects properties, as one list or as repeated parameters.
pub(crate) async fn get(call: Call<'_>, body: Body) -> Reply {
    let call = &DatabaseCall::read(call, body).await?;
    let describe = |options| async move {
        let info = call.info(&options).await?;
        let info = info.ok_or_else(|| call.caller.missing(&call.database, &options))?;
        Ok(envelope::success(
            &select_fields(&Database::from(info), &call.head.uri),
            None,
        ))
    };
    let (body, half) = (Bytes::new(), call.options.halved()?);
    let confirmed = |options: RequestOptions| async move {
        let health = &call.gateway.health;
        health.confirm_lead(options.remaining()?).await?;
        describe(options).await
    };
    let asked = call
        .route()
        .at_leader(call.head, &body, Effect::Reads, &half, confirmed);
    match asked.await {
        Err(failure) if failure.kind.retryable() && may_answer_locally(call) => {
            // If the local lookup fails too, return the first error: this node's catalogue may be stale.
            let answer = describe(call.options).await.map_err(|_| failure.clone())?;
            warn!(%failure, "looking into this node's own catalogue");
            Ok(answer)
        }
        answer => answer,
    }
}

/// Whether this node may answer from its own catalogue when the leader is unreachable. With several cells, a forwarded request may
/// not fall back, as the sender would take the response for the leader's.
fn may_answer_locally(call: &DatabaseCall<'_>) -> bool {
    let is_held = || call.gateway.names.resolve(&call.database).is_some();
    call.options.freshness != Freshness::Linearizable
        && (!call.gateway.directory.is_needed() || (!call.options.forwarded && is_held()))
}

/// A database with the properties that `fields` of the query string names, or all.
fn select_fields(database: &impl Serialize, uri: &Uri) -> Value {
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

/// The numbers are kept as text, so that an invalid one gets our own error message.
#[derive(Deserialize)]
struct ListQuery {
    name: Option<String>,
    page: Option<String>,
    per_page: Option<String>,
    deleted: Option<String>,
}

pub(crate) async fn list(call: Call<'_>, _: Body) -> Reply {
    let (gateway, caller, head) = (call.gateway, call.caller, call.head);
    paths::check_account(call.name()?)?;
    let asked: ListQuery = call.parameters()?;
    let page = number("page", asked.page.as_deref(), 1, u64::MAX)?;
    let per_page = asked.per_page.as_deref();
    let per_page = number("per_page", per_page, PER_PAGE_DEFAULT, PER_PAGE_MAX)?;
    if flag("deleted", asked.deleted.as_deref())? {
        let part = asked.name.unwrap_or_default();
        return list_deleted(call, &part, page, per_page).await;
    }
    let options = RequestOptions::read(&head.headers)?;
    let wanted = ListDatabases {
        name: asked.name,
        offset: (page - 1).saturating_mul(per_page),
        limit: per_page,
        ..ListDatabases::default()
    };
    let listed = &|| async {
        let found = caller.databases(wanted.clone());
        let found = options.within_deadline(found).await?;
        let databases: Vec<_> = found
            .databases
            .into_iter()
            .map(|info| select_fields(&DatabaseSummary::from(info), &head.uri))
            .collect();
        let info = ResultInfo {
            page,
            per_page,
            count: databases.len() as u64,
            total_count: found.total,
        };
        Ok(envelope::success(&databases, Some(&info)))
    };
    let confirmed = |options: RequestOptions| async move {
        gateway.health.confirm_lead(options.remaining()?).await?;
        listed().await
    };
    let (body, half) = (Bytes::new(), options.halved()?);
    let asked = call.at_home(&body, Effect::Reads, &half, confirmed);
    let may_be_old = options.freshness != Freshness::Linearizable;
    match asked.await {
        Err(failure) if may_be_old && !gateway.directory.is_needed() => {
            warn!(%failure, "looking into this node's own catalogue");
            listed().await
        }
        answer => answer,
    }
}

/// Lists the deleted databases whose names contain `part`. Only the leader knows them.
async fn list_deleted(call: Call<'_>, part: &str, page: u64, per_page: u64) -> Reply {
    let (gateway, caller, head) = (call.gateway, call.caller, call.head);
    let options = RequestOptions::read_within(DEADLINE_MAX, &head.headers)?;
    if let Some(response) = gateway
        .route_to(caller, CellId::HOME)
        .forward_read(head, &options)
        .await?
    {
        return Ok(response);
    }
    let mut all = caller.deleted(&options).await?;
    all.retain(|database| database.name.contains(part));
    let wanted = (0..)
        .zip(&all)
        .filter(|(index, _)| index / per_page == page - 1);
    let databases: Vec<_> = wanted.map(|(_, it)| select_fields(it, &head.uri)).collect();
    let info = ResultInfo {
        page,
        per_page,
        count: databases.len() as u64,
        total_count: all.len() as u64,
    };
    Ok(envelope::success(&databases, Some(&info)))
}

/// Reads `true` or `false` from the query string.
pub(crate) fn flag(property: &str, text: Option<&str>) -> Result<bool, Failure> {
    let text = text.unwrap_or("false");
    let invalid = |_| invalid_property(property, format!("'{text}' is neither true nor false"));
    text.parse().map_err(invalid)
}

/// Reads a number from 1 to `max` from the query string.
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
            let reason = format!("'{text}' is not a number from 1 to {max}");
            Err(invalid_property(property, reason))
        }
    }
}
