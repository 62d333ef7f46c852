//! Loads the on-demand copies, and periodically measures, pauses, revalidates and evicts them, all on one timer.

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidemark_engine::claimed_position;
use tidemark_protocol::{LocalId, Seq};
use tokio::time::{Instant, sleep, timeout};

use super::files::{self, StoredListing};
use super::table::{Leftover, OnDemandCopy, Table};
use super::{lookup, pins, placing, settings};
use crate::config::FAILOVER_TIMEOUT;
use crate::copy_status::{Condition, Status};
use crate::state::ReplicaState;

const TICK: Duration = Duration::from_secs(1);
/// How often pins are looked up, and the copies of an unreachable cell.
const LOOKUP_EVERY: Duration = Duration::from_secs(60);
/// The longest that a start waits for the stored copies to open.
const OPENING_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn lookup_interval(state: &ReplicaState) -> Duration {
    LOOKUP_EVERY.min(state.config.copies_idle)
}

/// Reads the stored cluster settings, and loads the on-demand copies if `can_load` allows it.
pub(crate) async fn prepare(state: &Arc<ReplicaState>) -> io::Result<()> {
    let (directory, is_all) = (state.config.directory.clone(), state.own.holds_catalogue);
    let catalogue = state.resources.directory_of(LocalId::CATALOGUE);
    let read = state.on_disk_thread(move || {
        let stored = files::load_settings(&directory)?;
        let former = if is_all {
            stored.as_ref().map(|it| it.position)
        } else {
            claimed_position(&catalogue, LocalId::CATALOGUE).filter(|at| at.seq != Seq::ZERO)
        };
        Ok((stored, former))
    });
    let (stored, former) = read.await?;
    *state.demand.settings.former_position.lock() = former;
    if let Some(stored) = stored.filter(|_| !is_all) {
        settings::adopt(state, stored);
    }
    if can_load(state) {
        load(state).await?;
    }
    Ok(())
}

/// Waits until the loaded copies know their positions. Until then they do not serve, and their cell may be unreachable.
pub(crate) async fn wait_for_positions(state: &ReplicaState) {
    let watch = |held: &OnDemandCopy| Some(held.followed.as_ref()?.copy.watch_status());
    let statuses = Vec::from_iter(state.demand.table.read().all().filter_map(watch));
    let is_settled = |it: &Status| it.position.is_some() || it.condition != Condition::Opening;
    let all = async {
        for mut status in statuses {
            drop(status.wait_for(is_settled).await);
        }
    };
    if timeout(OPENING_TIMEOUT, all).await.is_err() {
        tracing::info!("some copies on demand are still opening, and their reads are forwarded");
    }
}

fn can_load(state: &ReplicaState) -> bool {
    let is_needed = state.directory.has_cells() || state.demand.settings.position().is_some();
    is_needed && state.key_and_region().is_some()
}

/// The background task for on-demand copies. It runs until shutdown, and is idle while the node can have none.
pub(crate) async fn run(state: Arc<ReplicaState>) {
    let state = &state;
    let copies = async {
        while !state.demand.is_loaded() {
            if !can_load(state) {
                state.demand.work.notified().await;
            } else if let Err(error) = load(state).await {
                tracing::error!(%error, "the copies on demand cannot be listed");
                sleep(TICK).await;
            }
        }
        tokio::select! {
            biased;
            never = maintain(state) => never,
            never = lookup::serve(state) => never,
            never = pins::poll_pins(state) => never,
        }
    };
    tokio::select! {
        biased;
        () = state.stop.cancelled() => {}
        never = settings::poll_settings(state), if !state.own.holds_catalogue => match never {},
        never = copies => match never {},
    }
}

async fn load(state: &Arc<ReplicaState>) -> io::Result<()> {
    let shared = Arc::clone(state);
    let mut found = state
        .on_disk_thread(move || files::load_all(&shared))
        .await?;
    // A crash may leave two copies with one UUID or name. Sort them so that the later one wins.
    found.sort_by_cached_key(|(_, stored)| {
        stored
            .as_ref()
            .map(|it| (it.listing.entry.created_at.clone(), it.listing.entry.moves))
    });
    let table = &mut *state.demand.table.write();
    for (id, stored) in found {
        let Some(StoredListing { listing, paused_ms }) = stored else {
            table
                .leftovers
                .entry(id.uuid_if_first())
                .or_insert(Leftover {
                    id,
                    was_followed: false,
                });
            continue;
        };
        if let Some(earlier) = table.of_uuid(listing.entry.uuid).map(OnDemandCopy::id) {
            placing::remove(state, table, earlier);
        }
        // The database may have moved into the replica's own cell while it had no catalogue.
        let is_outdated = state.catalogue().is_some_and(|catalogue| {
            let own = catalogue.owned(catalogue.local(listing.entry.uuid));
            own.is_some_and(|own| own.moves > listing.entry.moves)
        });
        if is_outdated || !state.may_hold(&listing.entry) {
            files::remove(state, id);
            continue;
        }
        let mut held = OnDemandCopy::new(listing, &state.config.pins);
        match paused_ms {
            Some(paused_ms) => held.paused_ms = paused_ms,
            None => placing::follow(state, &mut held),
        }
        table.insert(held);
    }
    state
        .directory
        .seed(state.cell_of(&state.own), state.config.upstreams.clone());
    state.demand.is_loaded.store(true, Ordering::Release);
    Ok(())
}

