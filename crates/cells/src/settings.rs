//! Distributes the cluster settings: the list of cells and the revoked tokens.
//!
//! The home cell's catalogue is authoritative. Each other cell's leader long-polls it, and copies changes into its own catalogue.
//!
//! In turn, a leader reports its cell's voters whenever they differ from the list, which also corrects a delayed report. A cell never
//! drops a listed cell or an unexpired revocation, so its reports can restore what the home cell lost in a recovery.

use std::collections::BTreeMap;
use std::time::Duration;

use tidemark_catalogue::no_op;
use tidemark_catalogue::registry::Sweep;
use tidemark_catalogue::settings::{
    self, REPORTED, REVOKED, remove_setting, set_cell, set_revoked,
};
use tidemark_directory::{ClusterSettings, SETTINGS_PATH};
use tidemark_host::Deadline;
use tidemark_protocol::node::RevokedToken;
use tidemark_protocol::placement::{CellEntry, CellId, CellState};
use tidemark_protocol::{Epoch, Failure, Term};
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

use crate::cluster::Cluster;
use crate::failures::{refused, replaced, unavailable};
use crate::home_requests::{HomeRequest, Report, Reported};
use crate::waits::HOME_TIMEOUT;

/// How long a long poll waits for a new version of the settings.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often this cell's members are compared with its entry in the list of cells.
const COMPARE_INTERVAL: Duration = Duration::from_millis(500);

impl Cluster {
    /// Returns the settings as this voter's catalogue has them.
    pub(crate) fn settings(&self) -> Result<ClusterSettings, Failure> {
        let (position, catalogue) = (self.position()?, self.catalogue()?);
        let revoked: Vec<_> = catalogue.revoked().collect();
        let cells = catalogue.cells().map(|cells| (**cells).clone());
        let content = (catalogue.cluster(), position.epoch, &revoked, &cells);
        let content = serde_json::to_vec(&content).expect("plain fields");
        Ok(ClusterSettings {
            version: format!("{:016x}", xxh3_64(&content)),
            position,
            bookmark_key: *catalogue.bookmark_key(),
            first_region: catalogue.primary_region().clone(),
            revoked,
            cells,
        })
    }

