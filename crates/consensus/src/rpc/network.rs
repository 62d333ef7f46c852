//! openraft's network traits, on a [`Transport`].
//!
//! openraft asks for one client per peer. Appends go over a connection of their own ([`super::append_pipeline`]), and
//! everything else as single requests.

use std::fmt;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, stream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use prometheus_client::metrics::counter::Counter;
use tidemark_host::Backoff;
use tidemark_protocol::{NodeId, Term};
use tokio::time::{sleep, timeout};

use super::append_pipeline::AppendPipeline;
use super::candidacy_delay::CandidacyDelay;
use super::message::{Request, Response};
use crate::lease::Lease;
use crate::log::purge_mark::PurgeMark;
use crate::state_machine::snapshot_receiver::InstallStatus;
use crate::types::{Cell, CellSnapshot, CellVote, SnapshotContent};
use crate::{Channel, Member, Transport};

/// The timeout for entries to be sent, flushed and acknowledged. A follower's disk may stall for longer than a heartbeat interval,
/// and sending the entries again would not help it.
pub(crate) const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// The slowest network between voters that large transactions must work on, in bytes per millisecond.
const BYTES_PER_MS_MIN: usize = 8 << 10;
/// Shortest and longest pause between two polls of whether a snapshot is installed.
const SNAPSHOT_PAUSE_MIN: Duration = Duration::from_millis(20);
const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_millis(500);

type Appends<'a> = BoxStream<'a, Result<AppendResult<Cell>, RPCError<Cell>>>;

/// Makes a client per peer.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) lease: Arc<Lease>,
    pub(crate) candidacy: Arc<CandidacyDelay>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) purge_mark: PurgeMark,
    /// Bytes of the appends to all peers.
    pub(crate) sent_bytes: Counter,
}

/// A client of one peer.
#[derive(derive_more::Debug)]
#[debug("Peer({node} at {})", member.address)]
pub(crate) struct Peer {
    pub(crate) lease: Arc<Lease>,
    pub(crate) candidacy: Arc<CandidacyDelay>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) node: NodeId,
    pub(crate) member: Member,
    pub(crate) purge_mark: PurgeMark,
    /// Bytes of the appends to all peers.
    pub(crate) sent_bytes: Counter,
    /// The connection for appends, which successive pipelines reuse.
    pub(crate) channel: Option<Channel>,
}

impl Peer {
    async fn ask(&self, request: &Request, option: &RPCOption) -> Result<Response, RPCError<Cell>> {
        let bytes = request.encode().map_err(|error| self.unreachable(&error))?;
        Ok(self.exchange(bytes, option.hard_ttl()).await?)
    }

    async fn exchange(
        &self,
        bytes: Bytes,
        within: Duration,
    ) -> Result<Response, Unreachable<Cell>> {
        let unreachable = |error: &dyn fmt::Display| self.unreachable(error);
        let call = self.transport.call(self.node, &self.member, bytes, within);
        let answer = timeout(within, call)
            .await
            .map_err(|error| unreachable(&error))?;
        let answer = answer.map_err(|error| unreachable(&error))?;
        Response::decode(&answer).map_err(|error| unreachable(&error))
    }

    /// Builds an `Unreachable` error, which makes openraft back off before it retries.
    pub(crate) fn unreachable(&self, reason: &dyn fmt::Display) -> Unreachable<Cell> {
        Unreachable::from_string(format!("{self:?}: {reason}"))
    }

    fn wrong_response<T>(&self) -> Result<T, RPCError<Cell>> {
        let reason = format!("{self:?} answered another question");
        Err(Unreachable::from_string(reason).into())
    }

    async fn ask_vote(
        &self,
        request: Request,
        option: &RPCOption,
    ) -> Result<VoteResponse<Cell>, RPCError<Cell>> {
        let Response::Vote(response) = self.ask(&request, option).await? else {
            return self.wrong_response();
        };
        Ok(response)
    }
}

impl RaftNetworkFactory<Cell> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, member: &Member) -> Peer {
        let transport = self.transport.clone();
        Peer {
            lease: Arc::clone(&self.lease),
            candidacy: Arc::clone(&self.candidacy),
            transport,
            node: NodeId(target),
            member: member.clone(),
            purge_mark: self.purge_mark.clone(),
            sent_bytes: self.sent_bytes.clone(),
            channel: None,
        }
    }
}

