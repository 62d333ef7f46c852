//! The last part of a run with several cells. While clients write to a ledger through all nodes, one cell goes through these steps:
//!
//! 1. An operator drains it under faults, and opens it again.
//! 2. The operator starts it on disks from before the ledger moved away, and then on its newest disks again.
//! 3. The operator stops it, often during a move, recovers it on another machine, and rejoins it under faults.
//! 4. The operator starts its old voters again.
//!
//! Old voters start only while there are no faults, because one that reaches no other cell may serve. So none may ever
//! serve here, and no acknowledged write may be lost.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::de::{DeserializeOwned, IgnoredAny};
use tidemark_cells::{CellSummary, Drain, DrainProgress, OPERATIONS_PATH, Operation};
use tidemark_directory::{Directory, VoterError};
use tidemark_host::Connector;
use tidemark_model::api::{Api, ApiError, ApiRequest};
use tidemark_net::ClusterSecret;
use tidemark_protocol::CellId;
use tokio::time::{Instant, sleep, timeout};

use super::{ALL, POLL_INTERVAL, PROGRESS_MAX, Workload, until};
use crate::machines::Machines;
use crate::node::{SECRET, url};
use crate::world::net::SimConnector;

const LEDGER: &str = "ledger";
const WRITERS: u64 = 3;
/// The longest time for which a drain or a rejoin runs under faults. It must succeed once they are undone.
const FAULTS_MAX: Duration = Duration::from_secs(10);
/// The time for one try of `tidemark cells`.
const OPERATION_WAIT: Duration = Duration::from_secs(15);

struct Recovery<'a> {
    table: &'a Workload,
    machines: &'a Machines,
    api: &'a Api,
    /// Sends requests with the cluster secret.
    client: Arc<Directory>,
    /// The keys of the ledger rows whose writes were acknowledged.
    acknowledged: Mutex<BTreeSet<u64>>,
    is_over: AtomicBool,
}

impl Workload {
    pub(super) async fn recover_a_cell(
        &self,
        machines: &Machines,
        api: &Api,
        random: &mut fastrand::Rng,
    ) -> Result<(), String> {
        self.make_the_table(LEDGER, api, random).await?;
        let connector: Arc<dyn Connector> = Arc::new(SimConnector::default());
        let secret = ClusterSecret::new(&[SECRET]).map_err(|error| error.to_string())?;
        let recovery = Recovery {
            table: self,
            machines,
            api,
            client: Directory::new(&secret, &connector, HashMap::new(), &Default::default()),
            acknowledged: Mutex::default(),
            is_over: AtomicBool::new(false),
        };
        let writers = (0..WRITERS).map(|number| recovery.write(number, random.fork()));
        let writers = futures_util::future::try_join_all(writers);
        let operator = async {
            recovery.drain(random).await?;
            recovery.start_on_old_disks().await?;
            recovery.replace(random).await?;
            recovery.is_over.store(true, Ordering::Relaxed);
            Ok::<_, String>(())
        };
        tokio::try_join!(writers, operator)?;
        recovery.check_ledger().await?;
        self.wait_for_rest().await
    }

    /// Waits until the registry equals the catalogues, and no move has left a copy.
    pub(super) async fn wait_for_rest(&self) -> Result<(), String> {
        let at_rest = || self.monitor.check_at_rest(self.layout);
        let rested = until("rest", || at_rest().is_ok()).await;
        rested.or_else(|_late| at_rest())
    }
}

