//! Removes a replica's remaining files of erased databases, at an administrator's request.
//!
//! A replicated copy is removed when its database is deleted. A paused one would stay until its next lookup, and a set-aside copy (a
//! backup made after a recovery) would stay forever.

use std::io;
use std::sync::Arc;

use tidemark_host::data_directory::{SET_ASIDE, copy_in};
use tidemark_host::{DiskPath, if_exists};
use tidemark_protocol::erasure::{Erasure, Remains};
use tidemark_protocol::{Failure, LocalId};

use crate::state::ReplicaState;

pub(crate) async fn remove_remains(
    state: &Arc<ReplicaState>,
    erasure: Erasure,
) -> Result<Remains, Failure> {
    let (data, mut ids) = (state.config.directory.clone(), erasure.local_ids);
    ids.retain(|id| erasure.is_erased && !id.is_internal());
    ids.iter().for_each(|id| state.demand.refresh(*id));
    let has_copy = state
        .on_disk_thread(move || remove_set_aside(&data, &ids))
        .await;
    let has_copy = has_copy.map_err(|error| {
        Failure::internal(format!("cannot remove a copy that was set aside: {error}"))
    })?;
    let mut remains = Remains::default();
    remains
        .places
        .extend(has_copy.then(|| "It has a copy of the database.".to_owned()));
    Ok(remains)
}

/// Deletes the set-aside copies of these databases. Returns whether any of them still has a regular copy.
fn remove_set_aside(data: &DiskPath, ids: &[LocalId]) -> io::Result<bool> {
    for folder in if_exists(data.join(SET_ASIDE).list())?.unwrap_or_default() {
        for id in ids {
            if_exists(copy_in(&folder, *id).remove_dir_all())?;
        }
    }
    let mut copies = ids.iter().map(|id| copy_in(data, *id));
    Ok(copies.any(|it| it.exists() || it.with_extension("deleted").exists()))
}
