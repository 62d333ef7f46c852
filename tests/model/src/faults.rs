//! Aims faults at requests in flight.
//!
//! 1. It chooses a fault, and asks some clients for a write or for an action that has seldom met that fault.
//! 2. Each client stops just before one of the action's requests, and names its database's cell.
//! 3. The fault begins either before these requests are sent, or a moment after. It usually hits the first client's leader.
//! 4. When the fault has ended, a deposed leader often gets the leadership back, and the same databases often meet another fault.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::action::Action;
use crate::api::ApiRequest;
use crate::client::Client;
use crate::random::Random;
use crate::run::Run;

/// An orderly change of the leader. It needs nothing of the cluster but its API.
pub(crate) const HANDOVER: &str = "Handover";
/// A fault waits this long for the action at which it is aimed, and then comes anyway.
const AIM_MAX: Duration = Duration::from_millis(1500);
/// Each fault is aimed at the requests of this many clients.
const AIMED_CLIENTS: usize = 4;

/// With this, a client reports the cell of its next request. It then waits to be told at which node to send it.
pub(crate) type Trigger = oneshot::Sender<(u64, oneshot::Sender<Option<usize>>)>;

pub(crate) struct Faults<'a> {
    run: &'a Run<'a>,
    clients: &'a [Client<'a>],
    /// The faults that this run has turned on.
    faults: Vec<String>,
    /// The fault that deposes a leader without a restart. It is always on.
    deposing: String,
    random: Random,
}

