//! Runs an import or an export against the cluster, with retries and progress bars.
//!
//! If the leader fails during an import, the uploaded file is lost, and is uploaded again to the next leader within
//! [`RESTART_WINDOW`]. All attempts use the same request id, so the import is applied at most once.

use std::path::Path;
use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use indicatif::ProgressBar;
use tidemark_client::{
    Error, ExportFrom, ExportRequest, ImportRequest, JobReport, JobStatus, NodeClient, NodeError,
    RequestId,
};
use tidemark_convert::ScriptFile;
use tidemark_host::SystemClock;
use tidemark_protocol::Bookmark;
use tidemark_protocol::dump::DumpOptions;
use tidemark_protocol::env::Clock as _;
use tidemark_protocol::failure_texts::is_import_in_doubt;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::access::Access;
use crate::progress::Progress;
use crate::terminal::note;

/// How long a node may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a response, and for an upload or download that makes no progress.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the nodes may be busy or without a leader before the command fails.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an export waits for a leader before it takes a node's own copy: longer than an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long after its first attempt an import may be restarted. Nodes deduplicate a request id for 15 minutes, and an import may run
/// for 10, so a later restart could be applied twice.
const RESTART_WINDOW: Duration = Duration::from_secs(4 * 60);
const TOO_LATE: &str = "it is too late to try the import again";
/// The maximum number of attempts to upload a file.
const UPLOADS_MAX: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// A database at one of several nodes.
pub(super) struct Remote {
    nodes: Vec<NodeClient>,
    database: String,
}

/// Which state an export accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ExportState {
    /// Only the leader's state will do.
    Newest,
    /// A node's own copy will do if no leader can be reached.
    Any,
    /// Only this past state will do.
    Past(Bookmark),
}

/// The nodes answer, but none reaches a leader.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("no leader can be reached")]
struct NoLeader;

/// The node that was receiving the upload is unreachable, or no longer the leader.
#[derive(Debug, thiserror::Error)]
#[error("the upload broke off: {0}")]
struct UploadAborted(String);

/// The reason why an import did not take effect.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refused(pub(crate) String);

/// Contact was lost, so the import may have taken effect.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("whether it took effect is unknown (request {0})")]
pub(crate) struct OutcomeUnknown(RequestId);

/// The state that all attempts of one import share.
struct Attempts {
    request: RequestId,
    /// The send time of the first attempt that may have started the import.
    first: OnceLock<AttemptTime>,
}

/// The time when an import attempt was sent. The wall clock is kept too, because the monotonic clock stops during system sleep.
#[derive(Clone, Copy)]
struct AttemptTime {
    at: Instant,
    since_1970: Duration,
}

impl AttemptTime {
    /// Returns the present time, or fails if that is too long after the `first` try.
    fn after(first: Option<Self>) -> Result<Self, Error> {
        let (at, since_1970) = (Instant::now(), Duration::from_millis(SystemClock.unix_ms()));
        let age = |first: Self| {
            since_1970
                .saturating_sub(first.since_1970)
                .max(at - first.at)
        };
        if first.is_some_and(|first| age(first) > RESTART_WINDOW) {
            let reason = TOO_LATE.to_owned();
            return Err(Error::Config { reason });
        }
        Ok(Self { at, since_1970 })
    }
}

impl Remote {
    pub(super) fn new(urls: &[String], access: &Access, database: &str) -> anyhow::Result<Self> {
        let node = |url: &String| {
            let builder = access.client(url).connect_wait(CONNECT_TIMEOUT);
            builder
                .build_for_node(RESPONSE_TIMEOUT)
                .with_context(|| format!("--url {url}"))
        };
        Ok(Self {
            nodes: urls.iter().map(node).collect::<Result<_, _>>()?,
            database: database.to_owned(),
        })
    }

    /// Runs SQL as one transaction. Returns its bookmark. After any error but [`OutcomeUnknown`], nothing has changed. Warnings are
    /// labelled with `source`.
    pub(super) async fn import(
        &self,
        source: &str,
        script: &ScriptFile,
        request: RequestId,
    ) -> anyhow::Result<Option<String>> {
        let tries = Attempts {
            request,
            first: OnceLock::new(),
        };
        match self.retry_import(source, script, &tries).await {
            Err(error) if error.is::<Refused>() => Err(error),
            done if tries.first.get().is_some() => done.context(OutcomeUnknown(request)),
            done => done.context("the import failed, and changed nothing"),
        }
    }

