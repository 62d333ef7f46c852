//! A node's data directory. It records the node's identity, and a lock keeps a second process out.
//!
//! ```text
//! <data>/node.toml   node id, incarnation, role, cluster; written at the first start, compared at every other
//!                    and the wrapped key of an encrypted directory
//! <data>/node.lock   locked as long as the process lives
//! <data>/listen      address served now; rewritten at every start
//! <data>/audit       who did what, and was refused what: see `tidemark audit`
//! <data>/spool       files that are imported or exported; emptied at every start
//! ```

pub(crate) mod encryption;

use std::fs::TryLockError;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use tidemark_encryption::NodeKeys;
use tidemark_host::data_directory::{IDENTITY, LISTEN, LOCK};
use tidemark_host::{DiskFile, DiskPath, ReserveDisk, SystemRandom};
use tidemark_protocol::env::Random;
use tidemark_protocol::node::Role;
use tidemark_protocol::{Incarnation, NodeId};
use tokio_util::sync::CancellationToken;

use self::encryption::{Encryption, NodeFile};
use crate::config::Config;
use crate::node_keys;

const IDENTITY_COMMENT: &str = "\
# Identity of this node, written at its first start. Do not edit or copy: no two nodes may have the
# same id, and an id is never used again. The incarnation names this life of the directory: a voter
# whose directory was lost must not vote again under its old id.
";

/// A data directory that this process has locked.
#[derive(Debug)]
pub struct DataDirectory {
    directory: DiskPath,
    identity: Identity,
    pub(crate) encryption: Option<Encryption>,
    /// The node's shutdown token, set once it runs. Cancelling it aborts the writes that wait for free disk space.
    stop: Arc<OnceLock<CancellationToken>>,
    _lock: Lock,
}

/// The identity of a node, which never changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// The node's id, as sixteen hex digits.
    #[serde(with = "node_id_as_hex")]
    pub node: NodeId,
    /// A random number, generated when the directory was created.
    pub incarnation: Incarnation,
    /// Whether the node is a voter or a replica.
    pub role: Role,
    /// The name of the node's cluster.
    pub cluster: String,
}

/// Where a new node's id comes from if none is given.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum NodeIdSource {
    /// The node generates a random id.
    Random,
    /// The operator must give the id, since the other voters list it.
    Required,
}

/// The reason why a node cannot use a data directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DataDirectoryError {
    #[error("another process is using the data directory '{directory}'")]
    InUse { directory: DiskPath },
    #[error("cannot {doing} '{path}'")]
    Io {
        doing: &'static str,
        path: DiskPath,
        source: io::Error,
    },
    #[error("cannot understand '{path}'")]
    Identity {
        path: DiskPath,
        source: Box<toml::de::Error>,
    },
    #[error("'{directory}' is the data directory of a {got}, not of a {expected}", got = name(*got), expected = name(*expected))]
    Role {
        directory: DiskPath,
        got: Role,
        expected: Role,
    },
    #[error("'{directory}' is the data directory of node {got}, not of {expected}")]
    Node {
        directory: DiskPath,
        got: NodeId,
        expected: NodeId,
    },
    #[error("'{directory}' is new, and voters are listed: set node-id to the id of this one")]
    NoId { directory: DiskPath },
    #[error("'{directory}' belongs to the cluster '{got}', not to '{expected}'")]
    Cluster {
        directory: DiskPath,
        got: String,
        expected: String,
    },
    /// The directory's key is missing or wrong, or `node.toml` cannot be read or written.
    #[error(transparent)]
    Unusable(#[from] anyhow::Error),
}

impl DataDirectory {
    /// Opens the data directory of a configuration, and locks it against other processes.
    pub fn open(role: Role, config: &Config) -> Result<Self, DataDirectoryError> {
        // If the voters are listed, this node's id must be one of them, so it cannot be random.
        let new_id = if config.voters.is_empty() {
            NodeIdSource::Random
        } else {
            NodeIdSource::Required
        };
        let mut opened = Self::open_as(
            &DiskPath::system(&config.data),
            role,
            &config.cluster,
            config.node_id,
            new_id,
            node_keys::of(config)?,
            &SystemRandom,
        )?;
        if role == Role::Primary {
            let stop = Arc::clone(&opened.stop);
            let may_wait = move || stop.get().is_some_and(|stop| !stop.is_cancelled());
            let disk = ReserveDisk::open(&opened.directory, may_wait);
            let disk = disk.map_err(io_error("measure the disk of", &opened.directory))?;
            opened.directory = DiskPath::new(Arc::new(disk), &config.data);
        }
        Ok(opened)
    }

