//! Searches for the leader by connecting to several nodes in parallel.
//!
//! A hung node accepts connections but never responds. So the client starts the next attempt after a short delay, and follows the
//! first node that accepts it. Earlier attempts keep running, because a distant node needs three round trips to accept.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidemark_host::Backoff;
use tidemark_protocol::{LocalId, with_causes};
use tokio::time::{Instant, sleep};

use super::StreamClient;
use super::error::ConnectionError;
use super::handshake::{OpenStream, open_stream};
use crate::config::FAILOVER_TIMEOUT;
use crate::sources::{Source, Sources};

/// The delay before the next node is tried in parallel.
const HEAD_START: Duration = Duration::from_millis(400);
/// Most nodes that are tried at a time.
const PARALLEL_ATTEMPTS_MAX: usize = 8;
/// The longest pause while there are several nodes to try, because one of them may win an election at any time.
const SEARCH_PAUSE_MAX: Duration = Duration::from_millis(300);
/// The longest pause while a new leader is expected.
const SUCCESSOR_PAUSE_MAX: Duration = Duration::from_millis(100);
/// How often a search logs the same failure of the same node.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// For this long a search does not log "not the leader" errors, which are normal during an election.
const NOT_LEADER_WARN_DELAY: Duration = Duration::from_secs(3);

impl StreamClient {
    /// Searches until a node accepts this replica. Begins after `pause`, and skips `except`, the current source.
    ///
    /// A current source that is not silent may only be slow. Requests then keep going to it, and the refusals of other nodes are
    /// neither logged nor counted.
    pub(super) async fn search(
        &self,
        mut pause: Duration,
        except: Option<&Source>,
        backoff: &mut Backoff,
    ) -> OpenStream {
        let (state, stream) = (&self.state, &self.stream);
        let connector = &*self.environment.connector;
        let has_source = except.is_some() && !stream.sources.is_silent();
        let next = if has_source {
            Sources::pick
        } else {
            Sources::next
        };
        let mut tried = FuturesUnordered::new();
        let mut busy: Vec<_> = except
            .iter()
            .map(|except| except.upstream.clone())
            .collect();
        let (mut named, began) = (None, Instant::now());
        let mut warned = BTreeMap::<_, Instant>::new();
        let mut due = pin!(sleep(pause));
        loop {
            tokio::select! {
                () = &mut due => {
                    if busy.len() < PARALLEL_ATTEMPTS_MAX
                        && let Some(source) = next(&stream.sources, named.take(), &busy)
                    {
                        busy.push(source.upstream.clone());
                        tried.push(async move {
                            (source.clone(), open_stream(state, stream, connector, source).await)
                        });
                    }
                    pause = HEAD_START;
                }
                Some((source, outcome)) = tried.next() => {
                    let error = match outcome {
                        // This is the node `except` under another address. Leave that address in `busy`, so that it is not retried.
                        Ok(opened) if except.is_some_and(|except| except.node == Some(opened.node)) => continue,
                        Ok(opened) => return opened,
                        Err(error) => error,
                    };
                    busy.retain(|upstream| *upstream != source.upstream);
                    named = error.leader().and_then(|leader| stream.sources.route_to(leader, &source));
                    named.take_if(|named| except.is_some_and(|except| except.is(named)));
                    if has_source {
                        continue;
                    }
                    pause = self.record_failure(&source.url, &error, backoff);
                    warned.retain(|_, at| at.elapsed() < WARN_EVERY);
                    let failure = (source.url.clone(), with_causes(&error));
                    if !error.is_from_node_that_does_not_lead() || began.elapsed() > NOT_LEADER_WARN_DELAY {
                        warned.entry(failure).or_insert_with_key(|(upstream, reason)| {
                            tracing::warn!(upstream, reason, "cannot replicate");
                            Instant::now()
                        });
                    }
                }
            }
            due.as_mut().reset(Instant::now() + pause);
        }
    }

    /// Records a failed or lost connection to `upstream`. Returns how long to pause before the next attempt.
    pub(super) fn record_failure(
        &self,
        upstream: &str,
        error: &ConnectionError,
        backoff: &mut Backoff,
    ) -> Duration {
        let (state, stream) = (&self.state, &self.stream);
        state.metrics().disconnect(error.reason());
        let several = stream.sources.has_several();
        let pause_max = if several {
            state.config.backoff_max.min(SEARCH_PAUSE_MAX)
        } else {
            state.config.backoff_max
        };
        let mut pause =
            tidemark_host::jitter(backoff.pause().min(pause_max), &*self.environment.random);
        if several && stream.disconnected_for() < FAILOVER_TIMEOUT {
            pause = pause.min(SUCCESSOR_PAUSE_MAX);
        }
        if let ConnectionError::Lacks { database } = error
            && *database != LocalId::CATALOGUE
        {
            stream.set_disputed(Some(*database));
        }
        if error.has_no_leader() {
            stream.sources.forget_refusal(upstream);
        } else if let Some(reason) = error.refusal()
            && stream.sources.refuse(upstream, reason.clone())
        {
            tracing::warn!(upstream, reason, "a source is refused");
        }
        pause
    }
}
