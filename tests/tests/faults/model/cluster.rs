//! The processes as the workload sees them.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tidemark_host::{Connector, SystemClock, TcpConnector};
use tidemark_model::{Cluster, Node, Restored};
use tidemark_protocol::env::Clock as _;
use tidemark_tests::Cells;
use tokio::sync::Mutex;

use super::backups;
use super::faults::Kind;
use super::processes::Processes;
use super::shape::Shape;

/// The time between two looks at the processes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct RealCluster {
    processes: Mutex<Processes>,
    /// A copy of the nodes' addresses, because clients need them while `processes` is locked.
    nodes: RefCell<Vec<Node>>,
    faults: Vec<Kind>,
    has_backups: bool,
    keeps_time: Cell<bool>,
    has_old_nodes: Cell<bool>,
}

impl RealCluster {
    pub(super) fn new(processes: Processes, shape: &Shape) -> Self {
        Self {
            nodes: RefCell::new(processes.describe()),
            faults: Kind::all_for(shape, !processes.upgrade.is_over()),
            has_backups: shape.has_backups,
            keeps_time: Cell::new(true),
            has_old_nodes: Cell::new(!processes.upgrade.is_over()),
            processes: Mutex::new(processes),
        }
    }

    pub(super) fn into_processes(self) -> Processes {
        self.processes.into_inner()
    }

    /// Does an operator's work beside the workload. It returns only if a node has failed by itself, and says how.
    pub(super) async fn supervise(&self) -> String {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let mut processes = self.processes.lock().await;
            if let Err(failure) = processes.check_exits() {
                return failure;
            }
            processes.replace_lost_cell().await;
            processes.upgrade_overdue_nodes().await;
            // The last node has started its new program by the time that no fault lasts.
            if processes.upgrade.is_over() && processes.lasting.is_empty() {
                self.has_old_nodes.set(false);
            }
            self.nodes.replace(processes.describe());
        }
    }
}

impl Cluster for RealCluster {
    fn nodes(&self) -> Vec<Node> {
        self.nodes.borrow().clone()
    }

    fn connector(&self) -> Arc<dyn Connector> {
        Arc::new(TcpConnector)
    }

    fn secret(&self) -> String {
        Cells::SECRET.to_owned()
    }

    fn unix_ms(&self) -> u64 {
        SystemClock.unix_ms()
    }

    fn keeps_time(&self) -> bool {
        self.keeps_time.get()
    }

    fn has_sound_disks(&self) -> bool {
        true
    }

    fn has_old_nodes(&self) -> bool {
        self.has_old_nodes.get()
    }

    fn leader(&self, cell: u64) -> LocalBoxFuture<'_, Option<usize>> {
        let cell = usize::try_from(cell).expect("a cell's number");
        Box::pin(async move { self.processes.lock().await.leader(cell).await })
    }

    fn faults(&self) -> Vec<String> {
        self.faults.iter().map(|it| it.name()).collect()
    }

    fn may_hit(&self, fault: &str, node: usize) -> bool {
        let votes_outside_home = self.nodes.borrow()[node]
            .voter
            .is_some_and(|(_, cell)| cell > 0);
        fault != Kind::ReplaceCell.name() || votes_outside_home
    }

    fn begin<'a>(&'a self, fault: &'a str, node: usize) -> LocalBoxFuture<'a, bool> {
        let kind = self.faults.iter().find(|it| it.name() == fault);
        let kind = *kind.expect("the workload names only known faults");
        Box::pin(async move {
            let has_begun = self.processes.lock().await.begin(kind, node).await;
            if has_begun && kind == Kind::ClockJump {
                self.keeps_time.set(false);
            }
            has_begun
        })
    }

    fn heal(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            let mut processes = self.processes.lock().await;
            processes.replace_lost_cell().await;
            self.nodes.replace(processes.describe());
            processes.heal().await;
            self.nodes.replace(processes.describe());
        })
    }

    fn has_backups(&self) -> bool {
        self.has_backups
    }

    fn restore_backup<'a>(
        &'a self,
        voter: usize,
        databases: &'a [String],
    ) -> LocalBoxFuture<'a, Result<Restored, String>> {
        Box::pin(async move {
            let name = self.nodes.borrow()[voter].name.clone();
            let objects = {
                let processes = self.processes.lock().await;
                let bucket = processes.setup.bucket.as_ref();
                backups::copy_objects(bucket.expect("the voters have backups"), &name)
            };
            let restored = backups::restore(objects.path(), databases).await;
            restored.map_err(|error| format!("restore the backup of {name}: {error:#}"))
        })
    }
}