    /// Opens `directory`, and checks that it belongs to this role and cluster. A new directory gets a new identity.
    fn open_as(
        directory: &DiskPath,
        role: Role,
        cluster: &str,
        node: Option<NodeId>,
        new_id: NodeIdSource,
        keys: Option<NodeKeys>,
        random: &dyn Random,
    ) -> Result<Self, DataDirectoryError> {
        directory
            .create_dir_all()
            .map_err(io_error("make", directory))?;
        tidemark_host::close_folder(directory);
        let lock = lock(directory, DiskPath::create)?;
        let path = directory.join(IDENTITY);
        let file = NodeFile::read(directory)?;
        let encryption = Encryption::unlock(directory, file.as_ref(), keys)?;
        let identity = match file {
            Some(file) if !file.awaits_identity() => parse_identity(&path, &file.identity)?,
            file => {
                let new = match (node, new_id) {
                    (Some(given), _) => given,
                    (None, NodeIdSource::Random) => new_node_id(random),
                    (None, NodeIdSource::Required) => {
                        return Err(DataDirectoryError::NoId {
                            directory: directory.to_owned(),
                        });
                    }
                };
                let identity = Identity {
                    node: new,
                    incarnation: Incarnation::from_bytes(random.bytes16()),
                    role,
                    cluster: cluster.to_owned(),
                };
                let text = toml::to_string(&identity).expect("plain fields");
                let mut file = file.unwrap_or_default();
                file.identity = format!("{IDENTITY_COMMENT}{text}");
                file.write(directory)?;
                identity
            }
        };
        let directory = directory.to_owned();
        if let Some(expected) = node
            && identity.node != expected
        {
            let got = identity.node;
            return Err(DataDirectoryError::Node {
                directory,
                got,
                expected,
            });
        }
        if identity.role != role {
            return Err(DataDirectoryError::Role {
                directory,
                got: identity.role,
                expected: role,
            });
        }
        if identity.cluster != cluster {
            let (got, expected) = (identity.cluster, cluster.to_owned());
            return Err(DataDirectoryError::Cluster {
                directory,
                got,
                expected,
            });
        }
        Ok(Self {
            directory: encryption
                .as_ref()
                .map_or(directory, |it| it.encrypted.clone()),
            identity,
            encryption,
            stop: Arc::default(),
            _lock: lock,
        })
    }

    /// Returns the node's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Lets writes wait for free space on a full disk, until `stop` is cancelled.
    pub(crate) fn wait_for_space_until(&self, stop: CancellationToken) {
        self.stop.get_or_init(|| stop);
    }

    pub(crate) fn path(&self) -> &DiskPath {
        &self.directory
    }

    /// Records the address that the node listens on, for scripts that gave it port 0.
    pub(crate) fn write_address(&self, address: SocketAddr) -> Result<(), DataDirectoryError> {
        let path = self.directory.join(LISTEN);
        let line = format!("{address}\n");
        // Skip the write if the address is unchanged, because the disk may be full.
        if path.read_to_string().is_ok_and(|old| old == line) {
            return Ok(());
        }
        path.replace(line.as_bytes())
            .map_err(io_error("write", &path))
    }
}

/// The data directory of a stopped node. Its lock keeps the node from starting.
#[derive(Debug)]
pub struct StoppedDirectory {
    identity: Identity,
    _lock: Lock,
}

impl StoppedDirectory {
    /// Locks an existing data directory, and changes nothing in it.
    pub fn take(directory: &DiskPath) -> Result<Self, DataDirectoryError> {
        let lock = lock(directory, DiskPath::open)?;
        let path = directory.join(IDENTITY);
        let file = NodeFile::read(directory)?;
        let file = file.ok_or_else(|| io_error("read", &path)(io::ErrorKind::NotFound.into()))?;
        let identity = parse_identity(&path, &file.identity)?;
        Ok(Self {
            identity,
            _lock: lock,
        })
    }

    /// Returns the node's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }
}

/// A locked file.
#[derive(Debug)]
struct Lock(DiskFile);

impl Drop for Lock {
    /// Closing the file is not enough: a child process that is just starting shares it until its `exec`.
    fn drop(&mut self) {
        // If this fails, the lock ends with the file's last handle.
        let _ = self.0.system_file().unlock();
    }
}

/// Opens the lock file with `open`, and locks it.
fn lock(
    directory: &DiskPath,
    open: fn(&DiskPath) -> io::Result<DiskFile>,
) -> Result<Lock, DataDirectoryError> {
    let path = directory.join(LOCK);
    let file = open(&path).map_err(io_error("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(Lock(file)),
        Err(TryLockError::WouldBlock) => {
            let directory = directory.to_owned();
            Err(DataDirectoryError::InUse { directory })
        }
        Err(TryLockError::Error(error)) => Err(io_error("lock", &path)(error)),
    }
}

fn parse_identity(path: &DiskPath, text: &str) -> Result<Identity, DataDirectoryError> {
    toml::from_str(text).map_err(|source| DataDirectoryError::Identity {
        path: path.to_owned(),
        source: Box::new(source),
    })
}

fn io_error(doing: &'static str, path: &DiskPath) -> impl FnOnce(io::Error) -> DataDirectoryError {
    move |source| DataDirectoryError::Io {
        doing,
        path: path.to_owned(),
        source,
    }
}

fn new_node_id(random: &dyn Random) -> NodeId {
    loop {
        let bytes = random.bytes16();
        let (half, _) = bytes.split_first_chunk::<8>().expect("sixteen bytes");
        // Some formats use zero for "no node".
        if let id @ 1.. = u64::from_le_bytes(*half) {
            return NodeId(id);
        }
    }
}

fn name(role: Role) -> &'static str {
    match role {
        Role::Primary => "primary",
        Role::Replica => "replica",
    }
}

