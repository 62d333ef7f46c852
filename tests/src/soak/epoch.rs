//! One epoch: inject faults, undo them, check the history, and create the next table.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidemark_protocol::{DatabaseId, Position};

use super::fault::{LongLived, SoakFault};
use super::report::{CheckedEpoch, Report};
use super::{LOAD, Soak};
use crate::cell::Cell;
use crate::history::{History, Outcome, check, check_values};
use crate::node::Node;
use crate::workload::{DATABASE, Epoch, Table, Workload, agreed_rows};
use crate::{agreement, wait};

/// The timeout of every wait, generous for a busy machine.
const DEADLINE: Duration = Duration::from_secs(120);
/// The longest pause between two faults, and the longest fault.
const PAUSE_MAX: Duration = Duration::from_secs(4);
const FAULT_MAX: Duration = Duration::from_secs(6);
/// How often to check that all clients still run.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What an epoch works on.
pub(super) struct Run<'a> {
    pub(super) soak: &'a Soak,
    pub(super) cell: &'a mut Cell,
    pub(super) random: &'a mut fastrand::Rng,
    pub(super) long_lived: LongLived,
    pub(super) report: &'a Mutex<Report>,
}

impl Run<'_> {
    /// Runs one epoch. No response may be older than `last`, the previous epoch's final state. Returns the next epoch, and this one's
    /// final state.
    pub(super) async fn through(
        mut self,
        epoch: Epoch,
        length: Duration,
        last: Option<Position>,
    ) -> (Epoch, Option<Position>) {
        let number = epoch.number;
        let workload = Workload::of_epoch(self.cell, self.soak.seed, LOAD, &epoch);
        let (workload, injected) = self.faults(workload, length).await;
        let (history, next) = workload.end().await;

        let nodes: Vec<_> = self.cell.nodes().collect();
        let (rows, reached) = settled_rows(&nodes, number).await;
        agreement::verified(&nodes, DEADLINE).await;
        let checked = tokio::task::spawn_blocking(move || {
            let result = check(&history, &rows).into_iter();
            let values = check_values(&history, &rows).into_iter();
            let mut violations: Vec<_> = result
                .map(|one| one.to_string())
                .chain(values.map(|one| one.to_string()))
                .collect();
            violations.extend(last.and_then(|last| went_back(&history, last)));
            CheckedEpoch::of(&history, &injected, violations)
        });
        let checked = checked.await.expect("checking does not fail");
        self.report.lock().checked(number, checked);

        drop_table(self.cell, number).await;
        make_table(self.cell, next.number).await;
        (next, Some(reached))
    }

    /// Injects one fault after another, and requires progress during and after each. Returns each fault's name and its time since the
    /// workload started.
    async fn faults(
        &mut self,
        mut workload: Workload,
        length: Duration,
    ) -> (Workload, Vec<(Duration, &'static str)>) {
        let ends = Instant::now() + length;
        let mut injected = Vec::new();
        progress(&mut workload, "at the beginning").await;
        while Instant::now() < ends {
            self.rest(&mut workload, PAUSE_MAX).await;
            let leader = self.cell.leader().await;
            let fault = SoakFault::any(self.cell, self.random, self.long_lived, leader);
            let (_, now) = workload.acknowledged();
            injected.push((now, fault.name()));
            self.report.lock().injected(fault.name());
            let hits_leader = match fault {
                SoakFault::Voter(_, at) | SoakFault::RestartVoter(at) => at == leader,
                SoakFault::Power => leader != self.long_lived.voter,
                SoakFault::Front(..) | SoakFault::Replica(..) => false,
            };
            workload.fault(hits_leader.then_some(leader));
            fault.inject(self.cell, self.long_lived).await;
            self.rest(&mut workload, FAULT_MAX).await;
            if fault.leaves_a_majority() {
                progress(&mut workload, fault.name()).await;
            }
            fault.undo(self.cell).await;
            if let Some(point) = self.soak.saboteur {
                super::fault::sabotage(self.cell, point).await;
            }
            progress(&mut workload, "in peace").await;
        }
        (workload, injected)
    }

    /// Waits for a random time, and panics if a client ends meanwhile.
    async fn rest(&mut self, workload: &mut Workload, at_most: Duration) {
        let until = Instant::now() + at_most.mul_f64(self.random.f64());
        while Instant::now() < until {
            assert!(!workload.lacks_clients(), "a client has ended");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Waits until one more write is acknowledged.
async fn progress(workload: &mut Workload, when: &str) {
    let (before, _) = workload.acknowledged();
    wait::until(
        &format!("a write is acknowledged, {when}"),
        DEADLINE,
        async || {
            assert!(!workload.lacks_clients(), "a client has ended");
            (workload.acknowledged().0 > before).then_some(())
        },
    )
    .await;
}

/// Returns an epoch's rows and their position, once all nodes agree. Retries if the position changes meanwhile, because a write with
/// an unknown outcome may commit after its client has stopped.
async fn settled_rows(nodes: &[&Node], epoch: u32) -> (Vec<crate::history::Entry>, Position) {
    wait::until("all nodes have the same rows", DEADLINE, async || {
        let before = agreement::settled(nodes, DEADLINE).await;
        let rows = agreed_rows(nodes, epoch).await;
        let after = agreement::settled(nodes, DEADLINE).await;
        let catalogue = DatabaseId::CATALOGUE.to_string();
        let (_, reached) = *after.iter().find(|(uuid, _)| *uuid != catalogue)?;
        (before == after).then_some((rows, reached))
    })
    .await
}

/// Reports a response that is older than `last`, the previous epoch's final state.
fn went_back(history: &History, last: Position) -> Option<String> {
    let read = history.reads.iter().map(|read| read.position);
    let written = history.writes.iter().filter_map(|write| match &write.fate {
        Outcome::Committed(result) => result.position,
        Outcome::Failed | Outcome::Unknown => None,
    });
    let mut all = read.chain(written);
    let older = all.find(|position| !position.reached(&last))?;
    Some(format!(
        "an answer is of {older}, and {last} was agreed upon in an earlier epoch"
    ))
}

async fn drop_table(cell: &Cell, epoch: u32) {
    run_and_settle(cell, &Table::of(epoch).drop).await;
}

/// Makes the table of an epoch, and the database before the first.
pub(super) async fn make_table(cell: &Cell, epoch: u32) {
    if epoch == 0 {
        let leader = cell.leader().await;
        cell.voters[leader].api().create(DATABASE).await;
    }
    run_and_settle(cell, &Table::of(epoch).create).await;
}

/// Retries idempotent SQL until it succeeds, and waits until all nodes have applied it.
async fn run_and_settle(cell: &Cell, sql: &str) {
    wait::until(sql, DEADLINE, async || {
        let database = cell.client(0).database(DATABASE);
        database.exec(sql).await.ok().map(|_| ())
    })
    .await;
    let nodes: Vec<_> = cell.nodes().collect();
    agreement::settled(&nodes, DEADLINE).await;
}
