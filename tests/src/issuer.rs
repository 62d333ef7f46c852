//! A provider of end users' tokens, with a file of apps that trust it.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::tokens::assemble;

/// Signs tokens with a key that nodes read from a file.
#[derive(Debug)]
pub struct Issuer {
    pair: Ed25519KeyPair,
    folder: TempDir,
}

impl Issuer {
    /// The token that allows everything.
    pub const OWNER_TOKEN: &str = "token-of-the-owner";
    /// The header with that token.
    pub const OWNER: (&str, &str) = ("authorization", "Bearer token-of-the-owner");
    /// The settings of an app whose users reach no limit, however slow the machine is.
    pub const NO_LIMITS: &str = "limits = { calls-per-second = 1000000, concurrent-calls = 1000, core = 1000, sql-time = '30s' }";

    /// Takes the name of each app, and its settings apart from those of the issuer.
    pub fn new(apps: &[(&str, &str)]) -> Self {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("a seed");
        let key = json!({ "kty": "OKP", "crv": "Ed25519", "x": BASE64_URL_SAFE_NO_PAD.encode(pair.public_key()) });
        let folder = tempfile::tempdir().expect("make a temporary directory");
        std::fs::write(
            folder.path().join("keys.json"),
            json!({ "keys": [key] }).to_string(),
        )
        .expect("write the keys");
        let issuer = Self { pair, folder };
        issuer.write_apps(apps);
        issuer
    }

    /// Returns an issuer with one app. Nodes with its flags can suspend databases.
    pub fn of_one_app() -> Self {
        Self::new(&[("one", "database = 'of-the-app'")])
    }

    /// Replaces the file of apps.
    pub fn write_apps(&self, apps: &[(&str, &str)]) {
        let table = |(name, rest): &(&str, &str)| {
            format!(
                "[{name}]\nissuer = 'tests'\nkeys = 'keys.json'\nrequire = {{ aud = 'tests' }}\n{rest}\n"
            )
        };
        let text = String::from_iter(apps.iter().map(table));
        std::fs::write(self.folder.path().join("apps.toml"), text).expect("write the apps");
    }

    /// Returns the flags that give a node these apps and the owner's token.
    pub fn flags(&self) -> [String; 2] {
        let file = self.folder.path().join("apps.toml");
        [
            format!("--apps-file={}", file.display()),
            format!("--token={}", Self::OWNER_TOKEN),
        ]
    }

    /// Signs a token with these claims. Unless they have an `exp`, it does not expire in this century.
    pub fn sign(&self, claims: &Value) -> String {
        self.sign_as(&Value::Null, claims)
    }

    /// Like [`Self::sign`], with `kind` as the header's `typ`.
    pub fn sign_as(&self, kind: &Value, claims: &Value) -> String {
        let mut all = json!({ "iss": "tests", "aud": "tests", "exp": 4_102_444_800_u64 });
        all.as_object_mut()
            .expect("an object")
            .extend(claims.as_object().cloned().expect("an object"));
        let header = json!({ "alg": "EdDSA", "typ": kind });
        assemble(&header, &all, |text| self.pair.sign(text))
    }

    /// Returns the SQL that gives a database the named statements of a file.
    pub fn view_of(statements: &str) -> String {
        tidemark_apps::view_sql(
            &tidemark_apps::parse_statements(statements).expect("valid statements"),
        )
    }
}
