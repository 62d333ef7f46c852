//! Imports and exports at a node, by the API that D1's tools use.
//!
//! An import has one request id through all of its tries, so it counts once whatever gets lost: a leader that dies takes
//! the uploaded file along, and the file is sent again to its successor, within [`AGAIN_MAX`].

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use indicatif::ProgressBar;
use reqwest::header::RETRY_AFTER;
use reqwest::{Body, Client, ClientBuilder, Method, Response, Url};
use serde::Deserialize;
use serde_json::{Value, json};
use tidemark_client::{ACCOUNT_DEFAULT, RequestId};
use tidemark_host::SystemClock;
use tidemark_protocol::Bookmark;
use tidemark_protocol::dump::DumpOptions;
use tidemark_protocol::env::Clock as _;
use tidemark_protocol::headers::{BOOKMARK, ON_MISS, REQUEST_ID};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::script::Written;
use super::{bytes_bar, spinner};

/// Longest that an answer may take. A node holds one back for a second. A file is given up when it stands still for longer.
const ANSWER_WAIT: Duration = Duration::from_secs(60);
/// How long nodes may be without a leader, or busy, before it is given up.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long an export waits for a leader before it takes a node's own copy: longer than an election.
const OUTAGE_WAIT: Duration = Duration::from_secs(3);
/// How long after its first try an import may be begun again. It may then run for ten minutes, and a node remembers the
/// request id for fifteen: later than that it could count twice.
const AGAIN_MAX: Duration = Duration::from_secs(4 * 60);
const TOO_LATE: &str = "it is too late to try the import again";
/// Pause before another try.
const PAUSE: Duration = Duration::from_millis(500);
/// Bytes that are read at a time, and pieces that wait to be sent.
const PIECE_BYTES: usize = 256 << 10;
const PIECES_MAX: usize = 4;

/// A database at one of several nodes.
pub(super) struct Remote {
    http: Client,
    urls: Vec<Url>,
    token: Option<String>,
    database: String,
}

/// Which state an export is content with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wanted {
    /// Only the leader's.
    Newest,
    /// That of a node's own copy, if no leader can be reached.
    Any,
}

/// How to ask.
#[derive(Clone, Copy)]
struct Asking<'a> {
    urls: &'a [Url],
    action: &'a str,
    request: RequestId,
    /// Whether a node should answer from its own copy.
    own_copy: bool,
    /// The time after which to give up with [`NoLeader`] while nodes say that they reach none.
    outage_wait: Option<Duration>,
}

/// The nodes answer, but none reaches a leader.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("no leader can be reached")]
struct NoLeader;

/// How an import or an export goes.
#[derive(Deserialize, Debug)]
struct Report {
    status: Option<Status>,
    at_bookmark: Option<String>,
    error: Option<String>,
    upload_url: Option<String>,
    filename: Option<String>,
    result: Option<Value>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Debug)]
#[serde(rename_all = "lowercase")]
enum Status {
    Active,
    Complete,
    Error,
}

/// Why an import did not take effect.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refused(pub(super) String);

/// Contact was lost on the way.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("whether it took effect is unknown (request {0})")]
pub(super) struct Unsettled(RequestId);

/// When a node was asked to run a file. By two clocks: the monotonic one stands still while the machine sleeps.
#[derive(Clone, Copy)]
struct Tried {
    at: Instant,
    since_1970: Duration,
}

impl Tried {
    /// Now, unless that is too long after the `first` try.
    fn after(first: Option<Self>) -> anyhow::Result<Self> {
        let since_1970 = Duration::from_millis(SystemClock.unix_ms());
        if first.is_some_and(|first| since_1970 > first.since_1970 + AGAIN_MAX) {
            bail!(TOO_LATE);
        }
        let at = Instant::now();
        Ok(Self { at, since_1970 })
    }
}

