//! Maps methods and paths to handlers, and joins the routes of the APIs.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use axum::routing::{self, MethodFilter};
use futures_util::future::BoxFuture;
use prometheus_client::registry::Registry;
use tidemark_host::Environment;
use tidemark_protocol::d1::{ErrorItem, NO_ROUTE};
use tidemark_protocol::failure_texts::UNKNOWN_ROUTE;
use tidemark_protocol::{Failure, Node};

use crate::config::GatewayConfig;
use crate::dispatch::{Dispatch, StartApi};
use crate::gateway::Gateway;
use crate::http::envelope;
use crate::http::paths::{HEALTH, READY};
use crate::metrics::Route;
use crate::{console, monitoring, openapi};

/// D1's code for a method that a path does not have.
const NO_METHOD: u32 = 7001;

type ResponseFuture = BoxFuture<'static, Response>;

/// One route of an API whose state is `S`.
pub struct Entry<S> {
    method: Method,
    path: &'static str,
    is_described: bool,
    /// The handler is boxed, so that axum's routing is compiled once and not for each handler.
    handler: Box<dyn Fn(Request, Arc<S>) -> ResponseFuture + Send + Sync>,
}

/// A route's method and path, and whether `openapi.json` must describe it.
pub type Listed = (Method, &'static str, bool);

impl<S> Entry<S> {
    /// Marks a route that `openapi.json` leaves out.
    #[must_use]
    pub fn undescribed(mut self) -> Self {
        self.is_described = false;
        self
    }
}

fn entries() -> Vec<Entry<Gateway>> {
    vec![
        get("/tidemark/v1/openapi.json", openapi::description),
        get(HEALTH, monitoring::health),
        get(READY, monitoring::ready),
        get("/metrics", monitoring::metrics),
        get("/console/{file}", console::asset).undescribed(),
    ]
}

/// Returns the gateway's own routes. The crate of each API lists its own.
pub fn routes() -> Vec<Listed> {
    list(entries())
}

pub fn list<S>(entries: Vec<Entry<S>>) -> Vec<Listed> {
    Vec::from_iter(
        entries
            .into_iter()
            .map(|it| (it.method, it.path, it.is_described)),
    )
}

/// Builds the gateway of a node, and registers its metrics in `registry`, which `/metrics` then serves. Other routers
/// without a fallback of their own may be merged in.
pub fn router(
    node: Arc<dyn Node>,
    config: &GatewayConfig,
    environment: Environment,
    registry: Registry,
    apis: &[StartApi],
) -> Dispatch {
    let gateway = Arc::new(Gateway::new(node, config.clone(), environment, registry));
    let apis = Vec::from_iter(apis.iter().map(|start| start(&gateway, config)));
    let routers = apis.iter().map(|api| Arc::clone(api).router());
    let router = routers.fold(router_of(entries(), &gateway), Router::merge);
    let router = with_fallbacks(router, &gateway);
    Dispatch::new(
        gateway,
        apis.into(),
        router,
        config.origins.as_slice().into(),
    )
}

/// Returns a router that gives `state` to the handlers of these routes.
pub fn router_of<S: Send + Sync + 'static>(entries: Vec<Entry<S>>, state: &Arc<S>) -> Router {
    entries.into_iter().fold(Router::new(), |router, entry| {
        let (handler, state) = (entry.handler, Arc::clone(state));
        let handler = Arc::new(move |request| handler(request, Arc::clone(&state)));
        add_route(router, entry.method, entry.path, handler)
    })
}

fn add_route(
    router: Router,
    method: Method,
    path: &str,
    handler: Arc<dyn Fn(Request) -> ResponseFuture + Send + Sync>,
) -> Router {
    let method = MethodFilter::try_from(method).expect("routes have standard methods");
    router.route(
        path,
        routing::on(method, move |request: Request| handler(request)),
    )
}

/// Makes a router answer unknown paths and methods with an envelope.
pub fn with_fallbacks(router: Router, gateway: &Arc<Gateway>) -> Router {
    let (for_path, for_method) = (Arc::clone(gateway), Arc::clone(gateway));
    router
        .fallback(move || no_route(for_path))
        .method_not_allowed_fallback(move |method: Method| no_method(for_method, method))
        // Without this call, axum would build a handler's service again for each request.
        .with_state(())
}

/// A function per method that makes an [`Entry`] of a path and a handler.
macro_rules! methods {
    ($($name:ident $method:ident),*) => {$(
        pub fn $name<H, T, S>(path: &'static str, handler: H) -> Entry<S>
        where
            H: Handler<T, Arc<S>, Future = ResponseFuture>,
        {
            Entry {
                method: Method::$method,
                path,
                is_described: true,
                handler: Box::new(move |request, state| handler.clone().call(request, state)),
            }
        }
    )*};
}

methods!(get GET, post POST, put PUT, patch PATCH, delete DELETE);

async fn no_route(gateway: Arc<Gateway>) -> Response {
    let message = UNKNOWN_ROUTE.to_owned();
    refuse(&gateway, StatusCode::NOT_FOUND, NO_ROUTE, message)
}

async fn no_method(gateway: Arc<Gateway>, method: Method) -> Response {
    let message = format!("Method {method} not available for that URI.");
    refuse(&gateway, StatusCode::METHOD_NOT_ALLOWED, NO_METHOD, message)
}

/// Answers an unknown path or method. That does no work, so it needs neither a token nor a permit.
fn refuse(gateway: &Gateway, status: StatusCode, code: u32, message: String) -> Response {
    let counted = gateway.metrics.begin(Route::Other);
    let failure = Failure::bad_request(message.clone());
    let error = ErrorItem { code, message };
    let response = gateway.with_served_by(envelope::refusal(status, &error, &failure));
    counted.answered(status.as_u16());
    response
}
