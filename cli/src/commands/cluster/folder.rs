//! The folder with a cluster's keys, which has a subfolder for each node.
//!
//! ```text
//! authority-key.pem     signs certificates            private
//! authorities.pem       the CA certificate that nodes and clients trust
//! token-key.pem         signs tokens                  private
//! token-keys.pem        the public keys with which nodes verify tokens
//! cluster-secret        private
//! replica-secret        private
//! administrator.token   grants all rights             private
//! names                 extra host names for every node's certificate, one per line
//! backup, backup.key    the URL and the key of the backup, if there is one
//! encrypt               a marker file: each node gets a data key
//! monitoring/           for Prometheus; without secrets
//! nodes/HOST/           only the files that this node needs; to be copied to it
//!     tidemark.toml     the node's address and peers
//!     certificate.pem   the node's certificate and private key
//!     authorities.pem, token-keys.pem, replica-secret
//!     cluster-secret, backup.key    on voters only
//!     data.key          only if `encrypt` exists; no other folder has a copy
//! ```
//!
//! The subfolders of `nodes` also serve as the list of nodes.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde::Serialize;
use tempfile::{NamedTempFile, TempDir};
use tidemark_gateway::{Claims, SigningKey};
use tidemark_host::{SystemClock, credential_text};
use tidemark_protocol::Right;
use tidemark_protocol::env::Clock as _;
use tidemark_server::config::credentials::{
    AUTHORITIES, BACKUP_KEY, CERTIFICATE, CLUSTER_SECRET, DATA_KEY, REPLICA_SECRET, TOKEN_KEYS,
};
use tidemark_server::config::{self, REGION_DEFAULT};

use super::authority::Authority;
use super::monitoring;
use super::site::Site;
use crate::commands::{private_file, token};

const AUTHORITY_KEY: &str = "authority-key.pem";
const TOKEN_KEY: &str = "token-key.pem";
const ADMINISTRATOR: &str = "administrator.token";
const NAMES: &str = "names";
const BACKUP: &str = "backup";
const ENCRYPT: &str = "encrypt";
pub(super) const MONITORING: &str = "monitoring";
/// The number of the first cell.
pub(super) const HOME: &str = "0";
pub(super) const NODES: &str = "nodes";
pub(super) const CONFIGURATION: &str = "tidemark.toml";
const CONFIGURATION_COMMENT: &str = "\
# Made by `tidemark cluster`. The annotated sample, deploy/tidemark.toml, has all settings.
";
/// Where a node keeps its databases, unless it is started with another directory.
const DATA: &str = "/var/lib/tidemark";

/// The folder of a cluster.
pub(super) struct Folder {
    path: PathBuf,
    authority: Authority,
    /// The names for which all certificates are valid, besides each node's own.
    names: Vec<String>,
    /// The URL of the voters' backup.
    backup: Option<String>,
}

/// The configuration of one node.
#[derive(Serialize, Debug)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Node {
    credentials: &'static str,
    data: &'static str,
    listen: SocketAddr,
    advertise: String,
    region: String,
    #[serde(flatten)]
    peers: Peers,
}

/// The peers that a node is configured with for its first start.
#[derive(Clone, Serialize, Debug)]
#[serde(untagged, rename_all_fields = "kebab-case")]
pub(super) enum Peers {
    /// The initial voters of the node's cell, including the node itself.
    Voters {
        node_id: String,
        voter: Vec<String>,
        home: Option<String>,
    },
    /// A member of the existing cell that the node joins.
    Cell { join: String },
    /// The voters that a replica follows.
    Upstream { upstream: Vec<String> },
}

impl Node {
    pub(super) fn new(site: &Site, peers: Peers) -> Self {
        Self {
            credentials: ".",
            data: DATA,
            listen: site.listen(),
            advertise: site.url(),
            region: site.region.to_string(),
            peers,
        }
    }
}

/// A node that has a folder already.
pub(super) struct ExistingNode {
    pub(super) folder: PathBuf,
    pub(super) site: Site,
    /// The `cell` label for Prometheus; `None` for a replica. Cells other than the first have no number until they start, so they are
    /// labelled with their first voter's id.
    pub(super) cell: Option<String>,
}