async fn maintain(state: &Arc<ReplicaState>) -> ! {
    let (mut was_accepted, mut was_over) = (false, false);
    loop {
        if !was_accepted && state.own.is_connected() {
            was_accepted = true;
            *state.demand.settings.former_position.lock() = None;
            // Delete the catalogue files left by an earlier `--copies all`. In that mode they are in use, and this does nothing.
            files::remove(state, LocalId::CATALOGUE);
        }
        measure(state).await;
        {
            let table = &mut *state.demand.table.write();
            pause_and_check(state, table);
            let is_over = !enforce_budget(state, table);
            if is_over && !was_over {
                tracing::warn!(
                    bytes = table.bytes(),
                    budget = state.config.copies_disk,
                    "the copies that are pinned or that children follow exceed --copies-disk: raise it, or pin fewer"
                );
            }
            was_over = is_over;
        }
        state.demand.work.notify_one();
        sleep(TICK.min(state.config.databases.idle_wait)).await;
    }
}

/// Measures the files that may have changed.
async fn measure(state: &ReplicaState) {
    let changed = |held: &OnDemandCopy| {
        let status = held.followed.as_ref().map(|it| it.copy.status());
        let receives = |it: &Status| it.condition == Condition::Resyncing || it.position.is_none();
        let is_changed =
            held.measured.as_ref() != Some(&status) || status.as_ref().is_some_and(receives);
        is_changed.then(|| (held.id(), status))
    };
    let changed: Vec<_> = state
        .demand
        .table
        .read()
        .all()
        .filter_map(changed)
        .collect();
    if changed.is_empty() {
        return;
    }
    let resources = Arc::clone(&state.resources);
    let size = move |(id, status)| Some((id, status, files::size(&resources.directory_of(id))?));
    let sizes = state
        .on_thread(move || changed.into_iter().filter_map(size).collect::<Vec<_>>())
        .await;
    let mut table = state.demand.table.write();
    for (id, status, bytes) in sizes.unwrap_or_default() {
        table.set_bytes(id, bytes);
        if let Some(held) = table.get_mut(id) {
            held.measured = Some(status);
        }
    }
}

/// Pauses idle copies, and queues a lookup for those whose deletion or move no stream would report.
fn pause_and_check(state: &ReplicaState, table: &mut Table) {
    let (now, idle) = (Instant::now(), state.config.copies_idle);
    let mut due = Vec::new();
    for held in table.all_mut() {
        if held.is_unevictable() {
            held.read.set(now);
        }
        let every = match &held.followed {
            None => idle,
            Some(_) if !state.has_cell(held.listing.cell) => TICK,
            // Do not pause a copy while its cell is unreachable: nothing else can answer its reads.
            Some(it) if it.stream.disconnected_for() > FAILOVER_TIMEOUT => lookup_interval(state),
            Some(it) if it.stream.is_connected() && !held.is_used(idle) => {
                placing::pause(state, held);
                continue;
            }
            Some(it) => {
                let position = it.copy.with_status(|status| status.position);
                let was_recovered =
                    position.is_some_and(|at| at.epoch > held.listing.position.epoch);
                if held.is_stale || was_recovered {
                    TICK
                } else {
                    continue;
                }
            }
        };
        if now - held.checked >= every {
            held.checked = now;
            due.push(held.listing.entry.uuid);
        }
    }
    table.leftovers.retain(|_, it| state.copy(it.id).is_none());
    if state.own.is_connected() {
        due.extend(table.leftovers.keys());
    }
    for uuid in due {
        table.checks.push_routine(uuid);
    }
}

/// Evicts the least recently read copies while their total exceeds the disk budget. Returns whether they fit now.
///
/// Among copies in use the newest is evicted first, so one that is larger than expected displaces no other.
fn enforce_budget(state: &ReplicaState, table: &mut Table) -> bool {
    let Some(budget) = state.config.copies_disk else {
        return true;
    };
    let (now, in_use) = (Instant::now(), state.config.databases.idle_wait);
    let rank = |held: &OnDemandCopy| {
        let paused_ms = held.followed.as_ref().map_or(held.paused_ms, |_| u64::MAX);
        let is_used = held.is_used(in_use);
        let added = is_used.then_some(Reverse(held.added));
        (
            (paused_ms, added),
            Reverse(held.read.get()),
            held.id(),
            is_used,
        )
    };
    let mut order: Vec<_> = table
        .all()
        .filter(|held| !held.is_unevictable())
        .map(rank)
        .collect();
    order.sort_unstable();
    table.unused.clear();
    for (_, _, id, is_used) in order {
        if table.bytes() <= budget {
            table.unused.extend((!is_used).then_some(id));
            continue;
        }
        if let Some(held) = table.get(id).filter(|_| is_used) {
            // A copy in use is evicted because copies have grown. Keep the next read from fetching it straight back.
            let entry = &held.listing.entry;
            for name in [&entry.name, &entry.uuid.to_string()] {
                state.demand.misses.lock().postpone(name, 1, now, in_use);
            }
        }
        state.metrics().demand.evicted.inc();
        placing::remove(state, table, id);
    }
    table.bytes() <= budget
}
