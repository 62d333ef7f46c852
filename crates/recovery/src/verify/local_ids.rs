//! Explains a stopped node's database folders that are named by an internal id, not by a UUID that clients see.

use std::collections::BTreeMap;

use tidemark_engine::{Database, Options};
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::catalogue::HiddenReason;
use tidemark_protocol::{CatalogueEntry, LocalId};
use tidemark_replication::read_whole_catalogue;

/// Returns the name of each database, and a line for each moved or hidden one. It reads a temporary copy of the catalogue, because
/// opening a database writes to its files.
pub(super) fn explain(
    databases: &DiskPath,
) -> anyhow::Result<(BTreeMap<LocalId, String>, Vec<String>)> {
    let copy = TempDir::with_prefix_in(".tmp", &databases.with_path(std::env::temp_dir()))?;
    for file in databases.join(LocalId::CATALOGUE.to_string()).list()? {
        file.copy(&copy.path().join(file.name()))?;
    }
    let opened = Database::open(copy.path(), LocalId::CATALOGUE, &Options::default())?;
    let (_, catalogue) = read_whole_catalogue(&opened.database)?;
    let here = catalogue
        .entries()
        .filter(|it| databases.join(it.id.to_string()).exists());
    let names = catalogue
        .entries()
        .map(|it| (it.id, it.final_name().to_owned()));
    Ok((names.collect(), here.filter_map(describe_entry).collect()))
}

fn describe_entry(entry: &CatalogueEntry) -> Option<String> {
    let (id, uuid, name) = (entry.id, entry.uuid, entry.final_name());
    let state = match entry.hidden() {
        Some(HiddenReason::Registry) => return Some(format!("{id} is the registry of names")),
        Some(HiddenReason::Given(cell)) => &format!("has moved to cell {cell}"),
        Some(_) => "is moving here",
        None if !entry.has_moved() => return None,
        None => "has moved here",
    };
    Some(format!("{id} is database '{name}' ({uuid}), which {state}"))
}
