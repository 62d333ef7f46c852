//! Starts, pauses or removes on-demand copies. Callers hold the table's lock, so file operations are only queued.

use std::sync::Arc;

use tidemark_catalogue::Catalogue;
use tidemark_directory::Listing;
use tidemark_protocol::{CatalogueEntry, DatabaseId, LocalId};
use tokio::time::Instant;

use super::files::{self, StoredListing};
use super::table::{ActiveCopy, Leftover, OnDemandCopy, Table};
use crate::state::ReplicaState;

/// The condition under which the replica starts replicating a database.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum FetchPolicy {
    /// Do not start replicating. An existing copy stays as it is.
    No,
    /// Replicate only if files of the database are already here, and the disk budget allows it.
    IfCheap,
    IfSpace,
    Always,
}

/// Adds, updates or removes the local copy of a database according to a fresh listing.
pub(super) fn apply_listing(
    state: &Arc<ReplicaState>,
    table: &mut Table,
    listing: Listing,
    mut want: FetchPolicy,
) {
    let CatalogueEntry {
        id, uuid, moves, ..
    } = listing.entry;
    // Ignore a listing from before a known move, unless the moved copy was dropped: a cell's recovery may have undone the move.
    if table
        .of_uuid(uuid)
        .is_some_and(|held| held.listing.entry.moves > moves && !held.was_dropped)
    {
        return;
    }
    let before = take_former(state, table, &listing.entry);
    let is_leftover = [uuid, id.uuid_if_first()]
        .map(|key| table.leftovers.remove(&key))
        .iter()
        .any(Option::is_some);
    let known = table.remove(id);
    let has_files = known.is_some() || is_leftover;
    let discard_former = || before.inspect(|before| files::remove(state, before.id));

    if state.own.holds_catalogue && listing.cell == state.cell_of(&state.own) {
        // The database is in this replica's own cell, so it needs no on-demand copy: the catalogue will list it in a moment.
        if !state.may_hold(&listing.entry) {
            discard_former();
            return files::remove(state, id);
        }
        if let Some(before) = before {
            files::reuse_pages(state, before.id, id);
        }
        if has_files || before.is_some() {
            table.leftovers.insert(
                uuid,
                Leftover {
                    id,
                    was_followed: true,
                },
            );
        }
        return;
    }
    if !state.may_hold(&listing.entry) {
        discard_former();
        if has_files {
            remove(state, table, id);
        }
        return;
    }

    let was_followed = known.as_ref().is_some_and(|held| held.followed.is_some());
    let (mut held, is_changed) = match known {
        Some(mut held) => {
            let is_changed = renew(&mut held, listing);
            (held, is_changed)
        }
        None => (OnDemandCopy::new(listing, &state.config.pins), true),
    };
    let is_cheap = has_files || before.is_some();
    if held.is_unevictable() {
        want = FetchPolicy::Always;
    } else if before.is_some_and(|it| it.was_followed) || (is_cheap && want == FetchPolicy::IfCheap)
    {
        want = want.max(FetchPolicy::IfSpace);
    }
    let bytes = held.bytes().max(held.expected_bytes());
    let follows = was_followed
        || (want >= FetchPolicy::IfSpace
            && (evict_for(state, table, bytes) || want == FetchPolicy::Always));
    match before {
        Some(before) if follows => files::reuse_pages(state, before.id, id),
        Some(_) | None => _ = discard_former(),
    }
    if follows && !was_followed {
        state.metrics().demand.fetched.inc();
        held.read.set(Instant::now());
    }
    if follows && (is_changed || !was_followed) {
        store(state, &held, None);
        follow(state, &mut held);
    } else if has_files && is_changed {
        store(state, &held, Some(held.paused_ms));
    }
    if follows || has_files {
        held.measured = None;
        table.insert(held);
        table.set_bytes(id, bytes);
    }
}

/// Replaces a copy's listing with a newer one. Returns whether the change affects reads.
fn renew(held: &mut OnDemandCopy, mut listing: Listing) -> bool {
    let old = &held.listing;
    let is_changed = (&old.entry, old.origin, &old.epoch_ends, old.position.epoch)
        != (
            &listing.entry,
            listing.origin,
            &listing.epoch_ends,
            listing.position.epoch,
        );
    held.listed_at = listing.catalogue;
    if old.catalogue.epoch >= listing.catalogue.epoch {
        // Keep the old catalogue position: the stream may have yet to check that the cell still has that state.
        listing.catalogue = old.catalogue;
    }
    if let Some(followed) = held.followed.as_mut().filter(|_| held.is_stale) {
        followed.is_caught_up = false.into();
    }
    (held.is_stale, held.was_dropped) = (false, false);
    (held.listing, held.checked) = (listing, Instant::now());
    is_changed
}

