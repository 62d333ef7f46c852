//! Reads an issuer's public keys (RFC 7517), and verifies signatures with them.
//!
//! A key verifies only the algorithms of its type. An RSA key that names an algorithm verifies only that one.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::signature::{
    self, ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ED25519, RsaParameters,
    RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde::Deserialize;

/// The algorithms for which [`is_supported`] holds, as messages list them.
pub(crate) const ALGORITHMS: &str =
    "RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 or EdDSA";
const KEYS_MAX: usize = 256;
const RSA_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// The keys of a JSON Web Key Set that can verify tokens. Other keys, such as those for encryption, are left out.
#[derive(Debug)]
pub struct KeySet(Vec<Arc<Key>>);

/// A public key that verifies tokens.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Key {
    id: Option<String>,
    material: Material,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Material {
    Rsa {
        modulus: Vec<u8>,
        exponent: Vec<u8>,
        algorithm: Option<String>,
    },
    /// An uncompressed point.
    P256(Vec<u8>),
    /// An uncompressed point.
    P384(Vec<u8>),
    Ed25519(Vec<u8>),
}

#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    r#use: Option<String>,
    key_ops: Option<Vec<String>>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
    /// The private key. A key that has it is ignored, because any reader of the set could sign tokens with it.
    d: Option<String>,
}

