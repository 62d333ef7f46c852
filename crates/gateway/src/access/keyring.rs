//! The tokens and keys that grant access to the API. They may change while the node runs, and a change applies from the next request on.
//!
//! A signed token is verified once. Its claims are then cached by its text, until the keys change.

use std::collections::HashMap;
use std::fmt;
use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use foldhash::quality::RandomState;
use jiff::Timestamp;
use parking_lot::RwLock;
use tidemark_protocol::{Failure, FailureKind};

use super::audit::{Principal, Subject};
use super::authenticator::unauthenticated;
use super::claims::{Audience, NumericDate};
use super::query_claim::QueryGrant;
use super::{Grants, Owner, Permissions, PresentedClaims, TokenKeys};

pub(super) const REVOKED: &str = "The token was revoked";

/// The cache of verified tokens is cleared when it reaches this many entries.
const CACHED_MAX: usize = 4096;
/// A longer token is not cached, and is verified each time.
const CACHED_BYTES_MAX: usize = 2048;

/// The tokens and keys that grant access to the API. Clones share them.
#[derive(Clone, Default)]
pub struct Keyring(Arc<Ring>);

#[derive(Default)]
struct Ring {
    /// The tokens that allow everything.
    tokens: ArcSwap<Vec<(String, Arc<Subject>)>>,
    signatures: ArcSwap<Signatures>,
    /// The values of a token's `aud` that this node accepts.
    audiences: ArcSwap<Vec<String>>,
    /// Incremented after each change to the tokens, keys or audiences.
    version: AtomicU64,
}

#[derive(Default)]
struct Signatures {
    /// The public keys of the token issuers.
    keys: TokenKeys,
    /// Caches the tokens whose signature is valid.
    checked: RwLock<HashMap<Box<[u8]>, SignedToken, RandomState>>,
}

/// A signed token that was verified.
#[derive(Clone)]
pub(crate) struct SignedToken {
    id: Option<Arc<str>>,
    subject: Arc<Subject>,
    grants: Arc<Grants>,
    /// The token's only query, or what is wrong with that claim.
    query: Option<Arc<Result<QueryGrant, String>>>,
    /// What is wrong with its rules for tables.
    invalid_rules: Option<Arc<str>>,
    audience: Option<Arc<Audience>>,
    /// The times when the token becomes valid and when it expires, in milliseconds since 1970.
    from_ms: u64,
    pub(super) until_ms: u64,
}

impl Keyring {
    /// Replaces the tokens that allow everything. Without any, and without keys, the API is open to all.
    pub fn set_tokens(&self, tokens: Vec<String>) {
        let tokens = (1..).zip(tokens);
        let tokens = tokens.map(|(place, token)| {
            let owner = Owner::of(&format!("file {token}"));
            (token, Arc::new(Subject::of_file(place, owner)))
        });
        self.0.tokens.store(Arc::new(tokens.collect()));
        self.0.version.fetch_add(1, Ordering::Release);
    }

    /// Replaces the keys whose signed tokens are accepted.
    pub fn set_keys(&self, keys: TokenKeys) {
        let checked = RwLock::default();
        self.0
            .signatures
            .store(Arc::new(Signatures { keys, checked }));
        self.0.version.fetch_add(1, Ordering::Release);
    }

    /// Sets the audiences that this node accepts. A signed token that has an `aud` must name one of them.
    pub fn set_audiences(&self, audiences: Vec<String>) {
        self.0.audiences.store(Arc::new(audiences));
        self.0.version.fetch_add(1, Ordering::Release);
    }

    /// Returns a number that changes whenever the tokens, keys or audiences do.
    pub(super) fn version(&self) -> u64 {
        self.0.version.load(Ordering::Acquire)
    }

    /// Refuses a token that is meant for other services only.
    pub(crate) fn check_audience(&self, signed: &SignedToken) -> Result<(), Failure> {
        let Some(audience) = &signed.audience else {
            return Ok(());
        };
        let (named, accepted) = (audience.names(), self.0.audiences.load());
        if named.iter().any(|name| accepted.contains(name)) {
            return Ok(());
        }
        let text = format!(
            "The token is for the audience {named:?} (aud), but this node accepts {accepted:?}: use a token that is \
             meant for this node, or add the audience to --token-audience on all nodes",
            accepted = accepted.as_slice(),
        );
        Err(Failure::new(FailureKind::Unauthenticated, text))
    }

    /// Whether there are neither tokens nor keys.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.tokens.load().is_empty() && !self.has_keys()
    }

    /// Whether there are keys for signed tokens.
    pub(crate) fn has_keys(&self) -> bool {
        !self.0.signatures.load().keys.is_empty()
    }

    /// Whether one of the keys has signed the token, whatever its claims are.
    pub(crate) fn has_signed(&self, token: &str) -> bool {
        self.0.signatures.load().keys.has_signed(token)
    }

    /// Returns the principal of a token that allows everything.
    pub(crate) fn file_token(&self, given: &[u8]) -> Option<Principal> {
        // Compare with all tokens, even after a match, so that the time does not reveal which one it was.
        let tokens = self.0.tokens.load();
        let known = tokens.iter().fold(None, |known, (token, subject)| {
            known.or(constant_time_eq(token.as_bytes(), given).then_some(subject))
        });
        known.map(|subject| Principal::Token(Arc::clone(subject)))
    }

    /// Returns the token if one of the keys has signed it.
    pub(crate) fn verify_signed(&self, token: &[u8]) -> Result<SignedToken, Failure> {
        let signatures = self.0.signatures.load();
        let Signatures { keys, checked } = &**signatures;
        if keys.is_empty() {
            return Err(unauthenticated());
        }
        let known = checked.read();
        if let Some(signed) = known.get(token) {
            return Ok(signed.clone());
        }
        drop(known);
        let signed = SignedToken::new(&keys.check(token)?);
        if token.len() <= CACHED_BYTES_MAX {
            let mut known = checked.write();
            if known.len() >= CACHED_MAX {
                known.clear();
            }
            known.insert(token.into(), signed.clone());
        }
        Ok(signed)
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tokens = self.0.tokens.load().len();
        f.debug_struct("Keyring")
            .field("tokens", &format_args!("{tokens} secrets"))
            .field("keys", &self.0.signatures.load().keys)
            .finish()
    }
}

