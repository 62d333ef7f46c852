//! How far this replica is behind, for its metrics and for `/ready`.
//!
//! A copy is behind from when it needs an image until it has received all that was committed. The whole stream is behind by the
//! time that its last probe took, or by the time for which its connections have [kept timing out](crate::stalls).
//!
//! `/ready` should fail only if another replica may do better. So it ignores lag in three cases:
//!
//! - The first image transfer of a new or previously up-to-date database. An import or a restore causes that at all replicas at once.
//! - A copy on demand. Another replica may not have it at all.
//! - The replica is disconnected. The cell may be down, and only replicas can then serve reads.

use std::sync::Weak;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use tidemark_host::Scrape;
use tidemark_protocol::{Failure, LocalId};

use crate::config::FAILOVER_TIMEOUT;
use crate::freshness::Behind;
use crate::state::ReplicaState;

/// Fails if clients should go to another node.
pub(crate) fn check_lag(state: &ReplicaState) -> Result<(), Failure> {
    // Without a source for this long, the cell may be down, so stay ready. A brief disconnect does not count.
    if state.own.disconnected_for() > FAILOVER_TIMEOUT {
        return Ok(());
    }
    let copies = copies_behind(state);
    let lag = lag(
        state,
        copies.iter().filter(|copy| !copy.affects_all_replicas),
    );
    let max = state.config.behind_max;
    if lag <= max {
        return Ok(());
    }
    // `/ready` needs no token, so the message must not name a database.
    let message = format!(
        "this replica is {lag:.0?} behind, more than {max:?}: use another node until it has caught up"
    );
    Err(Failure::unavailable(message))
}

fn copies_behind(state: &ReplicaState) -> Vec<Behind> {
    let mut all = Vec::new();
    let is_behind = |database: &LocalId| {
        let behind = state.copy(*database).and_then(|copy| {
            let mut behind = copy.behind()?;
            behind.affects_all_replicas |= !copy.stream().holds_catalogue;
            Some(behind)
        });
        all.extend(behind);
        behind.is_some()
    };
    state.resources.catching_up.lock().retain(is_behind);
    all
}

fn lag<'a>(state: &ReplicaState, copies: impl Iterator<Item = &'a Behind>) -> Duration {
    let times = copies.map(|copy| copy.since.elapsed());
    let of_stream = state.own.probes.latest().max(state.own.stalled_for());
    times.fold(of_stream, Duration::max)
}

#[derive(Debug)]
pub(crate) struct LagCollector(pub(crate) Weak<ReplicaState>);

impl Collector for LagCollector {
    fn encode(&self, encoder: DescriptorEncoder) -> std::fmt::Result {
        let Some(state) = self.0.upgrade() else {
            return Ok(());
        };
        let copies = copies_behind(&state);
        let mut out = Scrape::new(encoder, "tidemark_replica");
        let help = "Databases that needed an image and have not caught up yet";
        out.float("behind_databases", help, copies.len() as f64)?;
        let help = "Longest time that a database has been catching up, or the delay of replication";
        let seconds = lag(&state, copies.iter()).as_secs_f64();
        out.float("behind_seconds", help, seconds)
    }
}
