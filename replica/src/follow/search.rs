//! Looking for the node that leads, at several nodes at a time.
//!
//! A node that hangs takes connections and says nothing, whichever of its addresses is tried. So none is waited for
//! alone: the next one is tried as well after a moment, and the first that lets this node in is followed. One at the
//! other end of the world, which takes three round trips to do so, loses nothing by that.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidemark_host::Backoff;
use tidemark_protocol::{DatabaseId, with_causes};
use tokio::time::{Instant, sleep};

use super::Follower;
use super::dial::{Welcomed, dial};
use crate::config::SUCCESSOR_WAIT;
use crate::lost::Lost;
use crate::sources::Source;

/// Time for one node to let this one in before the next is tried as well.
const ALONE_WAIT: Duration = Duration::from_millis(400);
/// Most nodes that are tried at a time.
const TRIED_MAX: usize = 8;
/// Longest pause while there are several nodes to look at: one of them leads as soon as they agree.
const SEARCH_PAUSE_MAX: Duration = Duration::from_millis(300);
/// The same as long as a successor is expected.
const SUCCESSOR_PAUSE_MAX: Duration = Duration::from_millis(100);

impl Follower {
    /// Looks until a node lets this one in. Begins after `pause`, and leaves out `but`.
    pub(super) async fn search(
        &self,
        mut pause: Duration,
        but: Option<&Source>,
        backoff: &mut Backoff,
    ) -> Welcomed {
        let core = &self.core;
        let connector = &*self.environment.connector;
        let mut tried = FuturesUnordered::new();
        let mut busy: Vec<_> = but.iter().map(|but| but.upstream.clone()).collect();
        let mut told = None;
        let mut due = pin!(sleep(pause));
        loop {
            tokio::select! {
                () = &mut due => {
                    if busy.len() < TRIED_MAX
                        && let Some(source) = core.sources.next(told.take(), &busy)
                    {
                        busy.push(source.upstream.clone());
                        tried.push(async move {
                            (source.clone(), dial(core, connector, source).await)
                        });
                    }
                    pause = ALONE_WAIT;
                }
                Some((source, outcome)) = tried.next() => {
                    let lost = match outcome {
                        // By another of its addresses, which stays busy.
                        Ok(welcomed) if but.is_some_and(|but| but.node == Some(welcomed.node)) => continue,
                        Ok(welcomed) => return welcomed,
                        Err(lost) => lost,
                    };
                    busy.retain(|upstream| *upstream != source.upstream);
                    pause = self.note(&source.url, &lost, backoff);
                    told = lost.leader().and_then(|leader| core.sources.way_to(leader, &source));
                    told.take_if(|told| but.is_some_and(|but| but.is(told)));
                }
            }
            due.as_mut().reset(Instant::now() + pause);
        }
    }

    /// Takes note that there is no stream from this node; returns how long to pause.
    pub(super) fn note(&self, upstream: &str, lost: &Lost, backoff: &mut Backoff) -> Duration {
        let core = &self.core;
        core.metrics().disconnect(lost.reason());
        let several = core.sources.several();
        let pause_max = if several {
            core.config.backoff_max.min(SEARCH_PAUSE_MAX)
        } else {
            core.config.backoff_max
        };
        let mut pause =
            tidemark_host::jitter(backoff.pause().min(pause_max), &*self.environment.random);
        if several && core.alone_for() < SUCCESSOR_WAIT {
            pause = pause.min(SUCCESSOR_PAUSE_MAX);
        }
        if let Lost::Lacks { database } = lost
            && *database != DatabaseId::CATALOGUE
        {
            core.dispute(Some(*database));
        }
        if lost.is_vacant() {
            core.sources.forget_refusal(upstream);
        } else if let Some(reason) = lost.refusal()
            && core.sources.refuse(upstream, reason.clone())
        {
            tracing::warn!(upstream, reason, "a source is refused");
        }
        let reason = with_causes(lost);
        tracing::warn!(upstream, reason, ?pause, "no stream");
        pause
    }
}
