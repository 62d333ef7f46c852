//! Shipping: sends committed transactions to the replicas.
//!
//! Each replica has one WebSocket for all databases. Nothing is queued per replica. A commit only marks its database as changed
//! ([`Feed::push`]). Each [`replica_stream`] then pulls what follows the position that it sent last, as fast as its connection
//! allows. So a slow replica costs no memory. If the feed (the buffer of recent transactions) has evicted that position, the replica
//! gets an [image](image_sender): the pages that differ.
//!
//! A leader has one shipper for all replicas. A parent (a replica that serves other replicas) has one per child, sharing one feed per cell.

mod ancestry;
mod error;
mod image_sender;
mod images;
mod jurisdictions;
mod lease_connection;
mod lineage;
mod metrics;
mod replica_stream;
mod sender;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::http::header::{HeaderName, HeaderValue};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tidemark_catalogue::epoch_ends::AncestryQuery;
use tidemark_host::Threads;
use tidemark_host::budget::{Holder, Pool};
use tidemark_net::{AuthorizedPeer, refuse_older_node};
use tidemark_protocol::headers::{ADVERTISED, CELL, HOLDS, SOURCE, STREAM};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{ClusterId, Feature, LocalId, NodeId, Region, Regions};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub use self::image_sender::{ImageError, ImageSender};
pub use self::jurisdictions::Jurisdictions;
pub use self::metrics::Metrics as ShipperMetrics;
use self::metrics::{Metrics, ReplicaCollector};
use self::replica_stream::Request;
use crate::feed::Feed;
use crate::leases::Leases;
use crate::source::Source;
use crate::stream::lease::READ_BUFFER_BYTES;
use crate::stream::{ENVELOPE_BYTES, HeldState, Introduction, Lineage, PAYLOAD_BYTES_MAX};

/// The size limit of a message from a replica. The largest are those with page hashes.
const REPLICA_MESSAGE_BYTES_MAX: usize = 2 << 20;
const _: () = assert!(REPLICA_MESSAGE_BYTES_MAX < ENVELOPE_BYTES + PAYLOAD_BYTES_MAX);
/// The timeout for looking up a replica's catalogue position in the history. The replica's handshake timeout is longer.
const LINEAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings of a [`Shipper`].
#[derive(Debug)]
pub struct ShipperConfig {
    pub node: NodeId,
    /// The region of the leader.
    pub region: Region,
    /// The regions that each jurisdiction allows.
    pub regions: Regions,
    /// The time between two heartbeats.
    pub heartbeat: Duration,
}

/// Serves the streams of all replicas that follow this node.
#[derive(derive_more::Debug)]
#[debug("Shipper")]
pub struct Shipper {
    /// A voter keeps this up to date with its catalogue.
    pub jurisdictions: Jurisdictions,
    /// The read leases of the replicas. A parent grants none.
    pub leases: Arc<Leases>,
    config: ShipperConfig,
    source: Box<dyn Source>,
    feed: Arc<Feed>,
    ancestry_cache: Mutex<HashMap<AncestryQuery, Lineage>>,
    threads: Arc<dyn Threads>,
    stop: CancellationToken,
    metrics: Metrics,
    /// Whether this node is a parent replica. If so, `jurisdictions` is not checked, and `source` alone decides what is shipped.
    is_parent: bool,
    orphans: Pool,
}

impl Shipper {
    /// Creates the shipper of a voter, whose streams end when `stop` is cancelled.
    pub fn new(
        config: ShipperConfig,
        source: Box<dyn Source>,
        feed: Arc<Feed>,
        threads: Arc<dyn Threads>,
        stop: CancellationToken,
        orphans: Pool,
        registry: &mut Registry,
    ) -> Arc<Self> {
        registry.register_collector(Box::new(ReplicaCollector(Arc::clone(&feed))));
        let metrics = Metrics::new(registry);
        Arc::new(Self {
            is_parent: false,
            leases: Arc::new(Leases::new(registry)),
            orphans,
            ..Self::of_parent(config, source, feed, threads, stop, metrics)
        })
    }

    /// Creates the shipper with which a parent serves one child.
    pub fn of_parent(
        config: ShipperConfig,
        source: Box<dyn Source>,
        feed: Arc<Feed>,
        threads: Arc<dyn Threads>,
        stop: CancellationToken,
        metrics: Metrics,
    ) -> Self {
        Self {
            jurisdictions: Jurisdictions::new(Arc::clone(&feed)),
            leases: Arc::default(),
            config,
            source,
            feed,
            ancestry_cache: Mutex::default(),
            threads,
            stop,
            metrics,
            is_parent: true,
            orphans: Pool::new(usize::MAX),
        }
    }

