//! Maps methods and paths to handlers.

use std::sync::Arc;

use axum::Router;
use axum::handler::Handler;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use axum::routing::{self, MethodRouter};
use prometheus_client::registry::Registry;
use tidemark_host::Environment;
use tidemark_protocol::cluster::REPLICAS_PATH;
use tidemark_protocol::d1::ErrorItem;
use tidemark_protocol::d1::NO_ROUTE;
use tidemark_protocol::erasure::REMAINS_PATH;
use tidemark_protocol::load::LOAD_PATH;
use tidemark_protocol::usage::USAGE_PATH;
use tidemark_protocol::{Failure, Node};

use crate::admin::{
    audit, console, copies, erasure, index_advice, load, matching, monitoring, openapi, replicas,
    revocation, status,
};
use crate::config::GatewayConfig;
use crate::d1::transfer::{download, export, import, upload};
use crate::d1::{accounts, analytics, binding, databases, moves, query, time_travel};
use crate::dispatch::Dispatch;
use crate::gateway::{Gateway, Shared};
use crate::hrana;
use crate::hrana::{dump, embedded};
use crate::http::envelope;
use crate::http::paths::{HEALTH, READY};
use crate::metrics::Route;
use crate::{apps, platform, templates, usage, watch};

/// D1's code for a method that a path does not have.
const NO_METHOD: u32 = 7001;

struct Entry {
    method: Method,
    path: &'static str,
    handler: MethodRouter<Arc<Gateway>>,
}

/// The path of the databases, or one below it.
macro_rules! databases {
    ($rest:literal) => {
        concat!("/client/v4/accounts/{account}/d1/database", $rest)
    };
}

/// Every method and path, once: what is routed, and what `openapi.json` must describe.
fn entries() -> Vec<Entry> {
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
        post("/v1/execute", hrana::execute),
        post("/v1/batch", hrana::batch),
        get("/v2", hrana::version),
        get("/v3", hrana::version),
        post("/v2/pipeline", hrana::pipeline),
        post("/v3/pipeline", hrana::pipeline),
        post("/v3/cursor", hrana::cursor),
        post("/db/{database}/v1/execute", hrana::execute),
        post("/db/{database}/v1/batch", hrana::batch),
        get("/db/{database}/v2", hrana::version),
        get("/db/{database}/v3", hrana::version),
        post("/db/{database}/v2/pipeline", hrana::pipeline),
        post("/db/{database}/v3/pipeline", hrana::pipeline),
        post("/db/{database}/v3/cursor", hrana::cursor),
        get("/dump", dump::dump),
        get("/db/{database}/dump", dump::dump),
        get("/info", embedded::info),
        get("/export/{generation}", embedded::export),
        get("/sync/{generation}/{from}/{to}", embedded::sync),
        post("/sync/{generation}/{from}/{to}", embedded::push),
        get("/db/{database}/info", embedded::info),
        get("/db/{database}/export/{generation}", embedded::export),
        get(
            "/db/{database}/sync/{generation}/{from}/{to}",
            embedded::sync,
        ),
        post(
            "/db/{database}/sync/{generation}/{from}/{to}",
            embedded::push,
        ),
        get("/tidemark/v1/status", status::status),
        get("/tidemark/v1/cluster", status::cluster),
        get("/tidemark/v1/databases", matching::list),
        post("/tidemark/v1/databases", templates::create),
        put("/tidemark/v1/databases/{database}", templates::ensure),
        post("/tidemark/v1/databases/{database}/verify", copies::verify),
        get(
            "/tidemark/v1/databases/{database}/replicas",
            copies::replicas,
        ),
        post(
            "/tidemark/v1/databases/{database}/suggest-index",
            index_advice::suggest,
        ),
        get("/tidemark/v1/databases/{database}/query", watch::get::query),
        get(
            "/tidemark/v1/databases/{database}/changes",
            watch::changes::changes,
        ),
        get("/tidemark/v1/databases/{database}/live", watch::live::live),
        get("/tidemark/v1/apps/{app}/call/{name}", apps::call::call),
        post("/tidemark/v1/apps/{app}/call/{name}", apps::call::call),
        put("/tidemark/v1/apps/{app}/database", apps::ensure_database),
        get("/tidemark/v1/tokens/revoked", revocation::list),
        post("/tidemark/v1/tokens/revoked", revocation::revoke),
        get("/tidemark/v1/audit", audit::list),
        get(LOAD_PATH, load::measure),
        get(USAGE_PATH, usage::report),
        get("/tidemark/v1/erasures/{database}", erasure::find),
        post("/tidemark/v1/erasures/{database}", erasure::erase),
        post(REMAINS_PATH, erasure::remains),
        get(REPLICAS_PATH, replicas::list),
        delete("/tidemark/v1/replicas/{node}", replicas::forget),
        put("/tidemark/v1/uploads/{secret}", upload::upload),
        get("/tidemark/v1/downloads/{secret}", download::download),
        get("/tidemark/v1/openapi.json", openapi::description),
        get(HEALTH, monitoring::health),
        get(READY, monitoring::ready),
        get("/metrics", monitoring::metrics),
    ]
}

