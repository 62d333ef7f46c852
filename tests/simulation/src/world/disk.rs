//! A node's disk: how long a flush takes, and when it fills or fails.
//!
//! Files are real, and in memory if the machine has such a file system. Each change is also recorded in [`Durable`].
//!
//! This module has three sabotage points (deliberate bugs). Each makes one kind of sync do nothing, as if the product lacked that call.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidemark_host::data_directory::LOG;
use tidemark_host::{Disk, Flush, Mode, OpenFile, SlowDisk, Space, SystemDisk};
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::durable::{Change, Durable, Id};

/// The error of a broken disk. All Unix systems give it this number.
const EIO: i32 = 5;
/// The size of every disk, fixed so that runs do not depend on the real machine.
const DISK_BYTES: u64 = 1 << 40;

/// How well the disk of one node works now.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The longest flush of the log.
    pub(crate) flush_max: Duration,
    /// What goes wrong, and how many more changes succeed before it does.
    pub(crate) trouble: Option<(Trouble, u32)>,
    /// Whether the disk has failed a write since the node started. The node is then allowed to exit.
    pub(crate) has_refused: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Trouble {
    /// Creating or growing a file fails.
    Full,
    /// Nothing can be changed or synced.
    Broken,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A node's disk, from one start to the next crash.
#[derive(Clone)]
pub(crate) struct SimDisk(pub(crate) Arc<DiskState>);

#[derive(Debug)]
pub(crate) struct DiskState {
    /// The node's folder.
    pub(crate) root: PathBuf,
    /// Tracks which changes are synced. `None` after the node has crashed.
    pub(crate) durable: Mutex<Option<Durable>>,
    pub(crate) health: Arc<Mutex<Health>>,
    /// The runtime and random generator that delay a voter's log flushes.
    pub(crate) flushes: Option<(Handle, Mutex<fastrand::Rng>)>,
}

impl DiskState {
    /// Fails if the disk refuses a change now.
    fn admit(&self, takes_space: bool) -> io::Result<()> {
        if lock(&self.durable).is_none() {
            return Ok(());
        }
        let mut health = lock(&self.health);
        let error = match &mut health.trouble {
            None => return Ok(()),
            Some((Trouble::Full, _)) if !takes_space => return Ok(()),
            Some((_, left @ 1..)) => {
                *left -= 1;
                return Ok(());
            }
            Some((Trouble::Full, 0)) => ErrorKind::StorageFull.into(),
            Some((Trouble::Broken, 0)) => io::Error::from_raw_os_error(EIO),
        };
        health.has_refused = true;
        Err(error)
    }

    fn note<R>(&self, change: impl FnOnce(&mut Durable) -> R) -> Option<R> {
        lock(&self.durable).as_mut().map(change)
    }

    fn inside<'p>(&self, path: &'p Path) -> &'p Path {
        let inside = path.strip_prefix(&self.root);
        inside.expect("a node stays in its folder")
    }

    fn remove(&self, path: &Path, remove: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.admit(false)?;
        remove()?;
        self.note(|durable| durable.name(&[(self.inside(path), None)]));
        Ok(())
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn OpenFile>> {
        let state = &self.0;
        let is_new = mode.creates && !path.exists();
        if is_new || mode.truncates {
            state.admit(is_new)?;
        }
        let file = SystemDisk.open(path, mode)?;
        // Paths outside the node's folder are not tracked: a node may open the parent to sync it.
        let Ok(inside) = path.strip_prefix(&state.root) else {
            return Ok(file);
        };
        let id = state.note(|durable| {
            let known = durable.find(inside);
            let id = known.or_else(|| is_new.then(|| durable.create(inside, false)));
            let id = id.expect("it was made through the disk");
            if mode.truncates {
                durable.change(id, Change::Resize(0));
            }
            id
        });
        let sabotage = match inside.file_name() {
            _ if inside == Path::new(LOG) => Some("sabotage::folder_sync"),
            _ if inside.starts_with(LOG) => Some("sabotage::log_sync"),
            Some(name) if name == "main.db" => Some("sabotage::checkpoint_sync"),
            _ => None,
        };
        Ok(Arc::new(SimFile {
            state: Arc::clone(state),
            file,
            id: id.unwrap_or_default(),
            skips_syncs: sabotage.is_some_and(|point| fail::eval(point, drop).is_some()),
        }))
    }

    fn temporary_file(&self, directory: &Path) -> io::Result<Arc<dyn OpenFile>> {
        self.0.admit(true)?;
        SystemDisk.temporary_file(directory)
    }

    fn temporary_dir(&self, directory: &Path, prefix: &str) -> io::Result<PathBuf> {
        self.0.admit(true)?;
        let made = SystemDisk.temporary_dir(directory, prefix)?;
        self.0.note(|it| it.create(self.0.inside(&made), true));
        Ok(made)
    }

    /// Sorted, so that runs do not depend on the real file system's order.
    fn list(&self, directory: &Path, each: &mut dyn FnMut(&OsStr)) -> io::Result<()> {
        let mut names = Vec::new();
        SystemDisk.list(directory, &mut |name| names.push(name.to_owned()))?;
        names.sort_unstable();
        names.iter().for_each(|name| each(name));
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.0.admit(true)?;
        SystemDisk.create_dir(path)?;
        self.0.note(|it| it.create(self.0.inside(path), true));
        Ok(())
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let missing = Vec::from_iter(path.ancestors().take_while(|above| !above.is_dir()));
        missing.iter().rev().try_for_each(|it| self.create_dir(it))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.admit(false)?;
        SystemDisk.rename(from, to)?;
        let (from, to) = (self.0.inside(from), self.0.inside(to));
        self.0
            .note(|it| it.name(&[(from, None), (to, it.find(from))]));
        Ok(())
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.admit(true)?;
        SystemDisk.hard_link(from, to)?;
        let (from, to) = (self.0.inside(from), self.0.inside(to));
        self.0.note(|it| it.name(&[(to, it.find(from))]));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path, || SystemDisk.remove_file(path))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path, || SystemDisk.remove_dir(path))
    }

    /// Removes one name after the other, so that a power failure can leave some.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut names = Vec::new();
        self.list(path, &mut |name| names.push(path.join(name)))?;
        for inner in names {
            match inner.is_dir() {
                true => self.remove_dir_all(&inner)?,
                false => self.remove_file(&inner)?,
            }
        }
        self.remove_dir(path)
    }

    fn space(&self, _path: &Path) -> io::Result<Space> {
        let is_full = lock(&self.0.health).trouble == Some((Trouble::Full, 0));
        Ok(Space {
            free: if is_full { 0 } else { DISK_BYTES },
            reserved: 0,
            all: DISK_BYTES,
        })
    }

    fn try_sync_file_system(&self, _file: &tidemark_host::DiskFile) -> io::Result<bool> {
        self.0.admit(false)?;
        self.0.note(Durable::sync_all);
        Ok(true)
    }

    fn slow(self: Arc<Self>) -> Option<Arc<dyn SlowDisk>> {
        Some(self)
    }
}

