//! The rules between cells: a database has at most one owner, and a name at most one database.

use std::collections::BTreeMap;

use tidemark_cells::Names;
use tidemark_protocol::node::{DatabaseStatus, NodeStatus};
use tidemark_protocol::{CellId, DatabaseId};

use crate::layout::cell_of;

/// Leaders report at different moments, and a deposed one takes a while to notice. So a conflict counts only if it lasts
/// this long. The clients' history reveals a shorter one that does harm.
const CONFLICT_MS_MAX: u64 = 3_000;

type Statuses = BTreeMap<String, NodeStatus>;

#[derive(Debug, Default)]
pub(super) struct Owners {
    /// The time when each present conflict began.
    conflicts: BTreeMap<String, u64>,
    cells: BTreeMap<DatabaseId, CellId>,
    /// How often a database was seen in another cell than before.
    pub(super) moves: u64,
    /// The registry state that each cell's leader last reported.
    pub(super) names: BTreeMap<CellId, Names>,
}

impl Owners {
    pub(super) fn check(&mut self, last: &Statuses, now_ms: u64) -> Result<(), String> {
        let (owned, before) = (owned(last), std::mem::take(&mut self.conflicts));
        for &(cell, ours) in &owned {
            let mut others = owned.iter().filter(|(other, _)| *other != cell);
            let Some((other, theirs)) = others.find(|(_, it)| it.name == ours.name) else {
                let former = self.cells.insert(ours.uuid, cell);
                self.moves += u64::from(former.is_some_and(|former| former != cell));
                continue;
            };
            let conflict = format!(
                "'{}' has two owners: it is {} in cell {cell}, and {} in cell {other}",
                ours.name, ours.uuid, theirs.uuid
            );
            let since = before.get(&conflict).copied().unwrap_or(now_ms);
            if now_ms - since > CONFLICT_MS_MAX {
                return Err(conflict);
            }
            self.conflicts.insert(conflict, since);
        }
        Ok(())
    }

    /// Fails unless the registry equals the catalogues, all outboxes to the home cell are empty, and no move has left a copy.
    pub(super) fn check_at_rest(&self, last: &Statuses, cells: u64) -> Result<(), String> {
        let row = |(cell, it): (_, &DatabaseStatus)| (it.name.clone(), it.uuid, cell);
        let mut listed: Vec<_> = owned(last).into_iter().map(row).collect();
        listed.sort();
        let names = &self.names;
        let is_at_rest = names.len() as u64 == cells
            && names[&CellId::HOME].registry == listed
            && names.values().all(|it| it.untold == 0 && it.invisible == 0);
        match is_at_rest {
            true => Ok(()),
            false => Err(format!("the cells list {listed:?}, and say {names:?}")),
        }
    }
}

/// The databases that the leaders serve.
pub(super) fn owned(last: &Statuses) -> Vec<(CellId, &DatabaseStatus)> {
    let leaders = last.values().filter(|status| status.leading);
    let all = leaders.flat_map(|it| it.databases.iter().map(|one| (cell_of(it.node), one)));
    all.filter(|(_, one)| !one.name.is_empty()).collect()
}
