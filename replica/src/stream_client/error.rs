//! Why a connection to the source failed or ended. The client always tries again.

use std::io;
use std::time::Duration;

use tidemark_net::UnpackError;
use tidemark_protocol::headers::{LEADER, LEADER_NODE};
use tidemark_protocol::{ClusterId, LocalId, NodeId, Term};
use tidemark_replication::stream::StreamError;
use tokio_tungstenite::tungstenite;
use tokio_tungstenite::tungstenite::http::{HeaderMap, HeaderValue, StatusCode};

use crate::sources::Leader;

/// What the operator can do about a source that is refused.
const ADVICE: &str = "This replica keeps its data and answers the reads that it can. If the cell's data is lost, make a new cell of \
                      what is left with `tidemark recover` (docs/run/recovery.md). To follow that source all the same, stop this \
                      replica, move its data directory away and start it again";

/// The reason why a connection to the source was not made or has ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error("connecting failed")]
    Connect(#[source] io::Error),
    #[error("{doing} took longer than {wait:?}")]
    Slow { doing: &'static str, wait: Duration },
    #[error("the connection broke")]
    Socket(#[from] Box<tungstenite::Error>),
    #[error("the source refuses with {status}: {text}")]
    Refused { status: StatusCode, text: String },
    #[error("the source closed the connection")]
    Closed,
    #[error(
        "the cell must record a new replica before it sends any data, and cannot: check that its voters have a majority and free disk space"
    )]
    Unrecorded,
    #[error("the node does not lead, but {} does", .leader.url)]
    NotLeading { leader: Leader },
    #[error("nothing came for {silence:?}")]
    Silent { silence: Duration },
    #[error("the source sent a bad message")]
    Message(#[from] StreamError),
    #[error("the source sent a bad packed message")]
    Unpack(#[from] UnpackError),
    #[error("the source broke the protocol: {0}")]
    Protocol(String),
    #[error("{0}")]
    Unsuitable(&'static str),
    /// The source's leadership has ended.
    #[error("the source has term {got}, newest seen is {newest}")]
    OldTerm { got: Term, newest: Term },
    #[error(
        "the source is of another cluster, {cluster}: it started on an empty disk, or the address is wrong"
    )]
    OtherCluster { cluster: ClusterId },
    #[error("the source lacks the state of {} that this replica has: it started from an old copy of its disk", name(*.database))]
    Lacks { database: LocalId },
    #[error(
        "the source is too old for copies on demand: upgrade the voters, or start this replica with --copies all"
    )]
    TooOld,
    #[error("looking at the source's catalogue failed")]
    Catalogue(#[source] io::Error),
    #[error("the cell was recovered, and setting the newer copies of this replica aside failed")]
    SetAside(#[source] io::Error),
    #[error("writing the term failed")]
    Term(#[source] io::Error),
    #[error("writing the revoked tokens failed")]
    Revoked(#[source] io::Error),
}

impl ConnectionError {
    pub(crate) fn is_from_node_that_does_not_lead(&self) -> bool {
        let unavailable = StatusCode::SERVICE_UNAVAILABLE;
        matches!(self, Self::NotLeading { .. })
            || matches!(self, Self::Refused { status, .. } if *status == unavailable)
    }

    /// The reason in one word, for metrics.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Connect(_) => "connect",
            Self::Slow { .. } => "slow",
            Self::Socket(_) | Self::Refused { .. } => "socket",
            Self::Closed | Self::Unrecorded => "closed",
            Self::NotLeading { .. } => "redirect",
            Self::Silent { .. } => "silent",
            Self::Message(_) | Self::Unpack(_) => "message",
            Self::Protocol { .. } | Self::Unsuitable(_) | Self::TooOld => "protocol",
            Self::OldTerm { .. } => "term",
            Self::OtherCluster { .. } => "cluster",
            Self::Lacks { .. } => "lacks",
            Self::Catalogue(_) | Self::SetAside(_) | Self::Term(_) | Self::Revoked(_) => "storage",
        }
    }

    /// Returns the reason and advice for the operator, if the source leads but must get no requests.
    pub(crate) fn refusal(&self) -> Option<String> {
        if let Self::OldTerm { .. } = self {
            return Some(format!(
                "{self}: it was deposed a moment ago, or it started from an old copy of its disk. {ADVICE}"
            ));
        }
        matches!(self, Self::OtherCluster { .. } | Self::Lacks { .. })
            .then(|| format!("{self}. {ADVICE}"))
    }

    /// Whether the error shows that no leader is at the address that was tried.
    pub(crate) fn has_no_leader(&self) -> bool {
        matches!(
            self,
            Self::Connect(_) | Self::NotLeading { .. } | Self::Refused { .. }
        )
    }

    /// Returns the leader that the node named, if it did.
    pub(crate) fn leader(&self) -> Option<&Leader> {
        if let Self::NotLeading { leader } = self {
            Some(leader)
        } else {
            None
        }
    }
}

/// Waits for `work`, for at most `wait`. `doing` names it in the error.
pub(super) async fn within<T>(
    wait: Duration,
    doing: &'static str,
    work: impl Future<Output = T>,
) -> Result<T, ConnectionError> {
    let done = tokio::time::timeout(wait, work).await;
    done.map_err(|_| ConnectionError::Slow { doing, wait })
}

impl From<tungstenite::Error> for ConnectionError {
    fn from(error: tungstenite::Error) -> Self {
        use tungstenite::Error::{AlreadyClosed, ConnectionClosed};

        if let tungstenite::Error::Http(refusal) = &error {
            let text = refusal.body().as_deref().unwrap_or_default();
            let refused = || Self::Refused {
                status: refusal.status(),
                text: String::from_utf8_lossy(text).into_owned(),
            };
            let leader = parse_leader(refusal.headers());
            return leader.map_or_else(refused, |leader| Self::NotLeading { leader });
        }
        if matches!(error, ConnectionClosed | AlreadyClosed) {
            Self::Closed
        } else {
            Self::Socket(Box::new(error))
        }
    }
}

fn name(database: LocalId) -> String {
    if database == LocalId::CATALOGUE {
        "the catalogue".to_owned()
    } else {
        format!("database {database}")
    }
}

/// Parses the leader's address from the headers of a rejected handshake.
fn parse_leader(headers: &HeaderMap) -> Option<Leader> {
    let text = |name| headers.get(name).map(HeaderValue::to_str)?.ok();
    Some(Leader {
        url: text(LEADER)?.to_owned(),
        node: text(LEADER_NODE)
            .and_then(|node| u64::from_str_radix(node, 16).ok())
            .map(NodeId),
    })
}