    async fn retry_import(
        &self,
        source: &str,
        script: &ScriptFile,
        tries: &Attempts,
    ) -> anyhow::Result<Option<String>> {
        let mut begun = self.begin_import(script, tries).await?;
        let first = tries.first.get().map_or_else(Instant::now, |it| it.at);
        loop {
            let report = self.poll_import(begun, tries).await?;
            match report.status {
                Some(JobStatus::Complete) => {
                    let result = report.result.unwrap_or_default();
                    let words = result["meta"]["double_quoted_strings"].as_array();
                    for word in words.into_iter().flatten().filter_map(|word| word.as_str()) {
                        note!(
                            "warning: {source}: \"{word}\" names no column. If it is no string, correct it. Views and \
                             triggers take it for one only if a dump has brought them into an empty database"
                        );
                    }
                    return Ok(result["final_bookmark"].as_str().map(str::to_owned));
                }
                Some(JobStatus::Error) => {
                    let error = report.error.unwrap_or_default();
                    if is_import_in_doubt(&error) {
                        bail!("{error}");
                    }
                    return Err(Refused(error).into());
                }
                // The node that had the file does not lead any more.
                Some(JobStatus::Active) | None => {}
            }
            let again = async {
                sleep(RETRY_DELAY).await;
                self.begin_import(script, tries).await
            };
            let again = timeout_at(first + RESTART_WINDOW, again).await;
            let again = again.unwrap_or_else(|_| Err(anyhow!(TOO_LATE)));
            let unreported = || "the node did not report how the import ended".to_owned();
            begun = again.with_context(|| report.error.unwrap_or_else(unreported))?;
        }
    }

    /// Sends the file if the node lacks it, and asks the node to run it.
    async fn begin_import(
        &self,
        script: &ScriptFile,
        tries: &Attempts,
    ) -> anyhow::Result<JobReport> {
        let etag = &script.md5;
        let mut uploads = 0;
        let report = loop {
            let (report, node) = self
                .send_import(ImportRequest::Init { etag }, tries)
                .await?;
            let Some(link) = &report.upload_url else {
                return Ok(report);
            };
            uploads += 1;
            match upload(node, link, script).await {
                Ok(()) => break report,
                Err(error) if error.is::<UploadAborted>() && uploads < UPLOADS_MAX => {
                    sleep(RETRY_DELAY).await
                }
                Err(error) => return Err(error),
            }
        };
        let filename = report.filename.as_deref();
        let (report, _) = self
            .send_import(ImportRequest::Ingest { etag, filename }, tries)
            .await?;
        Ok(report)
    }

    async fn poll_import(
        &self,
        mut report: JobReport,
        tries: &Attempts,
    ) -> anyhow::Result<JobReport> {
        let bar = Progress::spinner("running");
        while report.status == Some(JobStatus::Active) {
            let current_bookmark = report.at_bookmark.as_deref();
            (report, _) = self
                .send_import(ImportRequest::Poll { current_bookmark }, tries)
                .await?;
        }
        drop(bar);
        Ok(report)
    }

    async fn send_import(
        &self,
        request: ImportRequest<'_>,
        tries: &Attempts,
    ) -> anyhow::Result<(JobReport, &NodeClient)> {
        send(&self.nodes, None, |node| async move {
            // A poll cannot start the import, so the time limit on restarts does not apply.
            let may_start = !matches!(request, ImportRequest::Poll { .. });
            let asked = AttemptTime::after(tries.first.get().copied().filter(|_| may_start))?;
            let answer = node.import(&self.database, request, tries.request).await;
            let may_have_run = match &answer {
                Ok(report) => report.upload_url.is_none(),
                Err(error) => error.may_have_happened(),
            };
            if may_have_run {
                tries.first.get_or_init(|| asked);
            }
            answer
        })
        .await
    }

    /// Downloads a consistent SQL dump of the database into a file. If no leader is reachable and `wanted` allows it, the dump comes
    /// from a node's local, possibly stale copy. Only in that case is its bookmark returned.
    pub(super) async fn export(
        &self,
        options: &DumpOptions,
        wanted: ExportState,
        into: &Path,
        request: RequestId,
    ) -> anyhow::Result<Option<Bookmark>> {
        let bar = Progress::spinner("exporting");
        let (database, start) = (&self.database, ExportRequest::Start(options));
        let leader_timeout = (wanted == ExportState::Any).then_some(LEADER_TIMEOUT);
        let begin = |from| {
            send(&self.nodes, leader_timeout, move |node| {
                node.export(database, start, from, request)
            })
        };
        let mut from = match wanted {
            ExportState::Past(bookmark) => ExportFrom::Past(bookmark),
            ExportState::Newest | ExportState::Any => ExportFrom::Leader,
        };
        let mut begun = begin(from).await;
        if begun.as_ref().is_err_and(anyhow::Error::is::<NoLeader>) {
            from = ExportFrom::OwnCopy;
            begun = begin(from).await;
        }
        let (mut report, mut node) = begun?;
        let nodes = match from {
            ExportFrom::Leader | ExportFrom::Past(_) => self.nodes.as_slice(),
            ExportFrom::OwnCopy => std::slice::from_ref(node),
        };
        while report.status == Some(JobStatus::Active) {
            let poll = ExportRequest::Poll(report.at_bookmark.as_deref());
            (report, node) = send(nodes, None, |node| {
                node.export(database, poll, from, request)
            })
            .await?;
        }
        drop(bar);
        let link = report
            .result
            .as_ref()
            .and_then(|result| result["signed_url"].as_str());
        let Some(link) = link else {
            bail!(
                "{}",
                report
                    .error
                    .unwrap_or_else(|| "the export has no link".to_owned())
            );
        };
        download(node, link, into).await?;
        if from != ExportFrom::OwnCopy {
            return Ok(None);
        }
        let result = report.result.unwrap_or_default();
        let bookmark = result["filename"]
            .as_str()
            .and_then(|name| name.split('.').nth(1));
        let bookmark = bookmark.and_then(|bookmark| bookmark.parse().ok());
        bookmark
            .map(Some)
            .context("the node does not say which state it exported")
    }
}

