//! Breaks the links of one voter halfway, and demands progress while the fault lasts.
//!
//! The other voters are a sound majority, which every other node reaches. So no other node may lack a [`Service`] for longer
//! than [`LACK_MAX_MS`]. The victim may, but a live query that does not advance must then say that it is stale, and after
//! [`STUCK_MAX_MS`] the node must fail `/ready`. A victim that only lost its open connections must serve like the others.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use fastrand::Rng;
use tidemark_model::api::Api;
use tidemark_protocol::CellId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::probe::{Observations, PROBED, Probe, Service};
use super::{POLL_INTERVAL, Phase, Workload, until};
use crate::layout::cell_of;
use crate::world::links::{AimedFault, LinkFault, Links};

/// The longest time without a service.
const LACK_MAX_MS: u64 = 10_000;
/// How long a victim may pass `/ready` without a service. A leader must first be replaced, and then see that it is behind.
const STUCK_MAX_MS: u64 = 2 * LACK_MAX_MS;
/// A victim that recovers may say so this long before its clients succeed again.
const RECOVERY_MS: u64 = 2_000;
/// How far the term may rise through one fault and its end. An election may need several rounds.
const TERMS_MAX: u64 = 4;
/// How long a scripted fault lasts.
const SCRIPTED_MS: u64 = 25_000;
/// How many faults of a random run come alone, so that progress can be demanded.
const ALONE_COUNT: usize = 3;
/// How long a random fault lasts if it comes alone.
const ALONE_MS: Range<u64> = 25_000..45_000;
/// How long a fault, or the pause after it, lasts beside the other faults.
const MIXED_MS: Range<u64> = 500..12_000;

/// The voter whose links break.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Victim {
    Leader,
    Follower,
}

/// The plan for one fault.
pub(super) struct Plan {
    kind: LinkFault,
    victim: Victim,
    lasts_ms: u64,
}

impl Plan {
    pub(super) fn scripted(kind: LinkFault, victim: Victim) -> Self {
        Self {
            kind,
            victim,
            lasts_ms: SCRIPTED_MS,
        }
    }

    /// Draws the faults with which a random run begins.
    pub(super) fn drawn_alone(random: &mut Rng) -> Vec<Self> {
        Vec::from_iter((0..ALONE_COUNT).map(|_| Self::drawn(random, ALONE_MS)))
    }

    fn drawn(random: &mut Rng, lasts_ms: Range<u64>) -> Self {
        let kinds = LinkFault::value_variants();
        Self {
            kind: kinds[random.usize(..kinds.len())],
            victim: [Victim::Leader, Victim::Follower][random.usize(..2)],
            lasts_ms: random.u64(lasts_ms),
        }
    }
}

impl Workload {
    /// Injects one fault after another. All nodes must serve before and after each.
    pub(super) async fn demand_progress(
        &self,
        links: &Links,
        plans: &[Plan],
        api: &Api,
        random: &mut Rng,
    ) -> Result<(), String> {
        self.make_the_table(PROBED, api, random).await?;
        let mut clients = JoinSet::new();
        let mut probes = Vec::new();
        for host in self.layout.hosts() {
            probes.push(Probe::start(
                host,
                &self.monitor,
                random.fork(),
                &mut clients,
            ));
        }
        self.until_all_serve(&probes).await?;
        for plan in plans {
            if plan.kind == LinkFault::LostConnections {
                for probe in &probes {
                    probe.fill_pool().await;
                }
            }
            until("leader", || self.probed_cell().is_some()).await?;
            let cell = self.probed_cell().ok_or("there is no leader")?;
            let fault = self.aim(plan, cell, random).ok_or("there is no victim")?;
            let (term, dropped, begin_ms) = (self.term(cell), links.dropped(), self.now_ms());
            let end_ms = begin_ms + plan.lasts_ms;
            let what = format!(
                "{:?} at {} ({:?}) from {begin_ms} to {end_ms} ms",
                plan.kind, fault.victim, plan.victim
            );
            self.monitor.note(&what);
            links.inject(fault.clone());
            let mut found = self.find_lacks(&probes, &fault, begin_ms..end_ms).await;
            self.monitor.note("whole links");
            links.heal();
            if links.dropped() == dropped {
                found.push("the fault dropped no message".to_owned());
            }
            found.extend(self.until_all_serve(&probes).await.err());
            let new_term = self.term(cell);
            if new_term > term + TERMS_MAX {
                found.push(format!("the term rose from {term} to {new_term}"));
            }
            if !found.is_empty() {
                return Err(format!("{what}: {}", found.join("; ")));
            }
        }
        Ok(())
    }