impl SignedToken {
    fn new(presented: &PresentedClaims) -> Self {
        let query = presented.query();
        let grants = match &query {
            Some(Ok(query)) => Grants::read(query.claim.database),
            Some(Err(_)) | None => presented.grants(),
        };
        Self {
            id: presented.jti.as_deref().map(Arc::from),
            subject: Arc::new(Subject::new(
                presented.sub.as_deref(),
                presented.jti.as_deref(),
                presented.owner(),
            )),
            grants: Arc::new(grants),
            query: query.map(Arc::new),
            invalid_rules: presented.table_rules().err().map(Arc::from),
            audience: presented.aud.clone().map(Arc::new),
            from_ms: presented.nbf.map_or(0, NumericDate::unix_ms),
            until_ms: presented.exp.map_or(u64::MAX, NumericDate::unix_ms),
        }
    }

    pub(crate) fn who(&self) -> Principal {
        Principal::Token(Arc::clone(&self.subject))
    }

    pub(super) fn query(&self) -> Option<&QueryGrant> {
        self.query.as_deref()?.as_ref().ok()
    }

    pub(super) fn allows_history(&self) -> bool {
        self.grants.allows_history
    }

    /// Fails if the token has an invalid `query` claim, or permissions that a node cannot enforce.
    pub(super) fn check_claims(&self) -> Result<(), Failure> {
        let text = if let Some(Err(reason)) = self.query.as_deref() {
            format!("The token's claim tidemark.query is invalid: {reason}")
        } else if let Some(reason) = &self.invalid_rules {
            format!("The token's permissions for single tables cannot be enforced: {reason}")
        } else {
            return Ok(());
        };
        Err(Failure::new(FailureKind::Unauthenticated, text))
    }

    /// Returns the token's permissions for a general request. Fails if the token is limited to one query.
    pub(super) fn permissions(&self) -> Result<Permissions, Failure> {
        if self.query.is_some() {
            let text =
                "The token is for one query: it opens only that query, by GET or as a live query";
            return Err(Failure::new(FailureKind::Forbidden, text));
        }
        Ok(self.query_permissions())
    }

    /// Returns the token's permissions for a request that is known to match its `query` claim.
    pub(super) fn query_permissions(&self) -> Permissions {
        Permissions::Granted(Arc::clone(&self.grants))
    }

    /// Fails unless the token is valid at `now_ms`, in milliseconds since 1970. `is_revoked` looks up its identifier.
    pub(super) fn check(
        &self,
        now_ms: u64,
        is_revoked: impl FnOnce(&str) -> bool,
    ) -> Result<(), Failure> {
        let date = |unix_ms: u64| {
            let time = Timestamp::from_millisecond(i64::try_from(unix_ms).unwrap_or(i64::MAX));
            time.unwrap_or(Timestamp::MAX)
        };
        let text = if now_ms >= self.until_ms {
            format!("The token expired at {}", date(self.until_ms))
        } else if now_ms < self.from_ms {
            format!("The token is not valid before {}", date(self.from_ms))
        } else if self.id.as_deref().is_some_and(is_revoked) {
            REVOKED.to_owned()
        } else {
            return Ok(());
        };
        Err(Failure::new(FailureKind::Unauthenticated, text))
    }
}

/// Compares in a time that depends on the lengths alone, so that a token cannot be guessed byte by
/// byte.
fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    let differences = a
        .iter()
        .zip(b)
        .fold(0, |seen, (a, b)| black_box(seen | (a ^ b)));
    a.len() == b.len() && differences == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{Claims, SigningKey};

    #[test]
    fn what_is_taken_out_opens_nothing_any_more_though_it_was_checked_before() {
        let (former, new) = (SigningKey::generate(), SigningKey::generate());
        let keyring = Keyring::default();
        let token = |key: &SigningKey| key.sign(&Claims::default()).into_bytes();
        let opens = |key: &SigningKey| keyring.verify_signed(&token(key)).is_ok();
        keyring.set_keys(TokenKeys::of(&[&former]));
        assert!(opens(&former) && !opens(&new));
        keyring.set_keys(TokenKeys::of(&[&former, &new]));
        assert!(opens(&former) && opens(&new));
        keyring.set_keys(TokenKeys::of(&[&new]));
        assert!(!opens(&former) && opens(&new));

        keyring.set_tokens(vec!["first".to_owned(), "second".to_owned()]);
        let opens = |token: &[u8]| keyring.file_token(token).is_some();
        assert!(opens(b"second") && !opens(b"secon"));
        keyring.clone().set_tokens(vec!["first".to_owned()]);
        assert!(opens(b"first") && !opens(b"second"));
        assert!(!keyring.is_empty());
    }
}