impl<'a> Faults<'a> {
    pub(crate) fn new(
        run: &'a Run<'a>,
        clients: &'a [Client<'a>],
        known: &[String],
        seed: u64,
    ) -> Self {
        let random = Random::new(seed);
        Self {
            run,
            clients,
            deposing: known[0].clone(),
            faults: random.subset(known, 1 + random.below(5)),
            random,
        }
    }

    /// Injects faults for the time `work`, and leaves the cluster healed.
    pub(crate) async fn inject(&self, work: Duration) {
        // A client that is not served within its deadline ends the run, and this wait with it.
        while !self.clients.iter().all(Client::has_begun) {
            sleep(Duration::from_millis(100)).await;
        }
        let (end, mut client) = (Instant::now() + work, 0);
        while Instant::now() < end {
            if self.random.one_in(2) {
                client = self.random.below(self.clients.len());
                sleep(self.random.millis(300..2000)).await;
            }
            self.strike(client).await;
        }

        self.run.victim.set(None);
        self.run.is_over.set(true);
        self.run.journal.note(None, "the faults are over");
    }

    /// Aims one fault at the client `first` and those after it.
    async fn strike(&self, first: usize) {
        let Self { run, random, .. } = self;
        let fault = &if random.one_in(3) {
            self.deposing.clone()
        } else {
            random.pick(&self.faults)
        };
        let aim = async |client: &Client<'_>| {
            let (trigger, reached) = oneshot::channel();
            client.ask_for(self.action_for(fault, client), trigger);
            timeout(AIM_MAX, reached).await.ok()?.ok()
        };
        let aimed = (first..first + AIMED_CLIENTS).map(|at| &self.clients[at % self.clients.len()]);
        let waiting = Vec::from_iter(join_all(aimed.map(aim)).await.into_iter().flatten());
        let nodes = run.cluster.nodes();
        let targets = Vec::from_iter(
            (0..nodes.len()).filter(|it| fault == HANDOVER || run.cluster.may_hit(fault, *it)),
        );
        let leader = run
            .cluster
            .leader(waiting.first().map_or(0, |(cell, _)| *cell))
            .await;
        let victim =
            leader.filter(|it| targets.contains(it) && (fault == HANDOVER || !random.one_in(4)));
        let victim = victim.unwrap_or_else(|| random.pick(&targets));
        let cell = nodes[victim].cell().unwrap_or_default();
        let leader = run.cluster.leader(cell).await;
        let release = move || {
            for (_, go) in waiting {
                // The client has ended if it no longer waits.
                let _ = go.send((!random.one_in(3)).then_some(victim));
            }
        };

        run.victim.set(Some(victim));
        let has_begun = if random.one_in(2) {
            let has_begun = self.begin(fault, victim).await;
            release();
            has_begun
        } else {
            release();
            // Requests take from a millisecond to some hundred, depending on the cluster and the action.
            sleep(random.millis(0..256) / (1 << random.below(9))).await;
            self.begin(fault, victim).await
        };
        if !has_begun {
            return;
        }
        if random.one_in(4) {
            sleep(random.millis(0..1000)).await;
            let other = random.pick(&[victim, random.below(nodes.len())]);
            self.begin(&random.pick(&self.faults), other).await;
        }
        // Many faults end soon after another node leads, so that the old leader has missed only a few steps.
        let ends_early = leader == Some(victim) && !random.one_in(3);
        let shortest_ms = if ends_early && *fault == self.deposing {
            3000
        } else {
            100
        };
        let end = Instant::now()
            + random.millis(
                shortest_ms..if fault == HANDOVER {
                    shortest_ms + 1000
                } else {
                    5000
                },
            );
        while Instant::now() < end {
            sleep(random.millis(100..600)).await;
            if ends_early
                && run
                    .cluster
                    .leader(cell)
                    .await
                    .is_some_and(|it| Some(it) != leader)
            {
                sleep(random.millis(0..1000)).await;
                break;
            }
        }
        run.journal.note(None, "the faults end");
        run.cluster.heal().await;
        run.journal.end_faults();

        if leader == Some(victim) && !random.one_in(5) {
            self.give_leadership_back(cell, victim).await;
        }
    }

    /// Lets a former leader lead again, as soon as it has caught up.
    async fn give_leadership_back(&self, cell: u64, former: usize) {
        for _ in 0..5 {
            sleep(self.random.millis(0..500)).await;
            if self.run.cluster.leader(cell).await == Some(former) {
                return;
            }
            if self.hand_over(cell, Some(former)).await {
                return self.run.journal.count("deposed leaders that led again");
            }
        }
    }

    /// Usually chooses a write or an edit, and otherwise the action that has met the fault least often.
    fn action_for(&self, fault: &str, client: &Client<'_>) -> Action {
        let mut actions = client.actions().to_vec();
        actions.rotate_left(self.random.below(client.actions().len()));
        let rarest = actions
            .into_iter()
            .min_by_key(|it| self.run.journal.pair(fault, it));
        let write = self.random.pick(&[
            Action::Write,
            Action::Burst,
            Action::Migrate,
            Action::Migrate,
            Action::Migrate,
            Action::Edit,
            Action::Edit,
            Action::Edit,
        ]);
        rarest.filter(|_| self.random.one_in(3)).unwrap_or(write)
    }

    async fn begin(&self, fault: &str, victim: usize) -> bool {
        let (run, node) = (self.run, &self.run.cluster.nodes()[victim]);
        let has_begun = match (fault, node.cell()) {
            (HANDOVER, Some(cell)) => self.hand_over(cell, None).await,
            (HANDOVER, None) => false,
            _ => run.cluster.begin(fault, victim).await,
        };
        if has_begun {
            run.journal
                .note(None, &format!("FAULT {fault} at {}", node.name));
            run.journal.begin_fault(fault);
        }
        has_begun
    }

    /// Asks a cell's leader to hand over, to the node `to` or to any other. Returns whether it has.
    async fn hand_over(&self, cell: u64, to: Option<usize>) -> bool {
        let (run, nodes) = (self.run, self.run.cluster.nodes());
        let Some(leader) = run.cluster.leader(cell).await.filter(|it| Some(*it) != to) else {
            return false;
        };
        let to = to.and_then(|to| nodes[to].voter).map(|(id, _)| id);
        let request =
            ApiRequest::post("/tidemark/v1/cell/transfer".to_owned(), json!({ "to": to }));
        let answer = run
            .api
            .ask(&nodes[leader].url, request.token(&run.cluster.secret()))
            .await;
        let successor = answer.ok().map(|it| it.json["leader"].clone());
        let successor = nodes
            .iter()
            .find(|it| successor == it.voter.map(|(id, _)| json!(id)) && it.voter.is_some());
        if let Some(successor) = successor {
            run.journal.note(
                None,
                &format!("{} hands over to {}", nodes[leader].name, successor.name),
            );
        }
        successor.is_some()
    }
}
