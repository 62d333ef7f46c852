//! The list of cells, and requests to their leaders.

mod catch_up;
pub(crate) mod lookup;
pub(crate) mod probe;
pub(crate) mod voter;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::{HeaderMap, Method, Response, StatusCode};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidemark_host::budget::{Budget, WaitingPool};
use tidemark_host::{Backoff, Connector, Deadline};
use tidemark_net::{
    Answer, ClusterSecret, PeerClient, REGION_CONNECT_TIMEOUT, check_crc, read_whole,
};
use tidemark_protocol::placement::{CellId, CellState, Cells};
use tidemark_protocol::{Failure, FailureKind, NodeId, headers, with_causes};
use tokio::time::{Instant, sleep};

use crate::cache::Cache;
use crate::messages::SETTINGS_PATH;
use crate::reply::to_json;

const IDLE_CONNECTIONS_MAX: usize = 16;
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(200);
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// One node's view of the cluster: its cells, their leaders, and the locations of databases.
#[derive(Debug)]
pub struct Directory {
    client: PeerClient,
    via: HashMap<NodeId, String>,
    has_cells: AtomicBool,
    is_needed: AtomicBool,
    /// The only URL that an isolated node calls, which is its own.
    only_url: OnceLock<String>,
    cells: RwLock<Option<Arc<Cells>>>,
    hints: Mutex<BTreeMap<CellId, Hints>>,
    cache: Mutex<Cache>,
    lookups: WaitingPool,
}