/// Closes and returns the database's copy under an earlier local id (from before a move), and removes it from the table.
fn take_former(
    state: &ReplicaState,
    table: &mut Table,
    entry: &CatalogueEntry,
) -> Option<Leftover> {
    let leftover = table
        .leftovers
        .get(&entry.uuid)
        .copied()
        .filter(|it| it.id != entry.id);
    if leftover.is_some() {
        table.leftovers.remove(&entry.uuid);
    }
    let Some(id) = table
        .of_uuid(entry.uuid)
        .map(OnDemandCopy::id)
        .filter(|id| *id != entry.id)
    else {
        return leftover;
    };
    if let Some(leftover) = leftover {
        files::remove(state, leftover.id);
    }
    table.remove(id);
    Some(Leftover {
        id,
        was_followed: state.copy_set.close(id),
    })
}

/// Evicts unused copies until `bytes` more fit the disk budget. Evicts none and returns false if that would not be enough.
fn evict_for(state: &ReplicaState, table: &mut Table, bytes: u64) -> bool {
    let budget = state.config.copies_disk.unwrap_or(u64::MAX);
    let mut lacking = table.bytes().saturating_add(bytes).saturating_sub(budget);
    let (mut victims, mut seen) = (Vec::new(), 0);
    while lacking > 0 {
        let Some(id) = table.unused.get(seen) else {
            state.metrics().demand.no_room.inc();
            return false;
        };
        seen += 1;
        if let Some(held) = table
            .get(*id)
            .filter(|held| !held.is_used(state.config.databases.idle_wait))
        {
            lacking = lacking.saturating_sub(held.bytes());
            victims.push(*id);
        }
    }
    table.unused.drain(..seen);
    for id in victims {
        state.metrics().demand.evicted.inc();
        remove(state, table, id);
    }
    true
}

/// Starts replicating a copy. It stays paused if its cell is not known here.
pub(super) fn follow(state: &Arc<ReplicaState>, held: &mut OnDemandCopy) {
    let (id, listing) = (held.id(), &held.listing);
    let known = state.key_and_region().zip(state.stream(listing.cell));
    held.followed = known.map(|((key, region), stream)| {
        let origin = listing.origin.map(|origin| (id, origin));
        ActiveCopy {
            copy: state.copy_set.add(&stream, id, true),
            catalogue: Arc::new(Catalogue::for_reads(
                key,
                region,
                origin,
                &listing.epoch_ends,
            )),
            stream,
            is_caught_up: false.into(),
        }
    });
}

pub(super) fn pause(state: &ReplicaState, held: &mut OnDemandCopy) {
    (held.paused_ms, held.checked) = (state.environment.clock.unix_ms(), Instant::now());
    store(state, held, Some(held.paused_ms));
    held.followed = None;
}

/// Closes a copy, and writes its listing.
fn store(state: &ReplicaState, held: &OnDemandCopy, paused_ms: Option<u64>) {
    state.copy_set.close(held.id());
    files::store(
        state,
        StoredListing {
            listing: held.listing.clone(),
            paused_ms,
        },
    );
}

/// Removes an on-demand copy from the table, and deletes its files.
pub(super) fn remove(state: &ReplicaState, table: &mut Table, id: LocalId) {
    state.copy_set.delete(id);
    files::remove(state, id);
    table.remove(id);
}

/// Prepares for a database that was added to the replica's catalogue. Reuses its pages from an earlier local id, if any.
pub(crate) fn on_listed(state: &ReplicaState, entry: &CatalogueEntry) {
    let table = &mut *state.demand.table.write();
    if let Some(before) = take_former(state, table, entry) {
        files::reuse_pages(state, before.id, entry.id);
    }
    table.leftovers.remove(&entry.uuid);
}

/// Closes a copy that the replica's catalogue no longer lists, and queues a lookup to see if it was deleted or has moved.
pub(crate) fn on_unlisted(state: &ReplicaState, id: LocalId, uuid: DatabaseId) {
    let table = &mut *state.demand.table.write();
    if !state.copy_set.close(id) {
        return;
    }
    let older = table.leftovers.insert(
        uuid,
        Leftover {
            id,
            was_followed: true,
        },
    );
    if let Some(older) = older.filter(|older| older.id != id) {
        files::remove(state, older.id);
    }
    table.checks.push_urgent(uuid);
    state.demand.work.notify_one();
}
