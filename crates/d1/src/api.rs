//! The state and the routes that this crate adds to the gateway.

use std::ops::ControlFlow;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use tidemark_gateway::routing::{
    Entry, Listed, delete, get, list, patch, post, put, router_of, with_fallbacks,
};
use tidemark_gateway::{Api, DirectAnswer, Gateway, GatewayConfig, SigningKey};
use tidemark_protocol::changes::ChangeSource;
use tidemark_protocol::cluster::REPLICAS_PATH;
use tidemark_protocol::erasure::REMAINS_PATH;
use tidemark_protocol::load::LOAD_PATH;
use tidemark_protocol::usage::USAGE_PATH;

use crate::admin::map::CellMaps;
use crate::admin::{
    audit, copies, erasure, index_advice, load, matching, replicas, revocation, status, usage,
};
use crate::time_travel::{compare, search};
use crate::transfer::{download, export, import, upload};
use crate::transfer_state::Transfers;
use crate::{
    accounts, analytics, binding, databases, from_template, moves, platform, query, time_travel,
};

/// How a handler receives the [`D1Gateway`].
pub(crate) type Shared = State<Arc<D1Gateway>>;

/// The gateway, with the state that only this crate's handlers use.
#[derive(derive_more::Deref)]
pub(crate) struct D1Gateway {
    #[deref]
    gateway: Arc<Gateway>,
    pub(crate) maps: CellMaps,
    pub(crate) changes: Option<Arc<dyn ChangeSource>>,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) signing_key: Option<Arc<SigningKey>>,
    /// The base URL that this node advertises, if it has one.
    pub(crate) url: Option<String>,
}

/// Starts D1's API, Turso's Platform API and the routes of administration on a gateway.
pub fn start(gateway: &Arc<Gateway>, config: &GatewayConfig) -> Arc<dyn Api> {
    Arc::new(D1Gateway {
        gateway: Arc::clone(gateway),
        maps: CellMaps::default(),
        changes: config.changes.clone(),
        transfers: Transfers::new(Arc::clone(&gateway.transfer_resources)),
        signing_key: config.signing_key.clone(),
        url: config.urls.first().cloned(),
    })
}

impl Api for D1Gateway {
    fn router(self: Arc<Self>) -> Router {
        let router = router_of(entries(), &self);
        let own = with_fallbacks(router.clone(), &self.gateway);
        router.merge(platform::routes(&self, &own))
    }

    fn answer_directly(&self, request: Request) -> DirectAnswer<'_> {
        match query::match_path(request.method(), request.uri().path()) {
            Some(path) => ControlFlow::Break(Box::pin(query::run(self, path, request))),
            None => ControlFlow::Continue(request),
        }
    }
}

pub fn routes() -> Vec<Listed> {
    [list(entries()), platform::listed()].concat()
}

/// The path of the databases, or one below it.
macro_rules! databases {
    ($rest:literal) => {
        concat!("/client/v4/accounts/{account}/d1/database", $rest)
    };
}

fn entries() -> Vec<Entry<D1Gateway>> {
    vec![
        get(databases!(""), databases::list),
        post(databases!(""), databases::create),
        get(databases!("/{database}"), databases::get),
        put(databases!("/{database}"), databases::replace),
        patch(databases!("/{database}"), databases::edit),
        delete(databases!("/{database}"), databases::delete),
        post(databases!("/{database}/query"), query::query),
        post(databases!("/{database}/raw"), query::raw),
        post(databases!("/{database}/script"), query::script),
        get(
            databases!("/{database}/time_travel/bookmark"),
            time_travel::bookmark,
        ),
        post(
            databases!("/{database}/time_travel/restore"),
            time_travel::restore,
        ),
        get(
            databases!("/{database}/time_travel/preview"),
            time_travel::preview,
        ),
        get(
            databases!("/{database}/time_travel/history"),
            time_travel::history,
        ),
        get(databases!("/{database}/time_travel/search"), search::search),
        get(
            databases!("/{database}/time_travel/compare"),
            compare::compare,
        ),
        post(
            databases!("/{database}/time_travel/restore_if"),
            time_travel::restore_if,
        ),
        post(databases!("/{database}/undelete"), time_travel::undelete),
        post(databases!("/{database}/branch"), time_travel::branch),
        post(databases!("/{database}/move"), moves::start),
        get(databases!("/{database}/move"), moves::status),
        delete(databases!("/{database}/move"), moves::cancel),
        post(databases!("/{database}/import"), import::import),
        post(databases!("/{database}/export"), export::export),
        get("/client/v4/accounts", accounts::accounts),
        get("/client/v4/accounts/{account}", accounts::account),
        get("/client/v4/memberships", accounts::memberships),
        get("/client/v4/user", accounts::user),
        get("/client/v4/user/tokens/verify", accounts::token),
        post("/client/v4/graphql", analytics::graphql),
        post("/query", binding::by_header),
        post("/execute", binding::by_header),
        post("/d1/{database}/query", binding::by_path),
        post("/d1/{database}/execute", binding::by_path),
        get("/tidemark/v1/status", status::status),
        get("/tidemark/v1/cluster", status::cluster),
        get("/tidemark/v1/databases", matching::list),
        post("/tidemark/v1/databases", from_template::create),
        put("/tidemark/v1/databases/{database}", from_template::ensure),
        post("/tidemark/v1/databases/{database}/verify", copies::verify),
        post(
            "/tidemark/v1/databases/{database}/integrity_check",
            copies::check_integrity,
        ),
        get(
            "/tidemark/v1/databases/{database}/replicas",
            copies::replicas,
        ),
        post(
            "/tidemark/v1/databases/{database}/suggest-index",
            index_advice::suggest,
        ),
        get("/tidemark/v1/tokens/revoked", revocation::list),
        post("/tidemark/v1/tokens/revoked", revocation::revoke),
        get("/tidemark/v1/audit", audit::list),
        get(LOAD_PATH, load::measure),
        get(USAGE_PATH, usage::report),
        get("/tidemark/v1/erasures/{database}", erasure::find),
        post("/tidemark/v1/erasures/{database}", erasure::erase),
        post(REMAINS_PATH, erasure::remove_remains),
        get(REPLICAS_PATH, replicas::list),
        delete("/tidemark/v1/replicas/{node}", replicas::forget),
        put("/tidemark/v1/uploads/{secret}", upload::upload),
        get("/tidemark/v1/downloads/{secret}", download::download),
    ]
}
