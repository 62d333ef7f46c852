//! The simulated cluster as the workload of `tidemark-model` sees it.
//!
//! Only the main loop may change the network and the hosts. So the workload leaves [`Order`]s for it, and waits until they are done.

use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clap::ValueEnum as _;
use futures_util::future::LocalBoxFuture;
use tidemark_host::Connector;
use tidemark_model::{Cluster, Node, Restored};
use tidemark_protocol::CellId;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::backups;
use crate::faults::{Kind, kinds_of};
use crate::machines::Power;
use crate::node::{SECRET, Site, url};
use crate::world::disk::lock;
use crate::world::links::{AimedFault, LinkFault};
use crate::world::net::SimConnector;
use crate::world::store::Trouble;
use crate::world::time::TICK;

/// The node stops as after SIGTERM, and starts again.
const STOP: &str = "Stop";
const STORE_AWAY: &str = "StoreAway";
const SLOW_STORE: &str = "SlowStore";
/// Each request to a slow store takes this long.
const STORE_DELAY: Duration = Duration::from_millis(700);

/// A fault to inject at a node, or with `None` the end of all faults. The answer says whether it was possible.
pub(crate) type Order = (Option<(Kind, usize)>, oneshot::Sender<bool>);

pub(crate) struct SimulatedCluster {
    pub(crate) sites: Vec<Arc<Site>>,
    pub(crate) orders: Arc<Mutex<Vec<Order>>>,
    pub(crate) keeps_time: Cell<bool>,
    pub(crate) has_sound_disks: Cell<bool>,
}

impl SimulatedCluster {
    async fn order(&self, fault: Option<(Kind, usize)>) -> bool {
        let (answer, answered) = oneshot::channel();
        lock(&self.orders).push((fault, answer));
        answered.await.expect("the main loop answers every order")
    }

    fn break_links(&self, kind: LinkFault, victim: &Site) -> bool {
        let links = victim
            .links
            .as_ref()
            .filter(|_| victim.votes_in().is_some());
        let voters = self
            .sites
            .iter()
            .filter(|it| it.votes_in() == victim.votes_in());
        let fault = AimedFault {
            kind,
            victim: victim.name.clone(),
            voters: voters.map(|it| it.name.clone()).collect(),
        };
        links.map(|links| links.inject(fault)).is_some()
    }

    fn trouble_store(&self, trouble: Trouble) -> bool {
        let store = self.sites[0].store.as_ref();
        store.map(|store| store.set_trouble(trouble)).is_some()
    }
}

impl Cluster for SimulatedCluster {
    fn nodes(&self) -> Vec<Node> {
        let node = |site: &Arc<Site>| Node {
            name: site.name.clone(),
            url: url(&site.name),
            voter: site.votes_in().map(|cell| (site.node, cell.0.into())),
        };
        self.sites.iter().map(node).collect()
    }

    fn connector(&self) -> Arc<dyn Connector> {
        Arc::new(SimConnector::default())
    }

    fn secret(&self) -> String {
        SECRET.to_owned()
    }

    fn unix_ms(&self) -> u64 {
        self.sites[0].time.unix_ms()
    }

    fn keeps_time(&self) -> bool {
        self.keeps_time.get()
    }

    fn has_sound_disks(&self) -> bool {
        self.has_sound_disks.get()
    }

    fn expect_new_copies(&self, uuid: &str) {
        self.sites[0].monitor.expect_new_copies(uuid);
    }

    fn has_old_nodes(&self) -> bool {
        false
    }

    fn leader(&self, cell: u64) -> LocalBoxFuture<'_, Option<usize>> {
        let name = u32::try_from(cell)
            .ok()
            .and_then(|cell| self.sites[0].monitor.leader(CellId(cell)));
        let at = self
            .sites
            .iter()
            .position(|it| Some(&it.name) == name.as_ref());
        Box::pin(async move { at })
    }

    fn faults(&self) -> Vec<String> {
        let site = &self.sites[0];
        let disks = [Kind::PowerLoss, Kind::FullDisk, Kind::BrokenDisk];
        let kinds = [Kind::Isolation]
            .into_iter()
            .chain(kinds_of(site.layout, true))
            .chain(disks);
        let mut names = Vec::from_iter(kinds.map(|it| format!("{it:?}")));
        names.push(STOP.to_owned());
        if site.links.is_some() {
            names.extend(
                LinkFault::value_variants()
                    .iter()
                    .map(|it| format!("{it:?}")),
            );
        }
        if site.store.is_some() {
            names.extend([STORE_AWAY, SLOW_STORE].map(str::to_owned));
        }
        names
    }

    fn may_hit(&self, fault: &str, node: usize) -> bool {
        link_fault(fault).is_none() || self.sites[node].votes_in().is_some()
    }

    fn begin<'a>(&'a self, fault: &'a str, node: usize) -> LocalBoxFuture<'a, bool> {
        let site = &self.sites[node];
        Box::pin(async move {
            if let Some(kind) = link_fault(fault) {
                return self.break_links(kind, site);
            }
            match fault {
                STOP => {
                    *site.power.borrow() == Power::On
                        && site.power.send_replace(Power::Stopping) == Power::On
                }
                STORE_AWAY => self.trouble_store(Trouble::Away),
                SLOW_STORE => self.trouble_store(Trouble::Slow(STORE_DELAY)),
                _ => {
                    let kind = Kind::value_variants()
                        .iter()
                        .find(|it| format!("{it:?}") == fault);
                    let kind = *kind.expect("the workload names only known faults");
                    self.keeps_time
                        .set(self.keeps_time.get() && kind != Kind::ClockJump);
                    if [Kind::FullDisk, Kind::BrokenDisk].contains(&kind) {
                        self.has_sound_disks.set(false);
                    }
                    self.order(Some((kind, node))).await
                }
            }
        })
    }

    fn heal(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            self.sites[0].links.iter().for_each(|links| links.heal());
            self.trouble_store(Trouble::None);
            self.order(None).await;
            for site in &self.sites {
                while matches!(*site.power.borrow(), Power::Stopping | Power::Stopped) {
                    sleep(TICK).await;
                }
                site.power.send_replace(Power::On);
            }
        })
    }

    fn has_backups(&self) -> bool {
        self.sites[0].store.is_some()
    }

    fn restore_backup<'a>(
        &'a self,
        voter: usize,
        databases: &'a [String],
    ) -> LocalBoxFuture<'a, Result<Restored, String>> {
        let site = &self.sites[voter];
        let store = site.store.as_ref().expect("the voters have backups");
        Box::pin(async move { backups::restore(store, site.node, databases, site.backup_key()) })
    }
}

fn link_fault(name: &str) -> Option<LinkFault> {
    let mut all = LinkFault::value_variants().iter().copied();
    all.find(|it| format!("{it:?}") == name)
}
