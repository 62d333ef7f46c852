//! Why a connection to the source was not made or has ended. Always followed by another try.

use std::io;
use std::time::Duration;

use tidemark_net::UnpackError;
use tidemark_protocol::headers::{LEADER, LEADER_NODE};
use tidemark_protocol::{ClusterId, DatabaseId, NodeId, Term};
use tidemark_replication::stream::StreamError;
use tokio_tungstenite::tungstenite;
use tokio_tungstenite::tungstenite::http::{HeaderMap, HeaderValue, StatusCode};

use crate::sources::Leader;

/// What the operator can do about a source that is refused.
const ADVICE: &str = "This replica keeps its data and answers the reads that it can. If the cell's data is lost, make a new cell of \
                      what is left with `tidemark recover` (docs/run/recovery.md). To follow that source all the same, stop this \
                      replica, move its data directory away and start it again";

/// Why a connection to the source was not made or has ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Lost {
    /// Nobody answers there.
    #[error("connecting failed")]
    Connect(#[source] io::Error),
    /// It took too long.
    #[error("{doing} took longer than {wait:?}")]
    Slow {
        /// What took so long.
        doing: &'static str,
        /// The bound.
        wait: Duration,
    },
    /// The WebSocket broke, or was never one.
    #[error("the stream broke")]
    Socket(#[from] Box<tungstenite::Error>),
    /// The source does not let this node follow it.
    #[error("the source refuses with {status}: {text}")]
    Refused {
        /// What it answered.
        status: StatusCode,
        /// In its words.
        text: String,
    },
    /// The source ended it.
    #[error("the source closed the stream")]
    Closed,
    /// It does not lead, and said who does.
    #[error("the node does not lead, but {} does", .leader.url)]
    NotLeading {
        /// As it said.
        leader: Leader,
    },
    /// Nothing came for too long.
    #[error("nothing came for {silence:?}")]
    Silent {
        /// How long.
        silence: Duration,
    },
    /// What came is no message.
    #[error("the source sent a bad message")]
    Message(#[from] StreamError),
    /// What came packed is nothing that the source packed.
    #[error("the source sent a bad packed message")]
    Unpack(#[from] UnpackError),
    /// A message that does not belong there.
    #[error("the source broke the protocol: {complaint}")]
    Protocol {
        /// What it did.
        complaint: String,
    },
    /// The source's leadership has ended.
    #[error("the source has term {got}, newest seen is {newest}")]
    OldTerm {
        /// The source's.
        got: Term,
        /// The newest seen.
        newest: Term,
    },
    /// The source is of another cluster.
    #[error(
        "the source is of another cluster, {cluster}: it started on an empty disk, or the address is wrong"
    )]
    OtherCluster {
        /// The source's.
        cluster: ClusterId,
    },
    /// The source lacks a state that was committed.
    #[error("the source lacks the state of {} that this replica has: it started from an old copy of its disk", name(*.database))]
    Lacks {
        /// Of which database.
        database: DatabaseId,
    },
    /// The source's catalogue could not be compared with what is here.
    #[error("looking at the source's catalogue failed")]
    Probe(#[source] io::Error),
    /// Copies that a restored cell would overwrite could not be kept.
    #[error("the cluster was restored, and setting the newer copies of this replica aside failed")]
    SetAside(#[source] io::Error),
    /// A new term could not be written down.
    #[error("writing the term failed")]
    Term(#[source] io::Error),
}

impl Lost {
    /// The reason in one word, for metrics.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Connect(_) => "connect",
            Self::Slow { .. } => "slow",
            Self::Socket(_) | Self::Refused { .. } => "socket",
            Self::Closed => "closed",
            Self::NotLeading { .. } => "redirect",
            Self::Silent { .. } => "silent",
            Self::Message(_) | Self::Unpack(_) => "message",
            Self::Protocol { .. } => "protocol",
            Self::OldTerm { .. } => "term",
            Self::OtherCluster { .. } => "cluster",
            Self::Lacks { .. } => "lacks",
            Self::Probe(_) | Self::SetAside(_) | Self::Term(_) => "storage",
        }
    }

    /// If the source leads and must get no requests: why, and what the operator can do.
    pub(crate) fn refusal(&self) -> Option<String> {
        if let Self::OldTerm { .. } = self {
            return Some(format!(
                "{self}: it was deposed a moment ago, or it started from an old copy of its disk. {ADVICE}"
            ));
        }
        matches!(self, Self::OtherCluster { .. } | Self::Lacks { .. })
            .then(|| format!("{self}. {ADVICE}"))
    }

    /// Whether no node leads at that address.
    pub(crate) fn is_vacant(&self) -> bool {
        matches!(
            self,
            Self::Connect(_) | Self::NotLeading { .. } | Self::Refused { .. }
        )
    }
}

impl Lost {
    /// Where it is said to be worth looking next.
    pub(crate) fn leader(&self) -> Option<&Leader> {
        if let Self::NotLeading { leader } = self {
            Some(leader)
        } else {
            None
        }
    }
}

impl From<tungstenite::Error> for Lost {
    fn from(error: tungstenite::Error) -> Self {
        use tungstenite::Error::{AlreadyClosed, ConnectionClosed};

        if let tungstenite::Error::Http(refusal) = &error {
            let text = refusal.body().as_deref().unwrap_or_default();
            let refused = || Self::Refused {
                status: refusal.status(),
                text: String::from_utf8_lossy(text).into_owned(),
            };
            let leader = named(refusal.headers());
            return leader.map_or_else(refused, |leader| Self::NotLeading { leader });
        }
        if matches!(error, ConnectionClosed | AlreadyClosed) {
            Self::Closed
        } else {
            Self::Socket(Box::new(error))
        }
    }
}

fn name(database: DatabaseId) -> String {
    if database == DatabaseId::CATALOGUE {
        "the catalogue".to_owned()
    } else {
        format!("database {database}")
    }
}

/// The leader that a refusal names.
fn named(headers: &HeaderMap) -> Option<Leader> {
    let text = |name| headers.get(name).map(HeaderValue::to_str)?.ok();
    Some(Leader {
        url: text(LEADER)?.to_owned(),
        node: text(LEADER_NODE)
            .and_then(|node| u64::from_str_radix(node, 16).ok())
            .map(NodeId),
    })
}
