//! `tidemark dev --tokens`: the files that make the nodes require tokens. They stay between runs.

use std::fs;
use std::path::Path;

use anyhow::Context;
use tidemark_gateway::SigningKey;
use tidemark_server::config::{Config, Secret};

use crate::commands::private_file;
use crate::commands::token::random_hex;

/// A token that allows everything.
const TOKEN: &str = "token";
/// The private key that signs other tokens.
const KEY: &str = "token.key";
const PUBLIC_KEYS: &str = "token-keys.pem";

/// Creates the missing files, names them in `config`, and returns the token that allows everything.
pub(super) fn require(data: &Path, config: &mut Config) -> anyhow::Result<Secret> {
    fs::create_dir_all(data).with_context(|| format!("create '{}'", data.display()))?;
    let [token, key, public] = [TOKEN, KEY, PUBLIC_KEYS].map(|name| data.join(name));
    if !token.exists() {
        private_file::create(&token, &(random_hex() + "\n"))?;
    }
    if !key.exists() {
        private_file::create(&key, &SigningKey::generate().private_pem())?;
    }
    fs::write(&public, SigningKey::read(&key)?.public_pem())
        .with_context(|| format!("write '{}'", public.display()))?;
    let secret = Secret::read_file(&token)?.swap_remove(0);
    config.token_file = Some(token);
    config.token_key_file = Some(public);
    Ok(secret)
}

/// Returns the lines that come before the commands to try.
pub(super) fn advice(data: &Path) -> String {
    format!(
        "The nodes require a token. {} signs tokens, and this one allows everything:\n\n\
         \x20 export TIDEMARK_TOKEN=$(cat '{}')\n",
        data.join(KEY).display(),
        data.join(TOKEN).display(),
    )
}