mod node_id_as_hex {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};
    use tidemark_protocol::NodeId;

    pub(super) fn serialize<S: Serializer>(id: &NodeId, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(id)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<NodeId, D::Error> {
        let text = String::deserialize(from)?;
        u64::from_str_radix(&text, 16)
            .map(NodeId)
            .map_err(|error| D::Error::custom(format_args!("'{text}' is not a node id: {error}")))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;

    use super::*;

    fn open(
        directory: &DiskPath,
        role: Role,
        cluster: &str,
    ) -> Result<DataDirectory, DataDirectoryError> {
        DataDirectory::open_as(
            directory,
            role,
            cluster,
            None,
            NodeIdSource::Random,
            None,
            &SystemRandom,
        )
    }

    #[test]
    fn identity_is_written_once() {
        let directory = TempDir::new().unwrap();
        let data = directory.path().join("a/b");
        let first = open(&data, Role::Replica, "c").unwrap().identity().clone();
        let second = open(&data, Role::Replica, "c").unwrap().identity().clone();
        assert_eq!(first, second);
        assert_ne!(first.node, NodeId(0));
        let other = open(&directory.path().join("other"), Role::Replica, "c").unwrap();
        assert_ne!(other.identity().node, first.node);
        assert_ne!(other.identity().incarnation, first.incarnation);
    }

    #[test]
    fn given_id_is_kept_and_another_refused() {
        let directory = TempDir::new().unwrap();
        let open = |node| {
            let (role, random) = (Role::Primary, &SystemRandom);
            DataDirectory::open_as(
                directory.path(),
                role,
                "c",
                node,
                NodeIdSource::Required,
                None,
                random,
            )
        };
        let nobody = open(None).unwrap_err();
        assert!(
            matches!(nobody, DataDirectoryError::NoId { .. }),
            "{nobody:?}"
        );
        let first = open(Some(NodeId(7))).unwrap();
        assert_eq!(first.identity().node, NodeId(7));
        drop(first);
        assert_eq!(open(None).unwrap().identity().node, NodeId(7));
        let other = open(Some(NodeId(8))).unwrap_err();
        assert!(
            matches!(other, DataDirectoryError::Node { .. }),
            "{other:?}"
        );
    }

    #[test]
    fn directory_of_another_role_or_cluster_is_refused() {
        let directory = TempDir::new().unwrap();
        drop(open(directory.path(), Role::Primary, "one").unwrap());
        let error = open(directory.path(), Role::Replica, "one")
            .unwrap_err()
            .to_string();
        assert!(
            error.ends_with("is the data directory of a primary, not of a replica"),
            "{error}"
        );
        let error = open(directory.path(), Role::Primary, "two")
            .unwrap_err()
            .to_string();
        assert!(
            error.ends_with("belongs to the cluster 'one', not to 'two'"),
            "{error}"
        );
    }

    #[test]
    fn second_process_is_kept_out() {
        let directory = TempDir::new().unwrap();
        let home = open(directory.path(), Role::Primary, "one").unwrap();
        let error = open(directory.path(), Role::Primary, "one").unwrap_err();
        assert!(
            matches!(error, DataDirectoryError::InUse { .. }),
            "{error:?}"
        );
        let _of_a_child = home._lock.0.system_file().try_clone().unwrap();
        drop(home);
        open(directory.path(), Role::Primary, "one").unwrap();
    }

    /// The incarnation must come from the directory's identity file, and is never made up for an existing one.
    #[test]
    fn identity_without_incarnation_is_an_error_that_names_the_file() {
        let directory = TempDir::new().unwrap();
        let path = directory.path().join(IDENTITY);
        std::fs::write(&path, "node = '7'\nrole = 'primary'\ncluster = 'one'\n").unwrap();
        let error = anyhow::Error::from(open(directory.path(), Role::Primary, "one").unwrap_err());
        let text = format!("{error:#}");
        assert!(text.contains("node.toml"), "{text}");
        assert!(text.contains("missing field `incarnation`"), "{text}");
    }

    #[test]
    fn damaged_identity_is_an_error_and_is_kept() {
        let directory = TempDir::new().unwrap();
        let path = directory.path().join(IDENTITY);
        std::fs::write(&path, "node = 'xyz'\nrole = 'primary'\ncluster = 'one'\n").unwrap();
        let error = open(directory.path(), Role::Primary, "one").unwrap_err();
        assert!(
            matches!(error, DataDirectoryError::Identity { .. }),
            "{error:?}"
        );
        assert!(std::fs::read_to_string(&path).unwrap().contains("xyz"));
    }
}
