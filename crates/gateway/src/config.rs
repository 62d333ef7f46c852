//! The configuration of the gateway.

use std::fmt;
use std::sync::Arc;

use tidemark_apps::Apps;
use tidemark_directory::Directory;
use tidemark_host::DiskPath;
use tidemark_protocol::changes::ChangeSource;
use tidemark_protocol::live::QuerySource;
use tidemark_protocol::node::Role;
use tidemark_protocol::{NodeId, Region, Regions};

use crate::access::{AuditTrail, Keyring, SigningKey};
use crate::http::cors::Origin;
use crate::limits::Limits;
use crate::transfer::Spool;

/// Identifies this node in `tidemark-served-by` and `tidemark-forwarded-by`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    pub node: NodeId,
    pub region: Region,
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

/// The configuration of the gateway.
#[derive(Clone, Debug)]
pub struct GatewayConfig {
    pub identity: Identity,
    /// The tokens and keys that grant access. If there are none, every client may do everything, so the caller must listen on
    /// loopback addresses only.
    pub keyring: Keyring,
    /// The apps whose end users may call named statements, and the folder for their issuers' keys.
    pub apps: Option<(Apps, DiskPath)>,
    /// The base URLs at which other nodes reach this one. To prevent DNS rebinding, a node without tokens accepts a GET only if its
    /// `Host` is one of these or a loopback address.
    pub urls: Vec<String>,
    /// The origins that are allowed by CORS.
    pub origins: Vec<Origin>,
    /// The resource limits of requests.
    pub limits: Limits,
    /// Holds the files of imports and exports. Without it, neither works.
    pub spool: Option<Arc<Spool>>,
    /// Keeps the audit trail in files. Without it, only the log has the entries.
    pub audit: Option<AuditTrail>,
    /// The folder for the usage of databases. Without it, none is counted.
    pub usage: Option<DiskPath>,
    /// Signs the tokens that Turso's Platform API mints.
    pub signing_key: Option<Arc<SigningKey>>,
    /// Finds the cell of each database. `None` if the cluster has a single cell.
    pub directory: Option<Arc<Directory>>,
    /// The jurisdictions of the regions, for choosing the cell of a new database.
    pub regions: Regions,
    /// Serves the streams of changes.
    pub changes: Option<Arc<dyn ChangeSource>>,
    /// Serves live queries and reads by GET.
    pub queries: Option<Arc<dyn QuerySource>>,
    /// The statistics in which `queries` counts its runs. Without them, the gateway keeps its own.
    pub statistics: Option<Arc<crate::statistics::Statistics>>,
}

impl GatewayConfig {
    /// Returns a configuration without tokens or URLs, and with the default limits.
    pub fn new(identity: Identity) -> Self {
        Self {
            identity,
            keyring: Keyring::default(),
            apps: None,
            urls: Vec::new(),
            origins: Vec::new(),
            limits: Limits::default(),
            spool: None,
            audit: None,
            usage: None,
            signing_key: None,
            directory: None,
            regions: Regions::default(),
            changes: None,
            queries: None,
            statistics: None,
        }
    }
}
