//! The implementation for Linux.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// The kernel shows the limits of containers and systemd units here.
const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// A process may open this many files if its hard limit says "unlimited".
pub const FILE_HANDLES_MAX: u64 = 1 << 20;

/// Makes everything on the file system of `path` durable. Returns `false` if the system has no such call: the caller must
/// then sync each file.
pub fn try_sync_file_system(path: &Path) -> io::Result<bool> {
    rustix::fs::syncfs(fs::File::open(path)?)?;
    Ok(true)
}

/// Gives the empty file `to` the content of `from` by sharing its blocks, as XFS and btrfs can. After `false` the caller must
/// write all of it.
pub fn try_share_blocks(from: &fs::File, to: &fs::File) -> bool {
    rustix::fs::ioctl_ficlone(to, from).is_ok()
}

/// Returns a path that starts this program. On Linux it stays the running version when an upgrade replaces the file.
pub fn running_program() -> Option<PathBuf> {
    let running = Some(PathBuf::from("/proc/self/exe")).filter(|path| path.exists());
    running.or_else(|| env::current_exe().ok())
}

/// Asks the system to end this process before others if memory runs out.
pub fn end_first_when_out_of_memory() {
    // A sandbox may forbid it. The kernel then chooses by size.
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
}

/// Returns the memory that this process may use, by the machine and by the bounds of its container or unit.
pub fn memory_bytes() -> u64 {
    let machine = rustix::system::sysinfo();
    // These fields have another width on other machines.
    #[allow(clippy::useless_conversion)]
    let all = u64::from(machine.totalram).saturating_mul(u64::from(machine.mem_unit));
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    bound(&own, Path::new(CGROUP_ROOT)).map_or(all, |bound| bound.min(all))
}

/// Returns the lowest memory limit of a process's cgroups. `own` has a line for each hierarchy: `4:memory:/a/b`, or `0::/a/b` in
/// version 2. A container may see the outside names of its groups while its own group is mounted as the root, so every ancestor
/// that exists counts.
fn bound(own: &str, root: &Path) -> Option<u64> {
    let bounds = own.lines().flat_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (top, file) = match parts.next() {
            Some("") => (root.to_owned(), "memory.max"),
            Some("memory") => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return Vec::new(),
        };
        let path = Path::new(parts.next().unwrap_or_default());
        let above = path.ancestors().map(|group| {
            let group = group.strip_prefix("/").unwrap_or(group);
            // The file says "max" if there is no limit.
            let bound = fs::read_to_string(top.join(group).join(file)).ok()?;
            bound.trim().parse().ok()
        });
        above.collect()
    });
    bounds.flatten().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Groups with these bounds: the path of the file, and what is in it.
    fn groups(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a directory");
        for (path, content) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("in a group")).expect("made");
            fs::write(path, content).expect("written");
        }
        root
    }

    #[test]
    fn the_least_bound_of_all_groups_counts_in_both_versions() {
        let second = groups(&[
            ("a/memory.max", "1000\n"),
            ("a/b/memory.max", "max\n"),
            ("other/memory.max", "7\n"),
        ]);
        assert_eq!(bound("0::/a/b\n", second.path()), Some(1000));
        assert_eq!(bound("0::/\n", second.path()), None);
        let first = groups(&[
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/a/memory.limit_in_bytes", "2000\n"),
        ]);
        let own = "5:cpu,cpuacct:/a\n4:memory:/a\n0::/a\n";
        assert_eq!(bound(own, first.path()), Some(2000));
    }

    /// A container sees the host's names of its groups, but the root is its own group.
    #[test]
    fn a_container_finds_its_bound_whatever_it_is_called_outside() {
        let seen = groups(&[("memory/memory.limit_in_bytes", "3000\n")]);
        let own = "4:memory:/docker/0123\n";
        assert_eq!(bound(own, seen.path()), Some(3000));
    }
}
