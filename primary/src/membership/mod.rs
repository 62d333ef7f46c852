//! Cell membership: how the cell is bootstrapped, how nodes join and leave, and how the leader hands over.
//!
//! ```text
//! empty log ── alone ────────────> the node begins the cell itself
//!           ── voters listed ────> bootstrap: all of them answer once, and the lowest id begins the cell
//!           ── configured to join > join: the node asks the leader until it is a voter
//! log begun ─────────────────────> the Raft log lists the voters
//! ```
//!
//! Invariants:
//!
//! - A node id always names the same data directory, identified by its random incarnation. The membership in the log has each
//!   member's incarnation, and the catalogue's table `members` has every incarnation there ever was. A node that comes with a known
//!   id and another incarnation is refused and stops, because it may have lost a vote or an entry.
//! - The catalogue records a join or a removal before Raft's membership changes. If the leader dies in between, the next one repeats
//!   the change, and no id is forgotten.

mod bootstrap;
mod cells;
mod changes;
mod clocks;
mod disks;
mod join;
mod jurisdictions;
mod leases;
mod link_watch;
mod links;
mod members_table;
mod own_removal;
mod peers;
mod preferred_region;
mod probes;
mod releases;
mod routes;
mod shutdown;
mod status;
mod successor;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tidemark_consensus::Consensus;
use tidemark_host::{ClockState, Environment, SteadyClock, Tasks};
use tidemark_net::PeerClient;
use tidemark_protocol::NodeId;
use tidemark_protocol::cell::CellVoter;
use tidemark_protocol::clock::ClockStep;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, RwLock, watch};

use self::links::Links;
use self::peers::Peers;
use self::probes::MemberReport;
use crate::catalogue::CatalogueView;
use crate::config::PrimaryConfig;
use crate::databases::Databases;
use crate::error::{MembershipError, PrimaryError};
use crate::leader_tracker::{LeaderTracker, timeouts_factor};

/// This file is written before a node asks to join a cell.
const JOINING_FILE: &str = "joining";
const JOINING_TEXT: &[u8] = b"This node was made to join a cell. It begins none of its own.\n";

/// Manages this node's membership, and its communication with the other members of its cell.
#[derive(Debug)]
pub(crate) struct Membership {
    config: Arc<PrimaryConfig>,
    consensus: Consensus,
    tracker: Arc<LeaderTracker>,
    databases: Arc<Databases>,
    catalogue: Arc<CatalogueView>,
    clock: Arc<SteadyClock>,
    /// The clock state last written to the clock file. The lock is held while the file is written.
    stored_clock: Mutex<ClockState>,
    /// The open step that this process has written to the catalogue, if it has led before its time was confirmed.
    open_clock_step: Mutex<Option<ClockStep>>,
    peers: Peers,
    /// Held while the membership changes.
    change: Mutex<()>,
    /// The last answers of the other members to this node's probes.
    probed: parking_lot::Mutex<BTreeMap<NodeId, MemberReport>>,
    links: parking_lot::Mutex<Links>,
    /// The runtime that accepts connections and serves clients.
    clients_runtime: Handle,
    /// Shared while a database with a jurisdiction is created. Exclusive while a member's region is checked and recorded.
    placement: RwLock<()>,
    /// The reason why this node cannot be part of its cell, once there is one.
    failure: watch::Sender<Option<Arc<MembershipError>>>,
    /// This node is stopping and must not lead again.
    retiring: AtomicBool,
}

impl Membership {
    /// Creates the membership manager. `votes` is the client for Raft's vote requests, whose connections the probes reuse.
    pub(crate) fn new(
        config: Arc<PrimaryConfig>,
        environment: &Environment,
        clock: Arc<SteadyClock>,
        catalogue: Arc<CatalogueView>,
        votes: PeerClient,
    ) -> Arc<Self> {
        Arc::new(Self {
            peers: Peers::new(&config, environment, votes),
            links: parking_lot::Mutex::new(Links::new(config.node, timeouts_factor())),
            clients_runtime: Handle::current(),
            config,
            consensus: catalogue.tracker.consensus.clone(),
            tracker: Arc::clone(&catalogue.tracker),
            databases: Arc::clone(&catalogue.databases),
            catalogue,
            clock,
            stored_clock: Mutex::default(),
            open_clock_step: Mutex::default(),
            change: Mutex::default(),
            probed: parking_lot::Mutex::default(),
            placement: RwLock::default(),
            failure: watch::Sender::new(None),
            retiring: AtomicBool::new(false),
        })
    }

    /// Resolves when this node cannot be part of its cell.
    pub(crate) async fn failed(&self) -> Arc<MembershipError> {
        let mut failure = self.failure.subscribe();
        let first = failure.wait_for(Option::is_some).await;
        let first = first.expect("self holds the sender").clone();
        first.expect("it was waited for")
    }

    fn fail(&self, error: MembershipError) {
        self.failure
            .send_modify(|first| _ = first.get_or_insert(Arc::new(error)));
    }

    /// Bootstraps or joins the cell, if necessary. Steps that need other nodes continue in `tasks`.
    pub(crate) async fn start(self: &Arc<Self>, tasks: &Tasks) -> Result<(), PrimaryError> {
        if !self.consensus.is_initialized().await? {
            self.remember_joining()?;
            if self.config.begins_alone() {
                let this = self.config.this_member();
                self.consensus.initialize(vec![this]).await?;
            }
        }
        let moved = self.check_region_at_start().await;
        moved.map_err(|error| PrimaryError::Members(Arc::new(error)))?;
        self.check_home()?;
        let this = || Arc::clone(self);
        tasks.spawn("watch the members' regions", this().watch_regions());
        tasks.spawn("lead in the wanted region", this().enforce_leader_region());
        tasks.spawn("watch the voters' disks", this().watch_disks());
        let runtime = &self.databases.context.environment.consensus_runtime;
        tasks.spawn_on(runtime, "watch the members' links", this().watch_links());
        tasks.spawn("keep the time on record", this().persist_clock_loop());
        let this = this();
        tasks.spawn("enter the cell and watch for removal", async move {
            let entered = match &this.config.join {
                Some(join) => this.join(join).await,
                None => this.bootstrap().await,
            };
            match entered {
                Ok(()) => this.watch_for_removal().await,
                Err(error) => this.fail(error),
            }
        });
        Ok(())
    }

    /// Writes or checks the `joining` marker. A directory that was made to join a cell must never bootstrap one, even if the
    /// configuration changes, because it may already be a member.
    fn remember_joining(&self) -> Result<(), PrimaryError> {
        let path = self.config.directory.join(JOINING_FILE);
        if self.config.join.is_some() {
            return path.replace(JOINING_TEXT).map_err(PrimaryError::Joining);
        }
        if path.try_exists().map_err(PrimaryError::Joining)? {
            let error = MembershipError::JoinForgotten {
                directory: self.config.directory.clone(),
            };
            return Err(PrimaryError::Members(Arc::new(error)));
        }
        Ok(())
    }

    /// The first voters of the configuration, normalised and sorted.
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