    /// Answers a replica's request for a voter's stream. Returns `None` if this node must not ship now.
    pub async fn accept_stream(
        self: Arc<Self>,
        cluster: ClusterId,
        admitted: AuthorizedPeer,
        headers: &HeaderMap,
        upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    ) -> Option<Response> {
        let holds = headers.get(HOLDS);
        let holds = holds.and_then(|holds| HeldState::parse(holds.as_bytes()));
        let introduction = self.introduce(cluster, holds).await?;
        Some(match upgrade {
            Ok(upgrade) => self.upgrade(introduction, admitted, headers, upgrade),
            Err(rejection) => rejection.into_response(),
        })
    }

    /// Upgrades to a WebSocket and starts the stream, with `introduction` in the response headers, or returns an HTTP error.
    pub fn upgrade(
        self: Arc<Self>,
        introduction: Introduction,
        admitted: AuthorizedPeer,
        headers: &HeaderMap,
        upgrade: WebSocketUpgrade,
    ) -> Response {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let features = text(STREAM).unwrap_or_default();
        let cell = introduction.cell;
        if let Some(wanted) = text(CELL).filter(|wanted| wanted.parse() != Ok(cell)) {
            let text = format!(
                "this node is of cell {cell}, and the replica follows cell {wanted}: check its upstream"
            );
            return (StatusCode::CONFLICT, text).into_response();
        }
        // The connection for a lease has the same words in 0.4.0 as in later releases.
        let is_for_lease = Feature::ReadLeases.is_in(features) && !self.is_parent;
        if !is_for_lease && !Feature::Restrictions.is_in(features) {
            return refuse_older_node("replica");
        }
        let orphan = Feature::Parents
            .is_in(features)
            .then(|| self.orphans.try_reserve(Holder::NODE, 1).ok_or(()));
        let Ok(orphan) = orphan.transpose() else {
            let max = self.orphans.size();
            let text = format!(
                "this leader already feeds {max} replicas whose parents are away: start a parent"
            );
            return (StatusCode::TOO_MANY_REQUESTS, text).into_response();
        };
        let request = Request {
            admitted,
            url: text(ADVERTISED).map(str::to_owned),
            wants_voters: Feature::VoterLists.is_in(features),
            packed: Feature::Compression.is_in(features),
            resumes: Feature::ResumableImages.is_in(features),
            _orphan: orphan,
        };
        let mut offered = vec![Feature::Probes, Feature::ResumableImages, Feature::Children];
        offered.extend((!self.is_parent).then_some(Feature::ReadLeases));
        let upgrade = upgrade
            .max_message_size(REPLICA_MESSAGE_BYTES_MAX)
            .max_frame_size(REPLICA_MESSAGE_BYTES_MAX);
        let mut response = if is_for_lease {
            let (term, admitted) = (introduction.term, request.admitted);
            let upgrade = upgrade.read_buffer_size(READ_BUFFER_BYTES);
            upgrade.on_upgrade(move |socket| lease_connection::serve(self, term, admitted, socket))
        } else {
            upgrade.on_upgrade(move |socket| replica_stream::serve(self, request, socket))
        };
        let introduction = HeaderValue::try_from(introduction.text()).expect("plain ASCII");
        let features = HeaderValue::try_from(Feature::list(&offered)).expect("plain ASCII");
        let headers = response.headers_mut();
        headers.insert(HeaderName::from_static(STREAM), features);
        headers.insert(HeaderName::from_static(SOURCE), introduction);
        response
    }

    /// Counts an image that this node sends to another voter, outside the streams.
    pub fn count_image(&self) {
        self.metrics.images.inc();
    }

    /// Returns this node's half of the stream handshake, or `None` if this node must not ship now.
    async fn introduce(
        &self,
        cluster: ClusterId,
        holds: Option<HeldState>,
    ) -> Option<Introduction> {
        let term = (*self.source.term().borrow())?;
        let catalogue = match holds {
            Some(holds) => {
                let lineage = self.lineage(LocalId::CATALOGUE, holds.catalogue);
                timeout(LINEAGE_TIMEOUT, lineage).await.ok()
            }
            None => None,
        };
        Some(Introduction {
            cluster,
            term,
            epoch: self.feed.newest(LocalId::CATALOGUE)?.epoch,
            catalogue: catalogue.unwrap_or(Lineage::Unknown),
            cell: self.jurisdictions.cell().unwrap_or(CellId::HOME),
            parent: None,
        })
    }
}
