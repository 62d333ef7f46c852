//! `POST /tidemark/v1/cell/copies`: the leader has each member build a new branch from its local copy of the parent.
//!
//! The body is a [`Link`] and the leader's time. The response streams one `.` per second as a heartbeat, and then `done` or an error
//! message. The work is cancelled if the leader disconnects.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use futures_util::stream;
use http_body_util::BodyExt as _;
use tidemark_archive::Link;
use tidemark_catalogue::Catalogue;
use tidemark_consensus::{MemberStatus, RequestTable};
use tidemark_host::Deadline;
use tidemark_net::{PeerClient, PeerRequest, read_body};
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::contract::LONG_WORK_MAX;
use tidemark_protocol::{Failure, with_causes};
use tokio::time::{sleep, timeout};

use super::PastStates;
use crate::databases::DatabasesError;
use crate::stall_timeout::with_stall_timeout;

const COPIES_PATH: &str = "/tidemark/v1/cell/copies";
const DONE: &str = "done";
const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
/// The read timeout for a member's response, and the time that a member has to catch up with the leader.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a member checks whether its copy of the parent database has reached the branch point.
const CHECK_EVERY: Duration = Duration::from_millis(2);
/// Largest body, of the request and of the answer.
pub(crate) const BODY_BYTES_MAX: usize = 4096;

impl PastStates {
    /// Ensures that this node's history has the state that a branch starts from, and pins it. Returns its page count.
    pub(crate) async fn pin_origin(
        &self,
        catalogue: &Catalogue,
        origin: Origin,
    ) -> Result<u32, Failure> {
        let Origin { database, position } = origin;
        self.archive()?.pins.request(origin);
        if self.databases.position(database) == Some(position) {
            // The history lacks the current state if the database has not been written since the history was turned on.
            self.archive_current(catalogue, database, position).await?;
        }
        self.page_count(catalogue, database, position).await
    }

    /// Begins a request to another member.
    fn request_to(&self, member: &MemberStatus, path: &str, body: Vec<u8>) -> PeerRequest {
        let connector = &self.databases.context.environment.connector;
        let client = PeerClient::new(&self.config.cluster_secret, connector, 0);
        let way = self.config.via.get(&member.node).unwrap_or(&member.address);
        let request = client.post(way, path, body);
        request.for_member(member.node, member.incarnation)
    }

    /// Waits until the local copy of the parent database, if any, has reached `origin`. The caller applies a timeout.
    pub(crate) async fn wait_applied(&self, origin: Origin) {
        let position = || self.databases.position(origin.database);
        while position().is_some_and(|at| !at.reached(&origin.position)) {
            sleep(CHECK_EVERY).await;
        }
    }

    /// Durably writes the initial content of a branch that is being created, and starts its history.
    pub(crate) async fn make_copy(&self, link: Link, clock_ms: u64) -> Result<(), Failure> {
        // A progress counter. Dropping it cancels the thread that copies.
        let steps = Arc::new(AtomicU64::new(0));
        let archive = self.archive()?;
        let progress = || steps.load(Ordering::Relaxed) + archive.progress();
        let copied = self.copy(link, clock_ms, &steps);
        with_stall_timeout(Deadline::after(LONG_WORK_MAX), progress, copied).await?
    }

