//! Creates databases from templates: when a request asks for one, and on first use.
//!
//! A token may name a template. If a request with such a token is for a database that does not exist, the receiving node creates it
//! before the handler runs. To do so, it sends the leader an ordinary `PUT` request with the client's token. The handlers of the APIs
//! need no code for this.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde_json::json;
use tidemark_protocol::d1::{check_name, malformed};
use tidemark_protocol::node::DatabaseInfo;
use tidemark_protocol::placement::Destination;
use tidemark_protocol::template::{FromTemplate, no_template};
use tidemark_protocol::{CellId, Failure, FailureKind, Operation};
use tidemark_router::Access;
use tidemark_router::forwarder::{Effect, is_outage};
use tokio::time::sleep;

use crate::access::Caller;
use crate::gateway::Gateway;
use crate::http::envelope;
use crate::http::header::FORWARDED_BY;
use crate::http::options::RequestOptions;
use crate::http::paths::{self, APPS, OWN};
use crate::http::peer_failure::refusal;
use crate::metrics::Route;
use crate::placement::{choose_cell, is_cell_chosen};

/// The delay between attempts to create a database on first use, for example during an election.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// A cell is not asked for its leader again within this time.
const PROBE_AGE_MAX: Duration = Duration::from_millis(500);

pub fn ensure_at_leader<'r>(
    gateway: &'r Gateway,
    caller: &'r Caller<'r>,
    head: &'r Parts,
    name: &'r str,
    options: &'r RequestOptions,
) -> BoxFuture<'r, Result<Response, Failure>> {
    Box::pin(async move {
        let from = &caller.first_use(name)?;
        let work = |options| async move {
            let create = Operation::CreateFrom(from.clone());
            let created = match caller.change::<DatabaseInfo>(create, &options).await {
                Ok(_) => true,
                Err(failure) if failure.kind == FailureKind::DatabaseExists => false,
                Err(failure) => return Err(failure),
            };
            Ok(envelope::success(&json!({ "created": created }), None))
        };
        let mut down = Vec::new();
        loop {
            let cell = place_except(gateway, caller, head, from, (None, &down), options).await?;
            let (route, body) = (gateway.route_to(caller, cell), Bytes::new());
            let ensured = route.at_leader(head, &body, Effect::Writes, options, work);
            let ensured = ensured.await;
            // If the cell has no leader, try the next. The home grants the name once, and no creation succeeds without the home.
            let is_refused = |it: &Response| it.status() == StatusCode::SERVICE_UNAVAILABLE;
            let has_not_run = |it: &Failure| it.kind == FailureKind::Unavailable;
            if !ensured.as_ref().map_or_else(has_not_run, is_refused)
                || cell == CellId::HOME
                || down.contains(&cell)
                || gateway.directory.probe(cell, PROBE_AGE_MAX).await.is_some()
            {
                return ensured;
            }
            down.push(cell);
        }
    })
}

/// Chooses the cell of the new database, within the template's jurisdiction. `wanted` is the one that the request names.
pub fn place<'r>(
    gateway: &'r Gateway,
    caller: &'r Caller<'r>,
    head: &'r Parts,
    from: &'r FromTemplate,
    wanted: Option<CellId>,
    options: &'r RequestOptions,
) -> BoxFuture<'r, Result<CellId, Failure>> {
    let cells = (wanted, &[][..]);
    Box::pin(place_except(gateway, caller, head, from, cells, options))
}

/// Like [`place`], but chooses one of the cells that are `down` only if no other may take the database.
async fn place_except(
    gateway: &Gateway,
    caller: &Caller<'_>,
    head: &Parts,
    from: &FromTemplate,
    (wanted, down): (Option<CellId>, &[CellId]),
    options: &RequestOptions,
) -> Result<CellId, Failure> {
    caller.check_template(from)?;
    if is_cell_chosen(gateway, head, options) {
        return Ok(gateway.directory.own());
    }
    let found = gateway.directory.find(&from.template, options.deadline);
    let template = match found.await? {
        Some(template) => template,
        // The template may have been deleted since an earlier try. The home knows that try, and refuses any other request.
        None if options.request.is_some() && !from.is_first_use => return Ok(CellId::HOME),
        None => return Err(no_template(&from.template)),
    };
    let create = from.settings(&template.entry)?;
    if let Some(mut cells) = gateway.directory.cells().filter(|_| !down.is_empty()) {
        Arc::make_mut(&mut cells)
            .all
            .retain(|id, _| !down.contains(id));
        let (jurisdiction, near) = (create.jurisdiction.as_deref(), Some(&gateway.region));
        let anywhere = Destination {
            region: None,
            cell: None,
        };
        if let Ok(other) = cells.choose(
            &create.name,
            jurisdiction,
            &anywhere,
            near,
            &gateway.regions,
        ) {
            return Ok(other.id);
        }
    }
    choose_cell(gateway, &create, wanted, options).await
}

