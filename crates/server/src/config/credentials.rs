//! The folder of a node's credentials, as `tidemark cluster init` creates it.

use std::path::Path;

use super::Config;

/// The node's certificate and its key. They share a file so that both change at once.
pub const CERTIFICATE: &str = "certificate.pem";
/// The CA certificates that the node trusts.
pub const AUTHORITIES: &str = "authorities.pem";
/// The public keys of signed tokens.
pub const TOKEN_KEYS: &str = "token-keys.pem";
/// The secret that the nodes present to each other.
pub const CLUSTER_SECRET: &str = "cluster-secret";
/// The secret that replicas present. Folders of earlier versions lack it.
pub const REPLICA_SECRET: &str = "replica-secret";
/// The key that encrypts the backup. Only the voters of a cluster with a backup have it.
pub const BACKUP_KEY: &str = "backup.key";
/// The key that encrypts the node's data directory, if the cluster has such keys.
pub const DATA_KEY: &str = "data.key";

/// Uses the data key in this folder, unless another is set. If checking for the file fails, it is assumed to exist.
#[allow(clippy::disallowed_methods, reason = "keys are not on the node's disk")]
pub(super) fn fill_in_data_key(config: &mut Config, folder: &Path) {
    let file = folder.join(DATA_KEY);
    if !config.has_data_key() && file.try_exists().unwrap_or(true) {
        config.data_key_file = Some(file);
    }
}

/// Uses the files of this folder for the settings that are not set individually.
#[allow(
    clippy::disallowed_methods,
    reason = "secrets are not on the node's disk"
)]
pub(super) fn apply_defaults(config: &mut Config, folder: &Path) {
    let file = |name| Some(folder.join(name));
    if config.tls_cert.is_none() && config.tls_key.is_none() {
        config.tls_cert = file(CERTIFICATE);
        config.tls_key = file(CERTIFICATE);
    }
    if config.tls_ca.is_none() {
        config.tls_ca = file(AUTHORITIES);
    }
    if config.token_key_file.is_none() {
        config.token_key_file = file(TOKEN_KEYS);
    }
    if config.backup_key.is_none() && config.backup.is_some() {
        config.backup_key = file(BACKUP_KEY).filter(|file| file.exists());
    }
    fill_in_data_key(config, folder);
    if !config.has_replica_secret() {
        config.replica_secret_file = file(REPLICA_SECRET).filter(|file| file.exists());
    }
    if !config.has_cluster_secret() {
        // If the folder has neither secret, keep the missing file's path, so that reading it reports an error.
        let is_needed = !config.has_replica_secret();
        config.cluster_secret_file = file(CLUSTER_SECRET).filter(|file| is_needed || file.exists());
    }
}
