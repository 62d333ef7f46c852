//! The tokens of the clients, and the settings with which nodes accept them.

use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use crate::run::CLIENTS;

/// The token that allows everything.
pub(crate) const OWNER: &str = "token-of-the-owner-of-the-workload";
/// So many of each client's first names have an app.
pub(crate) const NAMES_WITH_APP: usize = 2;
/// The subject of the apps' only user.
pub(crate) const USER: &str = "ada";

/// The settings that every node of the cluster needs.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// The value of `--token`.
    pub token: &'static str,
    /// The value of `--token-key-file`.
    pub token_key_file: PathBuf,
    /// The value of `--apps-file`.
    pub apps_file: PathBuf,
}

impl NodeSettings {
    /// Writes the files into `folder`.
    pub fn write(folder: &Path) -> io::Result<Self> {
        let settings = Self {
            token: OWNER,
            token_key_file: folder.join("token-keys"),
            apps_file: folder.join("apps.toml"),
        };
        let key = BASE64_URL_SAFE_NO_PAD.encode(key_pair().public_key());
        let keys = json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": key }] });
        std::fs::write(folder.join("keys.json"), keys.to_string())?;
        std::fs::write(&settings.token_key_file, key)?;
        let names = (0..CLIENTS)
            .flat_map(|client| (0..NAMES_WITH_APP).map(move |number| name(client, number)));
        let app = |name: String| {
            format!(
                "[{name}]\nissuer = 'model'\nkeys = 'keys.json'\nrequire = {{ aud = 'model' }}\ndatabase = '{name}'\n\
                 limits = {{ calls-per-second = 10000, concurrent-calls = 100, core = 100, sql-time = '30s' }}\n"
            )
        };
        std::fs::write(&settings.apps_file, String::from_iter(names.map(app)))?;
        Ok(settings)
    }
}

/// Returns the name of a client's database, which is also that of its app.
pub(crate) fn name(client: usize, number: usize) -> String {
    format!("c{client}_{number}")
}

/// Returns a token that may run any SQL, but is subject to size limits and suspensions.
pub(crate) fn tenant(id: &str) -> String {
    sign(&json!({ "sub": "tenant", "jti": id, "tidemark": { "schema": ["*"] } }))
}

/// Returns a token that may read only this table.
pub(crate) fn for_table(table: &str) -> String {
    sign(&json!({ "tidemark": { "tables": { "*": [{ "t": [table], "a": ["data_read"] }] } } }))
}

/// Returns a token that was made after every write of the run, in the year 2100.
pub(crate) fn of_a_latecomer() -> String {
    sign(&json!({ "tidemark": { "read": ["*"], "since": 4_102_444_800_000_u64 } }))
}

/// Returns a token whose first use creates `database` from `template`.
pub(crate) fn with_template(database: &str, template: &str) -> String {
    sign(&json!({ "tidemark": { "write": [database], "template": template } }))
}

/// Returns the token of the apps' user. It expires in the year 2100.
pub(crate) fn user() -> String {
    sign(&json!({ "iss": "model", "aud": "model", "sub": USER, "exp": 4_102_444_800_u64 }))
}

fn sign(claims: &Value) -> String {
    let parts = [&json!({ "alg": "EdDSA", "typ": "JWT" }), claims];
    let signed = parts
        .map(|it| BASE64_URL_SAFE_NO_PAD.encode(it.to_string()))
        .join(".");
    let signature = BASE64_URL_SAFE_NO_PAD.encode(key_pair().sign(signed.as_bytes()));
    format!("{signed}.{signature}")
}

fn key_pair() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("a seed has 32 bytes")
}
