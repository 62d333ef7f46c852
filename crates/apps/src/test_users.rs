//! Signs the tokens of test users, so that a dev cluster needs no provider.

use std::sync::Arc;

use ring::digest::{SHA256, digest};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Map, Value as Json, json};
use tidemark_protocol::Failure;

use crate::app::App;
use crate::jwt::{self, Key};

/// The `kid` and the `iss` of test users' tokens.
pub(crate) const KEY_ID: &str = "tidemark-dev";
const TTL_DEFAULT_SECONDS: u64 = 3600;

#[derive(derive_more::Debug)]
#[debug("TestUsers")]
pub(crate) struct TestUsers {
    pair: Ed25519KeyPair,
    pub(crate) key: Arc<Key>,
}

impl TestUsers {
    pub(crate) fn new(secret: &str) -> Self {
        let seed = digest(&SHA256, secret.as_bytes());
        let pair =
            Ed25519KeyPair::from_seed_unchecked(seed.as_ref()).expect("any 32 bytes are a seed");
        let key = Arc::new(Key::ed25519(pair.public_key().as_ref()));
        Self { pair, key }
    }
}

impl App {
    /// Signs a token with the claims in a JSON object. Its member `expires_in` is the token's life in seconds.
    pub fn sign_test_token(&self, request: &[u8], now_ms: u64) -> Result<String, Failure> {
        let users = self
            .test_users
            .as_ref()
            .ok_or_else(|| Failure::bad_request("Only `tidemark dev` has test users"))?;
        let claims = serde_json::from_slice::<Map<String, Json>>(request)
            .ok()
            .filter(|it| it.get("sub").is_some_and(Json::is_string));
        let mut claims = claims.ok_or_else(|| {
            Failure::bad_request(r#"Send the user's claims, such as {"sub":"ada"}"#)
        })?;
        let life = claims
            .remove("expires_in")
            .map_or(Some(TTL_DEFAULT_SECONDS), |it| it.as_u64());
        let life = life
            .ok_or_else(|| Failure::bad_request("expires_in must be a whole number of seconds"))?;
        let now = now_ms / 1000;
        let own = [
            ("iss", json!(KEY_ID)),
            ("aud", json!(self.name)),
            ("iat", json!(now)),
            ("exp", json!(now.saturating_add(life))),
        ];
        claims.extend(own.map(|(name, value)| (name.to_owned(), value)));
        let header = json!({ "alg": "EdDSA", "kid": KEY_ID }).to_string();
        Ok(jwt::sign(
            &users.pair,
            &header,
            &Json::from(claims).to_string(),
        ))
    }
}
