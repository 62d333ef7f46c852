//! The secrets with which the nodes of a cluster authenticate: every request carries `authorization: Bearer SECRET`.
//!
//! The cluster secret authorizes every route between nodes. The replica secret authorizes only those that opt in
//! ([`ClusterSecret::admit_replica`]).

use std::sync::Arc;

use hyper::http::header::{AUTHORIZATION, ORIGIN};
use hyper::http::{HeaderMap, HeaderValue};
use ring::hmac;
use subtle::ConstantTimeEq;
use tokio::sync::watch;

/// The cluster secret and the replica secret. During a rotation there are several of a kind: a node sends the first and accepts
/// each. Clones share the lists.
#[derive(Clone, Debug, Default)]
pub struct ClusterSecret(Arc<watch::Sender<Secrets>>);

/// The secrets, as values of the `authorization` header.
#[derive(Clone, Debug, Default)]
struct Secrets {
    cluster: Vec<HeaderValue>,
    replica: Vec<HeaderValue>,
}

/// A secret cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClusterSecretError {
    #[error("a secret is not of visible ASCII")]
    NotAscii,
    #[error(
        "a replica secret is also a cluster secret, and would open the voters' routes: choose another"
    )]
    Shared,
}

/// Who may use a route.
#[derive(Clone, Copy, Debug)]
enum OpenTo {
    Voters,
    Replicas,
}

/// A peer node that has authenticated with a valid secret.
#[derive(Clone, Debug)]
pub struct AuthorizedPeer {
    secrets: watch::Receiver<Secrets>,
    shown: HeaderMap,
    route: OpenTo,
}

impl ClusterSecret {
    /// With an empty list, no secret is sent or required, as on nodes without tokens.
    pub fn new<S: AsRef<str>>(secrets: &[S]) -> Result<Self, ClusterSecretError> {
        let new = Self::default();
        new.change(secrets).map(|()| new)
    }

    /// Replaces the list of cluster secrets.
    pub fn change<S: AsRef<str>>(&self, secrets: &[S]) -> Result<(), ClusterSecretError> {
        let cluster = bearers(secrets, &self.0.borrow().replica)?;
        self.0.send_modify(|secrets| secrets.cluster = cluster);
        Ok(())
    }

    /// Replaces the list of replica secrets.
    pub fn change_replica<S: AsRef<str>>(&self, secrets: &[S]) -> Result<(), ClusterSecretError> {
        let replica = bearers(secrets, &self.0.borrow().cluster)?;
        self.0.send_modify(|secrets| secrets.replica = replica);
        Ok(())
    }

    /// Returns the `authorization` header with the cluster secret, or else the replica secret. Empty if there is neither.
    pub fn auth_header(&self) -> HeaderMap {
        let secrets = self.0.borrow();
        let first = secrets.all().take(1);
        first.map(|first| (AUTHORIZATION, first.clone())).collect()
    }

    /// Appends a space and an HMAC to `text`. If no secret is configured, the HMAC key is empty and gives no protection.
    pub fn sign(&self, text: &str) -> String {
        let secrets = self.0.borrow();
        append_hmac(secrets.all().next(), text)
    }

    /// Returns the text that a node has [signed](Self::sign) with a secret of either kind.
    pub fn verify<'t>(&self, given: &'t str) -> Option<&'t str> {
        let (text, _) = given.rsplit_once(' ')?;
        let is_by =
            |secret| bool::from(append_hmac(secret, text).as_bytes().ct_eq(given.as_bytes()));
        let secrets = self.0.borrow();
        let is_signed = match secrets.all().next() {
            Some(_) => secrets.all().map(Some).any(is_by),
            None => is_by(None),
        };
        is_signed.then_some(text)
    }

    /// Whether a text is a secret of either kind.
    pub fn contains(&self, text: &str) -> bool {
        let (given, secrets) = (format!("Bearer {text}"), self.0.borrow());
        secrets.all().fold(false, |known, secret| {
            known | bool::from(secret.as_bytes().ct_eq(given.as_bytes()))
        })
    }

    /// Admits a request whose headers carry the cluster secret.
    pub fn admit(&self, headers: &HeaderMap) -> Option<AuthorizedPeer> {
        self.admit_to(OpenTo::Voters, headers)
    }

    /// Admits a request whose headers carry either secret. It is only for routes that replicas need, and that change nothing.
    pub fn admit_replica(&self, headers: &HeaderMap) -> Option<AuthorizedPeer> {
        self.admit_to(OpenTo::Replicas, headers)
    }

    fn admit_to(&self, route: OpenTo, headers: &HeaderMap) -> Option<AuthorizedPeer> {
        let known = self.0.borrow().accepts(route, headers);
        known.then(|| AuthorizedPeer {
            secrets: self.0.subscribe(),
            shown: headers.clone(),
            route,
        })
    }
}

/// Turns secrets into `authorization` header values. Fails if one is also a secret of the `other` kind.
fn bearers<S: AsRef<str>>(
    secrets: &[S],
    other: &[HeaderValue],
) -> Result<Vec<HeaderValue>, ClusterSecretError> {
    let secrets = secrets.iter().map(|secret| {
        let bearer = HeaderValue::try_from(format!("Bearer {}", secret.as_ref()));
        let mut bearer = bearer.map_err(|_| ClusterSecretError::NotAscii)?;
        if other.contains(&bearer) {
            return Err(ClusterSecretError::Shared);
        }
        bearer.set_sensitive(true);
        Ok(bearer)
    });
    secrets.collect()
}

