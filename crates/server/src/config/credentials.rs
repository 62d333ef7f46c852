//! The folder with what a node shows and believes, as `tidemark cluster init` makes it.

use std::path::Path;

use super::Config;

/// The node's certificate and its key, in one file: so both change at once.
pub const CERTIFICATE: &str = "certificate.pem";
/// The authorities that it believes.
pub const AUTHORITIES: &str = "authorities.pem";
/// The public keys of signed tokens.
pub const TOKEN_KEYS: &str = "token-keys.pem";
/// What the nodes of the cluster show each other.
pub const CLUSTER_SECRET: &str = "cluster-secret";

/// Has the files of this folder stand for the settings that are not given one by one.
pub(super) fn fill_in(config: &mut Config, folder: &Path) {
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
    if config.cluster_secret.is_none() && config.cluster_secret_file.is_none() {
        config.cluster_secret_file = file(CLUSTER_SECRET);
    }
}
