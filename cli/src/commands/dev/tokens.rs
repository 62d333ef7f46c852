//! The token and key files of `tidemark dev`, for `--tokens` and for test users. They are kept between runs.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::Context;
use tidemark_gateway::SigningKey;
use tidemark_server::config::credentials::CLUSTER_SECRET;
use tidemark_server::config::{Config, Secret};

use crate::commands::private_file;
use crate::commands::token::random_hex;

/// A token that allows everything.
const TOKEN: &str = "token";
/// The private key that signs other tokens.
const KEY: &str = "token.key";
const PUBLIC_KEYS: &str = "token-keys.pem";
/// The secret from which the key of test users is derived.
pub(super) const TEST_USERS: &str = "test-users";

/// Returns the secret in a file of the directory. It creates the file if that is missing.
pub(super) fn secret(data: &Path, name: &str) -> anyhow::Result<Secret> {
    fs::create_dir_all(data).with_context(|| format!("create '{}'", data.display()))?;
    let file = data.join(name);
    if !file.exists() {
        private_file::create(&file, &(random_hex() + "\n"))?;
    }
    Ok(Secret::read_file(&file)?.swap_remove(0))
}

/// Creates the missing files, names them in `config`, and returns the token that allows everything.
pub(super) fn require(data: &Path, config: &mut Config) -> anyhow::Result<Secret> {
    let secret = secret(data, TOKEN)?;
    let [token, key, public] = [TOKEN, KEY, PUBLIC_KEYS].map(|name| data.join(name));
    if !key.exists() {
        private_file::create(&key, &SigningKey::generate().private_pem())?;
    }
    fs::write(&public, SigningKey::read(&key)?.public_pem())
        .with_context(|| format!("write '{}'", public.display()))?;
    config.cluster_secret = Some(self::secret(data, CLUSTER_SECRET)?);
    config.token_file = Some(token);
    config.token_key_file = Some(public);
    Ok(secret)
}

/// Returns the instructions for using tokens, which are printed at startup.
pub(super) fn advice(data: &Path) -> String {
    format!(
        "The nodes require a token. {} signs tokens, and this one allows everything:\n\n\
         \x20 export TIDEMARK_TOKEN=$(cat '{}')\n",
        data.join(KEY).display(),
        data.join(TOKEN).display(),
    )
}

pub(super) fn advice_on_users(address: SocketAddr) -> String {
    format!(
        "Anybody on this machine can sign in to an app as a test user:\n\n\
         \x20 curl -s http://{address}/tidemark/v1/apps/APP/test-token -d '{{\"sub\":\"ada\"}}'\n"
    )
}