/// Sends a request to one node after the other, until one answers it. Returns the report and that node.
///
/// Every request of an import or export may be repeated. With `leader_timeout`, this fails with [`NoLeader`] once the nodes have
/// reached no leader for that long.
async fn send<'n, F: Future<Output = Result<JobReport, NodeError>>>(
    nodes: &'n [NodeClient],
    leader_timeout: Option<Duration>,
    request: impl Fn(&'n NodeClient) -> F,
) -> anyhow::Result<(JobReport, &'n NodeClient)> {
    let begun = Instant::now();
    loop {
        let mut failure = anyhow!("no --url was given");
        let mut is_outage = false;
        for node in nodes {
            failure = match request(node).await {
                Ok(report) => return Ok((report, node)),
                Err(error @ NodeError::Unanswered(_)) => {
                    anyhow::Error::new(error).context(format!("ask {}/", node.url()))
                }
                Err(NodeError::Rejected(answer)) if answer.is_temporary() => {
                    is_outage |= answer.status() == 503;
                    answer.into()
                }
                Err(error @ (NodeError::Broken(_) | NodeError::Malformed(_))) => {
                    return Err(error).context("read the answer");
                }
                Err(error) => return Err(error.into()),
            };
        }
        if is_outage && leader_timeout.is_some_and(|wait| begun.elapsed() >= wait) {
            return Err(failure.context(NoLeader));
        }
        if begun.elapsed() >= RETRY_TIMEOUT {
            return Err(failure);
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn upload(node: &NodeClient, link: &str, script: &ScriptFile) -> anyhow::Result<()> {
    let bar = Progress::bytes("sending", script.bytes);
    let file = std::fs::File::open(script.file.path()).context("read a temporary file")?;
    let shown = bar.clone();
    let sending = async {
        match node
            .upload(link, file, script.bytes, move |bytes| shown.inc(bytes))
            .await
        {
            Err(NodeError::Rejected(answer))
                if answer.status() == 413 && answer.messages().is_empty() =>
            {
                bail!(
                    "a proxy refuses its {} bytes with {}: raise the proxy's limit (in nginx, client_max_body_size)",
                    script.bytes,
                    answer.status_line()
                )
            }
            Err(NodeError::Rejected(answer)) if matches!(answer.status(), 424 | 503) => {
                Err(UploadAborted(answer.to_string()).into())
            }
            Err(NodeError::Rejected(answer)) => bail!("it was refused: {answer}"),
            // Keep only the root cause: the outer errors quote the upload link, which is a secret.
            Err(error @ NodeError::Unanswered(_)) => {
                Err(UploadAborted(anyhow::Error::new(error).root_cause().to_string()).into())
            }
            sent => Ok(sent?),
        }
    };
    with_stall_timeout(&bar, sending)
        .await
        .context("send the file")
}

async fn download(node: &NodeClient, link: &str, into: &Path) -> anyhow::Result<()> {
    let bar = Progress::bytes("receiving", 0);
    let progress = |received, total: Option<u64>| {
        bar.set_length(total.unwrap_or_default());
        bar.set_position(received);
    };
    let receiving = async {
        match node.download(link, into, progress).await {
            Err(NodeError::Rejected(answer)) => bail!("the node refuses the export: {answer}"),
            Err(NodeError::File(error)) => Err(error).context("write the export"),
            received => received.context("fetch the export"),
        }
    };
    with_stall_timeout(&bar, receiving).await
}

/// Waits for a transfer for as long as its progress bar advances.
async fn with_stall_timeout(
    bar: &ProgressBar,
    transfer: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let mut transfer = pin!(transfer);
    let ended = loop {
        let before = bar.position();
        match timeout(RESPONSE_TIMEOUT, &mut transfer).await {
            Ok(ended) => break ended,
            Err(_) if bar.position() > before => {}
            Err(_) => {
                break Err(anyhow!(
                    "the file stood still for {RESPONSE_TIMEOUT:?} at byte {before}"
                ));
            }
        }
    };
    bar.finish_and_clear();
    ended
}

#[cfg(test)]
mod tests;