impl KeySet {
    /// Reads the JSON of a set. An empty set is valid: the issuer has withdrawn all keys.
    pub fn parse(json: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Set {
            keys: Vec<serde_json::Value>,
        }

        let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
        let Set { keys } = serde_json::from_slice(json).map_err(|error| {
            format!(
                "it is no JSON Web Key Set: {}",
                tidemark_host::redact::serde_error(&error.to_string())
            )
        })?;
        if keys.len() > KEYS_MAX {
            return Err(format!(
                "it has {} keys, and the limit is {KEYS_MAX}",
                keys.len()
            ));
        }
        let usable = keys
            .into_iter()
            .filter_map(|it| Key::of(Jwk::deserialize(it).ok()?));
        Ok(Self(usable.map(Arc::new).collect()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the key with this id. A token without an id is accepted only if the set has exactly one key.
    pub(crate) fn find(&self, id: Option<&str>, algorithm: &str) -> Option<&Arc<Key>> {
        let mut named = self
            .0
            .iter()
            .filter(|key| id.is_none() || key.id.as_deref() == id);
        match id {
            // Keys of different types may share an id.
            Some(_) => named
                .clone()
                .find(|key| key.is_for(algorithm))
                .or_else(|| named.next()),
            None => named.next().filter(|_| self.0.len() == 1),
        }
    }

    pub(crate) fn has(&self, key: &Arc<Key>) -> bool {
        self.0.contains(key)
    }
}

impl Key {
    pub fn ed25519(public: &[u8]) -> Self {
        Self {
            id: None,
            material: Material::Ed25519(public.to_vec()),
        }
    }

    fn of(listed: Jwk) -> Option<Self> {
        let bytes = |part: &Option<String>| {
            BASE64_URL_SAFE_NO_PAD
                .decode(part.as_ref()?.trim_end_matches('='))
                .ok()
        };
        // Some issuers write a sign byte, which ring refuses.
        let number = |part| {
            Some(Vec::from_iter(
                bytes(part)?.into_iter().skip_while(|byte| *byte == 0),
            ))
        };
        // Some issuers leave out the leading zeros of a coordinate.
        let coordinate = |part, size: usize| {
            let digits = number(part)?;
            Some([vec![0; size.checked_sub(digits.len())?], digits].concat())
        };
        let point = |size| {
            Some(
                [
                    vec![4],
                    coordinate(&listed.x, size)?,
                    coordinate(&listed.y, size)?,
                ]
                .concat(),
            )
        };
        let material = match (listed.kty.as_str(), listed.crv.as_deref()) {
            ("RSA", _) => Material::Rsa {
                modulus: number(&listed.n).filter(|it| RSA_BYTES.contains(&it.len()))?,
                exponent: number(&listed.e)?,
                algorithm: listed.alg.clone(),
            },
            ("EC", Some("P-256")) => Material::P256(point(32)?),
            ("EC", Some("P-384")) => Material::P384(point(48)?),
            ("OKP", Some("Ed25519")) => {
                Material::Ed25519(bytes(&listed.x).filter(|it| it.len() == 32)?)
            }
            _ => return None,
        };
        let key = Self {
            id: listed.kid,
            material,
        };
        let may_verify = listed.d.is_none()
            && listed.alg.is_none_or(|it| key.is_for(&it))
            && listed.r#use.is_none_or(|it| it == "sig")
            && listed
                .key_ops
                .is_none_or(|all| all.iter().any(|it| it == "verify"));
        may_verify.then_some(key)
    }

    fn is_for(&self, algorithm: &str) -> bool {
        match &self.material {
            Material::Rsa {
                algorithm: named, ..
            } => {
                rsa_parameters(algorithm).is_some()
                    && named.as_ref().is_none_or(|it| it == algorithm)
            }
            Material::P256(_) => algorithm == "ES256",
            Material::P384(_) => algorithm == "ES384",
            Material::Ed25519(_) => matches!(algorithm, "EdDSA" | "Ed25519"),
        }
    }

    pub(crate) fn has_signed(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        let verify =
            || match &self.material {
                Material::Rsa {
                    modulus: n,
                    exponent: e,
                    ..
                } => RsaPublicKeyComponents { n, e }.verify(
                    rsa_parameters(algorithm).ok_or(ring::error::Unspecified)?,
                    message,
                    signature,
                ),
                Material::P256(point) => UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point)
                    .verify(message, signature),
                Material::P384(point) => UnparsedPublicKey::new(&ECDSA_P384_SHA384_FIXED, point)
                    .verify(message, signature),
                Material::Ed25519(point) => {
                    UnparsedPublicKey::new(&ED25519, point).verify(message, signature)
                }
            };
        self.is_for(algorithm) && verify().is_ok()
    }
}

pub(crate) fn is_supported(algorithm: &str) -> bool {
    rsa_parameters(algorithm).is_some()
        || matches!(algorithm, "ES256" | "ES384" | "EdDSA" | "Ed25519")
}

fn rsa_parameters(algorithm: &str) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
        "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
        "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    #[test]
    fn only_public_keys_for_signatures_of_a_known_algorithm_count() {
        let bytes = |count: usize| BASE64_URL_SAFE_NO_PAD.encode(vec![0xc1; count]);
        let counts = |changes: serde_json::Value| {
            let mut key = json!({ "kty": "RSA", "kid": "a", "n": bytes(256), "e": "AQAB" });
            key.as_object_mut()
                .unwrap()
                .extend(changes.as_object().unwrap().clone());
            let set = KeySet::parse(
                json!({ "keys": [7, { "kty": "oct", "k": "AA" }, key] })
                    .to_string()
                    .as_bytes(),
            );
            set.unwrap().find(Some("a"), "RS256").is_some()
        };
        assert!(
            counts(json!({}))
                && counts(json!({ "alg": "RS256", "use": "sig", "key_ops": ["verify"] }))
        );
        for changes in [
            json!({ "alg": "HS256" }),
            json!({ "use": "enc" }),
            json!({ "key_ops": ["encrypt"] }),
            json!({ "d": "AQAB" }),
            json!({ "n": bytes(128) }),
            json!({ "kty": "EC", "crv": "secp256k1", "x": bytes(32), "y": bytes(32) }),
            json!({ "kty": "EC", "crv": "P-256", "x": bytes(48), "y": bytes(48) }),
        ] {
            assert!(!counts(changes.clone()), "{changes}");
        }
        assert!(KeySet::parse(br#"{"error":"try later"}"#).is_err());
    }
}
