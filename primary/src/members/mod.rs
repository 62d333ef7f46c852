//! Who is in the cell: how it begins, how nodes join and leave, how leadership is handed over.
//!
//! ```text
//! empty log ── alone ────────────> initialized by itself
//!           ── voters listed ────> bootstrap: all of them answer once, the lowest id initialises
//!           ── told to join ─────> join: asks the leader until it votes
//! log begun ────────────────────> the log says who votes
//! ```
//!
//! - `bootstrap` begins a cell of several, `join` asks to be taken into one;
//! - `admit` is the leader's side: joining, removing, handing over, one change at a time;
//! - `retire` is a graceful stop: leadership goes to another voter before the process does;
//! - `watch` finds out that this node was removed;
//! - `survey` asks the other members for their regions, and measures the round trips;
//! - `placement` keeps every member within the jurisdictions of the cell's databases;
//! - `lead_in` moves the leadership to the region that the operator wants;
//! - `routes` is all of it over HTTP, `peers` the client of that, `status` what operators see.
//!
//! Invariants:
//!
//! - A node id names one life of one data directory, for ever. The membership has each member's
//!   incarnation, the catalogue's table `members` every incarnation there ever was. Whoever comes under a
//!   known id with another incarnation is refused, and stops: it may have forgotten a vote or an
//!   acknowledged entry.
//! - An id is on record before the membership has it, and a removal before the membership lacks it: a
//!   leader that dies in between leaves something to repeat, never something to forget.

mod admit;
mod bootstrap;
mod error;
mod join;
mod lead_in;
mod peers;
mod placement;
mod record;
mod retire;
mod routes;
mod status;
mod survey;
mod watch;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tidemark_consensus::Member;
use tidemark_host::Connector;
use tidemark_net::PeerClient;
use tidemark_protocol::NodeId;
use tidemark_protocol::cell::CellVoter;
use tokio::sync::{Mutex, RwLock, watch as channel};

use crate::cell::Primary;
use crate::config::PrimaryConfig;

pub use self::error::MembersError;
pub(crate) use self::record::first_members;
pub(crate) use self::routes::{routes_of_nodes, routes_of_operators};

use self::peers::Peers;
use self::survey::Survey;
use crate::error::PrimaryError;

/// In the directory of a node that joins a cell, from before it asks.
const JOINING_FILE: &str = "joining";
const JOINING_TEXT: &[u8] = b"This node was made to join a cell. It begins none of its own.\n";

/// What a node needs to deal with the others of its cell.
#[derive(Debug)]
pub(crate) struct Members {
    peers: Peers,
    /// Held while the membership is changed.
    change: Mutex<()>,
    /// What the other members said of themselves.
    survey: Survey,
    /// Shared while a database with a jurisdiction is listed; exclusive while a member's region is checked and recorded.
    placing: RwLock<()>,
    /// Why this node cannot be part of its cell.
    broken: channel::Sender<Option<Arc<MembersError>>>,
    /// This node is stopping and must not lead any more.
    retiring: AtomicBool,
}

impl Members {
    /// `kept` is the client that carries the votes.
    pub(crate) fn new(
        config: &PrimaryConfig,
        connector: &Arc<dyn Connector>,
        kept: PeerClient,
    ) -> Self {
        Self {
            peers: Peers::new(&config.cluster_secret, config.via.clone(), connector, kept),
            survey: Survey::default(),
            placing: RwLock::default(),
            change: Mutex::default(),
            broken: channel::Sender::new(None),
            retiring: AtomicBool::new(false),
        }
    }

    /// Resolves when this node cannot be part of its cell.
    pub(crate) async fn broken(&self) -> Arc<MembersError> {
        let mut broken = self.broken.subscribe();
        let first = broken.wait_for(Option::is_some).await;
        let first = first.expect("self holds the sender");
        Arc::clone(first.as_ref().expect("waited for it"))
    }

    fn give_up(&self, error: MembersError) {
        let error = Arc::new(error);
        self.broken.send_if_modified(|first| {
            let unset = first.is_none();
            if unset {
                *first = Some(error);
            }
            unset
        });
    }
}

impl Primary {
    /// Begins the cell, finds it or joins it. Whatever needs others goes on in the background.
    pub(crate) async fn enter_the_cell(self: &Arc<Self>) -> Result<(), PrimaryError> {
        if !self.consensus.is_initialized().await? {
            self.remember_joining()?;
            if self.config.begins_alone() {
                let this = self.config.this_member();
                self.consensus.initialize(vec![this]).await?;
            }
        }
        let moved = self.check_move_at_start().await;
        moved.map_err(|error| PrimaryError::Members(Arc::new(error)))?;
        self.spawn(
            "watch the members' regions",
            Arc::clone(self).watch_regions(),
        );
        self.spawn(
            "lead in the wanted region",
            Arc::clone(self).follow_lead_in(),
        );
        let primary = Arc::clone(self);
        self.spawn("enter the cell and watch for removal", async move {
            let entered = match &primary.config.join {
                Some(join) => primary.join(join).await,
                None => primary.bootstrap().await,
            };
            match entered {
                Ok(()) => primary.watch_for_removal().await,
                Err(error) => primary.members.give_up(error),
            }
        });
        Ok(())
    }

    /// A directory that was made to join must never begin a cell of its own, whatever a later start says: the
    /// other cell may know it by now.
    fn remember_joining(&self) -> Result<(), PrimaryError> {
        let path = self.config.directory.join(JOINING_FILE);
        if self.config.join.is_some() {
            return tidemark_host::replace_file(&path, JOINING_TEXT).map_err(PrimaryError::Joining);
        }
        if path.try_exists().map_err(PrimaryError::Joining)? {
            let error = MembersError::JoinForgotten {
                directory: self.config.directory.clone(),
            };
            return Err(PrimaryError::Members(Arc::new(error)));
        }
        Ok(())
    }

    /// The first voters as the configuration lists them, in one form and order.
    fn first_voters(&self) -> Vec<CellVoter> {
        let voters = self.config.voters.iter().map(|voter| CellVoter {
            node: voter.node,
            url: voter.url.trim_end_matches('/').to_owned(),
        });
        let mut voters: Vec<_> = voters.collect();
        voters.sort_unstable();
        voters
    }
}

impl PrimaryConfig {
    /// Whether the cell begins with this node alone.
    pub(crate) fn begins_alone(&self) -> bool {
        let others = |voter: &crate::Voter| voter.node != self.node;
        self.join.is_none() && !self.voters.iter().any(others)
    }

    /// This node as its cell knows it from the beginning.
    pub(crate) fn this_member(&self) -> (NodeId, Member) {
        let Self {
            node,
            incarnation,
            advertise,
            ..
        } = self;
        let member = Member {
            address: advertise.trim_end_matches('/').to_owned(),
            incarnation: *incarnation,
        };
        (*node, member)
    }
}