    /// Waits a while for another version of the settings. Returns false if this node stops or its term ends.
    pub(crate) async fn wait_for_settings(&self, version: &str) -> bool {
        let (mut positions, mut term) = (self.voter.catalogue_position(), self.voter.term());
        let mut stopping = self.stopping.subscribe();
        let changed = async {
            while self.settings().is_ok_and(|now| now.version == version)
                && positions.changed().await.is_ok()
            {}
        };
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stops| *stops) => false,
            _ = term.wait_for(Option::is_none) => false,
            _ = timeout(POLL_TIMEOUT, changed) => true,
        }
    }

    /// Polls and copies the home cell's settings until a request fails. Returns an error only if the first one fails.
    pub(crate) async fn follow_home(&self, term: Term) -> Result<(), Failure> {
        if self.own() == CellId::HOME {
            return std::future::pending().await;
        }
        self.settings_at.lock().get_or_insert_with(Instant::now);
        let mut version = self.copy_settings(term, "").await?;
        while let Ok(next) = self.copy_settings(term, &version).await {
            version = next;
        }
        Ok(())
    }

    /// Copies the settings that follow the version `after`, and returns their version.
    async fn copy_settings(&self, term: Term, after: &str) -> Result<String, Failure> {
        let path = format!("{SETTINGS_PATH}?after={after}");
        let deadline = Deadline::after(POLL_TIMEOUT + HOME_TIMEOUT);
        let home: ClusterSettings = self.directory.get(CellId::HOME, &path, deadline).await?;
        let (own, known) = (self.settings()?, self.cells()?);
        // `--home` may still name a voter from before the home's recovery.
        let successor = self.later_epoch(CellId::HOME, home.position.epoch).await?;
        let is_ours = home.bookmark_key == own.bookmark_key && successor.is_none();
        let Some(cells) = home.cells.filter(|it| is_ours && it.own == CellId::HOME) else {
            let url = self.directory.leader(CellId::HOME).unwrap_or_default();
            self.directory.skip_voter(CellId::HOME, &url, None);
            let text =
                format!("{url} is not the home of this cell's cluster, or no longer: check --home");
            return Err(unavailable(text));
        };
        let changed = cells
            .all
            .values()
            .filter(|cell| known.all.get(&cell.id) != Some(cell));
        let mut statements: Vec<_> = changed.map(set_cell).collect();
        let mut home_lacks = !cells.all.contains_key(&known.own);
        let mut only_here: BTreeMap<_, _> = own.revoked.iter().map(|it| (&it.id, it)).collect();
        for token in &home.revoked {
            if only_here.remove(&token.id) != Some(token) {
                statements.push(set_revoked(token));
            }
        }
        for token in only_here.into_values() {
            match self.is_unexpired(token) {
                true => home_lacks = true,
                false => statements.push(remove_setting(REVOKED, &token.id)),
            }
        }
        if !statements.is_empty() {
            self.write_catalogue(term, statements).await?;
        }
        *self.settings_at.lock() = Some(Instant::now());
        if home_lacks {
            self.report(term).await?;
        }
        Ok(home.version)
    }

    fn is_unexpired(&self, token: &RevokedToken) -> bool {
        token
            .expires
            .is_none_or(|at| at > self.clock.expiry_ms() / 1000)
    }

    /// Reports this cell's voters to the home cell if they differ from the list of cells, and then sleeps.
    pub(crate) async fn report_if_changed(&self, term: Term) -> Result<(), Failure> {
        let entry = self.own_entry()?;
        let is_listed = self.cells()?.all.get(&entry.id) == Some(&entry);
        if !is_listed {
            self.report(term).await?;
        }
        sleep(COMPARE_INTERVAL).await;
        Ok(())
    }

    /// Sends this cell's voters and revoked tokens to the home cell.
    pub(crate) async fn report(&self, term: Term) -> Result<(), Failure> {
        let report = HomeRequest::Report(Report {
            entry: self.own_entry()?,
            revoked: self.catalogue()?.revoked().collect(),
        });
        let answer: Reported = self
            .call_home(term, report, Deadline::after(HOME_TIMEOUT))
            .await?;
        if let Some(epoch) = answer.replaced_in {
            let statements = vec![self.mark_replaced(epoch)];
            self.write_catalogue(term, statements).await?;
            return Err(replaced(self.own()));
        }
        Ok(())
    }

    /// Builds this cell's entry in the list of cells. Its region is kept while any voter is there, so elections do not change it.
    pub(crate) fn own_entry(&self) -> Result<CellEntry, Failure> {
        let (id, cells, voters) = (self.own(), self.directory.cells(), self.cell.voters()?);
        let listed = cells.as_ref().and_then(|cells| cells.all.get(&id));
        let mut regions = self
            .config
            .lead_in
            .iter()
            .chain(listed.map(|it| &it.region));
        let region = regions.find(|region| voters.iter().any(|voter| voter.region == **region));
        Ok(CellEntry {
            id,
            region: region.unwrap_or(&self.config.region).clone(),
            state: listed.map_or(CellState::Open, |entry| entry.state),
            voters,
            backup: self.cell.backup().or(listed.and_then(|entry| entry.backup)),
        })
    }

    /// Stores a cell's report of its voters and revoked tokens. Runs at the home cell.
    pub(crate) async fn record_report(
        &self,
        term: Term,
        (cell, epoch): (CellId, Epoch),
        Report { mut entry, revoked }: Report,
    ) -> Result<Reported, Failure> {
        let _changing = self.lock_cells(term).await?;
        let reported = settings::set_value(format!("{REPORTED}{cell}"), epoch.0.into());
        let replaced_in = self.later_epoch(cell, epoch).await?;
        if replaced_in.is_some() {
            return Ok(Reported { replaced_in });
        }
        entry.id = cell;
        entry.state = self.cells()?.all.get(&cell).unwrap_or(&entry).state;
        let mut statements = vec![set_cell(&entry), reported];
        let catalogue = self.catalogue()?;
        let is_new =
            |token: &&RevokedToken| self.is_unexpired(token) && !catalogue.is_revoked(&token.id);
        statements.extend(revoked.iter().filter(is_new).map(set_revoked));
        drop(catalogue);
        self.write_catalogue(term, statements).await?;
        Ok(Reported { replaced_in })
    }

    /// Changes the state of a cell at the home. A removal is final, and frees the names that the cell still has.
    pub(crate) async fn set_state(
        &self,
        term: Term,
        cell: CellId,
        state: CellState,
    ) -> Result<(), Failure> {
        let _changing = self.lock_cells(term).await?;
        let refuse = |why| refused(format!("cell {cell} {why}"));
        let entry = self.cells()?.all.get(&cell).cloned();
        let entry = entry.ok_or_else(|| refuse("does not exist"))?;
        let removes = state == CellState::Removed;
        if removes && cell == CellId::HOME {
            return Err(refuse("is the home, which cannot be removed"));
        }
        if !removes && entry.state == CellState::Removed {
            return Err(refuse("was removed, and cannot return"));
        }
        let entry = CellEntry { state, ..entry };
        self.write_catalogue(term, vec![set_cell(&entry)]).await?;
        if removes {
            let all = Sweep {
                change: u64::MAX,
                except: Vec::new(),
            };
            let (sender, now_ms) = ((cell, Epoch(u32::MAX)), self.clock.unix_ms());
            self.registry().sweep(term, sender, &all, now_ms).await?;
        }
        Ok(())
    }

    /// Locks the list of cells for a change, and waits until the list in memory is current.
    pub(crate) async fn lock_cells(
        &self,
        term: Term,
    ) -> Result<tokio::sync::MutexGuard<'_, ()>, Failure> {
        let busy = "the home is busy with a cell that joins";
        let guard = timeout(HOME_TIMEOUT, self.cells_lock.lock()).await;
        let guard = guard.map_err(|_| unavailable(busy))?;
        // An earlier holder of the lock may have been cancelled while its write was in flight.
        self.await_writes(term).await?;
        Ok(guard)
    }

    /// Waits until the catalogue in memory has all writes that were begun.
    pub(crate) async fn await_writes(&self, term: Term) -> Result<(), Failure> {
        self.write_catalogue(term, vec![no_op()]).await
    }
}
