//! Signs tokens as a user's own program would: from the format in the manual, without the server's code.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use rcgen::{KeyPair, PKCS_ED25519, SigningKey as _};
use ring::digest::{SHA256, digest};
use serde::Serialize;
use serde_json::{Value, json};
use tidemark_protocol::{DatabaseId, Right};

/// The claims of a JSON Web Token.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Claims {
    pub sub: Option<String>,
    pub jti: Option<String>,
    pub iat: Option<u64>,
    pub exp: Option<u64>,
    /// The databases for which the token grants each right.
    pub tidemark: Option<BTreeMap<Right, Vec<String>>>,
}

/// The claim of a token that allows a single query.
#[derive(Clone, Debug, Serialize)]
pub struct QueryClaim {
    pub database: DatabaseId,
    pub sql_sha256: String,
    pub params: Vec<Value>,
    pub max_age: u64,
    pub stale_while_revalidate: u64,
}

impl QueryClaim {
    /// Returns the claim for `sql`, with no fixed parameters and no caching.
    pub fn new(database: DatabaseId, sql: &str) -> Self {
        let hash = digest(&SHA256, sql.as_bytes());
        Self {
            database,
            sql_sha256: hash
                .as_ref()
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect(),
            params: Vec::new(),
            max_age: 0,
            stale_while_revalidate: 0,
        }
    }
}

/// A private Ed25519 key.
#[derive(Debug)]
pub struct SigningKey(KeyPair);

impl SigningKey {
    pub fn generate() -> Self {
        Self(KeyPair::generate_for(&PKCS_ED25519).expect("generate a key"))
    }

    pub fn private_pem(&self) -> String {
        self.0.serialize_pem()
    }

    pub fn public_pem(&self) -> String {
        self.0.public_key_pem()
    }

    pub fn sign(&self, claims: &Claims) -> String {
        self.sign_with(claims, &[])
    }

    /// Signs a token for one query, which replaces the rights in `claims`.
    pub fn sign_query(&self, claims: &Claims, query: &QueryClaim) -> String {
        let claims = Claims {
            tidemark: None,
            ..claims.clone()
        };
        self.sign_with(&claims, &[("query", json!(query))])
    }

    /// Signs a token whose claim `tidemark` has further members, such as `history` or `template`.
    pub fn sign_with(&self, claims: &Claims, members: &[(&str, Value)]) -> String {
        let mut claims = json!(claims);
        for (name, value) in members {
            claims["tidemark"][name] = value.clone();
        }
        let object = claims.as_object_mut().expect("an object");
        object.retain(|_, value| !value.is_null());
        let header = json!({ "alg": "EdDSA", "typ": "JWT" });
        assemble(&header, &claims, |text| {
            self.0.sign(text).expect("sign a token")
        })
    }
}

/// Encodes a JSON Web Token. `sign` returns the signature of the encoded header and claims.
pub(crate) fn assemble<S: AsRef<[u8]>>(
    header: &Value,
    claims: &Value,
    sign: impl FnOnce(&[u8]) -> S,
) -> String {
    let signed = [header, claims]
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let signature = BASE64_URL_SAFE_NO_PAD.encode(sign(signed.as_bytes()));
    format!("{signed}.{signature}")
}
