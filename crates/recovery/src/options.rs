//! The options of a recovery: source selection, credentials, and whether data loss is accepted.

use std::path::PathBuf;

use tidemark_encryption::NodeKeys;
use tidemark_protocol::ClusterId;
use tidemark_protocol::placement::CellId;
use tidemark_server::config::{JurisdictionStore, list_item, variable};
use tidemark_server::read_key_file;

/// The flags of `recover` that say how to read the sources.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Continue with the newest states that can be proved, although later writes are missing or may be
    #[arg(long)]
    pub(crate) accept_loss: bool,
    /// Make a cell that can run beside the living cluster: it is a cluster of its own, has no backup, and can never rejoin
    #[arg(long, requires = "data")]
    pub(crate) rehearsal: bool,
    /// Save the time of SQLite's integrity check, and only compare checksums
    #[arg(long)]
    pub(crate) checksums_only: bool,
    /// Use only the sources of this cluster, if they are of several
    #[arg(long, value_name = "ID")]
    pub(crate) cluster_id: Option<ClusterId>,
    /// Use only what the sources have of this cell, if they are of several
    #[arg(long, value_name = "NUMBER")]
    pub(crate) cell: Option<CellId>,
    /// Leave out the sources of cells that began after this epoch, and give up their writes. This undoes an earlier recovery
    #[arg(long, value_name = "NUMBER")]
    pub(crate) epoch: Option<u32>,
    /// Where the backup of a jurisdiction's databases is, as in the node's configuration, such as eu=s3://BUCKET/PREFIX (repeat it,
    /// or separate by commas)
    #[arg(
        long,
        alias = "archive-jurisdiction",
        env = variable("TIDEMARK_BACKUP_JURISDICTION", "TIDEMARK_ARCHIVE_JURISDICTION"),
        value_name = "NAME=URL",
        value_delimiter = ',',
        value_parser = list_item::<JurisdictionStore>
    )]
    pub(crate) backup_jurisdiction: Vec<JurisdictionStore>,
    /// File of the keys that encrypt the backup, as in the node's --backup-key
    #[arg(long, alias = "archive-key", env = variable("TIDEMARK_BACKUP_KEY", "TIDEMARK_ARCHIVE_KEY"), value_name = "FILE")]
    pub(crate) backup_key: Option<PathBuf>,
    /// File with authorities in PEM that the store's certificate may be from, beside those of the system and of AWS_CA_BUNDLE
    #[arg(long, env = "TIDEMARK_TLS_CA", value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// File of the key of an encrypted data directory among the sources (repeat it for more)
    #[arg(long, value_name = "FILE")]
    source_key_file: Vec<PathBuf>,
    /// File of the key that is to encrypt the new data directory. It is also tried for the sources
    #[arg(long, env = "TIDEMARK_DATA_KEY_FILE", value_name = "FILE")]
    data_key_file: Option<PathBuf>,
    /// Make a data directory that is not encrypted, although --source-key-file is given
    #[arg(long, conflicts_with = "data_key_file")]
    pub(crate) unencrypted: bool,
}

/// The keys of data directories.
#[derive(Debug)]
pub(crate) struct Keys {
    /// All given keys. If the new directory has a key, it comes first.
    pub(crate) all: Option<NodeKeys>,
    encrypts_target: bool,
}

impl Keys {
    pub(crate) fn read(options: &Options) -> anyhow::Result<Self> {
        let files = options.data_key_file.iter().chain(&options.source_key_file);
        let all: anyhow::Result<Vec<_>> = files.map(|it| read_key_file(it)).collect();
        Ok(Self {
            all: all?.into_iter().reduce(NodeKeys::and),
            encrypts_target: options.data_key_file.is_some(),
        })
    }

    pub(crate) fn of_target(&self) -> Option<&NodeKeys> {
        self.all.as_ref().filter(|_| self.encrypts_target)
    }
}
