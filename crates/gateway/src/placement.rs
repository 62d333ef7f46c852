//! Chooses the cell of a new database.

use axum::http::request::Parts;
use futures_util::future::BoxFuture;
use tidemark_directory::{ClusterSettings, SETTINGS_PATH};
use tidemark_protocol::node::CreateDatabase;
use tidemark_protocol::placement::{CellId, Destination};
use tidemark_protocol::{Failure, headers};

use crate::gateway::Gateway;
use crate::http::options::RequestOptions;

/// Whether a new database belongs in this node's cell: it is the only cell, or the forwarding node has chosen it.
pub fn is_cell_chosen(gateway: &Gateway, head: &Parts, options: &RequestOptions) -> bool {
    !gateway.directory.has_cells()
        || (options.forwarded && head.headers.contains_key(headers::CELL))
}

/// Chooses the cell of a new database. `cell` is the one that the request names.
pub fn choose_cell<'r>(
    gateway: &'r Gateway,
    create: &'r CreateDatabase,
    cell: Option<CellId>,
    options: &'r RequestOptions,
) -> BoxFuture<'r, Result<CellId, Failure>> {
    Box::pin(async move {
        let Some(mut cells) = gateway.directory.cells() else {
            return Ok(CellId::HOME);
        };
        let hint = create.primary_location_hint.as_ref();
        let region = hint.and_then(|hint| hint.parse().ok());
        let is_listed = match (cell, &region) {
            (Some(cell), _) => cells.all.contains_key(&cell),
            (None, Some(region)) => cells.living().any(|cell| cell.region == *region),
            (None, None) => true,
        };
        if !is_listed {
            // Refresh the list of cells, since the requested cell may have just joined.
            let settings = gateway.directory.get::<ClusterSettings>(
                CellId::HOME,
                SETTINGS_PATH,
                options.halved()?.deadline,
            );
            cells = settings.await?.cells.map_or(cells, Into::into);
        }
        let (wanted, near) = (Destination { region, cell }, Some(&gateway.region));
        let jurisdiction = create.jurisdiction.as_deref();
        match cells.choose(&create.name, jurisdiction, &wanted, near, &gateway.regions) {
            Ok(chosen) => Ok(chosen.id),
            // This may be a retry that succeeded before the cell was drained, so let the home cell look for a stored response.
            Err(_) if options.request.is_some() && cell.is_some_and(|it| it != CellId::HOME) => {
                Ok(CellId::HOME)
            }
            Err(refusal) => Err(refusal),
        }
    })
}