impl Folder {
    /// Atomically creates the folder of a new cluster at `path`, which must not exist.
    pub(super) fn create(
        path: &Path,
        nodes: &[(Site, Node)],
        names: &[String],
        backup: Option<&str>,
        encrypts: bool,
        valid: Duration,
    ) -> anyhow::Result<()> {
        let shown = path.display();
        if path.symlink_metadata().is_ok() {
            bail!(
                "'{shown}' is there already, and nothing in it is overwritten: `tidemark cluster add` makes more nodes of \
                 its cluster, and --dir names another folder"
            );
        }
        let parent = path.parent().filter(|parent| *parent != Path::new(""));
        let staging = create_temp_dir(parent.unwrap_or(Path::new(".")))?;
        tidemark_host::close_folder(staging.path());
        let mut folder = Self {
            path: staging.path().to_owned(),
            authority: Authority::generate()?,
            names: Vec::new(),
            backup: backup.map(str::to_owned),
        };
        folder.write_shared_files()?;
        if encrypts {
            let text = "While this file is here, each new node gets a data key.\n";
            private_file::create(&folder.path.join(ENCRYPT), text)?;
        }
        folder.add_names(names)?;
        std::fs::create_dir(folder.path.join(NODES))?;
        for (site, node) in nodes {
            folder.add(site, node, valid)?;
        }
        folder.write_monitoring()?;
        rename_into_place(staging, path)
    }

    /// Opens an existing folder.
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        let file = path.join(AUTHORITY_KEY);
        let shown = file.display();
        let key = std::fs::read(&file)
            .map(|it| credential_text(&it))
            .with_context(|| format!("read '{shown}', which `tidemark cluster init` makes"))?;
        let authority = Authority::read(&key).with_context(|| format!("understand '{shown}'"))?;
        Ok(Self {
            path: path.to_owned(),
            authority,
            names: lines_if_present(&path.join(NAMES))?,
            backup: lines_if_present(&path.join(BACKUP))?.into_iter().next(),
        })
    }

    /// Adds names for which future certificates are valid.
    pub(super) fn add_names(&mut self, more: &[String]) -> anyhow::Result<()> {
        let known = self.names.len();
        for name in more {
            if !self.names.contains(name) {
                self.names.push(name.clone());
            }
        }
        if self.names.len() > known {
            replace(&self.path.join(NAMES), &(self.names.join("\n") + "\n"))?;
        }
        Ok(())
    }

    /// Writes the files that belong to the whole cluster.
    fn write_shared_files(&self) -> anyhow::Result<()> {
        let tokens = SigningKey::generate();
        let everything = vec!["*".to_owned()];
        let rights = [Right::Schema, Right::Administer].map(|right| (right, everything.clone()));
        let administrator = Claims {
            sub: Some("administrator".to_owned()),
            jti: Some(token::random_hex()),
            iat: Some(SystemClock.unix_ms() / 1000),
            tidemark: Some(BTreeMap::from(rights)),
            ..Claims::default()
        };
        for (name, content) in [
            (AUTHORITY_KEY, self.authority.key()),
            (AUTHORITIES, self.authority.certificate()?),
            (TOKEN_KEY, tokens.private_pem()),
            (TOKEN_KEYS, tokens.public_pem()),
            (CLUSTER_SECRET, new_secret()),
            (REPLICA_SECRET, new_secret()),
            (ADMINISTRATOR, tokens.sign(&administrator) + "\n"),
        ] {
            private_file::create(&self.path.join(name), &content)?;
        }
        if let Some(url) = &self.backup {
            private_file::create(&self.path.join(BACKUP), &format!("{url}\n"))?;
            private_file::create(&self.path.join(BACKUP_KEY), &new_secret())?;
        }
        Ok(())
    }

    /// Atomically creates the folder of a new node.
    pub(super) fn add(&self, site: &Site, node: &Node, valid: Duration) -> anyhow::Result<()> {
        let nodes = self.path.join(NODES);
        let staging = create_temp_dir(&nodes)?;
        let is_replica = matches!(node.peers, Peers::Upstream { .. });
        let backup = self.backup.as_deref().filter(|_| !is_replica);
        // A cluster that an earlier version created has no replica secret.
        let secrets: &[&str] = if !self.path.join(REPLICA_SECRET).try_exists()? {
            &[CLUSTER_SECRET]
        } else if is_replica {
            &[REPLICA_SECRET]
        } else {
            &[CLUSTER_SECRET, REPLICA_SECRET]
        };
        let backup_key = backup.map(|_| &BACKUP_KEY);
        for name in [AUTHORITIES, TOKEN_KEYS]
            .iter()
            .chain(secrets)
            .chain(backup_key)
        {
            let from = self.path.join(name);
            let content = std::fs::read(&from).map(|it| credential_text(&it));
            let content = content.with_context(|| format!("read '{}'", from.display()))?;
            private_file::create(&staging.path().join(name), &content)?;
        }
        if self.path.join(ENCRYPT).try_exists()? {
            private_file::create(&staging.path().join(DATA_KEY), &new_secret())?;
        }
        let certificate = self.certificate(site, valid)?;
        private_file::create(&staging.path().join(CERTIFICATE), &certificate)?;
        let mut configuration = CONFIGURATION_COMMENT.to_owned() + &toml::to_string(node)?;
        if let Some(url) = backup {
            // Two cells cannot share a prefix, so a new one gets its first voter's id as a folder.
            let url = match &node.peers {
                Peers::Voters {
                    home: Some(_),
                    voter,
                    ..
                } => {
                    let first = voter[0].split('=').next().unwrap_or_default();
                    format!("{}/cell-{first}", url.trim_end_matches('/'))
                }
                Peers::Voters { .. } | Peers::Cell { .. } | Peers::Upstream { .. } => {
                    url.to_owned()
                }
            };
            configuration += &toml::to_string(&BTreeMap::from([("backup", url)]))?;
        }
        private_file::create(&staging.path().join(CONFIGURATION), &configuration)?;
        rename_into_place(staging, &nodes.join(site.name()))
    }

    /// Brings Prometheus's files up to date with the nodes that have a folder.
    pub(super) fn write_monitoring(&self) -> anyhow::Result<()> {
        let (folder, authorities) = (self.path.join(MONITORING), self.path.join(AUTHORITIES));
        let written = monitoring::write(&folder, &authorities, &self.nodes()?);
        written.with_context(|| format!("write '{}'", folder.display()))
    }

    /// Replaces a node's certificate with a new one.
    pub(super) fn renew(&self, node: &ExistingNode, valid: Duration) -> anyhow::Result<()> {
        let certificate = self.certificate(&node.site, valid)?;
        replace(&node.folder.join(CERTIFICATE), &certificate)
    }

    fn certificate(&self, site: &Site, valid: Duration) -> anyhow::Result<String> {
        let own = site.host().to_owned();
        let others = self.names.iter().filter(|name| **name != own).cloned();
        let hosts = std::iter::once(own.clone()).chain(others).collect();
        let certificate = self.authority.certify(hosts, valid);
        certificate.with_context(|| format!("make a certificate for '{}'", site.host()))
    }

    /// Returns the nodes that have a folder, sorted by folder name.
    pub(super) fn nodes(&self) -> anyhow::Result<Vec<ExistingNode>> {
        let nodes = self.path.join(NODES);
        let entries = std::fs::read_dir(&nodes);
        let entries = entries.with_context(|| format!("read '{}'", nodes.display()))?;
        let mut folders = Vec::new();
        for entry in entries {
            let folder = entry?.path();
            if folder.join(CONFIGURATION).exists() {
                folders.push(folder);
            }
        }
        folders.sort();
        folders.into_iter().map(ExistingNode::read).collect()
    }
}

