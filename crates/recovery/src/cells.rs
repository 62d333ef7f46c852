//! Restricts a recovery's sources to one cell of the cluster.
//!
//! A voter's directory, a history or a backup has data of one cell (Raft group) only. A replica may have databases from several
//! cells. They are told apart by the *listing* stored with each: the database's catalogue entry and its cell.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use anyhow::{bail, ensure};
use tidemark_protocol::catalogue::HiddenReason;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{CatalogueEntry, ClusterId, LocalId};

use super::{Source, SourceSet};

/// Returns the cell whose catalogue a source has. A catalogue without a cell number is the home cell's.
pub(super) fn cell_of(source: &Source) -> Option<CellId> {
    let cells = source.catalogue.as_ref()?.cells();
    Some(cells.map_or(CellId::HOME, |cells| cells.own))
}

/// Returns the cell to recover, or `None` if no source has a catalogue. Replicas are used only if nothing else determines it.
pub(super) fn choose(
    sources: &[&Source],
    wanted: Option<CellId>,
) -> anyhow::Result<Option<(ClusterId, CellId)>> {
    let Some(catalogue) = sources.iter().find_map(|it| it.catalogue.as_ref()) else {
        return Ok(None);
    };
    let known = sources.iter().filter_map(|it| Some((*it, cell_of(it)?)));
    let replicas_count = wanted.is_some() || known.clone().all(|(it, _)| it.is_replica());
    let deciding = known
        .clone()
        .filter(|(it, _)| replicas_count || !it.is_replica());
    let cells: BTreeSet<_> = deciding.map(|(_, cell)| cell).collect();
    let mut text = match wanted.or(cells.first().copied().filter(|_| cells.len() == 1)) {
        Some(cell) if cells.contains(&cell) => return Ok(Some((catalogue.cluster(), cell))),
        Some(cell) => format!("no source has the catalogue of cell {cell}"),
        None => format!(
            "the sources are of {} cells: choose one with --cell",
            cells.len()
        ),
    };
    for (source, cell) in known {
        write!(text, "\n  cell {cell}: {}", source.name)?;
    }
    bail!(text)
}

/// Excludes a replica's data that belongs to other cells from the recovery.
pub(super) fn exclude_other_cells(
    replica: &mut Source,
    cluster: ClusterId,
    cell: CellId,
) -> anyhow::Result<()> {
    if replica
        .catalogue
        .as_ref()
        .is_some_and(|it| it.cluster() != cluster)
    {
        return Ok(());
    }
    let follows_another = cell_of(replica).is_some_and(|own| own != cell);
    for database in replica.all_databases()? {
        // If a copy's stored catalogue entry is unreadable, assume that the copy is from the replica's own cell.
        let listing = replica
            .directory_of(database)
            .and_then(|it| tidemark_replica::stored_listing(&it).ok()?);
        match listing {
            Some(it) if (it.cluster, it.cell) == (cluster, cell) => {
                replica.listings.insert(database, (it.entry, it.catalogue));
            }
            None if !follows_another => {}
            Some(_) | None => drop(replica.foreign.insert(database)),
        }
    }
    if follows_another {
        (replica.catalogue, replica.catalogue_at, replica.epoch) = (None, None, None);
    }
    replica.epoch = replica
        .epoch
        .or(replica.listings.values().map(|(_, at)| at.epoch).max());
    Ok(())
}

impl SourceSet<'_> {
    /// Finds a database's local id in the entries stored with replicas' on-demand copies. For sources without a catalogue.
    pub(crate) fn listed_copy(&self, name_or_id: &str) -> anyhow::Result<Option<LocalId>> {
        let (uuid, mut found) = (name_or_id.parse().ok(), Vec::new());
        for source in self.sources.iter().filter(|it| it.is_replica()) {
            let databases = source.all_databases()?.into_iter();
            for directory in databases.filter_map(|it| source.directory_of(it)) {
                let entry = tidemark_replica::stored_listing(&directory)
                    .ok()
                    .flatten()
                    .map(|it| it.entry);
                found.extend(entry.filter(|it| it.name == name_or_id || Some(it.uuid) == uuid));
            }
        }
        let uuids: BTreeSet<_> = found.iter().map(|it| it.uuid.to_string()).collect();
        ensure!(
            uuids.len() <= 1,
            "several databases had the name '{name_or_id}': name one of {uuids:?}"
        );
        Ok(found.iter().max_by_key(|it| it.moves).map(|it| it.id))
    }
}

/// Returns a catalogue entry's label in the report, and whether a gap in that database may lose client writes.
pub(super) fn label(entry: &CatalogueEntry) -> (String, bool) {
    let name = entry.final_name();
    match entry.hidden() {
        None => (name.to_owned(), true),
        Some(HiddenReason::Given(cell)) => (format!("{name} (was leaving for cell {cell})"), true),
        Some(HiddenReason::Arriving) => (
            format!("{name} (was arriving; rejoining drops this copy)"),
            false,
        ),
        Some(HiddenReason::Registry) => (
            "the registry of names (rejoining completes it)".to_owned(),
            false,
        ),
    }
}
