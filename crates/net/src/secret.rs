//! The secret with which the nodes of a cluster authenticate: every request carries `authorization: Bearer SECRET`.

use std::sync::Arc;

use hyper::http::header::{AUTHORIZATION, ORIGIN};
use hyper::http::{HeaderMap, HeaderValue};
use subtle::ConstantTimeEq;
use tokio::sync::watch;

/// The cluster secret. During a rotation there are several: a node sends the first and accepts each. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct ClusterSecret(Arc<watch::Sender<Secrets>>);

/// As they are in the header.
#[derive(Clone, Debug, Default)]
struct Secrets(Vec<HeaderValue>);

/// A secret cannot be sent in a header.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a cluster secret is not of visible ASCII")]
pub struct ClusterSecretError;

/// A node that has shown the secret.
#[derive(Debug)]
pub struct Admitted {
    secrets: watch::Receiver<Secrets>,
    shown: HeaderMap,
}

impl ClusterSecret {
    /// With an empty list, no secret is sent or required, as on nodes that listen only on loopback.
    pub fn new<S: AsRef<str>>(secrets: &[S]) -> Result<Self, ClusterSecretError> {
        let secrets = Secrets::new(secrets)?;
        Ok(Self(Arc::new(watch::Sender::new(secrets))))
    }

    /// Replaces the list of secrets.
    pub fn change<S: AsRef<str>>(&self, secrets: &[S]) -> Result<(), ClusterSecretError> {
        self.0.send_replace(Secrets::new(secrets)?);
        Ok(())
    }

    /// The header that shows the secret, if there is one.
    pub fn shown(&self) -> HeaderMap {
        let secrets = self.0.borrow();
        let first = secrets.0.first();
        first
            .map(|first| (AUTHORIZATION, first.clone()))
            .into_iter()
            .collect()
    }

    /// Admits a request whose headers carry a valid secret.
    pub fn admit(&self, headers: &HeaderMap) -> Option<Admitted> {
        let known = self.0.borrow().know(headers);
        known.then(|| Admitted {
            secrets: self.0.subscribe(),
            shown: headers.clone(),
        })
    }
}

impl Secrets {
    fn new<S: AsRef<str>>(secrets: &[S]) -> Result<Self, ClusterSecretError> {
        let secrets = secrets.iter().map(|secret| {
            let bearer = HeaderValue::try_from(format!("Bearer {}", secret.as_ref()));
            let mut bearer = bearer.map_err(|_| ClusterSecretError)?;
            bearer.set_sensitive(true);
            Ok(bearer)
        });
        secrets.collect::<Result<_, _>>().map(Self)
    }

    /// Without a secret, any web page could send requests through a browser. Browsers set `Origin` on WebSockets and on all
    /// requests that may change something, and nodes never do.
    fn know(&self, headers: &HeaderMap) -> bool {
        if self.0.is_empty() {
            return !headers.contains_key(ORIGIN);
        }
        let Some(given) = headers.get(AUTHORIZATION) else {
            return false;
        };
        // Compare all secrets, even after a match, so that the time does not reveal which one matched.
        let known = self.0.iter();
        known.fold(false, |known, secret| {
            known | bool::from(secret.as_bytes().ct_eq(given.as_bytes()))
        })
    }
}

impl Admitted {
    /// Resolves when the secret that the node sent is no longer valid.
    pub async fn expelled(&mut self) {
        let Self { secrets, shown } = self;
        let expelled = secrets.wait_for(|secrets| !secrets.know(shown));
        if expelled.await.is_err() {
            // Nobody can change the secret any more.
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
    fn page_of_a_browser_is_refused_where_no_secret_is_asked_for() {
        let (open, secret) = (ClusterSecret::default(), ClusterSecret::new(&["secret"]));
        let secret = secret.unwrap();
        let mut headers = open.shown();
        assert!(open.admit(&headers).is_some() && secret.admit(&headers).is_none());
        headers.extend(secret.shown());
        assert!(secret.admit(&headers).is_some());
        for origin in ["http://elsewhere.example", "http://127.0.0.1:8787", "null"] {
            headers.insert(ORIGIN, HeaderValue::from_static(origin));
            assert!(open.admit(&headers).is_none(), "{origin}");
            assert!(secret.admit(&headers).is_some(), "{origin}");
        }
        assert!(ClusterSecret::new(&["line\nbreak"]).is_err());
    }

    #[test]
    fn node_with_the_former_secret_is_let_in_until_that_is_taken_out_and_then_expelled() {
        let secret = ClusterSecret::new(&["former"]).unwrap();
        let former = secret.shown();
        let mut admitted = secret.admit(&former).unwrap();
        secret.clone().change(&["new", "former"]).unwrap();
        assert_ne!(secret.shown(), former);
        assert!(secret.admit(&former).is_some() && secret.admit(&secret.shown()).is_some());
        assert_eq!(admitted.expelled().now_or_never(), None);
        secret.change(&["new"]).unwrap();
        assert!(secret.admit(&former).is_none());
        assert_eq!(admitted.expelled().now_or_never(), Some(()));
    }
}
