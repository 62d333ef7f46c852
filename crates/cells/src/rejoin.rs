//! Brings cells that were restored with `tidemark recover` back into their cluster.
//!
//! A recovered cell has lost its last writes, so it may list databases that have since moved to other cells. It therefore serves no
//! clients until the home cell's leader has reconciled it with the other cells:
//!
//! 1. The home cell contacts every cell, corrects its list of cells and voters, and distributes the list.
//! 2. Each cell aborts its pending moves to or from a recovered cell. The home cell then waits, so that any surviving old voters of
//!    that cell notice the recovery and stop.
//! 3. Every cell reports when it held each affected database (its *stays*). From these, [`decision`] finds the owner.
//! 4. The home cell stores a report for the operator, and the cells apply the decisions.
//! 5. The cells resend their database names to the home cell. If two databases now have one name, one is renamed.
//! 6. The recovered cells begin to serve.
//!
//! | fault | why it is safe |
//! |---|---|
//! | a node crashes, or a message is lost | the operator repeats the command, which reaches the same decisions |
//! | a request of step 2 is delayed | it takes effect once for each recovery, so it cannot abort a newer move |
//! | a request of step 4 is delayed or repeated | it applies only to one copy or move, and only in the expected state |
//! | step 6 of an earlier run is delayed | after step 3, the home cell checks that no recovered cell serves yet |
//! | other cells move a database meanwhile | their records still show that it left the recovered cell |

mod changes;
mod decision;
mod gather;
mod stays;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use tidemark_catalogue::erasures;
use tidemark_catalogue::moves::recovery::{Content, Stay};
use tidemark_catalogue::registry::RegistryRow;
use tidemark_catalogue::settings::{self, LOST, remove_setting};
use tidemark_protocol::placement::{CellId, CellState};
use tidemark_protocol::{DatabaseId, Epoch, Failure, LocalId, Term};
use tokio::time::{sleep, timeout};

use self::decision::decide;
use crate::cluster::Cluster;
use crate::failures::{not_rejoined, not_serving, refused, unavailable};
use crate::operations::Operations;
use crate::steps::{Action, Change, Description, Rejoin, Step};
use crate::waits::{HOME_TIMEOUT, PROPAGATION_DELAY};

/// The placeholder epoch of a cell that was removed as lost.
pub(crate) const LOST_EPOCH: Epoch = Epoch(u32::MAX);
/// The number of databases whose owners are decided in one batch.
const BATCH: usize = 1000;

/// The recovered and the lost cells, with their new epochs.
type RecoveredCells = BTreeMap<CellId, Epoch>;

impl Cluster {
    /// Takes part in a rejoin as the leader of `term`, and returns when this recovered cell may serve.
    pub async fn wait_for_rejoin(&self, term: Term) {
        tracing::warn!("{}", not_rejoined(self.own()));
        self.rejoining.send_replace(Some(term));
        // This cannot fail, because `self` holds the sender.
        let _ = self.rejoining.subscribe().wait_for(Option::is_none).await;
    }

    pub(crate) fn awaits_rejoin(&self) -> bool {
        self.rejoining.borrow().is_some()
    }

    /// Returns the term in which this node serves as leader. `None` until it has checked that its cell was not replaced.
    pub(crate) fn serving(&self) -> Option<Term> {
        let term = *self.voter.term().borrow();
        term.filter(|_| self.check.has_passed(term))
    }

    /// Returns the result of another node's request, unless the cell was replaced meanwhile. A cell that waits to rejoin serves
    /// nothing yet, and must answer the steps of its rejoin at once.
    pub(crate) async fn ok_unless_replaced<T>(
        &self,
        result: Result<T, Failure>,
    ) -> Result<T, Failure> {
        match self.awaits_rejoin() {
            true => result,
            false => self.check.ok_unless_replaced(result).await,
        }
    }

    /// Returns the term in which this node serves, or waits to rejoin.
    pub(crate) fn leader_term(&self) -> Option<Term> {
        self.serving().or(*self.rejoining.borrow())
    }
}

impl Operations {
    pub(crate) fn rejoin_request(
        &self,
        mut peers: BTreeMap<CellId, String>,
    ) -> Result<Rejoin, Failure> {
        let cluster = &self.cluster;
        let (cell, epoch) = (cluster.cells()?.own, cluster.position()?.epoch);
        if epoch == Epoch::FIRST {
            return Err(refused(format!(
                "this voter is of cell {cell}, which was not recovered: name the recovered voter with --url"
            )));
        }
        if cluster.leader_term().is_none() && cluster.voter.other_leader().is_none() {
            return Err(not_serving());
        }
        if let Some(home) = peers.get(&CellId::HOME).filter(|_| cell != CellId::HOME) {
            self.set_cell_url(CellId::HOME, home);
        }
        let own = cluster.own_entry()?.voters.pop().ok_or_else(not_serving)?;
        peers.entry(cell).or_insert(own.url);
        Ok(Rejoin { cell, epoch, peers })
    }

