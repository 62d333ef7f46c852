//! Cuts off a replica that holds a lease, writes elsewhere, and reads at that replica as soon as the write is acknowledged.
//!
//! The replica cannot have the write. So the read is stale unless the write's answer has waited until the lease ran out. The
//! voters' clocks are 10 % faster than the replica's, so that they are the first to think that it has.

use std::time::Duration;

use tidemark_checker::{Outcome, Write};
use tidemark_model::api::{Answer, Api, ApiRequest};
use tidemark_protocol::{CellId, Reads, RequestId};
use tokio::time::{sleep, timeout};

use super::plain_reads::{HOLDER, set_reads, unless_faulted};
use super::worker::{INSERT, acknowledgement};
use super::{DATABASE, POLL_INTERVAL, PROGRESS_MAX, Workload, until};

/// A deadline that outlasts a lease.
const LONG: Duration = Duration::from_secs(30);
/// A deadline that ends before a lease does.
const SHORT: Duration = Duration::from_secs(1);

/// What happens while a replica that holds a lease is cut off.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum DuringCut {
    /// A client writes
    Write,
    /// A client writes with a short deadline, and retries
    Retry,
    /// The leader is cut off with the replica, and a client writes at its successor
    Election,
    /// The setting becomes `fresh`, and a client writes
    Fresh,
    /// The database moves, and a client writes in its new cell
    Move,
}

impl Workload {
    /// Runs the scenario, and checks its history.
    pub(super) async fn cut_holder(&self, during: DuringCut, api: &Api) -> Result<(), String> {
        let hosts = self.layout.hosts();
        let has_cells = self.layout.cells > 1;
        if has_cells {
            // This waits until all cells have joined.
            self.visit_all_cells(api).await?;
            self.move_to(api, 0).await?;
        }
        // A new leader may delay its answers. That is over after this write, and so cannot hide a missing wait.
        self.insert(api, &hosts[0], 1, LONG).await?;
        let leader = self.leader_other_than("").await?;
        self.demand_lease(api).await?;

        let is_cut =
            |host: &&String| *host == HOLDER || (during == DuringCut::Election && **host == leader);
        let (cut, others): (Vec<&String>, Vec<&String>) = hosts.iter().partition(is_cut);
        let mut links: Vec<(&str, &str)> = Vec::new();
        for one in &cut {
            links.extend(others.iter().map(|other| (one.as_str(), other.as_str())));
        }
        self.monitor.note(&format!("cut off {cut:?}"));
        for &(one, other) in &links {
            turmoil::hold(one, other);
        }
        let writes = timeout(PROGRESS_MAX, self.write_during(during, api, &leader)).await;
        writes.map_err(|_late| format!("no write is acknowledged while {HOLDER} is cut off"))??;
        self.read_plainly(api, HOLDER).await?;
        self.monitor.note("release");
        for &(one, other) in &links {
            turmoil::release(one, other);
        }

        self.demand_lease(api).await?;
        // The monitor must first get a new status from every node.
        sleep(SHORT).await;
        if has_cells {
            self.wait_for_rest().await?;
        }
        self.check_history(api).await
    }

    async fn write_during(&self, during: DuringCut, api: &Api, leader: &str) -> Result<(), String> {
        let (mut host, mut deadline) = (leader.to_owned(), LONG);
        match during {
            DuringCut::Write => {}
            DuringCut::Retry => deadline = SHORT,
            DuringCut::Election => host = self.leader_other_than(leader).await?,
            DuringCut::Fresh => {
                repeat(api, leader, &set_reads(Reads::Fresh).within(LONG)).await?;
            }
            DuringCut::Move => self.move_to(api, 1).await?,
        }
        self.insert(api, &host, 2, deadline).await
    }

    /// Waits until the home cell has a leader other than `old`, and returns its host.
    async fn leader_other_than(&self, old: &str) -> Result<String, String> {
        let leader = || self.monitor.leader(CellId::HOME).filter(|it| it != old);
        until("leader", || leader().is_some()).await?;
        leader().ok_or_else(|| "there is no leader".to_owned())
    }

    /// Sends a write until it is acknowledged, and records it.
    async fn insert(
        &self,
        api: &Api,
        host: &str,
        value: u64,
        deadline: Duration,
    ) -> Result<(), String> {
        let id = RequestId::new(uuid::Builder::from_u128(value.into()).into_uuid());
        let request = ApiRequest::query(DATABASE, INSERT).value(value).named(id);
        let invoked = self.recorder.now();
        let answer = repeat(api, host, &request.within(deadline)).await?;
        self.recorder.wrote(Write {
            value,
            request: Some(id),
            session: None,
            saw: None,
            invoked,
            returned: self.recorder.now(),
            fate: Outcome::Committed(acknowledgement(&answer)?),
        });
        // The checkers take a read that is sent at the same instant for concurrent.
        sleep(Duration::from_millis(1)).await;
        Ok(())
    }
}

/// Sends a request until it succeeds.
async fn repeat(api: &Api, host: &str, request: &ApiRequest) -> Result<Answer, String> {
    loop {
        let answer = unless_faulted(api.ask(host, request.clone()).await);
        match answer.map_err(|error| format!("{host}, {request}: {error}"))? {
            Some(answer) => return Ok(answer),
            None => sleep(POLL_INTERVAL).await,
        }
    }
}