impl Remote {
    pub(super) fn new(
        http: ClientBuilder,
        urls: &[String],
        token: Option<&str>,
        database: &str,
    ) -> anyhow::Result<Self> {
        let http = http.connect_timeout(Duration::from_secs(5));
        let url = |text: &String| Url::parse(text).with_context(|| format!("--url {text}"));
        Ok(Self {
            // No `read_timeout`: it would count the whole of an upload as silence.
            http: http.build()?,
            urls: urls.iter().map(url).collect::<Result<_, _>>()?,
            token: token.map(str::to_owned),
            database: database.to_owned(),
        })
    }

    /// Runs SQL as one transaction. Returns its bookmark. An error that is not [`Refused`] is [`Unsettled`].
    pub(super) async fn import(
        &self,
        script: &Written,
        request: RequestId,
    ) -> anyhow::Result<Option<String>> {
        let done = self.retry_import(script, request).await;
        done.map_err(|error| match error.is::<Refused>() {
            true => error,
            false => error.context(Unsettled(request)),
        })
    }

    async fn retry_import(
        &self,
        script: &Written,
        request: RequestId,
    ) -> anyhow::Result<Option<String>> {
        let (mut begun, first) = self.begin_import(script, request, None).await?;
        loop {
            let report = self.end_of_import(begun, request).await?;
            match report.status {
                Some(Status::Complete) => {
                    let result = report.result.unwrap_or_default();
                    return Ok(result["final_bookmark"].as_str().map(str::to_owned));
                }
                Some(Status::Error) => {
                    return Err(Refused(report.error.unwrap_or_default()).into());
                }
                // The node that had the file does not lead any more.
                Some(Status::Active) | None => {}
            }
            let again = async {
                sleep(PAUSE).await;
                self.begin_import(script, request, Some(first)).await
            };
            let again = timeout_at(first.at + AGAIN_MAX, again).await;
            let again = again.unwrap_or_else(|_| Err(anyhow!(TOO_LATE)));
            let untold = || "the node did not report how the import ended".to_owned();
            (begun, _) = again.with_context(|| report.error.unwrap_or_else(untold))?;
        }
    }

    /// Sends the file if the node lacks it. Also returns when the node was asked to run it.
    async fn begin_import(
        &self,
        script: &Written,
        request: RequestId,
        first: Option<Tried>,
    ) -> anyhow::Result<(Report, Tried)> {
        let etag = &script.md5;
        let init = json!({ "action": "init", "etag": etag });
        let asked = Tried::after(first)?;
        let report = self.ask("import", &init, request).await?;
        let Some(url) = &report.upload_url else {
            return Ok((report, asked));
        };
        self.upload(url, script).await?;
        let ingest = json!({ "action": "ingest", "etag": etag, "filename": report.filename });
        let asked = Tried::after(first)?;
        Ok((self.ask("import", &ingest, request).await?, asked))
    }

    async fn end_of_import(
        &self,
        mut report: Report,
        request: RequestId,
    ) -> anyhow::Result<Report> {
        let bar = spinner("running");
        while report.status == Some(Status::Active) {
            let poll = json!({ "action": "poll", "current_bookmark": report.at_bookmark });
            report = self.ask("import", &poll, request).await?;
        }
        bar.finish_and_clear();
        Ok(report)
    }

    async fn upload(&self, url: &str, script: &Written) -> anyhow::Result<()> {
        let bar = bytes_bar("sending", script.bytes);
        let body = FileBody::new(script.file.path(), script.bytes, bar.clone())?;
        let sending = async {
            let answer = self.http.put(url).body(Body::wrap(body)).send().await?;
            if !answer.status().is_success() {
                bail!("the node refuses it: {}", told(answer).await);
            }
            Ok(())
        };
        while_moving(&bar, sending).await.context("send the file")
    }

