//! Generates and reads the keys of signed tokens (EdDSA with Ed25519, RFC 8037), and signs and verifies with them.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::{BASE64_URL_SAFE, BASE64_URL_SAFE_NO_PAD};
use ring::rand::SystemRandom;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidemark_apps::jwt::{self, Key, Token};
use tidemark_host::{credential_text, redact};
use tidemark_protocol::{Failure, FailureKind};

use super::authenticator::unauthenticated;
use super::claims::{Claims, PresentedClaims};
use super::query_claim::QueryClaim;

/// The DER prefix of an Ed25519 public key (RFC 8410). The raw key follows it.
const PUBLIC_PREFIX: [u8; 12] = [
    0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
];
/// The DER prefix of a private key. This is version 1 of PKCS #8; OpenSSL 3.0, and so many JWT libraries, cannot read version 2.
const PRIVATE_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];
const KEY_BYTES: usize = 32;
/// The two names of the one algorithm. RFC 9864 has introduced the second.
const ALGORITHMS: [&str; 2] = ["EdDSA", "Ed25519"];
const PUBLIC: &str = "PUBLIC KEY";
const PRIVATE: &str = "PRIVATE KEY";

/// A file has no usable keys.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    #[error("cannot read {}", redact::path(path))]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("'{path}' has no usable key: {reason}")]
    Unusable { path: PathBuf, reason: String },
}

/// The public keys, any of which may have signed a token.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("TokenKeys({})", _0.len())]
pub struct TokenKeys(Vec<Key>);

impl TokenKeys {
    /// Reads a file with one or more keys in PEM, or with one key as libSQL's server takes it: 32 bytes in URL-safe
    /// base64.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        Self::parse(path, &read(path)?)
    }

    /// Like [`Self::read`], but takes the file's content as `text`.
    pub fn parse(path: &Path, text: &str) -> Result<Self, KeyError> {
        let unusable = |reason: &str| KeyError::Unusable {
            path: path.to_owned(),
            reason: reason.to_owned(),
        };
        if !text.contains("-----BEGIN") {
            let text = text.trim().trim_end_matches('=');
            let key = BASE64_URL_SAFE_NO_PAD.decode(text).ok();
            let key = key.filter(|key| key.len() == KEY_BYTES);
            let key = key.ok_or_else(|| unusable("want PEM, or 32 bytes in URL-safe base64"))?;
            return Ok(Self(vec![Key::ed25519(&key)]));
        }
        let items = pem::parse_many(text).map_err(|_| unusable(redact::pem_error(text)))?;
        // Without any key, and without other tokens, the node would be open to all.
        if items.is_empty() {
            return Err(unusable("the PEM in it is not whole"));
        }
        let keys = items.iter().map(|item| {
            if item.tag() == PRIVATE {
                return Err(unusable(
                    "it is a private key, which nodes must not have: give them the public one",
                ));
            }
            let key = item.contents().strip_prefix(&PUBLIC_PREFIX);
            let key = key.filter(|key| item.tag() == PUBLIC && key.len() == KEY_BYTES);
            let key = key.ok_or_else(|| unusable("want public keys of Ed25519"))?;
            Ok(Key::ed25519(key))
        });
        keys.collect::<Result<_, _>>().map(Self)
    }

    #[cfg(test)]
    pub(crate) fn of(keys: &[&SigningKey]) -> Self {
        let keys = keys.iter().map(|key| Key::ed25519(&key.public));
        Self(keys.collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has_signed(&self, token: &str) -> bool {
        let token = Token::<IgnoredAny>::parse(token);
        token.is_some_and(|it| self.0.iter().any(|key| it.verify(key, "EdDSA").is_some()))
    }

    /// Returns the claims of a token that one of the keys has signed. The caller checks its times and its audience.
    pub(crate) fn check(&self, token: &[u8]) -> Result<PresentedClaims, Failure> {
        #[derive(Deserialize)]
        struct Head {
            alg: String,
        }

        let token = str::from_utf8(token).ok().and_then(Token::<Head>::parse);
        let token = token.ok_or_else(unauthenticated)?;
        let algorithm = &token.header.alg;
        let refused = |text| Failure::new(FailureKind::Unauthenticated, text);
        if !ALGORITHMS.contains(&algorithm.as_str()) {
            let shown: String = algorithm.chars().take(20).collect();
            return Err(refused(format!(
                "Authentication error: the token names the algorithm {shown:?} (alg), but nodes verify only Ed25519 \
                 signatures: sign it with an Ed25519 key, as \"EdDSA\" or \"Ed25519\""
            )));
        }
        let claims = self.0.iter().find_map(|key| token.verify(key, algorithm));
        PresentedClaims::parse(claims.ok_or_else(unauthenticated)?).map_err(|error| {
            refused(format!(
                "Authentication error: this node cannot read the token's claims: {error}"
            ))
        })
    }
}

/// A private key, which signs tokens.
#[derive(derive_more::Debug)]
#[debug("SigningKey {{ public: {:?}, .. }}", BASE64_URL_SAFE.encode(public))]
pub struct SigningKey {
    /// The key in PKCS #8.
    der: Vec<u8>,
    public: Vec<u8>,
}

impl SigningKey {
    /// Generates a key from the operating system's randomness.
    pub fn generate() -> Self {
        let key = ring::rand::generate::<[u8; KEY_BYTES]>(&SystemRandom::new());
        let key = key.expect("the operating system has randomness").expose();
        Self::of(&[&PRIVATE_PREFIX[..], &key].concat()).expect("a key that was just made")
    }

    /// Reads a PEM file, as [`Self::private_pem`] or `openssl genpkey -algorithm ed25519` writes it.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        let text = read(path)?;
        let unusable = |reason: String| KeyError::Unusable {
            path: path.to_owned(),
            reason,
        };
        let item = pem::parse(&text).map_err(|_| {
            let error = redact::pem_error(&text);
            unusable(format!(
                "want PEM, as `tidemark token key` writes it ({error})"
            ))
        })?;
        let key = (item.tag() == PRIVATE).then(|| item.contents());
        let key = key.and_then(Self::of);
        key.ok_or_else(|| unusable("want a private key of Ed25519".to_owned()))
    }

    fn of(der: &[u8]) -> Option<Self> {
        let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?;
        Some(Self {
            der: der.to_vec(),
            public: pair.public_key().as_ref().to_vec(),
        })
    }

    /// Returns the private key as PEM. Its holder can sign a token for anything.
    pub fn private_pem(&self) -> String {
        pem::encode(&pem::Pem::new(PRIVATE, self.der.clone()))
    }

    /// Returns the public key as PEM, for the nodes.
    pub fn public_pem(&self) -> String {
        let der = [&PUBLIC_PREFIX[..], &self.public].concat();
        pem::encode(&pem::Pem::new(PUBLIC, der))
    }

    /// Signs a token with these claims.
    pub fn sign(&self, claims: &Claims) -> String {
        self.sign_any(claims)
    }

    /// Signs a token with extra members in its `tidemark` claim, such as `history` or `template`.
    pub fn sign_with(&self, claims: &Claims, members: &[(&str, serde_json::Value)]) -> String {
        let mut claims = json!(claims);
        for (name, value) in members {
            claims["tidemark"][name] = value.clone();
        }
        self.sign_any(&claims)
    }

    /// Signs a token for one query, which takes the place of the permissions in `claims`.
    pub fn sign_query(&self, claims: &Claims, query: &QueryClaim) -> String {
        let mut claims = json!(claims);
        claims["tidemark"] = json!({ "query": query });
        self.sign_any(&claims)
    }

    fn sign_any(&self, claims: &impl Serialize) -> String {
        let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&self.der);
        let pair = pair.expect("the key was parsed before");
        let claims = serde_json::to_string(claims).expect("claims are plain data");
        jwt::sign(&pair, r#"{"typ":"JWT","alg":"EdDSA"}"#, &claims)
    }
}

