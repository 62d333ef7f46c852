//! Serves the part of Turso's Platform API that manages databases and their tokens.
//!
//! Each request is translated into requests to this node's own routes, which carry the client's token. Those routes do the
//! authorization, forwarding and auditing. Any organisation name is accepted, and the only group is `default`.

mod databases;
mod locations;
mod tokens;

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::{HeaderName, Method, StatusCode};
use axum::response::Response;
use axum::routing::any;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::header::SEC_FETCH_SITE;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::peer_failure::refusal;
use tidemark_gateway::metrics::Route;
use tidemark_gateway::routing::Listed;
use tidemark_protocol::d1::{Envelope, malformed};
use tidemark_protocol::{Failure, FailureKind, headers};
use tower::ServiceExt as _;

use crate::api::D1Gateway;

const GROUP: &str = "default";
/// The path prefixes of the Platform API.
const PATHS: [&str; 8] = [
    "/v1/organizations",
    "/v1/databases",
    "/v1/groups",
    "/v1/auth",
    "/v1/locations",
    "/v1/current-user",
    "/v1/user",
    "/v2/organizations",
];
/// The headers that are copied to the internal requests. At most one of those changes anything, so they can share a request id.
const COPIED_HEADERS: [HeaderName; 8] = [
    AUTHORIZATION,
    HOST,
    ORIGIN,
    SEC_FETCH_SITE,
    HeaderName::from_static(headers::DEADLINE),
    HeaderName::from_static(headers::READ_ONLY),
    HeaderName::from_static(headers::REQUEST_ID),
    HeaderName::from_static(headers::RETRY),
];
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Returns the Platform API's routes. They send their internal requests to `own`, the router of D1's API.
pub(crate) fn routes(gateway: &Arc<D1Gateway>, own: &Router) -> Router {
    let add = |router: Router<_>, path: &str| {
        router
            .route(path, any(answer))
            .route(&format!("{path}/{{*rest}}"), any(answer))
    };
    let router = PATHS.into_iter().fold(Router::new(), add);
    router.with_state((Arc::clone(gateway), own.clone()))
}

/// Returns the API's prefixes, below which all methods arrive. Turso documents them, so `openapi.json` does not.
pub(crate) fn listed() -> Vec<Listed> {
    Vec::from(PATHS.map(|path| (Method::GET, path, false)))
}

/// One request to the API.
struct Call<'r> {
    gateway: &'r D1Gateway,
    own: &'r Router,
    caller: &'r Caller<'r>,
    head: &'r Parts,
    body: &'r Bytes,
    options: RequestOptions,
}

async fn answer(
    State((gateway, own)): State<(Arc<D1Gateway>, Router)>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let caller = &gateway.caller(Route::Account, &head);
    let work = async {
        let options = RequestOptions::read(&head.headers)?;
        let body = gateway.read_body(&head, body, &options).await?;
        let call = Call {
            gateway: &gateway,
            own: &own,
            caller,
            head: &head,
            body: &body.bytes,
            options,
        };
        call.run().await
    };
    gateway.answer_as(refuse, caller, &head, work).await
}

fn refuse(failure: &Failure) -> Response {
    let status = match failure.kind == FailureKind::DatabaseExists {
        true => StatusCode::CONFLICT,
        false => envelope::status(failure),
    };
    envelope::refused(
        status,
        json!({ "error": failure.message }).to_string().into(),
        failure,
    )
}

fn success(answer: &Value) -> Response {
    envelope::json(StatusCode::OK, Body::from(answer.to_string()))
}

/// Refuses something that Turso has and Tidemark lacks.
fn unsupported(what: &str, advice: &str) -> Failure {
    Failure::bad_request(format!("Tidemark does not support {what}: {advice}"))
}

fn organization(name: &str) -> Value {
    json!({ "name": name, "slug": name, "type": "personal", "blocked_reads": false, "blocked_writes": false })
}

fn check_group(name: &str) -> Result<(), Failure> {
    match name {
        "" | GROUP => Ok(()),
        _ => Err(unsupported(
            &format!("the group '{name}'"),
            "there is one group, 'default'",
        )),
    }
}

