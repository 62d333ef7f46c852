//! The folders of a node, and what a crash leaves in them.
//!
//! A crash makes a new folder, which the restarted node uses. So whatever the old node does to its files while it is dropped
//! is lost.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use tokio::runtime::Handle;

use super::disk::{DiskState, Health, SimDisk, lock};
use super::durable::Durable;

/// How a node's process ends.
#[derive(Debug)]
pub(crate) enum End {
    /// A clean shutdown: all writes have reached the disk.
    Stop,
    /// The process is killed. Unsynced writes survive, but the next power failure may still lose them.
    Kill,
    /// The machine loses power. The generator decides which unsynced writes survive.
    Power(fastrand::Rng),
}

/// The folders of one node, of which the newest is its disk.
#[derive(Debug)]
pub(crate) struct Folders {
    root: PathBuf,
    restarts: u32,
    state: Option<Arc<DiskState>>,
    /// The sync state that a killed process left, carried over to the next start.
    durable: Option<Durable>,
}

impl Folders {
    pub(crate) fn new(root: PathBuf) -> Self {
        Self {
            root,
            restarts: 0,
            state: None,
            durable: None,
        }
    }

    pub(crate) fn now(&self) -> PathBuf {
        self.root.join(self.restarts.to_string())
    }

    /// Returns the disk for a starting node. A voter passes the generator for its flush delays.
    pub(crate) fn begin(
        &mut self,
        health: &Arc<Mutex<Health>>,
        flushes: Option<fastrand::Rng>,
    ) -> io::Result<SimDisk> {
        let root = self.now();
        std::fs::create_dir_all(&root)?;
        let durable = self
            .durable
            .take()
            .map_or_else(|| Durable::read(&root), Ok)?;
        let state = DiskState {
            root,
            durable: Mutex::new(Some(durable)),
            health: Arc::clone(health),
            flushes: flushes.map(|random| (Handle::current(), Mutex::new(random))),
        };
        Ok(SimDisk(Arc::clone(self.state.insert(Arc::new(state)))))
    }

    /// Ends the node's process, and writes the surviving files to a new folder for the next start.
    pub(crate) fn crash(&mut self, end: End) -> io::Result<()> {
        let before = self.now();
        self.restarts += 1;
        let of_state = self
            .state
            .take()
            .and_then(|state| lock(&state.durable).take());
        match (end, of_state.or(self.durable.take())) {
            (End::Power(mut random), Some(durable)) => {
                return durable.lose_power(&self.now(), &mut random);
            }
            (End::Kill, durable) => self.durable = durable,
            (End::Stop | End::Power(_), _) => {}
        }
        copy(&before, &self.now())
    }

    /// Removes the folder from before the crash, once the old node has been dropped.
    pub(crate) fn remove_previous(&self) -> io::Result<()> {
        let Some(former) = self.restarts.checked_sub(1) else {
            return Ok(());
        };
        match std::fs::remove_dir_all(self.root.join(former.to_string())) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

/// Copies a folder, if it exists.
pub(crate) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::create_dir_all(to)?;
    let entries = match std::fs::read_dir(from) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), &target)?;
            // Keep the modification time: stored page hashes are valid only while it is unchanged.
            std::fs::File::open(target)?.set_modified(entry.metadata()?.modified()?)?;
        }
    }
    Ok(())
}