    /// Writes the database into a file, as SQL of one state. That is the leader's, unless no leader can be reached and `wanted`
    /// allows a node's own copy: then it returns the bookmark of the state that was written.
    pub(super) async fn export(
        &self,
        options: &DumpOptions,
        wanted: Wanted,
        into: &Path,
        request: RequestId,
    ) -> anyhow::Result<Option<Bookmark>> {
        let bar = spinner("exporting");
        let begin = json!({ "output_format": "polling", "dump_options": options });
        let asking = Asking {
            outage_wait: (wanted == Wanted::Any).then_some(OUTAGE_WAIT),
            ..self.asking("export", request)
        };
        let (mut asking, mut begun) = (asking, self.ask_as(asking, &begin).await);
        if begun.as_ref().is_err_and(anyhow::Error::is::<NoLeader>) {
            asking.own_copy = true;
            begun = self.ask_as(asking, &begin).await;
        }
        let (mut report, url) = begun?;
        asking.outage_wait = None;
        if asking.own_copy {
            // No other node knows of this export.
            asking.urls = std::slice::from_ref(url);
        }
        while report.status == Some(Status::Active) {
            let poll =
                json!({ "output_format": "polling", "current_bookmark": report.at_bookmark });
            (report, _) = self.ask_as(asking, &poll).await?;
        }
        bar.finish_and_clear();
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
        let bar = bytes_bar("receiving", 0);
        while_moving(&bar, self.download(link, into, &bar)).await?;
        if !asking.own_copy {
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

    async fn download(&self, link: &str, into: &Path, bar: &ProgressBar) -> anyhow::Result<()> {
        let answer = self.http.get(link).send().await;
        let mut answer = answer.context("fetch the export")?;
        if !answer.status().is_success() {
            bail!("the node refuses the export: {}", told(answer).await);
        }
        bar.set_length(answer.content_length().unwrap_or_default());
        let mut file = tokio::fs::File::create(into)
            .await
            .context("write the export")?;
        while let Some(piece) = answer.chunk().await.context("fetch the export")? {
            file.write_all(&piece).await.context("write the export")?;
            bar.inc(piece.len() as u64);
        }
        file.flush().await.context("write the export")
    }

    /// Asks until somebody answers who can. All of these questions may be asked again.
    async fn ask(&self, action: &str, body: &Value, request: RequestId) -> anyhow::Result<Report> {
        let (report, _) = self.ask_as(self.asking(action, request), body).await?;
        Ok(report)
    }

    fn asking<'a>(&'a self, action: &'a str, request: RequestId) -> Asking<'a> {
        Asking {
            urls: &self.urls,
            action,
            request,
            own_copy: false,
            outage_wait: None,
        }
    }

    /// Like [`Remote::ask`]. Also returns the node that answered.
    async fn ask_as<'a>(
        &self,
        asking: Asking<'a>,
        body: &Value,
    ) -> anyhow::Result<(Report, &'a Url)> {
        #[derive(Deserialize)]
        struct Envelope {
            result: Report,
        }

        let begun = Instant::now();
        loop {
            let mut failure = anyhow!("no --url was given");
            let mut is_outage = false;
            for url in asking.urls {
                let mut asked = self.request(url, asking.action, body, asking.request)?;
                if asking.own_copy {
                    asked = asked
                        .header(BOOKMARK, "first-unconstrained")
                        .header(ON_MISS, "stale");
                }
                let answer = match asked.send().await {
                    Ok(answer) => answer,
                    Err(error) => {
                        failure = anyhow::Error::new(error).context(format!("ask {url}"));
                        continue;
                    }
                };
                if answer.status().is_success() {
                    let text = answer.text().await.context("read the answer")?;
                    let read = serde_json::from_str::<Envelope>(&text);
                    return Ok((read.context("read the answer")?.result, url));
                }
                is_outage |= answer.status().as_u16() == 503;
                let is_busy = matches!(answer.status().as_u16(), 429 | 503);
                let is_busy = is_busy || answer.headers().contains_key(RETRY_AFTER);
                failure = anyhow!("{}", told(answer).await);
                if !is_busy {
                    return Err(failure);
                }
            }
            if is_outage
                && asking
                    .outage_wait
                    .is_some_and(|wait| begun.elapsed() >= wait)
            {
                return Err(failure.context(NoLeader));
            }
            if begun.elapsed() >= PATIENCE {
                return Err(failure);
            }
            sleep(PAUSE).await;
        }
    }

    fn request(
        &self,
        url: &Url,
        action: &str,
        body: &Value,
        request: RequestId,
    ) -> anyhow::Result<reqwest::RequestBuilder> {
        let mut url = url.clone();
        let segments = [
            "client",
            "v4",
            "accounts",
            ACCOUNT_DEFAULT,
            "d1",
            "database",
        ];
        url.path_segments_mut()
            .map_err(|()| anyhow!("{} is no base URL", self.urls[0]))?
            .pop_if_empty()
            .extend(segments)
            .extend([self.database.as_str(), action]);
        let mut asked = self.http.request(Method::POST, url).body(body.to_string());
        asked = asked.timeout(ANSWER_WAIT);
        asked = asked.header("content-type", "application/json");
        asked = asked.header(REQUEST_ID, request.to_string());
        Ok(match &self.token {
            Some(token) => asked.bearer_auth(token),
            None => asked,
        })
    }
}

/// Waits for a transfer for as long as it moves its bar.
async fn while_moving(
    bar: &ProgressBar,
    transfer: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let mut transfer = pin!(transfer);
    let ended = loop {
        let before = bar.position();
        match timeout(ANSWER_WAIT, &mut transfer).await {
            Ok(ended) => break ended,
            Err(_) if bar.position() > before => {}
            Err(_) => {
                break Err(anyhow!(
                    "the file stood still for {ANSWER_WAIT:?} at byte {before}"
                ));
            }
        }
    };
    bar.finish_and_clear();
    ended
}

/// What a node says that refuses.
async fn told(answer: Response) -> String {
    let status = answer.status();
    let text = answer.text().await.unwrap_or_default();
    let read = serde_json::from_str::<Value>(&text).unwrap_or_default();
    match read["errors"][0]["message"].as_str() {
        Some(message) => message.to_owned(),
        None => format!("{status}: {}", text.chars().take(200).collect::<String>()),
    }
}

/// A file as the body of a request, read by a thread that may wait for the disk.
struct FileBody {
    pieces: mpsc::Receiver<std::io::Result<Bytes>>,
    left: u64,
    bar: ProgressBar,
}

impl FileBody {
    fn new(path: &Path, bytes: u64, bar: ProgressBar) -> anyhow::Result<Self> {
        use std::io::Read as _;

        let mut file = std::fs::File::open(path).context("read a temporary file")?;
        let (sender, pieces) = mpsc::channel(PIECES_MAX);
        // It ends with the file, or when nobody takes the next piece.
        drop(tokio::task::spawn_blocking(move || {
            loop {
                let mut piece = vec![0; PIECE_BYTES];
                let read = file.read(&mut piece).map(|length| {
                    piece.truncate(length);
                    Bytes::from(piece)
                });
                let is_last = !matches!(&read, Ok(piece) if !piece.is_empty());
                if matches!(&read, Ok(piece) if piece.is_empty())
                    || sender.blocking_send(read).is_err()
                    || is_last
                {
                    return;
                }
            }
        }));
        Ok(Self {
            pieces,
            left: bytes,
            bar,
        })
    }
}

impl HttpBody for FileBody {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<std::io::Result<Frame<Bytes>>>> {
        let next = std::task::ready!(self.pieces.poll_recv(context));
        std::task::Poll::Ready(next.map(|piece| {
            let piece = piece?;
            let length = piece.len() as u64;
            self.left = self.left.saturating_sub(length);
            self.bar.inc(length);
            Ok(Frame::data(piece))
        }))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

#[cfg(test)]
mod tests;