impl SlowDisk for SimDisk {
    fn flush(&self, flush: Flush) {
        let (runtime, random) = self.0.flushes.as_ref().expect("only a voter has a log");
        let (part, is_early) = {
            let mut random = lock(random);
            (random.f64(), random.bool())
        };
        let wait = lock(&self.0.health).flush_max.mul_f64(part);
        runtime.spawn(async move {
            // Flush before or after the delay, so that a crash during it leaves the unacknowledged data either durable or not.
            if is_early {
                let notify = flush();
                sleep(wait).await;
                notify();
            } else {
                sleep(wait).await;
                flush()();
            }
        });
    }
}

struct SimFile {
    state: Arc<DiskState>,
    file: Arc<dyn OpenFile>,
    id: Id,
    skips_syncs: bool,
}

impl SimFile {
    fn write(
        &self,
        bytes: &[u8],
        offset: u64,
        write: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        (self.state).admit(offset + bytes.len() as u64 > self.metadata()?.size)?;
        write()?;
        let (offset, bytes) = (in_memory(offset), bytes.to_vec());
        (self.state).note(|durable| durable.change(self.id, Change::Write { offset, bytes }));
        Ok(())
    }
}

fn in_memory(bytes: u64) -> usize {
    usize::try_from(bytes).expect("the files are small")
}

impl OpenFile for SimFile {
    fn system_file(&self) -> &File {
        self.file.system_file()
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write(bytes, offset, || self.file.write_all_at(bytes, offset))
    }

    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        self.write(bytes, self.metadata()?.size, || self.file.append(bytes))
    }

    fn set_len(&self, size: u64) -> io::Result<()> {
        // Skip unlinked files: a thread outside the simulation truncates them, and must not affect when the disk fails.
        if self.metadata()?.links > 0 {
            self.state.admit(false)?;
            (self.state).note(|durable| durable.change(self.id, Change::Resize(in_memory(size))));
        }
        self.file.set_len(size)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.state.admit(false)?;
        if !self.skips_syncs {
            self.state.note(|durable| durable.sync(self.id));
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync_all()
    }

    fn try_share_blocks(&self, _from: &dyn OpenFile) -> bool {
        false
    }
}