impl ExistingNode {
    fn read(folder: PathBuf) -> anyhow::Result<Self> {
        let file = folder.join(CONFIGURATION);
        let text = std::fs::read_to_string(&file);
        let text = text.with_context(|| format!("read '{}'", file.display()))?;
        let settings = config::parse(&file, &text)?;
        let region = settings.region;
        let region = region.unwrap_or_else(|| REGION_DEFAULT.parse().expect("a region name"));
        let url = settings.advertise.unwrap_or_default();
        let site = Site::of(region, &url);
        let site = site.with_context(|| {
            format!(
                "advertise: '{url}' in '{}' is no https:// URL",
                file.display()
            )
        })?;
        let first_voter = settings.voter.into_iter().flatten().next();
        let cell = match (settings.upstream, settings.home) {
            (Some(_), _) => None,
            (None, None) => Some(HOME.to_owned()),
            (None, Some(_)) => {
                Some(first_voter.map_or_else(|| site.name(), |it| format!("{:x}", it.node.0)))
            }
        };
        Ok(Self { folder, site, cell })
    }
}

/// Returns a line of 64 random hexadecimal digits.
fn new_secret() -> String {
    token::random_hex() + &token::random_hex() + "\n"
}

/// Returns the lines of a file that need not exist.
fn lines_if_present(path: &Path) -> anyhow::Result<Vec<String>> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error).with_context(|| format!("read '{}'", path.display())),
    }
}

/// Atomically replaces a file with one that only its owner can read.
fn replace(path: &Path, content: &str) -> anyhow::Result<()> {
    let mut file = NamedTempFile::new_in(path.parent().unwrap_or(Path::new(".")))?;
    file.write_all(content.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

/// Creates a temporary folder, which [`rename_into_place`] renames once it is complete.
fn create_temp_dir(parent: &Path) -> anyhow::Result<TempDir> {
    let folder = tempfile::Builder::new()
        .prefix(".tidemark-")
        .tempdir_in(parent);
    folder.with_context(|| format!("make a folder in '{}'", parent.display()))
}

fn rename_into_place(folder: TempDir, path: &Path) -> anyhow::Result<()> {
    // Fails if anything is there but an empty folder.
    std::fs::rename(folder.path(), path).with_context(|| format!("create '{}'", path.display()))?;
    // The temporary name no longer exists, so there is nothing to remove.
    let _ = folder.keep();
    Ok(())
}
