//! The state and the routes that this crate adds to the gateway.

use std::ops::ControlFlow;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use tidemark_gateway::metrics::Route;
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
    audit, copies, erasure, index_advice, load, matching, replicas, revocation, slow_queries,
    status, usage,
};
use crate::call::{Variables, admit};
use crate::time_travel::{compare, revert, search};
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

/// Lists routes whose requests pass [`admit`]. Each has a method, a path, a handler, and its name in metrics and traces.
macro_rules! admitted {
    ($($method:ident $path:expr => $handler:path, $route:ident;)*) => {
        [$($method($path, |gateway: Shared, path: Variables, request: Request| {
            admit(Route::$route, |call, body| Box::pin($handler(call, body)), (gateway, path, request))
        })),*]
    };
}

fn entries() -> Vec<Entry<D1Gateway>> {
    let admitted = admitted! {
        get databases!("") => databases::list, List;
        post databases!("") => databases::create, Create;
        get databases!("/{database}") => databases::get, Get;
        put databases!("/{database}") => databases::replace, Edit;
        patch databases!("/{database}") => databases::edit, Edit;
        delete databases!("/{database}") => databases::delete, Delete;
        get databases!("/{database}/time_travel/bookmark") => time_travel::bookmark, TimeTravel;
        post databases!("/{database}/time_travel/restore") => time_travel::restore, TimeTravel;
        get databases!("/{database}/time_travel/preview") => time_travel::preview, TimeTravel;
        get databases!("/{database}/time_travel/history") => time_travel::history, TimeTravel;
        get databases!("/{database}/time_travel/search") => search::search, TimeTravel;
        get databases!("/{database}/time_travel/compare") => compare::compare, TimeTravel;
        post databases!("/{database}/time_travel/restore_if") => time_travel::restore_if, TimeTravel;
        post databases!("/{database}/time_travel/revert") => revert::revert, TimeTravel;
        post databases!("/{database}/time_travel/revert_preview") => revert::preview, TimeTravel;
        post databases!("/{database}/undelete") => time_travel::undelete, Create;
        post databases!("/{database}/branch") => time_travel::branch, TimeTravel;
        post databases!("/{database}/move") => moves::start, Edit;
        get databases!("/{database}/move") => moves::status, Edit;
        delete databases!("/{database}/move") => moves::cancel, Edit;
        post databases!("/{database}/import") => import::import, Import;
        post databases!("/{database}/export") => export::export, Export;
        get "/client/v4/accounts" => accounts::accounts, Account;
        get "/client/v4/accounts/{account}" => accounts::account, Account;
        get "/client/v4/memberships" => accounts::memberships, Account;
        get "/client/v4/user" => accounts::user, Account;
        get "/client/v4/user/tokens/verify" => accounts::token, Account;
        post "/client/v4/graphql" => analytics::graphql, Analytics;
        get "/tidemark/v1/status" => status::status, Status;
        get "/tidemark/v1/cluster" => status::cluster, Status;
        get "/tidemark/v1/databases" => matching::list, List;
        post "/tidemark/v1/databases" => from_template::create, Create;
        put "/tidemark/v1/databases/{database}" => from_template::ensure, Create;
        post "/tidemark/v1/databases/{database}/verify" => copies::verify, Verify;
        post "/tidemark/v1/databases/{database}/integrity_check" => copies::check_integrity, Verify;
        get "/tidemark/v1/databases/{database}/replicas" => copies::replicas, Status;
        post "/tidemark/v1/databases/{database}/suggest-index" => index_advice::suggest, Analytics;
        get "/tidemark/v1/databases/{database}/slow-queries" => slow_queries::list, Analytics;
        get "/tidemark/v1/tokens/revoked" => revocation::list, Tokens;
        post "/tidemark/v1/tokens/revoked" => revocation::revoke, Tokens;
        get "/tidemark/v1/audit" => audit::list, Audit;
        get LOAD_PATH => load::measure, Analytics;
        get USAGE_PATH => usage::report, Audit;
        get "/tidemark/v1/erasures/{database}" => erasure::find, Delete;
        post "/tidemark/v1/erasures/{database}" => erasure::erase, Delete;
        post REMAINS_PATH => erasure::remove_remains, Delete;
        get REPLICAS_PATH => replicas::list, Status;
        delete "/tidemark/v1/replicas/{node}" => replicas::forget, Delete;
    };
    // These admit their requests themselves: SQL takes the shortest way, a binding has its own errors, and a link needs no token.
    let others = [
        post(databases!("/{database}/query"), query::query),
        post(databases!("/{database}/raw"), query::raw),
        post(databases!("/{database}/script"), query::script),
        post("/query", binding::by_header),
        post("/execute", binding::by_header),
        post("/d1/{database}/query", binding::by_path),
        post("/d1/{database}/execute", binding::by_path),
        put("/tidemark/v1/uploads/{secret}", upload::upload),
        get("/tidemark/v1/downloads/{secret}", download::download),
    ];
    Vec::from_iter(admitted.into_iter().chain(others))
}
