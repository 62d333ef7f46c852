//! A mock of an S3 bucket on loopback, which takes TLS and plain HTTP on one port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use tidemark_net::{Certificate, Listen, PlainHttp, TlsListener};
use tidemark_tests::Authority;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

/// Status, code and message of an error.
pub(crate) type Answer = (u16, &'static str, &'static str);
/// Returns the error for a request that the mock is to refuse.
pub(crate) type Rule = fn(&Method, &HeaderMap) -> Option<Answer>;

struct Content {
    objects: BTreeMap<String, Bytes>,
    /// The names of the removed objects, if the bucket keeps versions.
    hidden: Option<BTreeSet<String>>,
    /// The answer to a request for the list of versions, if the bucket refuses that.
    versions_refusal: Option<Answer>,
    rule: Rule,
    /// How long each request takes to arrive.
    delay: Duration,
}

pub(crate) struct Bucket {
    address: SocketAddr,
    content: Arc<Mutex<Content>>,
    server: JoinHandle<()>,
}

impl Bucket {
    pub(crate) async fn start(authority: &Authority, rule: Rule) -> Self {
        let certificate = Certificate::open(authority.certificate(), authority.key());
        let certificate = certificate.expect("a certificate");
        let socket = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = socket.local_addr().expect("an address");
        let front = Front(TlsListener::new(socket, &certificate, PlainHttp::All, None));
        let (objects, delay) = (BTreeMap::new(), Duration::ZERO);
        let content = Arc::new(Mutex::new(Content {
            objects,
            hidden: None,
            versions_refusal: None,
            rule,
            delay,
        }));
        let router = Router::new().fallback(answer);
        let router = router.with_state(Arc::clone(&content));
        let server = tokio::spawn(async { axum::serve(front, router).await.expect("serve") });
        Self {
            address,
            content,
            server,
        }
    }

    pub(super) fn url(&self, scheme: &str) -> String {
        format!("{scheme}://{}", self.address)
    }

    /// The environment variables that point a program to this bucket.
    pub(crate) fn variables(&self, scheme: &str) -> Vec<(String, String)> {
        let variables = [
            ("AWS_ACCESS_KEY_ID", "mock"),
            ("AWS_SECRET_ACCESS_KEY", "mock"),
            ("AWS_ENDPOINT_URL_S3", &self.url(scheme)),
            ("NO_PROXY", "127.0.0.1"),
        ];
        let owned = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        owned.into()
    }

    pub(crate) fn set_rule(&self, rule: Rule) {
        self.content().rule = rule;
    }

    /// Removes all earlier versions, and keeps those of objects that are removed from now on.
    pub(super) fn keep_versions_from_now(&self) {
        self.content().hidden = Some(BTreeSet::new());
    }

    pub(super) fn refuse_to_list_versions(&self, refusal: Option<Answer>) {
        self.content().versions_refusal = refusal;
    }

    pub(crate) fn set_delay(&self, delay: Duration) {
        self.content().delay = delay;
    }

    /// Returns the objects in a folder, by their names below it.
    pub(crate) fn objects_below(&self, folder: &str) -> Vec<(String, Bytes)> {
        let below = |(key, content): (&String, &Bytes)| {
            let name = key.strip_prefix(folder)?.strip_prefix('/')?;
            Some((name.to_owned(), content.clone()))
        };
        self.content().objects.iter().filter_map(below).collect()
    }

    pub(super) fn has(&self, part_of_name: &str) -> bool {
        let content = self.content();
        content.objects.keys().any(|key| key.contains(part_of_name))
    }

    pub(super) fn clear(&self) {
        self.content().objects.clear();
    }

    fn content(&self) -> MutexGuard<'_, Content> {
        self.content.lock().expect("no panic")
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        self.server.abort();
    }
}

struct Front(TlsListener);

impl axum::serve::Listener for Front {
    type Io = <TlsListener as Listen>::Io;
    type Addr = ();