    /// Injects faults for as long as the main loop injects its own. Together they may leave no majority, so only safety counts.
    pub(super) async fn keep_breaking_links(self: Arc<Self>, links: Arc<Links>, mut random: Rng) {
        while self.phase() == Phase::Working {
            let plan = Plan::drawn(&mut random, MIXED_MS);
            let cell = CellId(u32::try_from(random.u64(..self.layout.cells)).expect("a handful"));
            if let Some(fault) = self.aim(&plan, cell, &mut random) {
                self.monitor
                    .note(&format!("{:?} at {}", fault.kind, fault.victim));
                links.inject(fault);
                let end_ms = self.now_ms() + plan.lasts_ms;
                while self.now_ms() < end_ms && self.phase() == Phase::Working {
                    sleep(POLL_INTERVAL).await;
                }
                self.monitor.note("whole links");
                links.heal();
            }
            sleep(Duration::from_millis(random.u64(MIXED_MS))).await;
        }
    }

    /// Waits until each node has given each service once more.
    async fn until_all_serve(&self, probes: &[Arc<Probe>]) -> Result<(), String> {
        let begin_ms = self.now_ms();
        let lacks = || {
            let mut lacks = Vec::new();
            for probe in probes {
                let seen = probe.seen();
                for service in Service::ALL {
                    let time_ms = seen.served_ms(service)..self.now_ms();
                    if time_ms.start <= begin_ms {
                        lacks.push(describe(&probe.host, service, &time_ms, "", &seen));
                    }
                }
            }
            lacks
        };
        let served = until("service over whole links", || lacks().is_empty()).await;
        served.map_err(|late| format!("{late}: {}", lacks().join("; ")))
    }

    /// Watches the probes until the fault ends, and describes each lack of a service that is not allowed.
    async fn find_lacks(
        &self,
        probes: &[Arc<Probe>],
        fault: &AimedFault,
        fault_ms: Range<u64>,
    ) -> Vec<String> {
        let mut lacks = BTreeMap::new();
        while self.now_ms() < fault_ms.end {
            sleep(POLL_INTERVAL).await;
            for probe in probes {
                let (host, seen, now_ms) = (&probe.host, probe.seen(), self.now_ms());
                let is_sound = *host != fault.victim || fault.kind == LinkFault::LostConnections;
                let has_lasted =
                    |since: Option<u64>| since.is_some_and(|it| it + RECOVERY_MS < now_ms);
                for service in Service::ALL {
                    let from_ms = seen.served_ms(service).max(fault_ms.start);
                    if now_ms <= from_ms + LACK_MAX_MS {
                        continue;
                    }
                    let remark = if is_sound {
                        ", though a sound majority was in reach"
                    } else if service == Service::LiveQuery && has_lasted(seen.fresh_since_ms) {
                        ", and did not say that it is stale"
                    } else if now_ms > from_ms + STUCK_MAX_MS && has_lasted(seen.ready_since_ms) {
                        ", but passed /ready"
                    } else {
                        continue;
                    };
                    let text = describe(host, service, &(from_ms..now_ms), remark, &seen);
                    lacks.insert((host.clone(), service, from_ms, remark), text);
                }
            }
        }
        lacks.into_values().collect()
    }

    /// Chooses the victim among the voters of `cell`, if it has a leader.
    fn aim(&self, plan: &Plan, cell: CellId, random: &mut Rng) -> Option<AimedFault> {
        let leader = self.monitor.leader(cell)?;
        let voters = self.layout.voters().filter(|it| cell_of(it.0) == cell);
        let voters = Vec::from_iter(voters.map(|(_, host)| host));
        let mut candidates = voters.clone();
        candidates.retain(|host| (*host == leader) == (plan.victim == Victim::Leader));
        Some(AimedFault {
            kind: plan.kind,
            victim: random.choice(candidates)?,
            voters,
        })
    }

    /// The cell whose leader has the probes' database.
    fn probed_cell(&self) -> Option<CellId> {
        let mut leaders = self.monitor.last().into_values().filter(|it| it.leading);
        let owner = leaders.find(|it| it.databases.iter().any(|one| one.name == PROBED));
        owner.map(|it| cell_of(it.node))
    }

    /// The highest term that a node of `cell` reports.
    fn term(&self, cell: CellId) -> u64 {
        let nodes = self.monitor.last().into_values();
        let of_cell = nodes.filter(|it| cell_of(it.node) == cell);
        of_cell.map(|it| it.term.0).max().unwrap_or(0)
    }

    fn now_ms(&self) -> u64 {
        self.monitor.time().ms()
    }
}

fn describe(
    host: &str,
    service: Service,
    time_ms: &Range<u64>,
    remark: &str,
    seen: &Observations,
) -> String {
    let (lack, error) = (service.lack(), seen.last_error(service));
    let Range { start, end } = time_ms;
    format!("{host} {lack} from {start} to {end} ms{remark} (last error: {error})")
}
