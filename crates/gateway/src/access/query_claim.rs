//! Tokens that allow a single query, and so are safe to give to a browser or a CDN.
//!
//! The claim `tidemark.query` has the hash of the SQL, and may fix the first parameters. The client must send equal values for those,
//! but the node binds the token's values. The reason is that D1's encoding turns 7 into 7.0, which would match different rows in a
//! text column.

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidemark_protocol::d1::{QueryBounds, parse_query};
use tidemark_protocol::render::ValueForm;
use tidemark_protocol::{DatabaseId, Failure, FailureKind, Statement, Value};

/// The one query that a token allows. A misspelt field is an error, since it could leave parameters open.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QueryClaim {
    /// The database's UUID. A name could be reused for another database.
    pub database: DatabaseId,
    /// The SHA-256 of the SQL text, in hexadecimal.
    pub sql_sha256: String,
    /// The fixed values of the first parameters, encoded as `ValueForm::Exact`. The client chooses the others.
    #[serde(default)]
    pub params: Vec<serde_json::Value>,
    /// For how many seconds a cache may serve a response without revalidating it.
    #[serde(default)]
    pub max_age: u64,
    /// For how many more seconds a cache may serve a stale response while it revalidates.
    #[serde(default)]
    pub stale_while_revalidate: u64,
}

impl QueryClaim {
    /// Returns the claim for `sql`, with no fixed parameters and no time in caches.
    pub fn new(database: DatabaseId, sql: &str) -> Self {
        Self {
            database,
            sql_sha256: hex_sha256(sql).into_iter().map(char::from).collect(),
            params: Vec::new(),
            max_age: 0,
            stale_while_revalidate: 0,
        }
    }

    /// Converts the fixed parameters to SQL values. Fails if one is invalid.
    pub fn values(&self) -> Result<Vec<Value>, String> {
        let body = json!({ "sql": "", "params": self.params }).to_string();
        let parsed = parse_query(body.as_bytes(), ValueForm::Exact, &QueryBounds::default());
        let statements = parsed.map_err(|error| error.to_string())?;
        Ok(statements.into_iter().flat_map(|it| it.params).collect())
    }
}

/// A valid [`QueryClaim`].
#[derive(Debug)]
pub(crate) struct QueryGrant {
    pub(crate) claim: QueryClaim,
    fixed: Vec<Value>,
}

impl QueryGrant {
    /// Parses and validates the claim.
    pub(super) fn parse(claim: &serde_json::Value) -> Result<Self, String> {
        let claim = QueryClaim::deserialize(claim).map_err(|error| error.to_string())?;
        let hash = &claim.sql_sha256;
        if hash.len() != 64 || !hash.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err("sql_sha256 must have 64 hexadecimal digits".to_owned());
        }
        let fixed = claim.values()?;
        Ok(Self { claim, fixed })
    }

    /// Fails unless `statement` is the token's query. Then it binds the token's values to the fixed parameters.
    pub(super) fn apply(&self, statement: &mut Statement) -> Result<(), Failure> {
        if !hex_sha256(&statement.sql).eq_ignore_ascii_case(self.claim.sql_sha256.as_bytes()) {
            let text =
                "The token is for another query: send exactly the SQL text that it was made for";
            return Err(Failure::new(FailureKind::Forbidden, text));
        }
        for (index, fixed) in self.fixed.iter().enumerate() {
            match statement.params.get_mut(index) {
                Some(given) if is_equal(given, fixed) => given.clone_from(fixed),
                Some(_) | None => {
                    let text = format!(
                        "The token fixes params[{index}]: send the value that it was made for"
                    );
                    return Err(Failure::new(FailureKind::Forbidden, text));
                }
            }
        }
        Ok(())
    }
}

fn hex_sha256(sql: &str) -> [u8; 64] {
    let hash = digest(&SHA256, sql.as_bytes());
    std::array::from_fn(|at| {
        let byte = hash.as_ref()[at / 2];
        b"0123456789abcdef"[usize::from(if at % 2 == 0 { byte >> 4 } else { byte & 15 })]
    })
}

fn is_equal(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Integer(integer), Value::Real(real))
        | (Value::Real(real), Value::Integer(integer)) => *integer as f64 == *real,
        _ => one == other,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// The hash is that of "abc" in FIPS 180.
    fn claim() -> serde_json::Value {
        json!({
            "database": "5e0d5bd4-6d05-4b9f-9a73-0f3a1d2c4b5e",
            "sql_sha256": "BA7816BF8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad",
            "params": ["lobby", 9_007_199_254_740_993_i64],
        })
    }

    #[test]
    fn only_the_same_text_and_the_fixed_values_run() {
        let grant = QueryGrant::parse(&claim()).unwrap();
        let bound = |sql: &str, params: &[Value]| {
            let (sql, params) = (sql.to_owned(), params.to_vec());
            let mut statement = Statement { sql, params };
            grant.apply(&mut statement).ok().map(|()| statement.params)
        };
        let own = vec!["lobby".into(), 9_007_199_254_740_993_i64.into(), 5.into()];
        assert_eq!(bound("abc", &own), Some(own.clone()));
        // D1's encoding rounds this number to its neighbour, whose rows the token must not read.
        let rounded = ["lobby".into(), 9_007_199_254_740_992.0.into(), 5.into()];
        assert_eq!(bound("abc", &rounded), Some(own.clone()));
        assert_eq!(bound("abc ", &own), None);
        assert_eq!(bound("abc", &own[..1]), None);
        assert_eq!(bound("abc", &["staff".into(), own[1].clone()]), None);
        assert_eq!(bound("abc", &[b"lobby".into(), own[1].clone()]), None);
    }

    #[test]
    fn mistake_in_the_claim_is_named() {
        for (field, value, reason) in [
            ("parms", json!([1]), "parms"),
            ("params", json!([{}]), "params[0]"),
            ("sql_sha256", json!("abc"), "64"),
            ("max_age", json!(-1), "-1"),
        ] {
            let mut claim = claim();
            claim[field] = value;
            let error = QueryGrant::parse(&claim).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
