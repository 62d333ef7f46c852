//! A cell whose nodes each have a file system of their own that can be filled.

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate};
use tempfile::TempDir;

use super::write_script;
use crate::cell::{Cell, Layout};
use crate::node::Node;

/// The name of the file that fills a disk.
const BALLAST: &str = "ballast";

/// A cell whose nodes' files are on small file systems.
#[derive(Debug)]
pub struct SmallDiskCell {
    // Declared first: the disks must be unmounted before the cell removes its directories.
    _disks: SmallDisks,
    /// The cell.
    pub cell: Cell,
}

/// A program that gives each node a file system of its own. Drop it before the nodes. That detaches the file systems, though
/// processes may still use them.
#[derive(Debug)]
pub struct SmallDisks {
    directory: TempDir,
}

impl SmallDiskCell {
    /// Returns whether file systems can be mounted here. Reports a skip if they cannot.
    pub fn available() -> bool {
        let directory = tempfile::tempdir().expect("make a temporary directory");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=64k", "tidemark-test"])
            .arg(directory.path())
            .output()
            .is_ok_and(|mount| mount.status.success());
        if mounted {
            unmount(directory.path());
        } else {
            tidemark_skip::skipped("file systems cannot be mounted here");
        }
        mounted
    }

    /// Starts the nodes of `layout` with `mib` MiB of disk each, and waits until all are ready.
    pub async fn start(program: &str, layout: Layout, mib: u32) -> Self {
        let disks = SmallDisks::in_memory(program, mib);
        let cell = Cell::of(&disks.program(), layout).await;
        Self {
            _disks: disks,
            cell,
        }
    }

    /// Uses up all free space on the node's disk.
    pub fn fill(node: &Node) {
        let mut ballast = OpenOptions::new()
            .create(true)
            .append(true)
            .open(ballast(node))
            .expect("open the ballast");
        for size in [1 << 20, 4096, 1] {
            loop {
                match ballast.write(&vec![0; size]) {
                    Ok(_) => {}
                    Err(error) if error.kind() == ErrorKind::StorageFull => break,
                    Err(error) => panic!("fill the disk of {}: {error}", node.name()),
                }
            }
        }
    }

    /// Fills the node's disk until `mib` MiB are free.
    pub fn leave(node: &Node, mib: u64) {
        let disk = rustix::fs::statvfs(node.data()).expect("measure the disk");
        let bytes = (disk.f_bavail * disk.f_frsize).saturating_sub(mib << 20);
        let ballast = File::create_new(ballast(node)).expect("make the ballast");
        if bytes > 0 {
            fallocate(&ballast, FallocateFlags::empty(), 0, bytes).expect("allocate the ballast");
        }
    }

    /// Frees the space that `fill` or `leave` took.
    pub fn free(node: &Node) {
        // Truncate first: an exiting process could otherwise keep the space allocated.
        File::create(ballast(node)).expect("empty the ballast");
        std::fs::remove_file(ballast(node)).expect("remove the ballast");
    }
}

impl SmallDisks {
    /// Wraps `program`. The files count as the memory of the process that wrote them.
    pub fn in_memory(program: &str, mib: u32) -> Self {
        let mount = format!(r#"mount -t tmpfs -o size={mib}m tidemark-test "$data""#);
        Self::mounted_by(&mount, program)
    }

    /// Like [`Self::in_memory`], with plenty of space, but only `inodes` files and directories.
    pub fn with_inodes(program: &str, inodes: u32) -> Self {
        let mount =
            format!(r#"mount -t tmpfs -o size=400m,nr_inodes={inodes} tidemark-test "$data""#);
        Self::mounted_by(&mount, program)
    }

    /// Wraps `program`, with ext4 on a loop device. `None` reports a skip.
    pub fn on_disk(program: &str, mib: u32) -> Option<Self> {
        let found = Command::new("sh")
            .args(["-c", "losetup --find && command -v mkfs.ext4"])
            .output();
        if !found.is_ok_and(|found| found.status.success()) {
            tidemark_skip::skipped("there is no loop device or no mkfs.ext4 here");
            return None;
        }
        let mount = format!(
            r#"truncate -s {mib}M "$data.disk" && mkfs.ext4 -q -m 0 "$data.disk" &&
               device=$(losetup --find --show --direct-io=on "$data.disk") &&
               {{ mount "$device" "$data"; losetup --detach "$device"; rmdir "$data/lost+found"; }}"#
        );
        Some(Self::mounted_by(&mount, program))
    }

    fn mounted_by(mount: &str, program: &str) -> Self {
        let directory = tempfile::Builder::new()
            .prefix("tidemark-mounts-")
            .tempdir()
            .expect("make a temporary directory");
        let disks = Self { directory };
        let script = format!(
            "#!/bin/sh\n\
             for word; do [ \"$before\" = --data ] && data=$word; before=$word; done\n\
             [ -n \"$data\" ] && mkdir -p \"$data\"\n\
             if [ -n \"$data\" ] && ! mountpoint -q \"$data\"; then\n\
               {mount} || exit\n\
               echo \"$data\" >>'{list}'\n\
             fi\n\
             exec '{program}' \"$@\"\n",
            list = disks.list().display(),
        );
        write_script(disks.program().as_ref(), &script);
        disks
    }

    /// The program that nodes are to be started with.
    pub fn program(&self) -> String {
        self.directory
            .path()
            .join("node")
            .to_string_lossy()
            .into_owned()
    }

    /// The file that lists the mount points, one per line.
    fn list(&self) -> PathBuf {
        self.directory.path().join("list")
    }
}

impl Drop for SmallDisks {
    fn drop(&mut self) {
        for mounted in std::fs::read_to_string(self.list())
            .unwrap_or_default()
            .lines()
        {
            unmount(Path::new(mounted));
        }
    }
}

fn ballast(node: &Node) -> PathBuf {
    node.data().join(BALLAST)
}

fn unmount(path: &Path) {
    // Best-effort cleanup, so errors are ignored.
    let _ = Command::new("umount").arg("-l").arg(path).status();
}
