//! Fetches the listings of databases: for reads, for pins, for child replicas, and to revalidate the local copies.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidemark_directory::{Directory, Listing, NAMES_PATH, Whereabouts};
use tidemark_host::Deadline;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{DatabaseId, Failure, LocalId};
use tokio::time::{Instant, timeout};

use super::files;
use super::misses::reads_before_fetch;
use super::placing::{self, FetchPolicy, apply_listing};
use super::table::{OnDemandCopy, Table};
use crate::copy::DatabaseCopy;
use crate::state::ReplicaState;

pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a look-up that brought no copy.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The most concurrent lookups for reads. Revalidations and pins each have the same limit.
pub(super) const LOOKUPS_MAX: usize = 16;

/// A guard that keeps a copy from eviction. It is still removed if its database is deleted, moved or recovered.
#[derive(Debug)]
pub(crate) struct CopyGuard {
    pub(crate) copy: Arc<DatabaseCopy>,
    pub(crate) jurisdiction: Option<String>,
    _keeper: Option<Arc<()>>,
}

/// Runs the look-ups that reads and checks have queued.
pub(super) async fn serve(state: &Arc<ReplicaState>) -> ! {
    let demand = &state.demand;
    let (mut reads, mut checks) = (FuturesUnordered::new(), FuturesUnordered::new());
    loop {
        while reads.len() < LOOKUPS_MAX
            && let Some(name) = demand.misses.lock().next()
        {
            reads.push(fetch_after_misses(state, name));
        }
        while let Some(uuid) = demand.table.write().checks.begin(LOOKUPS_MAX) {
            checks.push(revalidate(state, uuid));
        }
        tokio::select! {
            biased;
            Some(()) = checks.next() => {}
            Some(()) = reads.next() => {}
            () = demand.work.notified() => {}
        }
    }
}

async fn fetch_after_misses(state: &Arc<ReplicaState>, name: String) {
    let misses = &state.demand.misses;
    let (mut needed, mut pause) = (1, RETRY_PAUSE);
    let fetched = fetch(state, &name, |listing| {
        needed = reads_before_fetch(listing.file_size);
        if misses.lock().reads(&name) >= needed {
            return FetchPolicy::IfSpace;
        }
        pause = Duration::ZERO;
        FetchPolicy::IfCheap
    });
    match fetched.await {
        Ok(true) => misses.lock().forget(&name),
        Ok(false) | Err(_) => misses.lock().postpone(&name, needed, Instant::now(), pause),
    }
}

/// Looks a name up, and starts replicating its database as `want` decides. Returns whether it is now replicated.
pub(super) async fn fetch(
    state: &Arc<ReplicaState>,
    name: &str,
    want: impl FnOnce(&Listing) -> FetchPolicy,
) -> Result<bool, Failure> {
    let lookup = state.demand.lookups.read().await;
    let listing = find(state, name).await?;
    let copy = {
        let table = &mut *state.demand.table.write();
        let uuid = listing.as_ref().map(|listing| listing.entry.uuid);
        if let Some(other) = table
            .find(name)
            .filter(|held| Some(held.listing.entry.uuid) != uuid)
        {
            table.mark_stale(other.id());
        }
        listing.and_then(|listing| {
            let (id, want) = (listing.entry.id, want(&listing));
            apply_listing(state, table, listing, want);
            state.copy(id)
        })
    };
    drop(lookup);
    let Some(copy) = copy else { return Ok(false) };
    // Backpressure: wait for the copy to open, so that copies are not added faster than the disk creates their files.
    let mut status = copy.watch_status();
    drop(
        timeout(
            LOOKUP_TIMEOUT,
            status.wait_for(|status| status.position.is_some()),
        )
        .await,
    );
    Ok(true)
}

/// Makes sure that no copy under these names or UUIDs goes by a listing from before this call, even one that is still being fetched.
pub(crate) async fn renew_listings(
    state: &Arc<ReplicaState>,
    names: impl Iterator<Item = &str>,
) -> Result<(), Failure> {
    // A lookup that is under way may still bring an earlier listing.
    drop(state.demand.lookups.write().await);
    for name in names {
        // A paused copy is looked up before it serves again.
        if (state.demand.table.read().find(name)).is_some_and(OnDemandCopy::is_active) {
            fetch(state, name, |_| FetchPolicy::No).await?;
        }
    }
    Ok(())
}

