//! Parses, verifies and signs JSON Web Tokens (RFC 7519), for end users and for servers.
//!
//! The caller chooses the key, checks the claims, and writes the error messages.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::signature::Ed25519KeyPair;
use serde::de::DeserializeOwned;

pub use crate::key_set::Key;

/// A token whose signature has not been verified. `H` has the fields of the header that the caller reads.
#[derive(derive_more::Debug)]
#[debug("Token {{ .. }}")]
pub struct Token<'t, H> {
    pub header: H,
    claims: Vec<u8>,
    /// The encoded header and claims, which the signature covers.
    signed: &'t str,
    /// `None` if the signature is not valid base64.
    pub(crate) signature: Option<Vec<u8>>,
}

impl<'t, H: DeserializeOwned> Token<'t, H> {
    /// Returns `None` unless the text has three parts, of which the header and the claims can be decoded.
    pub fn parse(text: &'t str) -> Option<Self> {
        let decode = |part: &str| BASE64_URL_SAFE_NO_PAD.decode(part).ok();
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        Some(Self {
            header: serde_json::from_slice(&decode(header)?).ok()?,
            claims: decode(claims)?,
            signed,
            signature: decode(signature),
        })
    }

    /// Returns the JSON of the claims if `key` has signed the token with `algorithm`.
    pub fn verify(&self, key: &Key, algorithm: &str) -> Option<&[u8]> {
        key.has_signed(algorithm, self.signed.as_bytes(), self.signature.as_ref()?)
            .then_some(&self.claims[..])
    }
}

/// Returns a signed token. `header` and `claims` are JSON.
pub fn sign(pair: &Ed25519KeyPair, header: &str, claims: &str) -> String {
    let parts = [header, claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part));
    let signed = parts.join(".");
    let signature = BASE64_URL_SAFE_NO_PAD.encode(pair.sign(signed.as_bytes()));
    format!("{signed}.{signature}")
}
