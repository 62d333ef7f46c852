//! Decides whether a node that leads may be followed, before anything of it is taken.
//!
//! It must be of this replica's cluster, of no older term than was seen, and have what this replica has. Mostly its
//! [`Introduction`] settles that. Otherwise the replica [looks at its catalogue](super::probe) first:
//!
//! - the source is of a version that does not introduce itself, or cannot tell whether it has this replica's catalogue;
//! - this replica has databases and cannot tell which cluster they are of;
//! - a source lacked a state of a database, and none has shown since that it has that state;
//! - the cluster was restored. Then the source may lack anything, and the replica [sets that aside](crate::set_aside).

use std::collections::HashSet;
use std::sync::Arc;

use tidemark_protocol::catalogue::CatalogueReading;
use tidemark_protocol::{Catalogue, ClusterId, DatabaseId, Epoch, Position, Term};
use tidemark_replication::stream::{Introduction, Lineage};

use super::probe::{Probed, probe};
use super::{Socket, check_term};
use crate::core::Core;
use crate::inlet::Inlet;
use crate::lost::Lost;
use crate::set_aside::Restore;

/// Fails if the source is not to be followed. Returns what its cell began with, if that was restored since this replica last
/// followed it.
pub(super) async fn vet(
    core: &Arc<Core>,
    (socket, inlet): (&mut Socket, &mut Inlet),
    introduction: Option<Introduction>,
    term: Term,
) -> Result<Option<Restore>, Lost> {
    let mut unlisted = Vec::new();
    if core.cluster().is_none() {
        let site = Arc::clone(&core.site);
        let on_disk = core.on_disk_thread(move || site.on_disk()).await;
        unlisted = on_disk.map_err(Lost::Probe)?;
        if unlisted.is_empty() {
            return check_term(core, term).map(|()| None);
        }
    }
    let disputed = core.disputed();
    let lineage = introduction.map_or(Lineage::Unknown, |source| source.catalogue);
    if lineage == Lineage::Lacks {
        return Err(lacks(DatabaseId::CATALOGUE));
    }
    let is_settled = introduction.is_some_and(|source| {
        let is_comparable = core
            .catalogue_position()
            .is_some_and(|at| at.epoch == source.epoch);
        !is_restored(core, source.epoch) && (lineage == Lineage::Contains || !is_comparable)
    });
    if is_settled && disputed.is_none() && unlisted.is_empty() {
        return check_term(core, term).map(|()| None);
    }

    let (ours, position) = (core.catalogue(), core.catalogue_position());
    let since = ours.as_ref().and_then(|ours| ours.changes());
    let theirs = probe(core, socket, inlet, since, disputed).await?;
    let cluster = theirs.catalogue.cluster();
    check_cluster(core, cluster)?;
    let is_listed = |database: &DatabaseId| theirs.catalogue.get(*database).is_some();
    if !unlisted.is_empty() && !unlisted.iter().any(is_listed) {
        return Err(Lost::OtherCluster { cluster });
    }
    check_term(core, term)?;
    let epoch = theirs.position.epoch;
    if is_restored(core, epoch) {
        let catalogue = theirs.catalogue;
        return Ok(Some(Restore { catalogue, epoch }));
    }
    if let (Some(ours), Some(position)) = (ours, position)
        && lineage != Lineage::Contains
        && went_back(&ours, position, &theirs)
    {
        return Err(lacks(DatabaseId::CATALOGUE));
    }
    match disputed {
        Some((database, _)) if !theirs.continues => Err(lacks(database)),
        Some(_) | None => Ok(None),
    }
}

/// Fails unless this is the cluster of this replica, as far as it knows its own.
pub(super) fn check_cluster(core: &Core, cluster: ClusterId) -> Result<(), Lost> {
    if core.cluster().is_some_and(|ours| ours != cluster) {
        return Err(Lost::OtherCluster { cluster });
    }
    Ok(())
}

fn lacks(database: DatabaseId) -> Lost {
    Lost::Lacks { database }
}

/// Whether a restore began this epoch, and this replica has not compared its copies with it yet.
fn is_restored(core: &Core, epoch: Epoch) -> bool {
    let followed = core
        .catalogue_position()
        .map_or(Epoch::FIRST, |at| at.epoch);
    let compared = core.cluster_file.get().map(|(_, epoch)| epoch);
    followed < epoch && compared != Some(epoch)
}

/// Whether the source's catalogue is older than ours at `position`, or lacks a database that it has not deleted.
fn went_back(ours: &Catalogue, position: Position, theirs: &Probed) -> bool {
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
    let mut databases = ours.entries().map(|entry| entry.uuid);
    databases.any(|id| theirs.catalogue.get(id).is_none() && !changed.contains(&id))
}
