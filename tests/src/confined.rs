//! Nodes with limited memory or disk speed. The kernel enforces the limit (cgroups, both versions).

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tempfile::TempDir;

use crate::disk::write_script;

/// Where cgroups are.
const ROOT: &str = "/sys/fs/cgroup";
/// Makes glibc's allocator, which the test binary uses, return freed memory as the real program's allocator does.
const RETURN_FREED_MEMORY: &str = "export MALLOC_MMAP_THRESHOLD_=131072 MALLOC_ARENA_MAX=4";

/// What the kernel limits.
#[derive(Clone, Copy, Debug)]
pub enum Bound {
    /// Bytes of memory for each node, including page cache that the kernel cannot reclaim.
    Memory(u64),
    /// Bytes a second that all nodes together write to the disk of temporary files.
    Writes(u64),
}

/// A wrapper script that runs nodes under a resource limit. Start nodes with it, and drop it after them.
#[derive(Debug)]
pub struct Confined {
    group: PathBuf,
    directory: TempDir,
}

impl Confined {
    /// Fails if this process may not create the cgroup or set its limit.
    pub fn new(program: &str, bound: Bound) -> io::Result<Self> {
        let directory = tempfile::Builder::new()
            .prefix("tidemark-bound-")
            .tempdir()?;
        let name = directory.path().file_name().unwrap_or_default();
        let (parent, file, line) = bound.place(directory.path())?;
        let group = parent.join(name);
        fs::create_dir(&group)?;
        let confined = Self { group, directory };
        // Always write the limit to the shared cgroup first, to find out whether the kernel accepts it.
        let (common, children) = (
            confined.group.join(file),
            confined.group.join("cgroup.subtree_control"),
        );
        fs::write(&common, &line)?;
        let own_group = match bound {
            Bound::Memory(_) => {
                fs::write(common, if children.exists() { "max" } else { "-1" })?;
                if children.exists() {
                    fs::write(children, "+memory")?;
                }
                format!(
                    "{RETURN_FREED_MEMORY}\ngroup=$group/$$; mkdir \"$group\" && echo {line} >\"$group/{file}\" || exit"
                )
            }
            Bound::Writes(_) => String::new(),
        };
        let script = format!(
            "#!/bin/sh\ngroup='{}'\n{own_group}\necho $$ >\"$group/cgroup.procs\" || exit\nexec '{program}' \"$@\"\n",
            confined.group.display()
        );
        write_script(&confined.path(), &script);
        Ok(confined)
    }

    /// Runs a command of the shell before each node, such as `ulimit`.
    #[must_use]
    pub fn after(self, command: &str) -> Self {
        let script = fs::read_to_string(self.path()).expect("read the script");
        write_script(
            &self.path(),
            &script.replace("\nexec ", &format!("\n{command}\nexec ")),
        );
        self
    }

    /// The program that nodes are to be started with.
    pub fn program(&self) -> String {
        self.path().to_string_lossy().into_owned()
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("node")
    }
}

impl Drop for Confined {
    fn drop(&mut self) {
        // The nodes have exited, so remove their cgroups. `drop` cannot report errors.
        for entry in fs::read_dir(&self.group).into_iter().flatten().flatten() {
            let _ = fs::remove_dir(entry.path());
        }
        let _ = fs::remove_dir(&self.group);
    }
}

impl Bound {
    /// Returns the parent cgroup, the name of the limit's file, and the text to write to it.
    fn place(self, beside: &Path) -> io::Result<(PathBuf, &'static str, String)> {
        let root = Path::new(ROOT);
        let unified = root.join("cgroup.subtree_control");
        if unified.exists() {
            let (controller, file, line) = match self {
                Self::Memory(bytes) => ("+memory", "memory.max", bytes.to_string()),
                Self::Writes(bytes) => ("+io", "io.max", format!("{} wbps={bytes}", disk(beside)?)),
            };
            fs::write(unified, controller)?;
            return Ok((root.to_owned(), file, line));
        }
        Ok(match self {
            Self::Memory(bytes) => {
                let file = "memory.limit_in_bytes";
                (root.join("memory"), file, bytes.to_string())
            }
            Self::Writes(bytes) => {
                let file = "blkio.throttle.write_bps_device";
                (
                    root.join("blkio"),
                    file,
                    format!("{} {bytes}", disk(beside)?),
                )
            }
        })
    }
}

/// Returns `major:minor` of the disk that a directory is on. The kernel limits whole disks, not partitions.
fn disk(directory: &Path) -> io::Result<String> {
    let device = fs::metadata(directory)?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let known = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}"))?;
    let whole = match known.join("partition").exists() {
        true => known.parent().unwrap_or(&known),
        false => &known,
    };
    Ok(fs::read_to_string(whole.join("dev"))?.trim().to_owned())
}