#[allow(clippy::disallowed_methods, reason = "keys are not on the node's disk")]
fn read(path: &Path) -> Result<String, KeyError> {
    let text = std::fs::read(path).map(|it| credential_text(&it));
    text.map_err(|source| KeyError::Read {
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn keys(text: &str) -> Result<TokenKeys, KeyError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        TokenKeys::read(file.path())
    }

    #[test]
    fn token_is_accepted_only_unchanged_and_with_its_public_key() {
        let (key, other) = (SigningKey::generate(), SigningKey::generate());
        let claims = Claims {
            sub: Some("shop".to_owned()),
            exp: Some(1),
            ..Claims::default()
        };
        let token = key.sign(&claims);
        let both = keys(&(other.public_pem() + &key.public_pem())).unwrap();
        let presented = both.check(token.as_bytes()).unwrap();
        assert_eq!(presented.sub, claims.sub);
        assert_eq!(presented.exp.unwrap().unix_ms(), 1000);
        let stranger = keys(&other.public_pem()).unwrap();
        assert!(stranger.check(token.as_bytes()).is_err());
        let raw = keys(&BASE64_URL_SAFE.encode(&key.public)).unwrap();
        assert!(raw.check(token.as_bytes()).is_ok());

        // Forged tokens: swapped claims, another algorithm, no algorithm, and a truncated token.
        let (head, rest) = token.split_once('.').unwrap();
        let (_, signature) = rest.split_once('.').unwrap();
        let text = |text: &str| BASE64_URL_SAFE_NO_PAD.encode(text);
        let claims = text(r#"{"sub":"shop"}"#);
        for forged in [
            format!("{head}.{claims}.{signature}"),
            format!("{}.{claims}.", text(r#"{"alg":"none"}"#)),
            format!("{}.{rest}", text(r#"{"alg":"HS256"}"#)),
            format!("{head}.{claims}"),
            String::new(),
        ] {
            assert!(both.check(forged.as_bytes()).is_err(), "{forged}");
        }
    }

    #[test]
    fn what_is_no_public_key_is_refused_with_its_reason() {
        let private = SigningKey::generate().private_pem();
        for (text, reason) in [
            (private.as_str(), "private key, which nodes must not have"),
            ("", "want PEM"),
            ("AAAA", "want PEM"),
            (
                "-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n",
                "want public keys of Ed25519",
            ),
            ("-----BEGIN PUBLIC KEY-----\nMCowBQYDK2Vw", "is not whole"),
        ] {
            let error = keys(text).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
