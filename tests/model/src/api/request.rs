//! The requests of the HTTP API.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request};
use serde_json::{Value, json};
use tidemark_protocol::{RequestId, headers};

/// The default request deadline.
const DEADLINE: Duration = Duration::from_secs(3);
/// The path of D1's database API. The account name is arbitrary.
const DATABASES: &str = "/client/v4/accounts/simulated/d1/database";

/// A request.
#[derive(Clone, Debug)]
pub struct ApiRequest {
    method: Method,
    path: String,
    /// A string is sent as it is, and null means no body.
    body: Value,
    headers: Vec<(&'static str, String)>,
    pub(super) deadline: Duration,
    /// Whether the answer is a file instead of JSON.
    pub(super) wants_file: bool,
}

impl std::fmt::Display for ApiRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} {}", self.method, self.path, self.body)
    }
}

impl ApiRequest {
    pub(super) fn to(self, url: &str) -> Request<Full<Bytes>> {
        let mut request = Request::builder()
            .method(self.method)
            .uri(format!("{url}{}", self.path))
            .header("content-type", "application/json")
            .header(headers::DEADLINE, format!("{}s", self.deadline.as_secs()));
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        let text = self.body.as_str().map(str::to_owned);
        let body = text.or_else(|| (!self.body.is_null()).then(|| self.body.to_string()));
        let body = Full::new(Bytes::from(body.unwrap_or_default()));
        request.body(body).expect("plain text")
    }

    pub(crate) fn new(method: Method, path: String, body: Value) -> Self {
        Self {
            method,
            path,
            body,
            headers: Vec::new(),
            deadline: DEADLINE,
            wants_file: false,
        }
    }

    pub(crate) fn post(path: String, body: Value) -> Self {
        Self::new(Method::POST, path, body)
    }

    pub(crate) fn read(path: String) -> Self {
        Self::new(Method::GET, path, Value::Null)
    }

    pub(crate) fn download(path: String) -> Self {
        Self {
            wants_file: true,
            ..Self::read(path)
        }
    }

    /// Posts to a route of D1's API below a database.
    pub(crate) fn post_to(database: &str, route: &str, body: Value) -> Self {
        Self::post(format!("{DATABASES}/{database}/{route}"), body)
    }

    /// Gets a database's description, or a route of D1's API below it.
    pub(crate) fn look_at(path: &str) -> Self {
        Self::read(format!("{DATABASES}/{path}"))
    }

    /// Adds a parameter to the URL.
    pub(crate) fn parameter(mut self, name: &str, value: &str) -> Self {
        self.path
            .push(if self.path.contains('?') { '&' } else { '?' });
        self.path.extend([name, "="]);
        self.path
            .extend(form_urlencoded::byte_serialize(value.as_bytes()));
        self
    }

    /// Sets a field of the body.
    pub(crate) fn field(mut self, name: &str, value: Value) -> Self {
        self.body[name] = value;
        self
    }

    /// Returns the request in short, for a list of steps.
    pub(crate) fn summary(&self) -> String {
        let text = self.to_string().replace(DATABASES, "");
        text.trim_end_matches(" null").to_owned()
    }

    pub(crate) fn token(self, token: &str) -> Self {
        self.header("authorization", &format!("Bearer {token}"))
    }

    pub fn query(database: &str, sql: &str) -> Self {
        Self::post(
            format!("{DATABASES}/{database}/query"),
            json!({ "sql": sql }),
        )
    }

    /// A Hrana pipeline request, as libSQL's clients send.
    pub fn pipeline(database: &str, body: Value) -> Self {
        Self::post(format!("/db/{database}/v3/pipeline"), body)
    }

    pub fn create(name: &str) -> Self {
        Self::post(DATABASES.to_owned(), json!({ "name": name }))
    }

    pub fn move_to(database: &str, cell: u64) -> Self {
        Self::post(format!("{DATABASES}/{database}/move"), json!({})).in_cell(cell)
    }

    pub fn branch(database: &str, name: &str) -> Self {
        Self::post(
            format!("{DATABASES}/{database}/branch"),
            json!({ "name": name }),
        )
    }

    pub fn undelete(database: &str) -> Self {
        Self::post(format!("{DATABASES}/{database}/undelete"), json!({}))
    }

    pub fn patch(database: &str, body: Value) -> Self {
        Self::new(Method::PATCH, format!("{DATABASES}/{database}"), body)
    }

    pub fn edit(database: &str, is_replicated: bool) -> Self {
        let mode = if is_replicated { "auto" } else { "disabled" };
        Self::patch(database, json!({ "read_replication": { "mode": mode } }))
    }

    /// Deletes a database, or a resource under it, such as its move.
    pub fn delete(path: &str) -> Self {
        Self::new(Method::DELETE, format!("{DATABASES}/{path}"), json!({}))
    }

    pub fn verify(database: &str) -> Self {
        Self::post(
            format!("/tidemark/v1/databases/{database}/verify"),
            json!({}),
        )
    }

    /// Gets one of Tidemark's own routes of a database.
    pub fn get(database: &str, route: &str) -> Self {
        Self::read(format!("/tidemark/v1/databases/{database}/{route}"))
    }

    pub fn restore(database: &str, bookmark: &str) -> Self {
        Self::post(
            format!("{DATABASES}/{database}/time_travel/restore?bookmark={bookmark}"),
            Value::Null,
        )
    }

    pub(crate) fn restore_if(database: &str, bookmark: &str, newest: &str) -> Self {
        Self::post_to(database, "time_travel/restore_if", Value::Null)
            .parameter("bookmark", bookmark)
            .parameter("if_bookmark", newest)
    }

    pub(crate) fn revert(
        database: &str,
        route: &str,
        transaction: tidemark_protocol::Bookmark,
    ) -> Self {
        let body = json!({ "transaction": transaction });
        Self::post_to(database, &format!("time_travel/{route}"), body)
    }

    pub fn restore_to_time(database: &str, time_ms: u64) -> Self {
        Self::post(
            format!("{DATABASES}/{database}/time_travel/restore?timestamp={time_ms}"),
            Value::Null,
        )
    }

    pub fn at(self, moment: &str) -> Self {
        self.header(headers::READ, &format!("at={moment}"))
    }

    pub fn in_cell(mut self, cell: u64) -> Self {
        self.body["cell"] = json!(cell);
        self
    }

    /// Gives a new database `global` reads, if `is_global`.
    pub fn global_if(mut self, is_global: bool) -> Self {
        if is_global {
            self.body["reads"] = json!("global");
        }
        self
    }

    /// Binds one value.
    pub fn value(mut self, value: u64) -> Self {
        self.body["params"] = json!([value]);
        self
    }

    /// Sets the deadline, which is sent in whole seconds.
    pub fn within(self, deadline: Duration) -> Self {
        Self { deadline, ..self }
    }

    pub fn named(self, request: RequestId) -> Self {
        self.header(headers::REQUEST_ID, &request.to_string())
    }

    pub fn bookmark(self, bookmark: &str) -> Self {
        self.header(headers::BOOKMARK, bookmark)
    }

    pub fn linearizable(self) -> Self {
        self.header(headers::READ, "linearizable")
    }

    pub fn no_staler_than(self, bound: Duration) -> Self {
        self.header(
            headers::READ,
            &format!("max-staleness={}ms", bound.as_millis()),
        )
    }

    pub(crate) fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.retain(|(other, _)| *other != name);
        self.headers.push((name, value.to_owned()));
        self
    }
}