    async fn accept(&mut self) -> (Self::Io, ()) {
        loop {
            // A client may have gone before it is accepted.
            if let Ok(connection) = self.0.accept().await {
                return (connection, ());
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Handles an S3 request. All objects are dated 2020, so the uploader finds all batches old enough to remove.
async fn answer(
    State(content): State<Arc<Mutex<Content>>>,
    Query(query): Query<BTreeMap<String, String>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let delay = content.lock().expect("no panic").delay;
    tokio::time::sleep(delay).await;
    let Content {
        objects,
        hidden,
        versions_refusal,
        rule,
        ..
    } = &mut *content.lock().expect("no panic");
    if let Some(refusal) = rule(&method, &headers) {
        return error(refusal);
    }
    let key = uri.path().splitn(3, '/').nth(2).unwrap_or_default();
    let etag = [("etag", "\"mock\"")];
    if method == Method::PUT {
        if headers.contains_key("if-none-match") && objects.contains_key(key) {
            return error((412, "PreconditionFailed", ""));
        }
        objects.insert(key.to_owned(), body);
        let version = hidden.as_ref().map(|_| [("x-amz-version-id", "mock")]);
        (etag, version, ()).into_response()
    } else if method == Method::POST {
        let body = String::from_utf8_lossy(&body);
        let removed = objects.extract_if(.., |key, _| body.contains(&format!("<Key>{key}</Key>")));
        let removed = Vec::from_iter(removed.map(|(key, _)| key));
        if let Some(hidden) = hidden {
            hidden.extend(removed);
        }
        let deleted = "<Deleted><Key>mock</Key></Deleted>".repeat(body.matches("<Key>").count());
        format!("<DeleteResult>{deleted}</DeleteResult>").into_response()
    } else if query.contains_key("versions") {
        let earlier = hidden.iter().flatten().map(|key| (key, false));
        let all = earlier.chain(objects.keys().map(|key| (key, true)));
        versions_refusal.map_or_else(|| list_versions(all, &query).into_response(), error)
    } else if let Some(prefix) = query.get("prefix") {
        let listed = objects.iter().filter(|(key, _)| key.starts_with(prefix));
        let listed = listed.map(|(key, content)| {
            let size = content.len();
            let time = "<LastModified>2020-01-01T00:00:00.000Z</LastModified>";
            format!("<Contents><Key>{key}</Key>{time}<Size>{size}</Size></Contents>")
        });
        let listed: String = listed.collect();
        format!("<ListBucketResult>{listed}</ListBucketResult>").into_response()
    } else if let Some(content) = objects.get(key) {
        (etag, content.clone()).into_response()
    } else {
        error((404, "NoSuchKey", ""))
    }
}

/// Lists one version or folder a page. `all` has each name, and whether it is the latest version.
fn list_versions<'a>(
    all: impl Iterator<Item = (&'a String, bool)>,
    query: &BTreeMap<String, String>,
) -> String {
    let asked = |name: &str| query.get(name).map_or("", String::as_str);
    let entries = all.filter_map(|(key, is_latest)| {
        let prefix = asked("prefix");
        Some(match key.strip_prefix(prefix)?.split_once('/') {
            Some((folder, _)) if asked("delimiter") == "/" => {
                let folder = format!("{prefix}{folder}/");
                let entry = format!("<CommonPrefixes><Prefix>{folder}</Prefix></CommonPrefixes>");
                (folder, entry)
            }
            _ => (
                key.clone(),
                format!("<Version><Key>{key}</Key><IsLatest>{is_latest}</IsLatest></Version>"),
            ),
        })
    });
    let next = entries
        .filter(|(name, _)| name.as_str() > asked("key-marker"))
        .min();
    let page = next.map_or_else(String::new, |(name, entry)| {
        format!("<IsTruncated>true</IsTruncated><NextKeyMarker>{name}</NextKeyMarker>{entry}")
    });
    format!("<ListVersionsResult>{page}</ListVersionsResult>")
}

fn error((status, code, message): Answer) -> Response {
    let status = StatusCode::from_u16(status).expect("a status");
    let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    (status, body).into_response()
}
