//! The metrics of the gateway.

mod durations;
pub(crate) mod exposition;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use self::durations::Durations;

/// The kind of a request. It is the label `route`; a path as label would be unbounded.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Route {
    Query,
    Raw,
    Binding,
    Hrana,
    Create,
    List,
    Get,
    Delete,
    Edit,
    TimeTravel,
    Import,
    Export,
    Upload,
    Download,
    Account,
    Analytics,
    Status,
    Verify,
    Tokens,
    Audit,
    Changes,
    Live,
    CachedQuery,
    Call,
    Other,
}

impl Route {
    /// Each route with its label, in the order of the variants.
    const ALL: [(Route, &str); 25] = [
        (Self::Query, "query"),
        (Self::Raw, "raw"),
        (Self::Binding, "binding"),
        (Self::Hrana, "hrana"),
        (Self::Create, "create"),
        (Self::List, "list"),
        (Self::Get, "get"),
        (Self::Delete, "delete"),
        (Self::Edit, "edit"),
        (Self::TimeTravel, "time_travel"),
        (Self::Import, "import"),
        (Self::Export, "export"),
        (Self::Upload, "upload"),
        (Self::Download, "download"),
        (Self::Account, "account"),
        (Self::Analytics, "analytics"),
        (Self::Status, "status"),
        (Self::Verify, "verify"),
        (Self::Tokens, "tokens"),
        (Self::Audit, "audit"),
        (Self::Changes, "changes"),
        (Self::Live, "live"),
        (Self::CachedQuery, "cached_query"),
        (Self::Call, "call"),
        (Self::Other, "other"),
    ];

    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct StatusLabels {
    route: &'static str,
    status: u16,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct RouteLabels {
    route: &'static str,
}

/// The status recorded for a request whose client disconnected before the response.
const CLIENT_GONE: u16 = 499;
const SUCCESSES: [u16; 2] = [200, 304];

/// The metrics of the gateway. Clones share them.
#[derive(Clone, Debug)]
pub struct Metrics {
    requests: Family<StatusLabels, Counter>,
    /// Caches the counters of `requests` with status 200 and 304. This array and the next are indexed as [`Route::ALL`], so a
    /// request needs neither a lookup nor a lock that all databases share.
    succeeded: Arc<[[OnceLock<Counter>; 2]; Route::ALL.len()]>,
    durations: [Durations; Route::ALL.len()],
    in_flight: Gauge,
    pub forwarded: Counter,
    pub(crate) forwards_abandoned: Counter,
    pub relays: Gauge,
    pub sources_lost: Counter,
}

impl Metrics {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let requests = Family::default();
        let family = Family::<RouteLabels, Durations>::default();
        let durations =
            Route::ALL.map(|(_, route)| family.get_or_create_owned(&RouteLabels { route }));
        let in_flight = Gauge::default();
        let forwarded = Counter::default();
        let help =
            "Requests answered, by what was asked and HTTP status; 499: the client went away";
        registry.register("tidemark_http_requests", help, requests.clone());
        let help = "Time from the head of a request to the head of its answer";
        registry.register("tidemark_http_request_duration_seconds", help, family);
        let help = "Requests being worked on";
        registry.register("tidemark_http_requests_in_flight", help, in_flight.clone());
        let help = "Requests passed on to another node";
        registry.register("tidemark_http_forwarded", help, forwarded.clone());
        let forwards_abandoned = Counter::default();
        let help = "Tries of forwarded requests that were given up on a dead connection or at a former leader";
        registry.register(
            "tidemark_http_forwards_abandoned",
            help,
            forwards_abandoned.clone(),
        );
        let (relays, sources_lost) = (Gauge::default(), Counter::default());
        let help = "Streams and sockets that this node relays from a leader";
        registry.register("tidemark_http_relays", help, relays.clone());
        let help = "Times that an open stream or socket had to look for another source";
        registry.register("tidemark_http_sources_lost", help, sources_lost.clone());
        Self {
            relays,
            sources_lost,
            requests,
            succeeded: Arc::default(),
            durations,
            in_flight,
            forwarded,
            forwards_abandoned,
        }
    }

    /// Counts a request as in flight until the result is dropped.
    pub fn begin(&self, route: Route) -> InFlight<'_> {
        self.in_flight.inc();
        InFlight {
            metrics: self,
            route,
            started: Instant::now(),
            status: CLIENT_GONE,
        }
    }
}

/// One request in flight. It is dropped without a status if its client disconnects.
pub struct InFlight<'m> {
    metrics: &'m Metrics,
    route: Route,
    started: Instant,
    status: u16,
}

impl InFlight<'_> {
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Records the status of the answer.
    pub fn answered(mut self, status: u16) {
        self.status = status;
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let (metrics, route, status) = (self.metrics, self.route, self.status);
        metrics.in_flight.dec();
        metrics.durations[route as usize].observe(self.started.elapsed());
        let served = StatusLabels {
            route: route.name(),
            status,
        };
        if let Some(at) = SUCCESSES.iter().position(|it| *it == status) {
            let count = || metrics.requests.get_or_create_owned(&served);
            metrics.succeeded[route as usize][at]
                .get_or_init(count)
                .inc();
        } else {
            metrics.requests.get_or_create(&served).inc();
        }
    }
}
