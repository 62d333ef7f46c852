//! Isolates a *rehearsal*: a trial recovery of a cell, which must not affect the live cluster.
//!
//! `tidemark recover --rehearsal` puts the file `rehearsal` into the new directory before any data, and it stays there. A
//! voter that finds it ignores every setting that leads to another node or to shared storage. Its first leader makes the cell
//! a cluster of its own ([`tidemark_cells::Cluster::begin_rehearsal`]).

use std::io;

use tidemark_cells::REHEARSAL;
use tidemark_host::DiskPath;

use crate::config::PrimaryConfig;
use crate::error::PrimaryError;

const REHEARSAL_FILE: &str = "rehearsal";

/// Marks a directory as that of a rehearsal. Call it right after [`crate::begin_restore`].
pub fn mark_rehearsal(directory: &DiskPath) -> io::Result<()> {
    let text = format!("Do not remove this file, because {REHEARSAL}.\n");
    directory.join(REHEARSAL_FILE).replace(text.as_bytes())
}

/// Whether a directory is that of a rehearsal.
pub fn is_rehearsal(directory: &DiskPath) -> io::Result<bool> {
    let mark = directory.join(REHEARSAL_FILE);
    Ok(mark.try_exists()? && !mark.is_dir())
}

/// In a rehearsal, clears the settings that reach other nodes or shared storage. They may be copied from a live voter.
pub(crate) fn confine_rehearsal(config: PrimaryConfig) -> Result<PrimaryConfig, PrimaryError> {
    if !is_rehearsal(&config.directory).map_err(PrimaryError::Restored)? {
        return Ok(config);
    }
    tracing::warn!(
        "{REHEARSAL}. The settings advertise, backup, history-dir, home, join and voter have no effect here"
    );
    Ok(PrimaryConfig {
        is_rehearsal: true,
        voters: Vec::new(),
        join: None,
        home: None,
        archive: None,
        backup: None,
        ..config
    })
}