/// The methods and paths of [`router`], as `openapi.json` has them.
pub fn routes() -> Vec<(Method, &'static str)> {
    let entries = entries().into_iter();
    entries.map(|entry| (entry.method, entry.path)).collect()
}

/// Builds the gateway of a node, and registers its metrics in `registry`, which `/metrics` then serves. Other routers
/// without a fallback of their own may be merged in.
pub fn router(
    node: Arc<dyn Node>,
    config: GatewayConfig,
    environment: Environment,
    registry: Registry,
) -> Dispatch {
    let origins = config.origins.as_slice().into();
    let gateway = Arc::new(Gateway::new(node, config, environment, registry));
    let add = |router: Router<_>, entry: Entry| router.route(entry.path, entry.handler);
    let router = entries()
        .into_iter()
        .fold(Router::new(), add)
        // The console, WebSockets and what only a dev cluster has are not part of the OpenAPI description.
        .route(
            "/tidemark/v1/apps/{app}/live",
            routing::get(watch::live::of_app),
        )
        .route(
            "/tidemark/v1/apps/{app}/test-token",
            routing::post(apps::test_token),
        )
        .route("/", routing::get(hrana::root))
        .route("/console/{file}", routing::get(console::asset))
        .route("/db/{database}", routing::get(hrana::root_of))
        // A client whose URL lacks its trailing slash sends these paths.
        .route("/db/v1/execute", routing::post(hrana::nameless))
        .route("/db/v1/batch", routing::post(hrana::nameless))
        .route("/db/v2/pipeline", routing::post(hrana::nameless))
        .route("/db/v3/pipeline", routing::post(hrana::nameless))
        .route("/db/v3/cursor", routing::post(hrana::nameless))
        .fallback(no_route)
        .method_not_allowed_fallback(no_method)
        .with_state(Arc::clone(&gateway));
    // Turso describes its Platform API itself.
    let platform = platform::routes(&gateway, &router);
    Dispatch::new(gateway, router.merge(platform), origins)
}

/// A function per method that makes an [`Entry`] of a path and a handler.
macro_rules! methods {
    ($($name:ident $method:ident),*) => {$(
        fn $name<H, T>(path: &'static str, handler: H) -> Entry
        where
            H: Handler<T, Arc<Gateway>>,
            T: 'static,
        {
            Entry {
                method: Method::$method,
                path,
                handler: routing::$name(handler),
            }
        }
    )*};
}

methods!(get GET, post POST, put PUT, patch PATCH, delete DELETE);

async fn no_route(gateway: Shared) -> Response {
    let message = "No route for that URI".to_owned();
    refuse(&gateway, StatusCode::NOT_FOUND, NO_ROUTE, message)
}

async fn no_method(gateway: Shared, method: Method) -> Response {
    let message = format!("Method {method} not available for that URI.");
    refuse(&gateway, StatusCode::METHOD_NOT_ALLOWED, NO_METHOD, message)
}

/// Such a request does no work, so it needs neither a token nor a permit.
fn refuse(gateway: &Gateway, status: StatusCode, code: u32, message: String) -> Response {
    let counted = gateway.metrics.begin(Route::Other);
    let failure = Failure::bad_request(message.clone());
    let error = ErrorItem { code, message };
    let response = gateway.signed(envelope::refusal(status, &error, &failure));
    counted.answered(status.as_u16());
    response
}