    async fn copy(&self, link: Link, clock_ms: u64, steps: &Arc<AtomicU64>) -> Result<(), Failure> {
        let (branch, origin, archive) = (link.database, link.origin, self.archive()?);
        let parent = self.catalogue.get().map(|it| it.uuid_of(origin.database));
        let parent = parent.unwrap_or(origin.database.uuid_if_first());
        let failed = |reason: String| {
            let text = format!("database {parent} cannot be copied on this node: {reason}");
            Failure::unavailable(text)
        };
        let applied = timeout(MEMBER_TIMEOUT, async {
            while !self.databases.has(branch) {
                sleep(CHECK_EVERY).await;
            }
            self.wait_applied(origin).await;
        });
        applied
            .await
            .map_err(|_| failed("it is behind the leader".to_owned()))?;
        // Keep the empty branch open, because reopening it would remove the new file that is being built.
        let empty = self.databases.handle(branch).await?;
        let catalogue = self.catalogue.require()?;
        if !empty.is_empty() || catalogue.unfinished().all(|entry| entry.id != branch) {
            return Err(failed(format!("database {branch} is in use already")));
        }
        let of_branch = |error: DatabasesError| error.into_failure(branch.uuid_if_first());
        let reservation = self.databases.reserve(branch).map_err(of_branch)?;
        let parent = self
            .databases
            .wake(origin.database)
            .await
            .filter(|it| !it.is_damaged());
        let parent = parent.map(|parent| Arc::clone(parent.database()));
        let (directory, steps) = (self.databases.directory(branch), Arc::downgrade(steps));
        let databases = Arc::clone(&self.databases);
        let step = move || {
            // Abort if a removal or a repair is waiting for these files.
            if databases.is_gone(branch) || databases.is_replacing(origin.database) {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let steps = steps.upgrade().ok_or(io::ErrorKind::Interrupted)?;
            steps.fetch_add(1, Ordering::Relaxed);
            Ok(())
        };
        let prepared = archive.prepare_branch(link, parent, directory.clone(), reservation, step);
        let (copy, reservation) = prepared
            .await
            .map_err(|error| failed(with_causes(&error)))?;
        let requests = move || RequestTable::default().snapshot().keep_fetched(&directory);
        let requests = self.databases.context.on_sql_thread(requests).await?;
        requests.map_err(|error| failed(error.to_string()))?;
        drop(empty);
        // The pin also tells the restore test that the branch may have no history yet.
        archive.pins.request(origin);
        self.databases
            .replace(reservation, copy)
            .await
            .map_err(of_branch)?;

        if let Err(error) = archive.link(link, clock_ms).await {
            tracing::warn!(%branch, %error, "the history of a branch cannot refer to its parent's");
        }
        // Without a link to the parent's history, a full image is needed. If that fails too, the state machine records a gap.
        let _ = self
            .archive_current(&catalogue, branch, origin.first())
            .await;
        Ok(())
    }

    /// Requests [`PastStates::make_copy`] on another member.
    pub(crate) async fn ask_to_copy(
        &self,
        member: &MemberStatus,
        link: Link,
        clock_ms: u64,
    ) -> Result<(), String> {
        let body = [&link.encode()[..], &clock_ms.to_le_bytes()].concat();
        let silent = |_| format!("it was silent for {MEMBER_TIMEOUT:?}");
        let answer = timeout(
            MEMBER_TIMEOUT,
            self.request_to(member, COPIES_PATH, body).send(),
        )
        .await;
        let mut answer = answer.map_err(silent)?.map_err(|error| error.to_string())?;
        let mut text = String::new();
        while text.len() < BODY_BYTES_MAX
            && let Some(frame) = timeout(MEMBER_TIMEOUT, answer.body_mut().frame())
                .await
                .map_err(silent)?
        {
            let data = frame
                .map_err(|error| with_causes(&error))?
                .into_data()
                .unwrap_or_default();
            text += String::from_utf8_lossy(&data).trim_start_matches('.');
        }
        match answer.status() {
            StatusCode::OK if text == DONE => Ok(()),
            StatusCode::OK => Err(text),
            status => Err(format!("{status}: {text}")),
        }
    }
}

pub(crate) fn copy_routes(history: Arc<PastStates>) -> Router {
    Router::new()
        .route(COPIES_PATH, post(copy))
        .with_state(history)
}

async fn copy(State(history): State<Arc<PastStates>>, body: Body) -> Response {
    let body = read_body(body, BODY_BYTES_MAX, MEMBER_TIMEOUT).await;
    let asked = body.ok().and_then(|body| {
        let (link, clock_ms) = body.split_last_chunk()?;
        Some((Link::decode(link).ok()?, u64::from_le_bytes(*clock_ms)))
    });
    let Some((link, clock_ms)) = asked else {
        return (StatusCode::BAD_REQUEST, "the body names no branch").into_response();
    };
    let work = Box::pin(async move { history.make_copy(link, clock_ms).await });
    let answer = stream::unfold(Some(work), |work| async move {
        let mut work = work?;
        let (text, rest) = match timeout(HEARTBEAT_EVERY, &mut work).await {
            Ok(Ok(())) => (DONE.to_owned(), None),
            Ok(Err(failure)) => (failure.message, None),
            Err(_elapsed) => (".".to_owned(), Some(work)),
        };
        Some((Ok::<_, !>(text), rest))
    });
    Body::from_stream(answer).into_response()
}
