//! Shipping: sends committed transactions to the replicas.
//!
//! Each replica has one WebSocket for all databases. Nothing is queued per replica. A commit only marks its database as changed
//! ([`Feed::push`]). Each [`replica_stream`] then pulls what follows the position that it sent last, as fast as its connection
//! allows. So a slow replica costs no memory. If the feed no longer has its position, it gets an [image](image_sender): the pages that differ.

mod ancestry;
mod error;
mod image_sender;
mod images;
mod jurisdictions;
mod lineage;
mod metrics;
mod replica_stream;
mod sender;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::http::HeaderMap;
use axum::http::header::{HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tidemark_host::Threads;
use tidemark_net::Admitted;
use tidemark_protocol::catalogue::AncestryQuery;
use tidemark_protocol::headers::{ADVERTISED, HOLDS, SOURCE, STREAM};
use tidemark_protocol::{ClusterId, DatabaseId, NodeId, Region, Regions};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub use self::image_sender::{ImageError, ImageSender};
pub use self::jurisdictions::Jurisdictions;
use self::metrics::{Metrics, ReplicaCollector};
use self::replica_stream::Request;
use crate::feed::Feed;
use crate::source::Source;
use crate::stream::{
    ASKS, ENVELOPE_BYTES, Holds, Introduction, Lineage, PACKED, PAYLOAD_BYTES_MAX, RESUMES,
    TOLD_VOTERS, says,
};

/// The largest message of a replica, which is one with page hashes.
const REPLICA_MESSAGE_BYTES_MAX: usize = 2 << 20;
const _: () = assert!(REPLICA_MESSAGE_BYTES_MAX < ENVELOPE_BYTES + PAYLOAD_BYTES_MAX);
/// The time for looking up a replica's catalogue in the history. The replica waits longer than this for the handshake.
const LINEAGE_WAIT: Duration = Duration::from_secs(2);

/// The settings of a [`Shipper`].
#[derive(Debug)]
pub struct ShipperConfig {
    pub node: NodeId,
    pub region: Region,
    /// The regions that each jurisdiction allows.
    pub regions: Regions,
    /// The time between two heartbeats.
    pub heartbeat: Duration,
}

/// Serves the streams of all replicas that follow this node.
pub struct Shipper {
    /// The node keeps this up to date with its catalogue.
    pub jurisdictions: Jurisdictions,
    config: ShipperConfig,
    source: Box<dyn Source>,
    feed: Arc<Feed>,
    ancestry_cache: Mutex<HashMap<AncestryQuery, Lineage>>,
    threads: Arc<dyn Threads>,
    stop: CancellationToken,
    metrics: Metrics,
}

impl Shipper {
    /// Creates a shipper, whose streams end when `stop` is cancelled.
    pub fn new(
        config: ShipperConfig,
        source: Box<dyn Source>,
        feed: Arc<Feed>,
        threads: Arc<dyn Threads>,
        stop: CancellationToken,
        registry: &mut Registry,
    ) -> Arc<Self> {
        registry.register_collector(Box::new(ReplicaCollector(Arc::clone(&feed))));
        Arc::new(Self {
            jurisdictions: Jurisdictions::default(),
            config,
            source,
            feed,
            ancestry_cache: Mutex::default(),
            threads,
            stop,
            metrics: Metrics::new(registry),
        })
    }

    /// Answers a replica's request for the stream. Returns `None` if this node must not ship now.
    pub async fn accept_stream(
        self: Arc<Self>,
        cluster: ClusterId,
        admitted: Admitted,
        headers: &HeaderMap,
        upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    ) -> Option<Response> {
        let holds = headers.get(HOLDS);
        let holds = holds.and_then(|holds| Holds::parse(holds.as_bytes()));
        let introduction = self.introduce(cluster, holds).await?;
        let upgrade = match upgrade {
            Ok(upgrade) => upgrade,
            Err(rejection) => return Some(rejection.into_response()),
        };
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let features = text(STREAM).unwrap_or_default();
        let request = Request {
            admitted,
            url: text(ADVERTISED).map(str::to_owned),
            wants_voters: says(features, TOLD_VOTERS),
            packed: says(features, PACKED),
            resumes: says(features, RESUMES),
        };
        let mut response = upgrade
            .max_message_size(REPLICA_MESSAGE_BYTES_MAX)
            .max_frame_size(REPLICA_MESSAGE_BYTES_MAX)
            .on_upgrade(move |socket| replica_stream::serve(self, request, socket));
        let introduction = HeaderValue::try_from(introduction.text()).expect("plain ASCII");
        let features = HeaderValue::try_from(format!("{ASKS}, {RESUMES}")).expect("plain ASCII");
        let headers = response.headers_mut();
        headers.insert(HeaderName::from_static(STREAM), features);
        headers.insert(HeaderName::from_static(SOURCE), introduction);
        Some(response)
    }

    /// Counts an image that this node sends to another voter, outside the streams.
    pub fn count_image(&self) {
        self.metrics.images.inc();
    }

    /// Describes this node to a replica. Returns `None` if this node must not ship now.
    async fn introduce(&self, cluster: ClusterId, holds: Option<Holds>) -> Option<Introduction> {
        let term = (*self.source.term().borrow())?;
        let catalogue = match holds {
            Some(holds) => {
                let lineage = self.lineage(DatabaseId::CATALOGUE, holds.catalogue);
                timeout(LINEAGE_WAIT, lineage).await.ok()
            }
            None => None,
        };
        Some(Introduction {
            cluster,
            term,
            epoch: self.feed.newest(DatabaseId::CATALOGUE)?.epoch,
            catalogue: catalogue.unwrap_or(Lineage::Unknown),
        })
    }
}

impl std::fmt::Debug for Shipper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Shipper")
    }
}
