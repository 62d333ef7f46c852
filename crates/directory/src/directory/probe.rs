//! Finds out which voter leads another cell.
//!
//! A node is not notified of elections in other cells. So when an answer is late or a voter does not serve, the node asks all voters
//! at once. The requests that wait for a cell share one probe. A cell without waiting requests is not probed.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidemark_net::PeerRequest;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{DatabaseId, headers};
use tokio::time::{Instant, sleep};

use super::Directory;
use crate::messages::NAMES_PATH;

/// A cell that has shown no leader for this long has an outage.
const ELECTION_MAX: Duration = Duration::from_secs(4);
/// A cell's leaderless state expires after this long without a probe.
const LEADERLESS_TTL: Duration = Duration::from_secs(10);
/// Time for a connection with TLS and a round trip, around the world.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// While one voter is silent, the others are asked again at this interval.
const REPROBE_DELAY: Duration = Duration::from_millis(100);
/// How often a cell is probed while an answer is late.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// The period during which no leader of a cell was found.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leaderless {
    since: Instant,
    last: Instant,
}

impl Directory {
    /// Returns how much longer a request should wait for a cell's leader. It is zero during an outage.
    pub fn election_wait(&self, cell: CellId) -> Duration {
        let leaderless = self
            .leaderless(cell)
            .map(|leaderless| leaderless.since.elapsed());
        ELECTION_MAX.saturating_sub(leaderless.unwrap_or_default())
    }

    /// Whether the last search for a cell's leader failed.
    pub fn is_leaderless(&self, cell: CellId) -> bool {
        self.leaderless(cell).is_some()
    }

    fn leaderless(&self, cell: CellId) -> Option<Leaderless> {
        let leaderless = self.hints.lock().get(&cell)?.leaderless;
        leaderless.filter(|leaderless| leaderless.last.elapsed() < LEADERLESS_TTL)
    }

    pub(super) fn mark_leaderless(&self, cell: CellId) {
        let last = Instant::now();
        let since = self
            .leaderless(cell)
            .map_or(last, |leaderless| leaderless.since);
        self.hints.lock().entry(cell).or_default().leaderless = Some(Leaderless { since, last });
    }

    /// Returns the voter that answers as a cell's leader. A probe that ended less than `age_max` ago is not repeated.
    pub async fn probe(&self, cell: CellId, age_max: Duration) -> Option<String> {
        let asked = Instant::now();
        let probed = Arc::clone(&self.hints.lock().entry(cell).or_default().probed);
        let mut ended = probed.lock().await;
        if ended.is_none_or(|ended| ended + age_max <= asked) {
            match self.ask_voters(cell).await {
                Some(url) => self.note_leader(cell, url),
                None => self.mark_leaderless(cell),
            }
            *ended = Some(Instant::now());
        }
        self.leader(cell).filter(|_| !self.is_leaderless(cell))
    }

    /// Resolves once another voter than `url` leads the cell.
    pub(super) async fn leader_changed(&self, cell: CellId, url: &str) {
        loop {
            sleep(PROBE_INTERVAL).await;
            if self.urls(cell).len() > 1
                && let Some(leader) = self.probe(cell, PROBE_INTERVAL).await
                && leader != url
                && !self.ask_voter(cell, url).await.0
            {
                return;
            }
        }
    }

    /// Probes the voters until one responds as the leader, or each has responded or timed out once.
    async fn ask_voters(&self, cell: CellId) -> Option<String> {
        let mut urls = self.urls(cell);
        urls.extend(self.leader(cell).filter(|url| !urls.contains(url)));
        let ask = |url: String, is_first: bool| async move {
            if !is_first {
                sleep(REPROBE_DELAY).await;
            }
            (self.ask_voter(cell, &url).await, url, is_first)
        };
        let mut answers: FuturesUnordered<_> =
            urls.iter().map(|it| ask(it.clone(), true)).collect();
        let mut answered = 0;
        while answered < urls.len() {
            let ((leads, named), url, is_first) = answers.next().await?;
            if leads {
                return Some(url);
            }
            answered += usize::from(is_first);
            answers.push(ask(url, false));
            // The leader may have joined its cell after the list was made.
            if let Some(named) = named.filter(|named| !urls.contains(named)) {
                urls.push(named.clone());
                answers.push(ask(named, true));
            }
        }
        None
    }

    /// Whether the node at `url` answers that it does not lead the cell. Silence and a missing route prove nothing.
    pub async fn denies_leading(&self, cell: CellId, url: &str) -> bool {
        let request = self.leadership_request(cell, url);
        let sent = request.exchange(PROBE_TIMEOUT, ANSWER_BYTES_MAX);
        sent.await
            .is_ok_and(|answer| answer.status().is_server_error())
    }

    /// Builds a request that succeeds only at the cell's leader.
    fn leadership_request(&self, cell: CellId, url: &str) -> PeerRequest {
        let path = format!("{NAMES_PATH}/{}?local=true", DatabaseId::CATALOGUE);
        self.client.get(url, &path).header(headers::CELL, cell.0)
    }

    /// Returns whether a voter leads, and otherwise the leader that it names.
    async fn ask_voter(&self, cell: CellId, url: &str) -> (bool, Option<String>) {
        let request = self.leadership_request(cell, url);
        let sent = request.exchange(PROBE_TIMEOUT, ANSWER_BYTES_MAX);
        sent.await.map_or((false, None), |answer| {
            (
                answer.status().is_success(),
                self.named_leader(cell, answer.headers()),
            )
        })
    }
}