impl RaftNetworkV2<Cell> for Peer {
    type SnapshotData = SnapshotContent;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Cell>,
        option: RPCOption,
    ) -> Result<AppendResult<Cell>, RPCError<Cell>> {
        let answer = self
            .stream_append(stream::iter([request]), option)
            .await?
            .next()
            .await;
        answer.unwrap_or_else(|| self.wrong_response())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<Appends<'s>, RPCError<Cell>>>
    where
        S: Stream<Item = AppendEntriesRequest<Cell>> + OptionalSend + Unpin + 'static,
    {
        let lease = Arc::clone(&self.lease);
        let input = input.map(move |append: AppendEntriesRequest<Cell>| {
            lease.note_committed(append.leader_commit);
            append
        });
        let answers = AppendPipeline::new(self, input).answers();
        let answers: Appends<'s> = Box::pin(answers);
        Box::pin(std::future::ready(Ok(answers)))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Cell>,
        option: RPCOption,
    ) -> Result<VoteResponse<Cell>, RPCError<Cell>> {
        self.ask_vote(Request::Vote(request.into()), &option).await
    }

    // Must be overridden: openraft's default implementation treats the pre-vote as granted.
    async fn pre_vote(
        &mut self,
        request: VoteRequest<Cell>,
        option: RPCOption,
    ) -> Result<VoteResponse<Cell>, RPCError<Cell>> {
        if self.lease.is_applying() && self.candidacy.holds_back() {
            let reason = "not asked, because this voter still applies the log";
            return Err(self.unreachable(&reason).into());
        }
        self.ask_vote(Request::PreVote(request.into()), &option)
            .await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Cell>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Cell>, RPCError<Cell>> {
        // This message releases the peer from the lease.
        let term = Term(request.from_leader().leader_id.term);
        self.lease.withdraw(term);
        match self.ask(&Request::Transfer(request), &option).await? {
            Response::Transfer { accepted: true } => Ok(Ok(())),
            Response::Transfer { accepted: false } => {
                Err(self.unreachable(&"it will not lead now").into())
            }
            Response::Append(_)
            | Response::Vote(_)
            | Response::Snapshot(_)
            | Response::Capabilities { .. } => self.wrong_response(),
        }
    }

    /// Repeats the request until the peer has installed the snapshot or failed to. Each request has a deadline, the
    /// peer ends an install that makes no progress, and openraft cancels when it no longer needs the snapshot.
    async fn full_snapshot(
        &mut self,
        vote: CellVote,
        snapshot: CellSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Cell>, StreamingError<Cell>> {
        if snapshot.snapshot.source.is_empty() {
            return Err(self
                .unreachable(&"this node's own address is not known")
                .into());
        }
        let request = Request::Snapshot { vote, snapshot };
        let request = request.encode().map_err(|error| self.unreachable(&error))?;
        let mut cancel = pin!(cancel);
        let mut backoff = Backoff::new(SNAPSHOT_PAUSE_MIN, SNAPSHOT_PAUSE_MAX);
        loop {
            let ask = self.exchange(request.clone(), send_timeout(request.len()));
            let answer = tokio::select! {
                closed = &mut cancel => return Err(closed.into()),
                answer = ask => answer?,
            };
            match answer {
                Response::Snapshot(InstallStatus::Installed { vote }) => {
                    return Ok(SnapshotResponse { vote });
                }
                Response::Snapshot(InstallStatus::Installing) => {}
                Response::Snapshot(InstallStatus::Failed) => {
                    return Err(self.unreachable(&"it did not get hold of the state").into());
                }
                Response::Append(_)
                | Response::Vote(_)
                | Response::Transfer { .. }
                | Response::Capabilities { .. } => {
                    return Err(self.unreachable(&"it answered another question").into());
                }
            }
            tokio::select! {
                closed = &mut cancel => return Err(closed.into()),
                () = sleep(backoff.pause()) => {}
            }
        }
    }
}

/// Returns the timeout for a message of this size to be sent, handled and acknowledged.
pub(crate) fn send_timeout(bytes: usize) -> Duration {
    let sending_ms = u64::try_from(bytes / BYTES_PER_MS_MIN).unwrap_or(u64::MAX);
    APPEND_TIMEOUT.saturating_add(Duration::from_millis(sending_ms))
}
