//! The requests of imports and exports, in the API of D1's tools.
//!
//! The leader runs each as a job. The client starts the job and polls it. The file is transferred through a URL that the job reports.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use reqwest::Body;
use serde::{Deserialize, Serialize};
use tidemark_protocol::dump::DumpOptions;
use tidemark_protocol::headers::{BOOKMARK, ON_MISS, READ, REQUEST_ID, RETRY};
use tidemark_protocol::{Bookmark, RequestId};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;

use crate::node_client::{NodeClient, NodeError, result, send};

/// The bytes that an upload reads at a time.
const CHUNK_BYTES: usize = 256 << 10;
/// The capacity of the upload queue, in chunks.
const CHUNKS_MAX: usize = 4;
/// The path prefixes of upload and download links. Every node serves them.
const LINK_PATHS: [&str; 2] = ["/tidemark/v1/uploads/", "/tidemark/v1/downloads/"];

/// One request of an import.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub enum ImportRequest<'a> {
    /// Asks for a link to upload the file to. If the node has the file already, this starts the import.
    Init {
        /// The MD5 of the file, in hexadecimal.
        etag: &'a str,
    },
    /// Starts the import of the uploaded file.
    Ingest {
        /// The MD5 of the file, in hexadecimal.
        etag: &'a str,
        /// The `filename` from the response to `Init`.
        filename: Option<&'a str>,
    },
    /// Asks whether the import has ended.
    Poll {
        /// The `at_bookmark` of the last report.
        current_bookmark: Option<&'a str>,
    },
}

/// One request of an export.
#[derive(Clone, Copy, Debug, Serialize)]
pub enum ExportRequest<'a> {
    /// Starts the export.
    #[serde(rename = "dump_options")]
    Start(&'a DumpOptions),
    /// Asks whether the export has ended, by the `at_bookmark` of the last report.
    #[serde(rename = "current_bookmark")]
    Poll(Option<&'a str>),
}

/// Which copy of a database an export reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExportFrom {
    /// The leader exports the newest state.
    Leader,
    /// The node exports its own copy, which may be stale. The job exists only on this node.
    OwnCopy,
    /// The leader exports this past state. Earlier versions export the newest instead: check the bookmark in `filename`.
    Past(Bookmark),
}

/// The state of an import or an export.
#[derive(Debug, Deserialize)]
#[non_exhaustive]
pub struct JobReport {
    /// This is `None` before an upload, and if the node does not know the job.
    pub status: Option<JobStatus>,
    /// Identifies the job in the next poll.
    pub at_bookmark: Option<String>,
    /// The reason why the job failed.
    pub error: Option<String>,
    /// The link to upload the file to, if the node lacks it.
    pub upload_url: Option<String>,
    /// The node's name for the file to upload.
    pub filename: Option<String>,
    /// A complete import has `final_bookmark` here. A complete export has `signed_url` and `filename`.
    pub result: Option<serde_json::Value>,
}

/// The status of a job.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Debug)]
#[serde(rename_all = "lowercase")]
pub enum JobStatus {
    /// The job is running.
    Active,
    /// The job succeeded.
    Complete,
    /// The job failed. It changed nothing, unless its error says that an import may have taken effect.
    Error,
}

impl NodeClient {
    /// Sends one request of an import. If all of its requests have the same `id`, the import runs at most once.
    ///
    /// That guarantee ends ten minutes after an attempt that may have started the import. The client then sends only polls for `id`.
    pub async fn import(
        &self,
        database: &str,
        request: ImportRequest<'_>,
        id: RequestId,
    ) -> Result<JobReport, NodeError> {
        let path = self.client.database_path(database, Some("import"))?;
        let post = || {
            self.post(&path, &request)
                .header(REQUEST_ID, id.to_string())
        };
        if let ImportRequest::Poll { .. } = request {
            return result(post()).await;
        }
        let mut tries = self.client.tries(id);
        let mut knows_clock = false;
        loop {
            let retry = tries.begin()?;
            let answer = result::<JobReport>(match retry {
                Some(retry) => post().header(RETRY, retry.to_string()),
                None => post(),
            })
            .await;
            // The node may have refused the retry only because this machine's clock is behind.
            if let Err(NodeError::Rejected(refusal)) = &answer
                && retry.is_some()
                && !knows_clock
                && tries.note_clock(&refusal.headers)
            {
                knows_clock = true;
                continue;
            }
            let may_have_run = answer
                .as_ref()
                .map_or_else(NodeError::may_have_happened, |it| it.upload_url.is_none());
            if !may_have_run {
                tries.note_no_effect();
            }
            return answer;
        }
    }

