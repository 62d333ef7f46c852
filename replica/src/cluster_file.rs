//! The file `data/cluster`, which stores this node's cluster id and an epoch as one line, separated by a space.
//!
//! The catalogue has the same values, and takes precedence. The file is the fallback while the catalogue is damaged, or a restore is
//! about to replace it. An epoch is saved only after all local copies that diverge from it have been backed up.

use std::io;

use parking_lot::Mutex;
use tidemark_host::{DiskPath, if_exists};
use tidemark_protocol::{ClusterId, Epoch};

const FILE: &str = "cluster";

/// The cluster and the epoch that this node follows.
#[derive(Debug)]
pub(crate) struct ClusterFile {
    path: DiskPath,
    /// The value that the file holds.
    saved: Mutex<Option<(ClusterId, Epoch)>>,
    /// Held while the file is written.
    writing: Mutex<()>,
}

impl ClusterFile {
    /// Reads the file in `directory`. A damaged one counts as none: it is written again from the catalogue.
    pub(crate) fn open(directory: &DiskPath) -> io::Result<Self> {
        let path = directory.join(FILE);
        let saved = if_exists(path.read())?.and_then(|bytes| {
            parse(&bytes).or_else(|| {
                tracing::warn!(path = %path.display(), "the file names no cluster");
                None
            })
        });
        Ok(Self {
            path,
            saved: Mutex::new(saved),
            writing: Mutex::new(()),
        })
    }

    /// Returns the saved cluster id and epoch.
    pub(crate) fn get(&self) -> Option<(ClusterId, Epoch)> {
        *self.saved.lock()
    }

    /// Saves the cluster id and epoch durably. Blocks.
    pub(crate) fn save(&self, cluster: ClusterId, epoch: Epoch) -> io::Result<()> {
        let _writing = self.writing.lock();
        if let Some(directory) = self.path.parent().filter(|it| !it.exists()) {
            // This is the first file of another cell, so create its directory durably.
            directory.create_dir_all()?;
            std::iter::successors(directory.parent(), DiskPath::parent)
                .take(2)
                .try_for_each(|above| above.sync())?;
        }
        self.path
            .replace(format!("{cluster} {epoch}\n").as_bytes())?;
        *self.saved.lock() = Some((cluster, epoch));
        Ok(())
    }
}

fn parse(bytes: &[u8]) -> Option<(ClusterId, Epoch)> {
    let (cluster, epoch) = str::from_utf8(bytes).ok()?.trim_end().split_once(' ')?;
    Some((cluster.parse().ok()?, Epoch(epoch.parse().ok()?)))
}