    /// Runs a whole rejoin at the home cell, and returns the report. Repeating a finished rejoin returns the same report.
    pub(crate) async fn rejoin(
        &self,
        term: Term,
        Rejoin { cell, epoch, peers }: Rejoin,
    ) -> Result<Vec<String>, Failure> {
        let _turn = self.lock_operations().await?;
        self.check_is_lost(cell, epoch).await?;
        for (cell, url) in &peers {
            self.set_cell_url(*cell, url);
        }
        let cells = self.gather(term, peers.into_keys().collect()).await?;
        match cells.get(&cell).map(Description::epoch) {
            Some(found) if found == epoch => self.reconcile(term, cells).await?,
            Some(_) => return Err(gather::old_voters_error(cell)),
            None => {
                return Err(refused(format!(
                    "cell {cell} was removed, and cannot return: get its databases as files with `tidemark recover --database`"
                )));
            }
        }
        self.cluster.registry().report_of(term, cell, epoch).await
    }

    /// Fences the recovered cells, decides each database's owner and lets the cells serve (rejoin steps 2 to 6).
    pub(crate) async fn reconcile(
        &self,
        term: Term,
        cells: BTreeMap<CellId, Description>,
    ) -> Result<(), Failure> {
        let waiting = cells.values().filter(|it| it.awaits_rejoin);
        let waiting: RecoveredCells = waiting.map(|it| (it.entry.id, it.epoch())).collect();
        let lost = settings::lost_cells(&*self.cluster.voter).await?;
        let mut recovered = waiting.clone();
        recovered.extend(lost.iter().map(|cell| (*cell, LOST_EPOCH)));
        let all: Vec<_> = cells.into_keys().collect();

        let (mut uuids, mut partners) = (BTreeSet::new(), BTreeSet::new());
        for &asked in &all {
            self.send_settings(asked).await?;
            let lives = !waiting.contains_key(&asked);
            for (&cell, &epoch) in &recovered {
                let known: Vec<DatabaseId> = self.ask(asked, Step::Fence { cell, epoch }).await?;
                partners.extend((lives && !known.is_empty()).then_some(asked));
                uuids.extend(known);
            }
            if lives && waiting.contains_key(&CellId::HOME) {
                self.resync_names(asked).await?;
            }
        }
        if !recovered.is_empty() {
            sleep(PROPAGATION_DELAY).await;
        }
        for cell in recovered.keys() {
            uuids.extend(self.cluster.registry().databases_in(*cell).await?);
        }
        for batch in Vec::from_iter(uuids).chunks(BATCH) {
            let read_stays = async || {
                let ask = |cell: &CellId| self.ask::<Vec<Stay>>(*cell, Step::Stays(batch.to_vec()));
                Ok::<_, Failure>(try_join_all(all.iter().map(ask)).await?.concat())
            };
            let mut stays = read_stays().await?;
            let mut vanished = decision::lost_move_targets(&stays);
            if !vanished.is_empty() {
                // Read again: a move's target may have answered just before the move ended, and its source just after.
                stays = read_stays().await?;
                vanished = &vanished & &decision::lost_move_targets(&stays);
                // Each source cell may now be able to undelete a database that its target lost, so it must resend its names.
                let sources = stays
                    .iter()
                    .filter(|it| it.to.is_some_and(|to| vanished.contains(&to.local)));
                partners.extend(
                    sources
                        .map(|it| it.cell)
                        .filter(|it| !waiting.contains_key(it)),
                );
            }
            for (&cell, &epoch) in &waiting {
                let now = self.describe(cell).await?;
                if !now.awaits_rejoin || now.epoch() != epoch {
                    return Err(unavailable(format!(
                        "cell {cell} has changed meanwhile: try again"
                    )));
                }
            }
            self.assign_owners(term, &recovered, batch, stays, &vanished)
                .await?;
        }

        for cell in self.cluster.cells()?.all.values() {
            if cell.state == CellState::Removed {
                self.cluster.set_state(term, cell.id, cell.state).await?;
            }
        }
        for cell in waiting.keys().chain(&partners) {
            self.resync_names(*cell).await?;
        }
        self.rename_duplicates(term, &recovered).await?;
        for cell in lost {
            self.cluster
                .write_catalogue(term, vec![remove_setting(LOST, cell)])
                .await?;
        }
        for (cell, epoch) in waiting {
            // Resend the settings: a recovered home cell has received revoked tokens since they were first sent.
            self.send_settings(cell).await?;
            let () = self.ask(cell, Step::Serve(epoch)).await?;
        }
        Ok(())
    }