impl Call<'_> {
    async fn run(&self) -> Result<Response, Failure> {
        let (method, path) = (self.head.method.as_str(), self.head.uri.path());
        let parts = Vec::from_iter(path.split('/').skip(2));
        let below = match parts[..] {
            ["organizations", _, _, ..] => &parts[2..],
            _ => &parts[..],
        };
        let answer = match (method, below) {
            ("POST", ["databases"]) => self.create().await?,
            ("GET", ["databases"]) => self.list().await?,
            ("GET", ["databases", name]) => self.get(name).await?,
            ("DELETE", ["databases", name]) => self.delete(name).await?,
            ("GET", ["databases", name, "instances"]) => {
                json!({ "instances": [self.instance(name).await?] })
            }
            ("GET", ["databases", name, "instances", "primary"]) => {
                json!({ "instance": self.instance(name).await? })
            }
            ("GET", ["databases", name, "usage"]) => self.usage(name).await?,
            ("GET", ["databases", name, "configuration"]) => self.configuration(name).await?,
            ("PATCH", ["databases", name, "configuration"]) => self.configure(name).await?,
            ("POST", ["databases", name, "auth", "rotate"]) => self.rotate(name).await?,
            ("POST", ["databases", name, "auth", "tokens"]) => return self.mint(Some(name)).await,
            ("POST", ["groups", group, "auth", "tokens"]) => {
                check_group(group)?;
                return self.mint(None).await;
            }
            ("GET", ["groups"]) => json!({ "groups": [self.group()] }),
            ("GET", ["groups", group]) => {
                check_group(group).map(|()| json!({ "group": self.group() }))?
            }
            ("GET", ["locations"]) => {
                let described = |code: String| (code.clone(), locations::description(&code));
                json!({ "locations": Value::from_iter(self.locations().into_iter().map(described)) })
            }
            ("GET", ["auth", "validate"] | ["auth", "api-tokens", "validate"]) => {
                json!({ "exp": self.expiry().map_or(json!(-1), Value::from) })
            }
            ("GET", ["current-user" | "user"]) => {
                json!({ "user": { "username": GROUP, "name": GROUP, "plan": "self-hosted" } })
            }
            // Turso's OpenAPI shows a bare list here, but its own package and command line read this property.
            ("GET", ["organizations"]) => json!({ "organizations": [organization(GROUP)] }),
            ("GET", ["organizations", name]) => json!({ "organization": organization(name) }),
            _ => {
                let advice = "it serves only the part of Turso's Platform API that manages databases and their tokens";
                return Err(unsupported(&format!("{method} {path}"), advice));
            }
        };
        Ok(success(&answer))
    }

    /// Returns the regions in which databases can take writes. New ones go to the first.
    fn locations(&self) -> Vec<String> {
        let cells = self.gateway.directory.cells();
        let mut regions = Vec::from_iter(
            cells
                .iter()
                .flat_map(|it| it.living())
                .map(|it| it.region.clone()),
        );
        regions.sort_by_key(|region| (*region != self.gateway.region, region.to_string()));
        regions.dedup();
        regions.extend(regions.is_empty().then(|| self.gateway.region.clone()));
        regions
            .iter()
            .map(|it| it.as_str().to_ascii_lowercase())
            .collect()
    }

    fn group(&self) -> Value {
        let locations = self.locations();
        let status = Vec::from_iter(
            locations
                .iter()
                .map(|name| json!({ "name": name, "status": "up" })),
        );
        json!({
            "name": GROUP,
            "primary": locations[0],
            "locations": locations,
            "archived": false,
            "delete_protection": false,
            "status": { "locations": status },
        })
    }

    /// Returns a parameter of the query string, unless it is empty.
    fn parameter(&self, name: &str) -> Option<String> {
        let mut pairs = form_urlencoded::parse(self.head.uri.query()?.as_bytes());
        let (_, value) = pairs.find(|(key, value)| key == name && !value.is_empty())?;
        Some(value.into_owned())
    }

    /// Parses the body as JSON, regardless of its content type. An empty body counts as `{}`.
    fn read<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        match self.body.trim_ascii() {
            b"" | b"null" => tidemark_protocol::d1::parsed(b"{}"),
            json => tidemark_protocol::d1::parsed(json),
        }
    }

    /// Sends a request to one of this node's own routes, and returns its result.
    async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<T, Failure> {
        let mut request = Request::builder().method(method).uri(path);
        for name in COPIED_HEADERS {
            if let Some(value) = self.head.headers.get(&name) {
                request = request.header(name, value);
            }
        }
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let request = request
            .header(CONTENT_TYPE, "application/json")
            .body(Body::from(body));
        let Ok(response) = self
            .own
            .clone()
            .oneshot(request.map_err(|error| malformed(&error))?)
            .await;
        if !response.status().is_success() {
            return Err(refusal(response).await);
        }
        let lost = |error: &dyn std::fmt::Display| {
            Failure::new(
                FailureKind::Unknown,
                format!("the leader's answer cannot be read: {error}"),
            )
        };
        let body = to_bytes(response.into_body(), ANSWER_BYTES_MAX)
            .await
            .map_err(|it| lost(&it))?;
        let envelope: Envelope<Value> = serde_json::from_slice(&body).map_err(|it| lost(&it))?;
        serde_json::from_value(envelope.result.unwrap_or_default()).map_err(|it| lost(&it))
    }
}