/// Whether a database of this name exists on this node or in the cluster's directory.
pub fn is_known<'r>(
    gateway: &'r Gateway,
    name: &'r str,
    options: &'r RequestOptions,
) -> BoxFuture<'r, Result<bool, Failure>> {
    Box::pin(async move {
        let directory = &gateway.directory;
        Ok(gateway.names.resolve(name).is_some()
            || (directory.is_needed() && directory.find(name, options.deadline).await?.is_some()))
    })
}

/// Creates the database of a request whose token has a template, unless it exists. If this fails, the request has not run.
pub fn on_first_use<'r>(
    gateway: &'r Gateway,
    caller: &'r Caller<'r>,
    head: &'r Parts,
) -> BoxFuture<'r, Result<(), Failure>> {
    Box::pin(async move {
        let is_first_node = !head.headers.contains_key(FORWARDED_BY);
        let of_user = caller
            .app_and_database()
            .map(|(_, database)| database.into());
        let name = of_user.or_else(|| paths::database_of(head));
        let name = name.filter(|_| is_first_node && uses_content(caller.route));
        // Leave an invalid or forbidden name for the handler to refuse.
        let Some(name) =
            name.filter(|name| check_name(name).is_ok() && caller.may_access_named(&[name]))
        else {
            return Ok(());
        };
        let directory = &gateway.directory;
        if gateway.names.resolve(&name).is_some() || directory.cached_names(&name).is_some() {
            return Ok(());
        }
        // Take only the deadline from the request: its id and other options apply to its statements.
        let time = gateway.admission.limits().statements_deadline;
        let mut options = RequestOptions::read_within(time, &HeaderMap::new())?;
        if let Ok(own) = RequestOptions::read_within(time, &head.headers) {
            options.deadline = own.deadline;
        }
        if is_known(gateway, &name, &options).await? {
            return Ok(());
        }
        let created = create_missing(gateway, caller, head, &name, &options).await;
        created.map_err(|failure| creation_error(&name, failure))
    })
}

async fn create_missing(
    gateway: &Gateway,
    caller: &Caller<'_>,
    head: &Parts,
    name: &str,
    options: &RequestOptions,
) -> Result<(), Failure> {
    // The creation is a request of its own, which would lack the header.
    caller.check_may_change()?;
    let mut put = Request::put(match caller.app_and_database() {
        Some((app, _)) => format!("{APPS}{app}/database"),
        None => format!("{OWN}databases/{name}"),
    });
    if let Some(token) = gateway.credential_with(head, None).token() {
        put = put.header(AUTHORIZATION, format!("Bearer {token}"));
    }
    let put = put.body(()).map_err(|error| malformed(&error))?;
    let (put, ()) = put.into_parts();
    loop {
        let failure = match ensure_at_leader(gateway, caller, &put, name, options).await {
            Ok(response) if response.status().is_success() => return Ok(()),
            Ok(response) => refusal(response).await,
            Err(failure) => failure,
        };
        let is_transient = matches!(
            failure.kind,
            FailureKind::Unavailable | FailureKind::Unknown
        ) && !is_outage(&failure);
        if !is_transient || options.deadline.remaining() < 4 * RETRY_DELAY {
            return Err(failure);
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Turns a failed creation into the error of the request that triggered it, which certainly has not run.
fn creation_error(name: &str, failure: Failure) -> Failure {
    let begin = format!(
        "the request did not run, because database '{name}' could not be created from the token's template"
    );
    if matches!(failure.kind, FailureKind::Unknown | FailureKind::Deadline) {
        return Failure::unavailable(format!(
            "{begin} in time: try again, or allow a longer deadline"
        ));
    }
    match failure.kind == FailureKind::NoDatabase {
        true => failure,
        false => Failure {
            message: format!("{begin}: {failure}"),
            ..failure
        },
    }
}

/// Whether a route reads or writes rows. Only such routes create a missing database on first use.
fn uses_content(route: Route) -> bool {
    matches!(
        route,
        Route::Query
            | Route::Raw
            | Route::Binding
            | Route::Hrana
            | Route::Import
            | Route::Changes
            | Route::Live
            | Route::CachedQuery
            | Route::Call
    )
}