    /// Decides the owners of a batch of databases, and has the cells apply the changes (rejoin step 4).
    async fn assign_owners(
        &self,
        term: Term,
        recovered: &RecoveredCells,
        uuids: &[DatabaseId],
        stays: Vec<Stay>,
        vanished: &BTreeSet<LocalId>,
    ) -> Result<(), Failure> {
        let registry = self.cluster.registry();
        let rows = registry.rows_of(uuids).await?;
        let mut known: BTreeMap<_, _> = rows
            .into_iter()
            .map(|row| (row.uuid, (Some(row), Vec::new())))
            .collect();
        for stay in stays {
            known.entry(stay.uuid).or_default().1.push(stay);
        }
        let cells = recovered.keys().copied().collect();
        for (uuid, (registered, stays)) in known {
            let is_held = stays.iter().any(|it| it.content == Content::Held);
            let mut decision = decide(stays, registered.as_ref(), &cells, vanished);
            // What an erased database lacks is no loss. It is reported only if a recovery has brought it back.
            if !is_held
                && !decision.report.is_empty()
                && erasures::is_erased(&*self.cluster.voter, uuid).await?
            {
                decision.report.clear();
            }
            for line in &decision.report {
                registry.add_to_reports(term, recovered, line).await?;
            }
            if decision.unregisters {
                registry.remove(term, uuid).await?;
            }
            for (stay, mut action) in decision.actions {
                // If another database has taken the name, use a new one. Otherwise this database would receive the other's requests.
                if let Action::TakeBack { name, .. } = &mut action
                    && registry
                        .holders(name)
                        .await?
                        .iter()
                        .any(|it| it.uuid != uuid)
                {
                    *name = self.choose_new_name(term, recovered, name, uuid).await?;
                }
                let () = self
                    .ask(stay.cell, Step::Apply(Change::Settle(stay.into(), action)))
                    .await?;
            }
        }
        Ok(())
    }

    /// Renames databases that share a name. A database in a live cell keeps the name, or else the newest does.
    async fn rename_duplicates(
        &self,
        term: Term,
        recovered: &RecoveredCells,
    ) -> Result<(), Failure> {
        let mut names = self.cluster.registry().duplicates().await?;
        while let Some(first) = names.first().cloned() {
            let mut changed = BTreeSet::new();
            for name in &names {
                let mut holders = self.cluster.registry().holders(name).await?;
                holders.sort_by_key(|it| recovered.contains_key(&it.cell));
                for RegistryRow { uuid, cell, .. } in holders.into_iter().skip(1) {
                    let (from, to) = (
                        name.clone(),
                        self.choose_new_name(term, recovered, name, uuid).await?,
                    );
                    let () = self
                        .ask(cell, Step::Apply(Change::Rename { uuid, from, to }))
                        .await?;
                    changed.insert(cell);
                }
            }
            for cell in changed {
                self.resync_names(cell).await?;
            }
            names = self.cluster.registry().duplicates().await?;
            if names.contains(&first) {
                return Err(unavailable(format!(
                    "two databases still have the name '{first}': try again"
                )));
            }
        }
        Ok(())
    }

    async fn choose_new_name(
        &self,
        term: Term,
        recovered: &RecoveredCells,
        name: &str,
        uuid: DatabaseId,
    ) -> Result<String, Failure> {
        // The new name begins with the old one, so that tokens for a prefix still match.
        let new = format!("{name:.100}-recovered-{:08x}", uuid.tag());
        let line =
            format!("{name}: another database has this name now, so {uuid} is named '{new}'");
        let registry = self.cluster.registry();
        registry.add_to_reports(term, recovered, &line).await?;
        Ok(new)
    }

    /// Lets this recovered cell begin to serve (rejoin step 6).
    pub(crate) async fn begin_to_serve(&self, epoch: Epoch) -> Result<(), Failure> {
        let cluster = &self.cluster;
        if cluster.position()?.epoch != epoch {
            return Err(gather::old_voters_error(cluster.own()));
        }
        cluster.rejoining.send_replace(None);
        let mut term = cluster.voter.term();
        let _ = timeout(HOME_TIMEOUT, term.wait_for(Option::is_some)).await;
        let begun = *term.borrow();
        match begun.is_some() && cluster.check.passes(begun).await {
            true => Ok(()),
            false => Err(cluster.check.failure().unwrap_or_else(not_serving)),
        }
    }
}
