//! The state of a replica's replication stream from one cell: the leader's address, the term, the connection and the freshness probes.
//!
//! The stream from the replica's *own* cell, which `--upstream` names, is always connected. A stream from another cell is connected
//! only while a [`StreamUse`] guard exists. Terms, epochs, connection numbers and probe results are meaningful only within one cell.
//! All streams share the replica's copies, queues and threads.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidemark_host::DiskPath;
use tidemark_protocol::node::RefusedSource;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{LocalId, Region, Term};
use tidemark_replication::stream::Introduction;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster_file::ClusterFile;
use crate::freshness::FreshnessProbes;
use crate::lease::ReadLease;
use crate::metrics::Age;
use crate::outbox::Outbox;
use crate::restrictions::RevokedTokens;
use crate::sources::Sources;
use crate::stalls::Stalls;
use crate::term_file::TermFile;

/// The folder that has a folder for each other cell, with its term and its epoch.
pub(crate) const CELLS: &str = "cells";

#[derive(Debug)]
pub(crate) struct CellStream {
    /// The cell's id, or `None` for the replica's own cell.
    pub(crate) cell: Option<CellId>,
    /// Whether the replica holds this cell's catalogue, and all databases in it.
    pub(crate) holds_catalogue: bool,
    pub(crate) sources: Sources,
    pub(crate) cluster_file: ClusterFile,
    pub(crate) terms: TermFile,
    pub(crate) probes: FreshnessProbes,
    pub(crate) lease: ReadLease,
    /// The revoked tokens that the source has last listed. The catalogue or the settings here may lack some.
    pub(crate) revoked: RevokedTokens,
    pub(crate) heartbeat: Arc<Age>,
    /// The upstream's handshake, from which a new child replica gets its cluster and cell.
    pub(crate) upstream: OnceLock<Introduction>,
    /// The number of [`StreamUse`]s.
    uses: watch::Sender<usize>,
    /// A database whose local state a source did not have. The replica rejects all sources until one has that state.
    disputed: Mutex<Option<LocalId>>,
    /// The outbox of the current connection.
    outbox: Mutex<Option<Arc<Outbox>>>,
    source_region: Mutex<Option<Region>>,
    /// Since when the stream has been needed but disconnected. `None` while it is connected.
    disconnected_since: Mutex<Option<Instant>>,
    stalls: Mutex<Stalls>,
}

/// Keeps a stream connected.
#[derive(Debug, derive_more::Deref)]
pub(crate) struct StreamUse(Arc<CellStream>);

impl CellStream {
    /// Loads the cell's term, cluster and revoked tokens from the data directory `data`.
    pub(crate) fn open(
        data: &DiskPath,
        cell: Option<CellId>,
        holds_catalogue: bool,
        sources: Sources,
    ) -> io::Result<Arc<Self>> {
        let directory: DiskPath = match cell {
            Some(cell) => data.join(CELLS).join(cell.0.to_string()),
            None => data.to_owned(),
        };
        Ok(Arc::new(Self {
            cell,
            holds_catalogue,
            sources,
            cluster_file: ClusterFile::open(&directory)?,
            revoked: RevokedTokens::open(&directory)?,
            terms: TermFile::open(directory)?,
            probes: FreshnessProbes::default(),
            lease: ReadLease::default(),
            heartbeat: Arc::new(Age::default()),
            upstream: OnceLock::new(),
            uses: watch::Sender::new(0),
            disputed: Mutex::new(None),
            outbox: Mutex::new(None),
            source_region: Mutex::new(None),
            disconnected_since: Mutex::new(Some(Instant::now())),
            stalls: Mutex::default(),
        }))
    }

    /// Whether a source has ever accepted this replica on this stream. A saved term shows that one did before a restart.
    pub(crate) fn was_welcomed(&self) -> bool {
        self.upstream.get().is_some() || self.terms.newest() > Term(0)
    }

    pub(crate) fn begin_use(self: &Arc<Self>) -> StreamUse {
        self.uses.send_modify(|uses| {
            if !self.is_wanted(*uses)
                && let Some(since) = &mut *self.disconnected_since.lock()
            {
                *since = Instant::now();
            }
            *uses += 1;
        });
        StreamUse(Arc::clone(self))
    }

    /// Waits until a connection is needed, or with `false` until it is no longer needed.
    pub(crate) async fn wait_until_needed(&self, wanted: bool) {
        let mut uses = self.uses.subscribe();
        drop(uses.wait_for(|uses| self.is_wanted(*uses) == wanted).await);
    }

    fn is_wanted(&self, uses: usize) -> bool {
        self.cell.is_none() || uses > 0
    }

    /// Locks the outbox of the current connection. No connection begins or ends meanwhile.
    pub(crate) fn outbox(&self) -> MutexGuard<'_, Option<Arc<Outbox>>> {
        self.outbox.lock()
    }

    pub(crate) fn note_connected(&self, region: Region) {
        *self.source_region.lock() = Some(region);
        *self.disconnected_since.lock() = None;
    }

    pub(crate) fn note_disconnected(&self) {
        let mut since = self.disconnected_since.lock();
        since.get_or_insert_with(Instant::now);
    }

    /// Notes that a connection has timed out after it was silent for `silence`.
    pub(crate) fn note_timeout(&self, silence: Duration) {
        self.stalls.lock().record(Instant::now(), silence);
    }

    /// For how long one connection after the other has timed out.
    pub(crate) fn stalled_for(&self) -> Duration {
        self.stalls.lock().duration(Instant::now())
    }

    /// Whether a source was accepted, and is followed now.
    pub(crate) fn is_connected(&self) -> bool {
        self.disconnected_since.lock().is_none()
    }

    /// For how long there has been no connection.
    pub(crate) fn disconnected_for(&self) -> Duration {
        let since = *self.disconnected_since.lock();
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Region of the node that this one follows, if it was ever reached.
    pub(crate) fn source_region(&self) -> Option<Region> {
        self.source_region.lock().clone()
    }

    /// Returns the database whose local state a source lacked, if any.
    pub(crate) fn disputed(&self) -> Option<LocalId> {
        *self.disputed.lock()
    }

    /// Notes that a source lacked the state of a database, or with `None` that a source was accepted.
    pub(crate) fn set_disputed(&self, database: Option<LocalId>) {
        *self.disputed.lock() = database;
    }

    /// Returns the sources that this replica has rejected, while the stream is needed but disconnected.
    pub(crate) fn refused(&self) -> Vec<RefusedSource> {
        if self.is_connected() || !self.is_wanted(*self.uses.borrow()) {
            return Vec::new();
        }
        self.sources.refused()
    }
}

impl Drop for StreamUse {
    fn drop(&mut self) {
        self.0.uses.send_modify(|uses| *uses -= 1);
    }
}
