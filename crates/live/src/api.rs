//! The state and the routes that this crate adds to the gateway.

use std::ops::ControlFlow;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::response::Response;
use tidemark_gateway::routing::{Entry, Listed, get, list, post, put, router_of};
use tidemark_gateway::{Api, DirectAnswer, Gateway, GatewayConfig};
use tidemark_protocol::changes::ChangeSource;
use tidemark_protocol::live::QuerySource;

use crate::apps::{self, AppState};
use crate::watch;
use crate::watch::backlog::Backlog;
use crate::watch::tokens::Tokens;

/// How a handler receives the [`LiveGateway`].
pub(crate) type Shared = State<Arc<LiveGateway>>;

/// The gateway, with the state that only this crate's handlers use.
#[derive(derive_more::Deref)]
pub(crate) struct LiveGateway {
    #[deref]
    gateway: Arc<Gateway>,
    pub(crate) subscribed: Tokens,
    pub(crate) backlog: Backlog,
    pub(crate) changes: Option<Arc<dyn ChangeSource>>,
    pub(crate) queries: Option<Arc<dyn QuerySource>>,
    pub(crate) apps: AppState,
}

/// Starts the routes of change streams, live queries, cacheable reads and apps on a gateway.
pub fn start(gateway: &Arc<Gateway>, config: &GatewayConfig) -> Arc<dyn Api> {
    Arc::new(LiveGateway {
        gateway: Arc::clone(gateway),
        subscribed: Tokens::default(),
        backlog: Backlog::new(gateway.environment.budget.backlog_bytes.clone()),
        changes: config.changes.clone(),
        queries: config.queries.clone(),
        apps: AppState::start(
            config.apps.clone(),
            &gateway.environment,
            &gateway.sockets.closing,
        ),
    })
}

impl Api for LiveGateway {
    fn router(self: Arc<Self>) -> Router {
        router_of(entries(), &self)
    }

    fn answer_directly(&self, request: Request) -> DirectAnswer<'_> {
        let (method, path) = (request.method(), request.uri().path());
        if let Some(database) = watch::get::match_path(method, path) {
            let (head, _) = request.into_parts();
            ControlFlow::Break(Box::pin(watch::get::run(self, Ok(database), head)))
        } else if let Some(names) = apps::call::match_path(method, path) {
            ControlFlow::Break(Box::pin(apps::call::run(self, Ok(names), request)))
        } else {
            ControlFlow::Continue(request)
        }
    }

    fn make_retryable(&self, request: &HeaderMap, response: &mut Response) -> bool {
        watch::response::make_retryable(request, response)
    }
}

pub fn routes() -> Vec<Listed> {
    list(entries())
}

fn entries() -> Vec<Entry<LiveGateway>> {
    vec![
        get("/tidemark/v1/databases/{database}/query", watch::get::query),
        get(
            "/tidemark/v1/databases/{database}/changes",
            watch::changes::changes,
        ),
        get("/tidemark/v1/databases/{database}/live", watch::live::live),
        get("/tidemark/v1/apps/{app}/call/{name}", apps::call::call),
        post("/tidemark/v1/apps/{app}/call/{name}", apps::call::call),
        put("/tidemark/v1/apps/{app}/database", apps::ensure_database),
        get(
            "/tidemark/v1/apps/{app}/live",
            watch::live::open_user_socket,
        )
        .undescribed(),
        post("/tidemark/v1/apps/{app}/test-token", apps::test_token).undescribed(),
    ]
}
