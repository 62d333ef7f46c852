//! What the operator may set, and what the process hands in.

use std::fmt;
use std::sync::Arc;

use prometheus_client::registry::Registry;
use tidemark_host::Connector;
use tidemark_protocol::env::{Clock, Random};
use tidemark_protocol::node::Role;
use tidemark_protocol::{NodeId, Region};

use crate::access::{AuditTrail, Keyring};
use crate::limits::Limits;
use crate::metrics::Metrics;
use crate::origins::Origin;
use crate::transit::Spool;

/// Who this node is, for `tidemark-served-by` and `tidemark-forwarded-by`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// Its identifier.
    pub node: NodeId,
    /// Its region.
    pub region: Region,
    /// Its part.
    pub role: Role,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match self.role {
            Role::Primary => "primary",
            Role::Replica => "replica",
        };
        write!(f, "{}/{role}/{}", self.region, self.node)
    }
}

/// Configuration of the HTTP face.
#[derive(Clone)]
pub struct GatewayConfig {
    /// Who this node is.
    pub identity: Identity,
    /// What opens the API. Nothing: everybody may do everything, which whoever binds the listener must allow on loopback
    /// addresses alone.
    pub keyring: Keyring,
    /// Base URLs by which other nodes know this one. Without tokens, what reads must come to one of their hosts
    /// or to a loopback address: another name may have been made to lead here by anybody.
    pub urls: Vec<String>,
    /// The sites whose pages may use this node.
    pub origins: Vec<Origin>,
    /// Bounds.
    pub limits: Limits,
    /// Where files lie that are imported and exported. None: neither can be done.
    pub spool: Option<Arc<Spool>>,
    /// Where the audit trail is kept. None: in the log alone.
    pub audit: Option<AuditTrail>,
}

impl GatewayConfig {
    /// No tokens, no names, default bounds.
    pub fn new(identity: Identity) -> Self {
        Self {
            identity,
            keyring: Keyring::default(),
            urls: Vec::new(),
            origins: Vec::new(),
            limits: Limits::default(),
            spool: None,
            audit: None,
        }
    }
}

impl fmt::Debug for GatewayConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            identity,
            keyring,
            urls,
            origins,
            limits,
            spool,
            audit,
        } = self;
        f.debug_struct("GatewayConfig")
            .field("identity", identity)
            .field("keyring", keyring)
            .field("urls", urls)
            .field("origins", origins)
            .field("limits", limits)
            .field("spool", spool)
            .field("audit", audit)
            .finish()
    }
}

/// What the HTTP face takes from the process around it.
#[derive(Clone)]
pub struct Handles {
    /// Names requests that are passed on without one.
    pub random: Arc<dyn Random>,
    /// Tells in which hour a request ran, for statistics.
    pub clock: Arc<dyn Clock>,
    /// Reaches the node that leads.
    pub connector: Arc<dyn Connector>,
    /// This face's own metrics, registered in `registry`.
    pub metrics: Metrics,
    /// All metrics of the process, for `/metrics`.
    pub registry: Arc<Registry>,
}

impl fmt::Debug for Handles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Handles(..)")
    }
}
