//! Rejoin step 1: the home cell finds all cells, and corrects its list of them.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use tidemark_catalogue::settings::set_cell;
use tidemark_protocol::placement::{CellEntry, CellId, CellState};
use tidemark_protocol::{Epoch, Failure, Term};

use crate::check::PAUSE_THRESHOLD;
use crate::failures::refused;
use crate::operations::Operations;
use crate::steps::{Description, Step};

impl Operations {
    /// Fails if the cell's original voters still respond. Cannot detect voters behind a network partition.
    ///
    /// A voter that misses the timeout because its process was paused is harmless: on resuming, it checks whether it was replaced.
    pub(super) async fn check_is_lost(&self, cell: CellId, epoch: Epoch) -> Result<(), Failure> {
        match self
            .send::<Description>(cell, Step::Describe, PAUSE_THRESHOLD)
            .await
        {
            Ok(other) if other.epoch() != epoch => Err(old_voters_error(cell)),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    pub(super) fn set_cell_url(&self, cell: CellId, url: &str) {
        self.cluster.directory.seed(cell, vec![url.to_owned()]);
        self.cluster.directory.note_leader(cell, url.to_owned());
    }

    /// Describes every cell that was not removed. `named` are those whose URLs the operator gave.
    pub(crate) async fn gather(
        &self,
        term: Term,
        named: BTreeSet<CellId>,
    ) -> Result<BTreeMap<CellId, Description>, Failure> {
        let cluster = &self.cluster;
        // Create the registry if missing: the home cell may have been recovered from replicas, which lack it.
        cluster.registry().create(term).await?;
        let mut wanted = named.clone();
        wanted.extend(cluster.registry().cells().await?);
        let mut found = BTreeMap::from([(CellId::HOME, self.describe(CellId::HOME).await?)]);
        loop {
            let lists = found.values().filter_map(|it| it.settings.cells.as_ref());
            let listed: Vec<_> = lists.flat_map(|it| it.all.values().cloned()).collect();
            let removed: Vec<_> = listed
                .iter()
                .filter(|it| it.state == CellState::Removed)
                .collect();
            let is_removed = |cell: &CellId| removed.iter().any(|it| it.id == *cell);
            wanted.extend(listed.iter().map(|it| it.id));
            wanted.retain(|cell| !found.contains_key(cell) && !is_removed(cell));
            if wanted.is_empty() {
                found.retain(|cell, _| !is_removed(cell));
                return self
                    .record_cells(term, &found, &removed)
                    .await
                    .map(|()| found);
            }
            for cell in wanted
                .difference(&named)
                .filter(|_| cluster.awaits_rejoin())
            {
                let voters = listed
                    .iter()
                    .filter(|it| it.id == *cell)
                    .flat_map(|it| &it.voters);
                cluster
                    .directory
                    .seed(*cell, voters.map(|it| it.url.clone()).collect());
            }
            // A cell that responds may have the URL of an unreachable cell, or a record of its removal.
            let answers = join_all(wanted.iter().map(|cell| self.describe(*cell))).await;
            if answers.iter().all(Result::is_err) {
                self.record_unknown(term, &listed).await?;
                let silent: Vec<_> = answers
                    .into_iter()
                    .filter_map(|it| Some(it.err()?.message))
                    .collect();
                return Err(refused(format!(
                    "every cell must answer, and {}. Start or recover it, name a new voter of it with \
                     `tidemark cells rejoin --peer`, or give it up with `tidemark cells remove --lost`. Then repeat this command",
                    silent.join("; ")
                )));
            }
            found.extend(answers.into_iter().flatten().map(|it| (it.entry.id, it)));
        }
    }

    /// Records the cells missing from a recovered home's list, so that the operator can remove an unreachable one.
    async fn record_unknown(&self, term: Term, listed: &[CellEntry]) -> Result<(), Failure> {
        let _changing = self.cluster.lock_cells(term).await?;
        let known = self.cluster.cells()?;
        let unknown = listed.iter().filter(|it| !known.all.contains_key(&it.id));
        let statements: Vec<_> = unknown.map(set_cell).collect();
        if statements.is_empty() {
            return Ok(());
        }
        self.cluster.write_catalogue(term, statements).await
    }

    async fn record_cells(
        &self,
        term: Term,
        found: &BTreeMap<CellId, Description>,
        removed: &[&CellEntry],
    ) -> Result<(), Failure> {
        let mut cell_of = BTreeMap::new();
        for (cell, description) in found {
            for node in description.entry.voters.iter().map(|it| it.node) {
                if let Some(other) = cell_of.insert(node, cell) {
                    return Err(refused(format!(
                        "cells {other} and {cell} both have a node {node}: recover again, and start the voter with an unused id"
                    )));
                }
            }
        }
        let cluster = &self.cluster;
        let _changing = cluster.lock_cells(term).await?;
        let own = cluster.cells()?;
        // A live cell's list of cells is newer than that of a recovered home cell.
        let living = found
            .values()
            .find(|it| cluster.awaits_rejoin() && !it.awaits_rejoin);
        let newest = living
            .and_then(|it| it.settings.cells.as_ref())
            .unwrap_or(&own);
        let entries = found.values().map(|Description { entry, .. }| {
            let state = newest.all.get(&entry.id).unwrap_or(entry).state;
            set_cell(&CellEntry {
                state,
                ..entry.clone()
            })
        });
        let statements = entries
            .chain(removed.iter().copied().map(set_cell))
            .collect();
        cluster.write_catalogue(term, statements).await
    }
}

pub(super) fn old_voters_error(cell: CellId) -> Failure {
    refused(format!(
        "cell {cell} still runs on other voters: stop those for good, or do not use this recovery"
    ))
}
