//! Wraps the HTTP client of `object_store` to add two things:
//!
//! - It trusts the CA certificates in the configured files as well as the system's, and reloads these files when they change.
//! - It turns a permanent error response into a [`Refusal`]. This must happen here, because `object_store` hides the HTTP status.

use std::path::PathBuf;

use async_trait::async_trait;
use http_body_util::{BodyExt, Limited};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{Certificate, ClientOptions};
use parking_lot::Mutex;
use reqwest::Method;
use tidemark_host::redact;
use tidemark_net::Content;

use super::refusal::Refusal;

/// The longest error document that is read.
const ERROR_BYTES_MAX: usize = 64 << 10;

/// PEM files of CA certificates, with their content at startup.
#[derive(Clone, Debug, Default)]
pub(super) struct CaFiles {
    paths: Vec<PathBuf>,
    first: Content,
}

impl CaFiles {
    /// Adds a file of CA certificates. `setting` is the name of its option, for the error message.
    #[allow(
        clippy::disallowed_methods,
        reason = "certificates are not on the node's disk"
    )]
    pub(super) fn add(&mut self, setting: &str, path: PathBuf) -> Result<(), String> {
        let unusable =
            |why: String| format!("{setting}: cannot use {}: {why}", redact::path(&path));
        let pem = std::fs::read(&path).map_err(|error| unusable(error.to_string()))?;
        certificates(&pem).map_err(|error| unusable(error.to_string()))?;
        self.paths.push(path);
        self.first.push(pem);
        Ok(())
    }
}

impl HttpConnector for CaFiles {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = client(options, &self.first)?;
        Ok(HttpClient::new(Https {
            options: options.clone(),
            paths: self.paths.clone(),
            current: Mutex::new((self.first.clone(), client)),
        }))
    }
}

#[derive(Debug)]
struct Https {
    options: ClientOptions,
    paths: Vec<PathBuf>,
    /// The content of the CA files at their last read, and the client built from their last valid content.
    current: Mutex<(Content, HttpClient)>,
}

#[async_trait]
impl HttpService for Https {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let reads_object = is_read && request.uri().query().is_none();
        let may_miss = reads_object || request.method() == Method::DELETE;
        let answer = self.client().await.execute(request).await?;
        if !Refusal::may_be_permanent(answer.status()) {
            return Ok(answer);
        }
        let (head, body) = answer.into_parts();
        let body = Limited::new(body, ERROR_BYTES_MAX).collect().await;
        let body = body.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error));
        let body = body?.to_bytes();
        match Refusal::from_response(head.status, &String::from_utf8_lossy(&body), may_miss) {
            // `object_store` does not retry an error of this kind.
            Some(refusal) => Err(HttpError::new(HttpErrorKind::Unknown, refusal)),
            None => Ok(HttpResponse::from_parts(head, body.into())),
        }
    }
}

impl Https {
    /// Returns a client that trusts the current CA files. While they are unusable, returns the previous client.
    #[allow(
        clippy::disallowed_methods,
        reason = "certificates are not on the node's disk"
    )]
    async fn client(&self) -> HttpClient {
        let files = self.paths.iter().map(tokio::fs::read);
        let content = futures_util::future::try_join_all(files).await;
        let mut current = self.current.lock();
        if let Ok(content) = content
            && content != current.0
        {
            match client(&self.options, &content) {
                Ok(client) => current.1 = client,
                Err(error) => {
                    tracing::warn!(%error, "the store's new authorities cannot be used; the former ones stay");
                }
            }
            current.0 = content;
        }
        current.1.clone()
    }
}

fn client(options: &ClientOptions, files: &Content) -> object_store::Result<HttpClient> {
    let mut options = options.clone();
    for pem in files {
        for certificate in certificates(pem)? {
            options = options.with_root_certificate(certificate);
        }
    }
    let connector = ReqwestConnector::default();
    // Retry without system certificates, which some systems lack. An http:// store needs none.
    connector
        .connect(&options)
        .or_else(|_| connector.connect(&options.with_no_system_certificates(true)))
}

fn certificates(pem: &[u8]) -> object_store::Result<Vec<Certificate>> {
    let certificates =
        Certificate::from_pem_bundle(tidemark_host::credential_text(pem).as_bytes())?;
    if certificates.is_empty() {
        return Err(object_store::Error::Generic {
            store: "TLS",
            source: "it has no certificate in PEM (-----BEGIN CERTIFICATE-----)".into(),
        });
    }
    Ok(certificates)
}