    /// Sends one request of an export.
    pub async fn export(
        &self,
        database: &str,
        request: ExportRequest<'_>,
        from: ExportFrom,
        id: RequestId,
    ) -> Result<JobReport, NodeError> {
        let path = self.client.database_path(database, Some("export"))?;
        let mut body = serde_json::json!(request);
        body["output_format"] = "polling".into();
        let mut request = self.post(&path, &body).header(REQUEST_ID, id.to_string());
        request = match from {
            ExportFrom::Leader => request,
            ExportFrom::OwnCopy => request
                .header(BOOKMARK, "first-unconstrained")
                .header(ON_MISS, "stale"),
            ExportFrom::Past(bookmark) => request.header(READ, format!("at={bookmark}")),
        };
        result(request).await
    }

    /// Uploads a file of `bytes` to the link of an import, and calls `progress` with the length of each chunk.
    ///
    /// This has no timeout, since a large file takes long. The caller should give up when the progress stops.
    pub async fn upload(
        &self,
        link: &str,
        mut file: File,
        bytes: u64,
        progress: impl Fn(u64) + Send + Sync + 'static,
    ) -> Result<(), NodeError> {
        let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
        // The thread exits at the end of the file, or when the request is dropped.
        drop(tokio::task::spawn_blocking(move || {
            loop {
                let mut chunk = vec![0; CHUNK_BYTES];
                match file.read(&mut chunk) {
                    Ok(0) => return,
                    Ok(length) => chunk.truncate(length),
                    Err(error) => return drop(sender.blocking_send(Err(error))),
                }
                if sender.blocking_send(Ok(chunk.into())).is_err() {
                    return;
                }
            }
        }));
        let body = Body::wrap(FileBody {
            chunks,
            left: bytes,
            progress: Box::new(progress),
        });
        send(self.client.fresh_http().put(self.resolve(link)).body(body))
            .await
            .map(drop)
    }

    /// Downloads the link of an export into a file, and calls `progress` with the bytes so far and the bytes in all, if known.
    ///
    /// Like [`Self::upload`], this has no timeout.
    pub async fn download(
        &self,
        link: &str,
        into: &Path,
        progress: impl Fn(u64, Option<u64>),
    ) -> Result<(), NodeError> {
        let mut response = send(self.client.fresh_http().get(self.resolve(link))).await?;
        let (mut received, total) = (0, response.content_length());
        let mut file = tokio::fs::File::create(into)
            .await
            .map_err(NodeError::File)?;
        let broken = |error: reqwest::Error| NodeError::Broken(error.into());
        while let Some(chunk) = response.chunk().await.map_err(broken)? {
            file.write_all(&chunk).await.map_err(NodeError::File)?;
            received += chunk.len() as u64;
            progress(received, total);
        }
        file.flush().await.map_err(NodeError::File)
    }

    /// Rewrites a link to use this client's base URL. A node behind a proxy may not know its public host or path prefix.
    fn resolve(&self, link: &str) -> String {
        match LINK_PATHS.iter().find_map(|path| link.rfind(path)) {
            Some(start) => format!("{}{}", self.url, &link[start..]),
            None => link.to_owned(),
        }
    }
}

/// The body of an upload. Another thread reads the file, since it may wait for the disk.
struct FileBody {
    chunks: mpsc::Receiver<std::io::Result<Bytes>>,
    left: u64,
    progress: Box<dyn Fn(u64) + Send + Sync>,
}

impl HttpBody for FileBody {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<std::io::Result<Frame<Bytes>>>> {
        let next = std::task::ready!(self.chunks.poll_recv(context));
        std::task::Poll::Ready(next.map(|chunk| {
            let chunk = chunk?;
            let length = chunk.len() as u64;
            self.left = self.left.saturating_sub(length);
            (self.progress)(length);
            Ok(Frame::data(chunk))
        }))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}
