//! Finds the earlier versions of removed objects, which a bucket with versions or object lock keeps.
//!
//! `object_store` cannot list versions, so it only signs the request. The voter removes no version:
//! an operator keeps them so that a voter cannot destroy the backup.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use object_store::aws::AmazonS3;
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use object_store::path::Path;
use object_store::signer::{SignedUrlOptions, Signer};
use reqwest::Method;
use serde::Deserialize;
use tidemark_protocol::LocalId;

use super::object_names::{BATCHES, FILES};
use super::refusal::Reason;
use super::{BackupError, BackupStore, REQUEST_TIMEOUT};

/// Sends S3's `ListObjectVersions` to a bucket.
#[derive(Clone, Debug)]
pub(super) struct VersionLister(pub(super) Arc<AmazonS3>, pub(super) HttpClient);

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Page {
    version: Vec<Entry>,
    common_prefixes: Vec<Entry>,
    is_truncated: bool,
    next_key_marker: String,
    next_version_id_marker: String,
}

/// A version, or a folder.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Entry {
    is_latest: bool,
    prefix: String,
}

impl VersionLister {
    async fn page(
        &self,
        query: [(&str, &str); 4],
    ) -> Result<Page, Box<dyn std::error::Error + Send + Sync>> {
        let given = Vec::from_iter(query.into_iter().filter(|(_, value)| !value.is_empty()));
        let options = SignedUrlOptions::new().with_query([given, vec![("versions", "")]].concat());
        let bucket = Path::default();
        let url = self
            .0
            .signed_url_opts(Method::GET, &bucket, REQUEST_TIMEOUT, &options)
            .await?;
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = url.as_str().parse()?;
        let answer = self.1.execute(request).await?;
        if !answer.status().is_success() {
            return Err(format!("the store answers {}", answer.status()).into());
        }
        let body = answer.into_body().bytes().await?;
        Ok(quick_xml::de::from_reader(&*body)?)
    }
}

impl BackupStore {
    /// Returns a sentence for each store that may keep versions with data of these databases.
    pub fn versions_with<'a>(
        &'a self,
        databases: &'a [LocalId],
    ) -> BoxFuture<'a, Result<Vec<String>, BackupError>> {
        Box::pin(async move {
            let mut places = Vec::new();
            for store in self.all() {
                let is_plain = store.uploads.lacks_versions.load(Ordering::Relaxed);
                match store.folders_with_versions(databases).await {
                    Ok(found) => places.extend(found.iter().map(|folder| format!(
                        "The bucket of {} keeps earlier versions below '{folder}', which may have the history. Remove them, or let them expire.",
                        store.address
                    ))),
                    Err(error) if error.reason() == Some(Reason::NotImplemented) => {}
                    Err(BackupError::Refused { .. }) if is_plain => {}
                    Err(error @ BackupError::Refused { .. }) => places.push(format!(
                        "It needs s3:ListBucketVersions to know whether earlier versions have the history: {error}"
                    )),
                    Err(error) => return Err(error),
                }
            }
            Ok(places)
        })
    }

    /// Looks into every voter's backup, also into those that were removed. Any batch counts, because
    /// a voter may upload a write long after it was made.
    async fn folders_with_versions(
        &self,
        databases: &[LocalId],
    ) -> Result<Vec<String>, BackupError> {
        let root = format!("{}/", self.prefix);
        let mut found = Vec::new();
        for backup in self
            .list_versions(root.trim_start_matches('/'), "/")
            .await?
        {
            let files = databases.iter().map(|id| format!("{backup}{FILES}{id}/"));
            for folder in Vec::from_iter(files.chain([format!("{backup}{BATCHES}")])) {
                found.extend(self.list_versions(&folder, "").await?);
            }
        }
        Ok(found)
    }

    /// With a `delimiter`, returns the folders in `prefix`. Without one, returns `prefix` if it has
    /// an earlier version of an object.
    async fn list_versions(
        &self,
        prefix: &str,
        delimiter: &str,
    ) -> Result<Vec<String>, BackupError> {
        let (mut folders, mut page) = (Vec::new(), Page::default());
        while let Some(lister) = &self.versions {
            let query = [
                ("prefix", prefix),
                ("delimiter", delimiter),
                ("key-marker", &*page.next_key_marker),
                ("version-id-marker", &*page.next_version_id_marker),
            ];
            let failed = |source| object_store::Error::Generic {
                store: "S3",
                source,
            };
            let asked = async { lister.page(query).await.map_err(failed) };
            page = self
                .with_timeout("list the versions of", prefix, asked)
                .await?;
            if delimiter.is_empty() && page.version.iter().any(|it| !it.is_latest) {
                return Ok(vec![prefix.to_owned()]);
            }
            folders.extend(page.common_prefixes.drain(..).map(|it| it.prefix));
            if !page.is_truncated || page.next_key_marker.is_empty() {
                break;
            }
        }
        Ok(folders)
    }
}
