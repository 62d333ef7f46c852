//! Decides whether a source may be followed, before any of its data is accepted.
//!
//! The source must belong to this replica's cluster, have a term at least as new as any seen, and have all of this replica's
//! transactions. Usually its [`Introduction`] settles that. Otherwise the replica [looks at its catalogue](super::source_catalogue)
//! first:
//!
//! - the source is too old to send that header, or cannot check this replica's catalogue position;
//! - this replica has databases and cannot tell which cluster they are of;
//! - an earlier source lacked the local state of a database, and no source with that state has been found since;
//! - the cluster was restored. Then the source may lack anything, and the replica [sets that aside](super::after_restore).

use std::collections::HashSet;
use std::sync::Arc;

use tidemark_catalogue::{Catalogue, CatalogueReading};
use tidemark_protocol::{ClusterId, Epoch, LocalId, Position, Term};
use tidemark_replication::stream::{Introduction, Lineage};

use super::decoder::Decoder;
use super::error::ConnectionError;
use super::source_catalogue::{SourceCatalogue, fetch_catalogue};
use super::{Socket, check_term};
use crate::cell_stream::CellStream;
use crate::copy::set_aside::Restore;
use crate::state::ReplicaState;

/// Fails if the source must not be followed. Returns its cell's catalogue and epoch, if that cell was restored since this replica
/// last followed it.
pub(super) async fn check_source(
    state: &Arc<ReplicaState>,
    stream: &Arc<CellStream>,
    (socket, decoder): (&mut Socket, &mut Decoder),
    introduction: Option<Introduction>,
    term: Term,
) -> Result<Option<Restore>, ConnectionError> {
    if !stream.holds_catalogue && introduction.is_none() {
        return Err(ConnectionError::TooOld);
    }
    let mut unlisted = Vec::new();
    if state.cluster().is_none() {
        let resources = Arc::clone(&state.resources);
        let on_disk = state.on_disk_thread(move || resources.on_disk()).await;
        unlisted = on_disk.map_err(ConnectionError::Catalogue)?;
        if unlisted.is_empty() {
            return check_term(state, stream, term).map(|()| None);
        }
    }
    let disputed = state.disputed(stream);
    let lineage = introduction.map_or(Lineage::Unknown, |source| source.catalogue);
    if lineage == Lineage::Lacks {
        return Err(lacks(LocalId::CATALOGUE));
    }
    let is_settled = introduction.is_some_and(|source| {
        let is_comparable = stream.holds_catalogue
            && state
                .catalogue_position(stream)
                .is_some_and(|at| at.epoch == source.epoch);
        !is_restored(state, stream, source.epoch)
            && (lineage == Lineage::Contains || !is_comparable)
    });
    if is_settled && disputed.is_none() && unlisted.is_empty() {
        return check_term(state, stream, term).map(|()| None);
    }

    let ours = state.catalogue().filter(|_| stream.holds_catalogue);
    let position = state.catalogue_position(stream);
    let since = ours.as_ref().and_then(|ours| ours.changes());
    let theirs = fetch_catalogue(state, socket, decoder, since, disputed).await?;
    let cluster = theirs.catalogue.cluster();
    check_cluster(state, cluster)?;
    let is_listed = |database: &LocalId| theirs.catalogue.get(*database).is_some();
    if !unlisted.is_empty() && !unlisted.iter().any(is_listed) {
        return Err(ConnectionError::OtherCluster { cluster });
    }
    check_term(state, stream, term)?;
    let epoch = theirs.position.epoch;
    if is_restored(state, stream, epoch) {
        let catalogue = theirs.catalogue;
        return Ok(Some(Restore { catalogue, epoch }));
    }
    if let (Some(ours), Some(position)) = (ours, position)
        && lineage != Lineage::Contains
        && was_rolled_back(&ours, position, &theirs)
    {
        return Err(lacks(LocalId::CATALOGUE));
    }
    match disputed {
        Some((database, _)) if !theirs.continues => Err(lacks(database)),
        Some(_) | None => Ok(None),
    }
}

/// Fails if this replica is known to belong to another cluster.
pub(super) fn check_cluster(
    state: &ReplicaState,
    cluster: ClusterId,
) -> Result<(), ConnectionError> {
    if state.cluster().is_some_and(|ours| ours != cluster) {
        return Err(ConnectionError::OtherCluster { cluster });
    }
    Ok(())
}

fn lacks(database: LocalId) -> ConnectionError {
    ConnectionError::Lacks { database }
}

/// Whether a restore began this epoch, and this replica has not compared its copies with it yet.
fn is_restored(state: &ReplicaState, stream: &CellStream, epoch: Epoch) -> bool {
    let followed = if stream.holds_catalogue {
        state
            .catalogue_position(stream)
            .map_or(Epoch::FIRST, |at| at.epoch)
    } else if stream.terms.newest() == Term(0) {
        epoch // nothing was ever taken from this cell
    } else {
        Epoch::FIRST
    };
    let compared = stream.cluster_file.get().map(|(_, epoch)| epoch);
    followed < epoch && compared != Some(epoch)
}

/// Whether the source's catalogue is older than ours at `position`, or lacks a database that it has not deleted.
fn was_rolled_back(ours: &Catalogue, position: Position, theirs: &SourceCatalogue) -> bool {
    if theirs.position.epoch > position.epoch || theirs.position == position {
        return false;
    }
    if position.reached(&theirs.position) || theirs.catalogue.changes() < ours.changes() {
        return true;
    }
    let Some(CatalogueReading::Changes(changes)) = &theirs.changes else {
        return false; // too many to be on record
    };
    let changed: HashSet<_> = changes.databases().map(|(database, _)| database).collect();
    let mut databases = ours.entries().map(|entry| entry.id);
    databases.any(|id| theirs.catalogue.get(id).is_none() && !changed.contains(&id))
}
