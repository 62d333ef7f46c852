//! Checks whether the cell of a database has a backup.

use tidemark_client::CellId;
use tidemark_protocol::cluster::ClusterCell;

use super::Databases;
use crate::access::Nodes;
use crate::terminal;

impl Databases {
    /// Returns whether a cell has a backup, if that is known.
    pub(super) async fn has_backup(&self, cell: Option<CellId>) -> Option<bool> {
        let cell = cell?;
        self.cells().await?.iter().find(|it| it.id == cell)?.backup
    }

    /// Warns if a database is in, or goes to, a cell without a backup, although another cell has one.
    pub(super) async fn warn_without_backup(&self, name: &str, cell: Option<CellId>) {
        let Some(cell) = cell else { return };
        let cells = self.cells().await.unwrap_or_default();
        let is_without = |it: &ClusterCell| it.id == cell && it.backup == Some(false);
        if cells.iter().any(is_without) && cells.iter().any(|it| it.backup == Some(true)) {
            terminal::note!(
                "warning: cell {cell} has no backup, so the writes to {name} there are in none. Start one of its voters with --backup URL"
            );
        }
    }

    /// Fetches the cluster's cells. Errors are ignored, because the result is only informational.
    async fn cells(&self) -> Option<Vec<ClusterCell>> {
        let Nodes { urls, access } = self.nodes.resolve().ok()?;
        for url in &urls {
            if let Ok(map) = access.node(url).ok()?.cluster_map().await {
                return Some(map.cells);
            }
        }
        None
    }
}