#[derive(Debug, Default)]
struct Hints {
    /// The URL of the presumed leader, which gets the next request.
    leader: Option<String>,
    seeds: Vec<String>,
    leaderless: Option<probe::Leaderless>,
    /// The time when the last probe ended. A running probe holds the lock.
    probed: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl Directory {
    /// Creates a directory. `via` overrides the advertised URLs of other nodes.
    pub fn new(
        secret: &ClusterSecret,
        connector: &Arc<dyn Connector>,
        via: HashMap<NodeId, String>,
        budget: &Budget,
    ) -> Arc<Self> {
        Arc::new(Self {
            client: PeerClient::with_connect_timeout(
                secret,
                connector,
                IDLE_CONNECTIONS_MAX,
                REGION_CONNECT_TIMEOUT,
            ),
            via,
            has_cells: AtomicBool::new(false),
            cells: RwLock::default(),
            hints: Mutex::default(),
            is_needed: AtomicBool::new(false),
            only_url: OnceLock::new(),
            cache: Mutex::default(),
            lookups: budget.cell_lookups.clone(),
        })
    }

    /// Returns the cluster secrets with which this node authenticates to other nodes.
    pub fn secret(&self) -> &ClusterSecret {
        self.client.secret()
    }

    /// Whether [`Self::cells`] has a list. It takes no lock.
    pub fn has_cells(&self) -> bool {
        self.has_cells.load(Ordering::Acquire)
    }

    /// Returns the list of cells, or `None` in a cluster of one cell.
    pub fn cells(&self) -> Option<Arc<Cells>> {
        self.cells.read().clone()
    }

    pub fn set_cells(&self, cells: Arc<Cells>) {
        *self.cells.write() = Some(cells);
        self.has_cells.store(true, Ordering::Release);
        self.is_needed.store(true, Ordering::Release);
    }

    /// Notes that this node has no catalogue, and so looks up databases even in a cluster of one cell.
    pub fn set_without_catalogue(&self) {
        self.is_needed.store(true, Ordering::Release);
    }

    /// Whether the cluster may have databases that this node's catalogue never lists. It takes no lock.
    pub fn is_needed(&self) -> bool {
        self.is_needed.load(Ordering::Acquire)
    }

    /// Returns a voter's cell, or that of a replica's upstream.
    pub fn own(&self) -> CellId {
        self.cells
            .read()
            .as_ref()
            .map_or(CellId::HOME, |cells| cells.own)
    }

    pub fn is_removed(&self, cell: CellId) -> bool {
        let state = || Some(self.cells()?.all.get(&cell)?.state);
        state() == Some(CellState::Removed)
    }

    /// Restricts requests to this node, which acts as the home cell. The voters in the list of cells are ignored.
    pub fn isolate(&self, own_url: String) {
        self.only_url.get_or_init(|| own_url);
    }

    /// Sets the URLs that are tried for a cell beside those in the list, such as `--home` or `--upstream`.
    pub fn seed(&self, cell: CellId, urls: Vec<String>) {
        self.hints.lock().entry(cell).or_default().seeds = urls;
    }

    /// Notes the URL under which this node reaches the leader of a cell.
    pub fn note_leader(&self, cell: CellId, url: String) {
        let mut hints = self.hints.lock();
        let hints = hints.entry(cell).or_default();
        (hints.leader, hints.leaderless) = (Some(url), None);
    }

    /// Returns the voter that most likely leads a cell.
    pub fn leader(&self, cell: CellId) -> Option<String> {
        let known = self.hints.lock().entry(cell).or_default().leader.clone();
        known.or_else(|| self.urls(cell).into_iter().next())
    }

    /// Returns the URLs under which this node reaches the voters of a cell.
    pub fn urls(&self, cell: CellId) -> Vec<String> {
        if let Some(url) = self.only_url.get() {
            return Vec::from_iter((cell == CellId::HOME).then(|| url.clone()));
        }
        let cells = self.cells();
        let entry = cells.as_ref().and_then(|cells| cells.all.get(&cell));
        let voters = entry.iter().flat_map(|entry| &entry.voters);
        let urls = voters.map(|voter| self.via.get(&voter.node).unwrap_or(&voter.url));
        let mut urls: Vec<_> = urls.cloned().collect();
        for seed in &self.hints.lock().entry(cell).or_default().seeds {
            if !urls.contains(seed) {
                urls.push(seed.clone());
            }
        }
        urls
    }

    /// Stops treating `url` as the cell's leader. Switches to the leader named in `answer`, or else to the next voter.
    pub fn skip_voter(&self, cell: CellId, url: &str, answer: Option<&HeaderMap>) {
        let named = answer.and_then(|answer| self.named_leader(cell, answer));
        let urls = self.urls(cell);
        let next = urls.iter().skip_while(|it| *it != url).nth(1);
        let next = named
            .as_deref()
            .or(next.or(urls.first()).map(String::as_str));
        let mut hints = self.hints.lock();
        let leader = &mut hints.entry(cell).or_default().leader;
        // Another request may have found the leader meanwhile.
        if leader.as_deref().is_none_or(|leader| leader == url) {
            *leader = next.map(str::to_owned);
        }
    }

    /// Returns the URL under which this node reaches the leader that an answer names.
    fn named_leader(&self, cell: CellId, answer: &HeaderMap) -> Option<String> {
        let header = |name| answer.get(name)?.to_str().ok();
        let url = header(headers::LEADER)?;
        let listed = || {
            let cells = self.cells()?;
            let mut voters = cells.all.get(&cell)?.voters.iter();
            Some(voters.find(|voter| voter.url == url)?.node)
        };
        let node = header(headers::LEADER_NODE).and_then(|id| u64::from_str_radix(id, 16).ok());
        let via = node
            .map(NodeId)
            .or_else(listed)
            .and_then(|node| self.via.get(&node));
        Some(via.map_or(url, String::as_str).to_owned())
    }

    /// Sends a request to the leader of a cell, and returns the head of a successful answer.
    ///
    /// The request is repeated until a leader answers or the deadline passes, so it must be safe to repeat. After
    /// [`FailureKind::Unavailable`] it may have run. The caller checks the body of the answer, for example by [`check_crc`].
    pub async fn send(
        &self,
        cell: CellId,
        method: Method,
        path: &str,
        body: Bytes,
        deadline: Deadline,
    ) -> Result<Answer, Failure> {
        if self.is_removed(cell) {
            return Err(unreachable(cell, "it was removed from the cluster"));
        }
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut tried = Vec::new();
        let mut reason = match self.only_url.get() {
            Some(_) => "the rehearsal of a recovery reaches no other cell".to_owned(),
            None => "none of its voters is known".to_owned(),
        };
        while let Some(url) = self.leader(cell) {
            if tried.contains(&url) {
                tried.clear();
                sleep(backoff.pause().min(deadline.remaining())).await;
                if deadline.has_passed() {
                    break;
                }
            }
            let request = self
                .client
                .request(method.clone(), &url, path, body.clone());
            let sent = deadline.timeout(request.header(headers::CELL, cell.0).send());
            let sent = tokio::select! {
                biased;
                sent = sent => sent,
                // Retry if the leader changes, except in the long poll for settings, which is slow by design.
                () = Box::pin(self.leader_changed(cell, &url)), if !path.starts_with(SETTINGS_PATH) => continue,
            };
            match sent {
                Ok(Ok(answer)) if answer.status().is_success() => {
                    self.note_leader(cell, url);
                    return Ok(answer);
                }
                Ok(Ok(answer)) if is_not_leader(&answer) => {
                    self.skip_voter(cell, &url, Some(answer.headers()));
                    reason = format!("{url} does not lead it");
                }
                Ok(Ok(answer)) => return Err(failure_of(cell, &url, answer, deadline).await),
                Ok(Err(error)) => {
                    self.skip_voter(cell, &url, None);
                    reason = format!("{url}: {error}");
                }
                Err(_) => {
                    self.skip_voter(cell, &url, None);
                    reason = format!("{url} did not answer in time");
                    break;
                }
            }
            tried.push(url);
        }
        Err(unreachable(cell, &reason))
    }

    /// Like [`Self::send`], for a POST with JSON both ways.
    pub async fn call<A: DeserializeOwned>(
        &self,
        cell: CellId,
        path: &str,
        payload: &(impl Serialize + Sync),
        deadline: Deadline,
    ) -> Result<A, Failure> {
        let body = to_json(payload)?.into();
        let answer = self.send(cell, Method::POST, path, body, deadline).await?;
        read_json(cell, answer, deadline).await
    }

    /// Like [`Self::send`], for a GET of JSON.
    pub async fn get<A: DeserializeOwned>(
        &self,
        cell: CellId,
        path: &str,
        deadline: Deadline,
    ) -> Result<A, Failure> {
        let answer = self.send(cell, Method::GET, path, Bytes::new(), deadline);
        read_json(cell, answer.await?, deadline).await
    }
}

fn is_not_leader(answer: &Answer) -> bool {
    answer.status() == StatusCode::SERVICE_UNAVAILABLE
        && !answer.headers().contains_key(headers::FAILURE)
}

async fn read_body(cell: CellId, answer: Answer, deadline: Deadline) -> Result<Bytes, Failure> {
    let (head, body) = answer.into_parts();
    let body = deadline.timeout(read_whole(body, ANSWER_BYTES_MAX));
    let late = |_| unreachable(cell, "its answer did not end in time");
    let body = body.await.map_err(late)?;
    let body = body.map_err(|error| unreachable(cell, &with_causes(&error)))?;
    let answer = Response::from_parts(head, body);
    check_crc(&answer)
        .map_err(|error| unreachable(cell, &format!("its answer was damaged: {error}")))?;
    Ok(answer.into_body())
}

async fn read_json<A: DeserializeOwned>(
    cell: CellId,
    answer: Answer,
    deadline: Deadline,
) -> Result<A, Failure> {
    let parsed = serde_json::from_slice(&read_body(cell, answer, deadline).await?);
    parsed.map_err(|error| unreachable(cell, &format!("its answer is malformed: {error}")))
}

async fn failure_of(cell: CellId, url: &str, answer: Answer, deadline: Deadline) -> Failure {
    let (status, kind) = (answer.status(), answer.headers().get(headers::FAILURE));
    let kind = kind.and_then(|kind| FailureKind::from_name(kind.to_str().ok()?));
    let body = match read_body(cell, answer, deadline).await {
        Ok(body) => body,
        Err(failure) => return failure,
    };
    let text = String::from_utf8_lossy(&body);
    match kind.filter(|kind| kind.status() == status.as_u16()) {
        Some(kind) => Failure::new(kind, text),
        None if status == StatusCode::NOT_FOUND => unreachable(
            cell,
            &format!("{url} is a replica, or runs an older version: name a voter of this version"),
        ),
        None => unreachable(cell, &format!("{url} answered {status}: {text}")),
    }
}

fn unreachable(cell: CellId, reason: &str) -> Failure {
    Failure::unavailable(format!("cell {cell} cannot be reached: {reason}"))
}
