//! How a child replica chooses its source.
//!
//! 1. A new child first gets its cluster and cell from the upstream leader, because a parent may serve several cells. This also
//!    registers the child, so the registration does not stall the parent's stream later.
//! 2. It tries its parents in their order. The attempts are staggered and overlap, and the first that accepts is followed.
//! 3. Once each has failed, it also searches for the leader.
//! 4. While it follows anything but its first parent, it keeps trying the earlier ones.
//! 5. It leaves a parent that answers no probes.
//!
//! A parent that fails is never reported as a refused source, or as lacking this replica's state. The leader decides that in step 3.

use std::future::pending;
use std::time::Duration;

use futures_util::future::select_all;
use tidemark_host::{Backoff, jitter};
use tidemark_protocol::with_causes;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::StreamClient;
use super::byte_counter::ByteCounter;
use super::error::ConnectionError;
use super::handshake::{OpenStream, known_cell, open_stream};
use crate::sources::Source;

/// The delay before the next parent is tried in parallel.
const HEAD_START: Duration = Duration::from_millis(200);
/// The first and the longest pause between two tries of one parent.
const PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));
/// The timeout for a parent's next reply to a freshness probe.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

impl StreamClient {
    /// Searches until a parent or the leader accepts this replica. Begins after `pause`.
    pub(super) async fn find_source(&self, pause: Duration, backoff: &mut Backoff) -> OpenStream {
        let parents = self.state.resources.parents.as_slice();
        if parents.is_empty() {
            return self.search(pause, None, backoff).await;
        }
        sleep(pause).await;
        let is_new = !self.state.own.was_welcomed() && !self.stream.was_welcomed();
        if is_new || known_cell(&self.state, &self.stream).is_none() {
            let leader = self.search(Duration::ZERO, None, backoff).await;
            let Some(introduction) = leader.introduction else {
                return leader;
            };
            self.stream.upstream.get_or_init(|| introduction);
            self.stream.sources.follow(&Source {
                node: Some(leader.node),
                ..leader.source
            });
        }
        let failed = Semaphore::new(0);
        let leader = async {
            let all = u32::try_from(parents.len()).unwrap_or(u32::MAX);
            drop(timeout(REPLY_TIMEOUT, failed.acquire_many(all)).await);
            self.search(Duration::ZERO, None, backoff).await
        };
        tokio::select! {
            biased;
            parent = self.connect_to_any(parents, &failed) => parent,
            leader = leader => leader,
        }
    }

    /// Resolves when a parent that is preferred over `current` accepts this replica.
    pub(super) async fn find_better_parent(&self, current: &Source) -> OpenStream {
        let parents = &self.state.resources.parents;
        let rank = parents
            .iter()
            .position(|parent| current.is_parent && parent.is(current));
        let better = &parents[..rank.unwrap_or(parents.len())];
        if better.is_empty() {
            return pending().await;
        }
        sleep(PAUSES.0).await;
        self.connect_to_any(better, &Semaphore::new(0)).await
    }

    /// Tries these parents until one accepts. Each adds a permit to `failed` at its first failure.
    async fn connect_to_any(&self, parents: &[Source], failed: &Semaphore) -> OpenStream {
        let mut tries = Vec::new();
        for (rank, parent) in (0..).zip(parents) {
            tries.push(Box::pin(self.keep_trying(
                parent,
                HEAD_START * rank,
                failed,
            )));
        }
        select_all(tries).await.0
    }

    async fn keep_trying(
        &self,
        parent: &Source,
        mut pause: Duration,
        failed: &Semaphore,
    ) -> OpenStream {
        let connector = &*self.environment.connector;
        let mut backoff = Backoff::new(PAUSES.0, PAUSES.1);
        let mut last_reason = None;
        loop {
            sleep(pause).await;
            let error =
                match open_stream(&self.state, &self.stream, connector, parent.clone()).await {
                    Ok(opened) => return opened,
                    Err(error) => error,
                };
            self.state.metrics().disconnect(error.reason());
            failed.add_permits(usize::from(last_reason.is_none()));
            let reason = with_causes(&error);
            if last_reason.as_ref() != Some(&reason) {
                tracing::warn!(
                    parent = parent.url,
                    reason,
                    "cannot replicate from a parent"
                );
            }
            last_reason = Some(reason);
            pause = jitter(backoff.pause(), &*self.environment.random);
        }
    }

    /// Resolves when the parent has answered no probe for too long.
    pub(super) async fn wait_for_probe_timeout(&self, read: ByteCounter) -> ConnectionError {
        self.probes_unanswered(&read, REPLY_TIMEOUT).await;
        ConnectionError::Slow {
            doing: "the parent's answer to a probe",
            wait: REPLY_TIMEOUT,
        }
    }
}
