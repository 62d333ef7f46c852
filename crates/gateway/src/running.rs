//! Keeps the ids of the clients' requests that this node has received and not yet answered.
//!
//! A client that cannot set TCP options, such as one in JavaScript, asks `/health` for its request when the answer is late. That
//! distinguishes a slow request from a dead connection.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use axum::http::HeaderMap;
use parking_lot::Mutex;
use tidemark_protocol::RequestId;

use crate::http::header;

pub(crate) struct RunningRequests {
    /// The base URLs that lead to this node and no other.
    urls: Vec<String>,
    /// The number of running tries of each request. The limits on connections bound its size.
    tries: Mutex<HashMap<RequestId, usize>>,
}

impl RunningRequests {
    pub(crate) fn new(urls: &[String]) -> Self {
        Self {
            urls: urls.to_vec(),
            tries: Mutex::default(),
        }
    }

    /// Lists a request until the result is dropped. Returns `None` if the request has no id.
    pub(crate) fn track(&self, head: &HeaderMap) -> Option<Running<'_>> {
        let id: RequestId = header::parsed(head, header::REQUEST_ID)?;
        *self.tries.lock().entry(id).or_default() += 1;
        Some(Running { requests: self, id })
    }

    /// Returns whether a request that was sent to `url` runs. Returns `None` if the URL is not this node's own, because a load
    /// balancer may then have given the request to another node.
    pub(crate) fn contains(&self, url: &str, id: RequestId) -> Option<bool> {
        let is_own = self.urls.iter().any(|own| own.trim_end_matches('/') == url);
        is_own.then(|| self.tries.lock().contains_key(&id))
    }
}

/// One running try of a request.
pub(crate) struct Running<'r> {
    requests: &'r RunningRequests,
    id: RequestId,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut tries = self.requests.tries.lock();
        if let Entry::Occupied(mut count) = tries.entry(self.id) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
