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
//!
//! A copy is *stalled* while it does not apply the transactions that it has received, as when the disk hangs. That always counts.

use std::sync::{Arc, Weak};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use tidemark_host::Scrape;
use tidemark_protocol::{Failure, LocalId};
use tokio::time::sleep;

use crate::config::FAILOVER_TIMEOUT;
use crate::freshness::Behind;
use crate::state::ReplicaState;

/// The time between two samples. A stall is counted in samples, so a pause of the whole process adds only one.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);

/// Fails if clients should go to another node.
pub(crate) fn check_lag(state: &ReplicaState) -> Result<(), Failure> {
    let max = state.config.behind_max;
    let is_stalled = *state.resources.longest_stall.lock() > max;
    // Without a source for this long, the cell may be down, so stay ready. A brief disconnect does not count.
    if !is_stalled && state.own.disconnected_for() > FAILOVER_TIMEOUT {
        return Ok(());
    }
    let copies = copies_behind(state);
    let lag = lag(
        state,
        copies.iter().filter(|copy| !copy.affects_all_replicas),
    );
    if lag <= max {
        return Ok(());
    }
    // `/ready` needs no token, so the message must not name a database.
    let message = format!(
        "this replica is {lag:.0?} behind, more than {max:?}: use another node until it has caught up"
    );
    Err(Failure::unavailable(message))
}

/// Samples the stalls of the copies until the replica stops. It never waits for a thread, which a hung disk may block.
pub(crate) async fn watch_progress(state: Arc<ReplicaState>) {
    let (stop, max) = (&state.stop, state.config.behind_max);
    while stop
        .run_until_cancelled(sleep(SAMPLE_EVERY))
        .await
        .is_some()
    {
        // A waiting transaction holds bytes of this pool, so an idle replica need not visit its copies.
        let is_idle = state.environment.budget.received_bytes.used() == 0;
        let copies = if is_idle { Vec::new() } else { state.copies() };
        let stalls = copies.iter().filter_map(|it| it.sample_stall(SAMPLE_EVERY));
        let stall = stalls.max().unwrap_or_default();
        let before = std::mem::replace(&mut *state.resources.longest_stall.lock(), stall);
        if stall > max && before <= max {
            tracing::warn!(
                ?stall,
                "this replica does not apply what it receives; check its disk"
            );
        } else if stall <= max && before > max {
            tracing::info!("this replica advances again");
        }
    }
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
    let stall = *state.resources.longest_stall.lock();
    times.fold(of_stream.max(stall), Duration::max)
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
