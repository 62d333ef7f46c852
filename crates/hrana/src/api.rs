//! The state and the routes that this crate adds to the gateway.

use std::ops::ControlFlow;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use tidemark_gateway::routing::{Entry, Listed, get, list, post, router_of};
use tidemark_gateway::{Api, DirectAnswer, Gateway, GatewayConfig};

use crate::bookmark_cache::BookmarkCache;
use crate::foreign_keys::RecentlyOff;
use crate::handlers::{self, Form};
use crate::{dump, embedded};

/// How a handler receives the [`HranaGateway`].
pub(crate) type Shared = State<Arc<HranaGateway>>;

/// The gateway, with the state that only this crate's handlers use.
#[derive(derive_more::Deref)]
pub(crate) struct HranaGateway {
    #[deref]
    gateway: Arc<Gateway>,
    pub(crate) bookmarks: BookmarkCache,
    pub(crate) recently_off: RecentlyOff,
}

/// Starts Hrana on a gateway.
pub fn start(gateway: &Arc<Gateway>, _: &GatewayConfig) -> Arc<dyn Api> {
    Arc::new(HranaGateway {
        gateway: Arc::clone(gateway),
        bookmarks: BookmarkCache::default(),
        recently_off: RecentlyOff::default(),
    })
}

impl Api for HranaGateway {
    fn router(self: Arc<Self>) -> Router {
        router_of(entries(), &self)
    }

    fn answer_directly(&self, request: Request) -> DirectAnswer<'_> {
        match handlers::match_path(request.method(), request.uri().path()) {
            Some(path) => {
                ControlFlow::Break(Box::pin(handlers::run(self, path, request, Form::Pipeline)))
            }
            None => ControlFlow::Continue(request),
        }
    }
}

pub fn routes() -> Vec<Listed> {
    list(entries())
}

fn entries() -> Vec<Entry<HranaGateway>> {
    vec![
        post("/v1/execute", handlers::execute),
        post("/v1/batch", handlers::batch),
        get("/v2", handlers::version),
        get("/v3", handlers::version),
        post("/v2/pipeline", handlers::pipeline),
        post("/v3/pipeline", handlers::pipeline),
        post("/v3/cursor", handlers::cursor),
        post("/db/{database}/v1/execute", handlers::execute),
        post("/db/{database}/v1/batch", handlers::batch),
        get("/db/{database}/v2", handlers::version),
        get("/db/{database}/v3", handlers::version),
        post("/db/{database}/v2/pipeline", handlers::pipeline),
        post("/db/{database}/v3/pipeline", handlers::pipeline),
        post("/db/{database}/v3/cursor", handlers::cursor),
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
        get("/", handlers::root).undescribed(),
        get("/db/{database}", handlers::database_root).undescribed(),
        // A client whose URL lacks its trailing slash sends these paths.
        post("/db/v1/execute", handlers::refuse_missing_name).undescribed(),
        post("/db/v1/batch", handlers::refuse_missing_name).undescribed(),
        post("/db/v2/pipeline", handlers::refuse_missing_name).undescribed(),
        post("/db/v3/pipeline", handlers::refuse_missing_name).undescribed(),
        post("/db/v3/cursor", handlers::refuse_missing_name).undescribed(),
    ]
}