/// The signature is the first eight bytes of an HMAC-SHA-256, in hex.
fn append_hmac(secret: Option<&HeaderValue>, text: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.map_or(&[], HeaderValue::as_bytes));
    let tag = hmac::sign(&key, text.as_bytes());
    let first = tag.as_ref().first_chunk().expect("a tag has 32 bytes");
    format!("{text} {:016x}", u64::from_be_bytes(*first))
}

impl Secrets {
    /// Returns all secrets, cluster secrets first. A node sends the first one.
    fn all(&self) -> impl Iterator<Item = &HeaderValue> {
        self.cluster.iter().chain(&self.replica)
    }

    /// Whether `headers` authorize a request to `route`. If no secret is configured, only requests with an `Origin` header are
    /// rejected. That keeps web pages out: browsers send it with WebSockets and writes, and nodes never do.
    fn accepts(&self, route: OpenTo, headers: &HeaderMap) -> bool {
        if self.cluster.is_empty() && self.replica.is_empty() {
            return !headers.contains_key(ORIGIN);
        }
        let Some(given) = headers.get(AUTHORIZATION) else {
            return false;
        };
        let replica = match route {
            OpenTo::Voters => &[],
            OpenTo::Replicas => self.replica.as_slice(),
        };
        // Compare all secrets, even after a match, so that the time does not reveal which one matched.
        let known = self.cluster.iter().chain(replica);
        known.fold(false, |known, secret| {
            known | bool::from(secret.as_bytes().ct_eq(given.as_bytes()))
        })
    }
}

impl AuthorizedPeer {
    /// Resolves when the secret that the node sent is no longer valid.
    pub async fn revoked(&mut self) {
        let is_unknown = |secrets: &Secrets| !secrets.accepts(self.route, &self.shown);
        let expelled = self.secrets.wait_for(is_unknown);
        if expelled.await.is_err() {
            // The sender was dropped, so the secret can no longer change.
            std::future::pending().await
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn text_is_believed_only_if_a_known_secret_has_signed_it() {
        let voter = ClusterSecret::new(&["new", "old"]).unwrap();
        voter.change_replica(&["of replicas"]).unwrap();
        let by = |secrets: &[&str]| ClusterSecret::new(secrets).unwrap().sign("WEUR");
        for secret in ["new", "old", "of replicas"] {
            assert_eq!(voter.verify(&by(&[secret])), Some("WEUR"));
        }
        let other_text = by(&["new"]).replace("WEUR", "ENAM");
        for forged in [&by(&["guessed"]), &by(&[]), &other_text, "WEUR", "WEUR "] {
            assert_eq!(voter.verify(forged), None, "{forged}");
        }
        assert_eq!(ClusterSecret::default().verify(&by(&[])), Some("WEUR"));
    }

    #[test]
    fn page_of_a_browser_is_refused_where_no_secret_is_asked_for() {
        let (open, secret) = (ClusterSecret::default(), ClusterSecret::new(&["secret"]));
        let secret = secret.unwrap();
        let mut headers = open.auth_header();
        assert!(open.admit(&headers).is_some() && secret.admit(&headers).is_none());
        headers.extend(secret.auth_header());
        assert!(secret.admit(&headers).is_some());
        for origin in ["http://elsewhere.example", "http://127.0.0.1:8787", "null"] {
            headers.insert(ORIGIN, HeaderValue::from_static(origin));
            assert!(open.admit(&headers).is_none(), "{origin}");
            assert!(secret.admit(&headers).is_some(), "{origin}");
        }
        assert!(ClusterSecret::new(&["line\nbreak"]).is_err());
    }

    #[test]
    fn replica_secret_opens_only_the_routes_of_replicas_until_it_is_taken_out() {
        let voter = ClusterSecret::new(&["cluster"]).unwrap();
        let replica = ClusterSecret::default();
        voter.change_replica(&["new", "former"]).unwrap();
        replica.change_replica(&["former"]).unwrap();
        for node in [&voter, &replica] {
            assert!(node.admit(&replica.auth_header()).is_none());
            assert!(node.admit_replica(&HeaderMap::new()).is_none());
            assert!(node.admit_replica(&node.auth_header()).is_some());
        }
        assert!(voter.admit(&voter.auth_header()).is_some());
        let mut admitted = voter.admit_replica(&replica.auth_header()).unwrap();
        assert_eq!(voter.change(&["former"]), Err(ClusterSecretError::Shared));
        assert_eq!(
            voter.change_replica(&["cluster"]),
            Err(ClusterSecretError::Shared)
        );
        assert_eq!(admitted.revoked().now_or_never(), None);
        voter.change_replica(&["new"]).unwrap();
        assert_eq!(admitted.revoked().now_or_never(), Some(()));
    }

    #[test]
    fn node_with_the_former_secret_is_let_in_until_that_is_taken_out_and_then_expelled() {
        let secret = ClusterSecret::new(&["former"]).unwrap();
        let former = secret.auth_header();
        let mut admitted = secret.admit(&former).unwrap();
        secret.clone().change(&["new", "former"]).unwrap();
        assert_ne!(secret.auth_header(), former);
        assert!(secret.admit(&former).is_some() && secret.admit(&secret.auth_header()).is_some());
        assert_eq!(admitted.revoked().now_or_never(), None);
        secret.change(&["new"]).unwrap();
        assert!(secret.admit(&former).is_none());
        assert_eq!(admitted.revoked().now_or_never(), Some(()));
    }
}