impl Recovery<'_> {
    /// Writes through any node, and reads each acknowledged write through another.
    async fn write(&self, number: u64, mut random: fastrand::Rng) -> Result<(), String> {
        let mut hosts = self.table.layout.hosts();
        hosts.push(self.machines.spare.name.clone());
        let mut place = number;
        while !self.is_over.load(Ordering::Relaxed) {
            place += WRITERS;
            let [writer, reader] = [(); 2].map(|()| &hosts[random.usize(..hosts.len())]);
            let insert = format!("INSERT OR IGNORE INTO entries VALUES ({place}, 0)");
            if self.query(writer, &insert).await?.is_some() {
                self.acknowledged().insert(place);
                let select = format!("SELECT place, value FROM entries WHERE place = {place}");
                if self.query(reader, &select).await? == Some(BTreeSet::new()) {
                    return Err(format!(
                        "{writer} acknowledged write {place}, and it is lost at {reader}"
                    ));
                }
            }
            sleep(Duration::from_millis(random.u64(..300))).await;
        }
        Ok(())
    }

    /// Returns the keys of the ledger rows that `sql` selects, or `None` after an error that a fault explains.
    async fn query(&self, host: &str, sql: &str) -> Result<Option<BTreeSet<u64>>, String> {
        match self.api.ask(host, ApiRequest::query(LEDGER, sql)).await {
            Ok(answer) => Ok(Some(answer.rows()?.iter().map(|it| it.place).collect())),
            Err(ApiError::Nobody | ApiError::Silence) => Ok(None),
            Err(ApiError::Failed(kind, _)) if kind.retryable() => Ok(None),
            Err(refusal) => Err(format!("{host}, {sql}: {refusal:?}")),
        }
    }

    async fn check_ledger(&self) -> Result<(), String> {
        let host = self.other_voter();
        let read = async || self.query(&host, ALL).await?.ok_or("no answer".to_owned());
        let there = repeat("read the ledger", read).await?;
        let acknowledged = self.acknowledged();
        let lost: Vec<_> = acknowledged.difference(&there).collect();
        match lost.is_empty() {
            true => Ok(()),
            false => Err(format!("the ledger has lost the writes {lost:?}")),
        }
    }

    /// Step 1: drains the cell under faults, and reopens it.
    async fn drain(&self, random: &mut fastrand::Rng) -> Result<(), String> {
        let cell = self.machines.cell();
        self.move_ledger(cell).await?;
        let voters: Vec<_> = self.table.layout.voters().collect();
        let host = &voters[random.usize(..voters.len())].1;
        let drain = async || {
            let mut after = None;
            loop {
                let to = None;
                let round = Operation::Drain(Drain { cell, to, after });
                let progress: DrainProgress = self.operate(host, &round).await?;
                match (progress.continues, progress.databases) {
                    (true, _) => after = Some(progress.after),
                    (false, 0) => return Ok(()),
                    (false, _) => return Err(format!("{progress:?}")),
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        self.under_faults("drain the cell", drain).await?;
        let reopen = Operation::Reopen { cell };
        repeat("reopen the cell", async || {
            self.operate(host, &reopen).await
        })
        .await
    }

    /// Step 2: checks that the voters refuse to serve from outdated disks.
    async fn start_on_old_disks(&self) -> Result<(), String> {
        self.move_ledger(self.machines.cell()).await?;
        self.stop_voters(Machines::copy_disks).await?;
        self.machines.start(false);
        self.move_ledger(self.other_cell()).await?;
        self.stop_voters(Machines::swap_disks).await?;
        self.start_old_voters("old copy of its data").await?;
        self.stop_voters(Machines::swap_disks).await?;
        self.machines.start(false);
        Ok(())
    }

    /// Steps 3 and 4: recovers the cell on the spare machine, and checks that its old voters refuse to serve.
    async fn replace(&self, random: &mut fastrand::Rng) -> Result<(), String> {
        let (cell, other) = (self.machines.cell(), self.other_cell());
        let ways = [(cell, cell), (cell, other), (other, cell)];
        let (from, to) = ways[random.usize(..ways.len())];
        self.move_ledger(cell).await?;
        self.move_ledger(from).await?;
        let begin = ApiRequest::move_to(LEDGER, to.0.into());
        // Ignore the result: the recovery must cope with a move at any step, or with none.
        let _ = self.api.ask(&self.other_voter(), begin).await;
        sleep(Duration::from_millis(random.u64(..600))).await;
        self.stop_voters(Machines::recover).await?;

        let peers = BTreeMap::new();
        let (host, rejoin) = (&self.machines.spare.name, Operation::Rejoin { peers });
        let rejoin = async || self.operate::<Vec<String>>(host, &rejoin).await;
        let report = self.under_faults("rejoin the cell", rejoin).await?;
        if let Some(line) = report.iter().find(|line| line.contains("LOST")) {
            return Err(format!("a complete recovery reports: {line}"));
        }
        self.wait_for_all_cells().await?;
        self.start_old_voters("recovered on other nodes").await?;
        self.move_ledger(other).await?;
        self.move_ledger(cell).await?;
        let before = self.acknowledged().len();
        until("write after the recovery", || {
            self.acknowledged().len() > before
        })
        .await
    }

    /// Stops the cell's voters, and then works on their disks.
    async fn stop_voters(&self, work: fn(&Machines) -> anyhow::Result<()>) -> Result<(), String> {
        self.table.monitor.note("stop the voters");
        self.machines.stop();
        until("stop of the voters", || self.machines.are_off()).await?;
        work(self.machines).map_err(|error| format!("{error:#}"))
    }

    /// Starts voters that must not serve, and waits until each gives this reason.
    async fn start_old_voters(&self, reason: &str) -> Result<(), String> {
        self.table.monitor.note("start old voters");
        self.machines.start(true);
        for voter in &self.machines.voters {
            let refuses = async || {
                let (cell, url) = (self.machines.cell(), url(&voter.name));
                let ready = self.client.call_voter::<IgnoredAny>(
                    cell,
                    &url,
                    "/ready",
                    None::<&()>,
                    OPERATION_WAIT,
                );
                match ready.await {
                    Err(VoterError::Failed(failure)) if failure.message.contains(reason) => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            };
            repeat(&format!("hear '{reason}' from {}", voter.name), refuses).await?;
        }
        Ok(())
    }

    async fn under_faults<T>(
        &self,
        what: &str,
        step: impl AsyncFn() -> Result<T, String>,
    ) -> Result<T, String> {
        self.table.monitor.note(what);
        self.machines.has_faults.store(true, Ordering::Relaxed);
        let early = timeout(FAULTS_MAX, repeat(what, &step)).await;
        self.machines.has_faults.store(false, Ordering::Relaxed);
        match early {
            Ok(done) => done,
            Err(_) => repeat(what, &step).await,
        }
    }

    async fn move_ledger(&self, cell: CellId) -> Result<(), String> {
        let host = self.other_voter();
        let step = async || {
            let answer = self
                .api
                .ask(&host, ApiRequest::move_to(LEDGER, cell.0.into()));
            match answer.await.map(|answer| answer.json["result"].clone()) {
                Ok(status) if status["cell"] == cell.0 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        };
        repeat(&format!("move the ledger to cell {cell}"), step).await?;
        self.wait_for_all_cells().await
    }

    /// Waits until every cell answers, and has no unfinished move.
    async fn wait_for_all_cells(&self) -> Result<(), String> {
        let host = self.other_voter();
        let step = async || {
            let cells: Vec<CellSummary> = self.operate(&host, &Operation::List).await?;
            match cells.iter().all(|it| it.moves == Some(0)) {
                true => Ok(()),
                false => Err(format!("{cells:?}")),
            }
        };
        repeat("find all cells at rest", step).await
    }

    /// Does what `tidemark cells` does.
    async fn operate<A: DeserializeOwned>(
        &self,
        host: &str,
        operation: &Operation,
    ) -> Result<A, String> {
        let (cell, url, question) = (self.machines.cell(), url(host), Some(operation));
        let asked = self
            .client
            .call_voter(cell, &url, OPERATIONS_PATH, question, OPERATION_WAIT);
        asked.await.map_err(|error| format!("{error:?}"))
    }

    fn other_cell(&self) -> CellId {
        CellId(u32::from(self.machines.cell() == CellId::HOME))
    }

    /// Returns the host of a voter in [`Self::other_cell`].
    fn other_voter(&self) -> String {
        let mut voters = self.table.layout.voters();
        let other = voters.find(|(node, _)| crate::layout::cell_of(*node) == self.other_cell());
        other.expect("there are several cells").1
    }

    fn acknowledged(&self) -> std::sync::MutexGuard<'_, BTreeSet<u64>> {
        let locked = self.acknowledged.lock();
        locked.unwrap_or_else(PoisonError::into_inner)
    }
}

/// Retries a step until it succeeds, for at most `PROGRESS_MAX`.
async fn repeat<T>(what: &str, step: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
    let (late, mut last) = (Instant::now() + PROGRESS_MAX, "no try ended".to_owned());
    while let Ok(outcome) = tokio::time::timeout_at(late, step()).await {
        match outcome {
            Ok(done) => return Ok(done),
            Err(error) => last = error,
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(format!("cannot {what} within {PROGRESS_MAX:?}: {last}"))
}
