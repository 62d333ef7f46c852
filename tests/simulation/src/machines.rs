//! What an operator does to the voters' machines: stops and starts them, changes their disks, and recovers a cell.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::Context as _;
use tidemark_consensus::ManifestFile;
use tidemark_engine::{Rebuild, Stored};
use tidemark_host::data_directory::{DATABASES, copy_in};
use tidemark_host::{DiskPath, SystemDisk};
use tidemark_protocol::{CellId, Epoch, LocalId, PageNo, Position, Seq};

use crate::layout::cell_of;
use crate::node::Site;
use crate::world::folders::copy;

/// Whether a node runs. A node that has stopped is taken down by the main loop, and is then off.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Power {
    On,
    Stopping,
    Stopped,
    Off,
}

/// The voters of the cell that is replaced in this run, and the machine on which it is recovered.
#[derive(Debug)]
pub(crate) struct Machines {
    pub(crate) voters: Vec<Arc<Site>>,
    pub(crate) spare: Arc<Site>,
    /// Whether the main loop injects faults again.
    pub(crate) has_faults: AtomicBool,
}

impl Machines {
    pub(crate) fn cell(&self) -> CellId {
        cell_of(self.spare.node)
    }

    /// Begins to stop the voters, as SIGTERM does.
    pub(crate) fn stop(&self) {
        for voter in &self.voters {
            voter.power.send_replace(Power::Stopping);
        }
    }

    pub(crate) fn are_off(&self) -> bool {
        let mut voters = self.voters.iter();
        voters.all(|voter| *voter.power.borrow() == Power::Off)
    }

    /// Starts the voters. With `are_old` they are outdated, and the monitor reports a violation if they serve.
    pub(crate) fn start(&self, are_old: bool) {
        for voter in &self.voters {
            voter.monitor.set_old(&voter.name, are_old);
            voter.power.send_replace(Power::On);
        }
    }

    /// Copies the disk of each voter.
    pub(crate) fn copy_disks(&self) -> anyhow::Result<()> {
        for voter in &self.voters {
            copy(&voter.disk(), &other_disk(voter))?;
        }
        Ok(())
    }

    /// Swaps each voter's disk with the copy from `copy_disks`.
    pub(crate) fn swap_disks(&self) -> anyhow::Result<()> {
        for voter in &self.voters {
            let (own, other) = (voter.disk(), other_disk(voter));
            let between = own.with_file_name("between");
            for (from, to) in [(&own, &between), (&other, &own), (&between, &other)] {
                std::fs::rename(from, to)?;
            }
        }
        Ok(())
    }

    /// Starts the spare machine with the databases of the most up-to-date voter.
    ///
    /// `tidemark recover` takes its epoch from the real clock, so it would not replay. This function reads no log, but loses no
    /// acknowledged write, because a voter that stops writes all that it has applied to its files.
    pub(crate) fn recover(&self) -> anyhow::Result<()> {
        let mut disks = Vec::new();
        for voter in &self.voters {
            let disk = voter.data_on(SystemDisk);
            disks.push((ManifestFile::load(&disk)?.1, disk));
        }
        let newest = disks.into_iter().max_by_key(|(manifest, _)| manifest.index);
        let (manifest, source) = newest.context("the cell has no voter")?;
        let (target, epoch) = (self.spare.data_on(SystemDisk), Epoch(Epoch::FIRST.0 + 1));
        target.create_dir_all()?;
        tidemark_primary::begin_restore(&target)?;
        let mut positions = HashMap::new();
        for from in source.join(DATABASES).list()? {
            let Ok(database) = from.name().parse() else {
                continue;
            };
            let to = copy_in(&target, database);
            let durable = manifest.positions.get(&database).copied();
            let copied = copy_database(database, &from, &to, durable, epoch);
            let copied = copied.with_context(|| format!("recover database {database}"))?;
            positions.extend(copied.map(|position| (database, position)));
        }
        tidemark_primary::end_restore(&target, positions, epoch)?;
        self.spare.power.send_replace(Power::On);
        Ok(())
    }
}

fn other_disk(voter: &Site) -> PathBuf {
    voter.disk().with_file_name("other")
}

/// Copies a database into `epoch`, and returns its old position, unless it has no content.
fn copy_database(
    database: LocalId,
    from: &DiskPath,
    to: &DiskPath,
    durable: Option<Position>,
    epoch: Epoch,
) -> anyhow::Result<Option<Position>> {
    let Some(stored) = Stored::open(from, database) else {
        return Ok(None);
    };
    let checksum = stored.checksum()?;
    let known = stored.positions.iter().copied().chain(durable);
    let position = known
        .filter(|it| it.checksum == checksum)
        .max_by_key(|it| it.seq);
    let Some(position) = position.filter(|it| it.seq > Seq::ZERO) else {
        anyhow::ensure!(
            durable.is_none_or(|it| it.seq == Seq::ZERO),
            "its files are at no known position"
        );
        return Ok(None);
    };
    let mut pages = Vec::new();
    stored.each_page(|number: PageNo, page| {
        pages.push((number, *page));
        Ok(())
    })?;
    let begins = Position { epoch, ..position };
    let mut file = Rebuild::begin(to, database, begins, pages.len().try_into()?)?;
    for (number, page) in &pages {
        file.write(*number, page)?;
    }
    file.install()?;
    Ok(Some(position))
}