/// Revalidates the listing of a database that has files here. After a failure, `pause_and_check` queues it again.
async fn revalidate(state: &Arc<ReplicaState>, uuid: DatabaseId) {
    let _lookup = state.demand.lookups.read().await;
    let was_connected = state.own.is_connected();
    let found = find(state, &uuid.to_string()).await;
    let table = &mut *state.demand.table.write();
    table.checks.end(uuid);
    match found {
        Ok(Some(listing)) => apply_listing(state, table, listing, FetchPolicy::No),
        Ok(None) => {
            if was_connected
                && state.own.is_connected()
                && let Some(leftover) = table.leftovers.remove(&uuid)
                && table.get(leftover.id).is_none()
            {
                files::remove(state, leftover.id);
            }
            on_unknown(state, table, uuid);
        }
        Err(_) => {}
    }
}

/// Handles a lookup that found no database. Removes the copy only once its stream has reported `Dropped`, or its cell is gone.
fn on_unknown(state: &Arc<ReplicaState>, table: &mut Table, uuid: DatabaseId) {
    let id = table.of_uuid(uuid).map(OnDemandCopy::id);
    let Some((id, held)) = id.and_then(|id| Some((id, table.get_mut(id)?))) else {
        return;
    };
    if held.was_dropped || !state.has_cell(held.listing.cell) {
        placing::remove(state, table, id);
    } else if held.followed.is_none() {
        held.is_stale = true;
        // Resubscribe to see whether the source replies `Dropped`. Mark the copy as read, so that it is not paused again meanwhile.
        held.read.set(Instant::now());
        placing::follow(state, held);
    }
}

/// Fetches and keeps the database with this local id, for a child. Returns `None` if this replica will not hold it.
pub(crate) async fn keep(
    state: &Arc<ReplicaState>,
    cell: CellId,
    id: LocalId,
) -> Result<Option<CopyGuard>, Failure> {
    if state.own.holds_catalogue && cell == state.cell_of(&state.own) {
        let catalogue = state.catalogue().ok_or_else(starting)?;
        let entry = catalogue.get(id);
        let copy = state
            .copy(id)
            .filter(|_| entry.is_some() || id == LocalId::CATALOGUE);
        let jurisdiction = entry.and_then(|entry| entry.jurisdiction.clone());
        return Ok(copy.map(|copy| CopyGuard {
            copy,
            jurisdiction,
            _keeper: None,
        }));
    }
    if !state.demand.is_loaded() {
        return Err(starting());
    }
    let kept = |table: &Table| {
        let held = table
            .get(id)
            .filter(|held| held.listing.cell == cell && held.is_active())?;
        Some(CopyGuard {
            copy: Arc::clone(&held.followed.as_ref()?.copy),
            jurisdiction: held.listing.entry.jurisdiction.clone(),
            _keeper: Some(Arc::clone(&held.keepers)),
        })
    };
    if let Some(kept) = kept(&state.demand.table.read()) {
        return Ok(Some(kept));
    }
    let _lookup = state.demand.lookups.read().await;
    let path = format!("{NAMES_PATH}/{id}?local=true");
    let found = directory(state).get(cell, &path, Deadline::after(LOOKUP_TIMEOUT));
    let Whereabouts::Here(listing) = found.await? else {
        return Ok(None);
    };
    let listing = validate_listing(state, *listing)?;
    let table = &mut *state.demand.table.write();
    apply_listing(state, table, listing, FetchPolicy::Always);
    Ok(kept(table))
}

async fn find(state: &ReplicaState, name_or_id: &str) -> Result<Option<Listing>, Failure> {
    let found = directory(state)
        .find(name_or_id, Deadline::after(LOOKUP_TIMEOUT))
        .await;
    let found = found.and_then(|found| {
        found
            .map(|listing| validate_listing(state, listing))
            .transpose()
    });
    found.inspect_err(|failure| {
        state.metrics().demand.failed_lookups.inc();
        tracing::debug!(database = name_or_id, %failure, "a database cannot be looked up");
    })
}

/// Returns the directory, after updating it with the leader of this replica's own cell.
pub(crate) fn directory(state: &ReplicaState) -> &Directory {
    if state.own.is_connected() || !state.directory.has_cells() {
        state
            .directory
            .note_leader(state.cell_of(&state.own), state.own.sources.current().url);
    }
    &state.directory
}

/// Fails if the listing is of a cell that this replica would not follow.
fn validate_listing(state: &ReplicaState, listing: Listing) -> Result<Listing, Failure> {
    let Listing { cluster, cell, .. } = listing;
    if state.cluster() == Some(cluster) && state.has_cell(cell) && !state.refuses(cell) {
        return Ok(listing);
    }
    let text = format!("this replica does not follow cell {cell} of cluster {cluster}");
    Err(Failure::unavailable(text))
}

fn starting() -> Failure {
    Failure::unavailable("this replica has not reached its cell yet")
}
