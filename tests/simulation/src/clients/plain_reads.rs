//! Clients that read without bookmarks under `fresh` and `global`, and must see every acknowledged write.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fastrand::Rng;
use serde_json::json;
use tidemark_checker::{Freshness, Read, Reply, hrana_read};
use tidemark_model::api::{Answer, Api, ApiError, ApiRequest, is_disk_fault};
use tidemark_protocol::{FailureKind, Reads};
use tokio::time::{Instant, sleep};

use super::worker::NEWEST;
use super::{DATABASE, POLL_INTERVAL, PROGRESS_MAX, Phase, Workload};

/// The replica that has all databases of the home cell, in every layout.
pub(super) const HOLDER: &str = "replica-1";
/// How long the holder gets to take a lease, before the setting and the move are requested again.
const LEASE_WAIT: Duration = Duration::from_secs(5);
/// After many lapses, a holder must first be steady for a minute.
const LEASE_EARNED_WITHIN: Duration = PROGRESS_MAX.saturating_add(Duration::from_secs(60));

impl Workload {
    /// Reads at one node until the clients stop. Counts the reads that a replica answers itself while faults are injected.
    pub(super) async fn keep_reading(self: Arc<Self>, host: String, api: Api, mut random: Rng) {
        while !self.stop.load(Ordering::Relaxed) {
            match self.read_plainly(&api, &host).await {
                Ok(count) if self.phase() == Phase::Working => {
                    self.replica_reads.fetch_add(count, Ordering::Relaxed);
                }
                Ok(_) => {}
                Err(violation) => self.monitor.violate(&violation),
            }
            sleep(self.rest.mul_f64(2.0 * random.f64())).await;
        }
    }

    /// Changes the setting between `global` and `fresh`. No reader waits for a change, because both make the same promise.
    pub(super) async fn keep_changing_reads(self: Arc<Self>, api: Api, mut random: Rng) {
        // A database that is moving may refuse an edit.
        let usual = [FailureKind::BadRequest];
        while !self.stop.load(Ordering::Relaxed) {
            let reads = match random.u32(..4) {
                0 => Reads::Fresh,
                _ => Reads::Global,
            };
            self.ask_anywhere(&api, &mut random, set_reads(reads), &usual)
                .await;
            sleep(Duration::from_millis(random.u64(..6_000))).await;
        }
    }

    /// Fails unless the [`HOLDER`] soon answers reads of both protocols itself. So no run passes by forwarding every read.
    pub(super) async fn demand_lease(&self, api: &Api) -> Result<(), String> {
        let (voter, began) = (&self.layout.hosts()[0], Instant::now());
        while began.elapsed() < LEASE_EARNED_WITHIN {
            if self.layout.cells > 1 {
                self.move_to(api, 0).await?;
            }
            // The reads show whether this has worked. An earlier request may still arrive, and undo it.
            drop(api.ask(voter, set_reads(Reads::Global)).await);
            let asked = Instant::now();
            while asked.elapsed() < LEASE_WAIT {
                if self.read_plainly(api, HOLDER).await? == 2 {
                    return Ok(());
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Err(format!(
            "{HOLDER} did not answer plain reads itself within {LEASE_EARNED_WITHIN:?}"
        ))
    }

    /// Reads through D1's API and Hrana at the same time. Returns how many of the two reads `host` answered itself, if it is a replica.
    pub(super) async fn read_plainly(&self, api: &Api, host: &str) -> Result<usize, String> {
        let nodes = tokio::try_join!(self.read_by_d1(api, host), self.read_by_hrana(api, host));
        let (d1, hrana) = nodes.map_err(|error| format!("{host}, a plain read: {error}"))?;
        let replica = self.layout.replicas().find(|(_, name)| name == host);
        let id = replica.map(|(node, _)| node.to_string());
        Ok([d1, hrana]
            .iter()
            .filter(|it| it.is_some() && **it == id)
            .count())
    }

    /// Records one read, and returns the id of the node that answered it.
    async fn read_by_d1(&self, api: &Api, host: &str) -> Result<Option<String>, String> {
        let invoked = self.recorder.now();
        let answer = api.ask(host, ApiRequest::query(DATABASE, NEWEST)).await;
        let Some(answer) = unless_faulted(answer)? else {
            return Ok(None);
        };
        self.recorder.read(Read {
            session: None,
            asked: Freshness::Acknowledged,
            invoked,
            returned: self.recorder.now(),
            position: answer.bookmark()?.claimed(),
            newest: answer.rows()?,
            node: answer.node()?,
        });
        answer.node().map(Some)
    }

    /// Like `read_by_d1`, in libSQL's protocol.
    async fn read_by_hrana(&self, api: &Api, host: &str) -> Result<Option<String>, String> {
        let invoked = self.recorder.now();
        let request = ApiRequest::pipeline(DATABASE, hrana_read(NEWEST));
        let answer = unless_faulted(api.ask(host, request).await)?;
        let Some(answer) =
            answer.filter(|it| !is_disk_fault(&it.json["results"][0]["error"].to_string()))
        else {
            return Ok(None);
        };
        let reply = Reply::Answer {
            position: answer.bookmark().ok().map(|it| it.claimed()),
            node: answer.node()?,
            json: answer.json,
        };
        self.recorder.hrana_reply(invoked, reply)
    }
}

pub(super) fn set_reads(reads: Reads) -> ApiRequest {
    ApiRequest::patch(DATABASE, json!({ "reads": reads }))
}

/// Returns `None` for a failure that a fault explains.
pub(super) fn unless_faulted(answer: Result<Answer, ApiError>) -> Result<Option<Answer>, String> {
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(ApiError::Nobody | ApiError::Silence) => Ok(None),
        Err(ApiError::Failed(kind, _)) if kind.retryable() => Ok(None),
        Err(refusal) => Err(format!("{refusal:?}")),
    }
}
