//! The implementation for Linux.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, io};

use super::MemoryLimit;

/// The kernel shows the limits of containers and systemd units here.
const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// A process may open this many files if its hard limit says "unlimited".
pub const FILE_HANDLES_MAX: u64 = 1 << 20;

/// Makes everything on the file system of `file` durable. Returns `false` if the file system has no such call: the caller must
/// then sync each file.
pub fn try_sync_file_system(file: &fs::File) -> io::Result<bool> {
    // The kernel does not pass this call on to a file system in user space.
    const FUSE_SUPER_MAGIC: u32 = 0x6573_5546;
    if rustix::fs::fstatfs(file)?.f_type.try_into() == Ok(FUSE_SUPER_MAGIC) {
        return Ok(false);
    }
    rustix::fs::syncfs(file)?;
    Ok(true)
}

/// Makes the empty file `to` a reflink copy of `from` (XFS, btrfs). On `false` the caller must copy the bytes.
pub fn try_share_blocks(from: &fs::File, to: &fs::File) -> bool {
    rustix::fs::ioctl_ficlone(to, from).is_ok()
}

/// Preallocates the first `bytes` of a file, without changing its length. Returns `false` if the file system cannot.
pub fn try_allocate(file: &fs::File, bytes: u64) -> io::Result<bool> {
    use rustix::fs::{FallocateFlags, fallocate};
    use rustix::io::{Errno, retry_on_intr};
    if bytes == 0 {
        return Ok(true);
    }
    match retry_on_intr(|| fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes)) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
        outcome => Ok(outcome.map(|()| true)?),
    }
}

/// Returns a path that starts this program. On Linux it stays the running version when an upgrade replaces the file.
pub fn running_program() -> Option<PathBuf> {
    let running = Some(PathBuf::from("/proc/self/exe")).filter(|path| path.exists());
    running.or_else(|| env::current_exe().ok())
}

/// Makes this process the OOM killer's first choice.
pub fn raise_oom_score() {
    // A sandbox may forbid this write. The OOM killer then chooses by size.
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
}

/// Returns the nice value of the calling thread: the higher it is, the smaller the thread's share of a busy processor.
pub fn thread_niceness() -> Option<i32> {
    rustix::process::getpriority_process(None).ok()
}

/// Sets the nice value of the calling thread, and of the threads that it starts from now on. Without a privilege it can only rise.
pub fn set_thread_niceness(niceness: i32) {
    // A sandbox may forbid this call. All threads then keep the same priority.
    let _ = rustix::process::setpriority_process(None, niceness);
}

/// Keeps the kernel from writing this process's memory to a core dump. Other processes of its user then cannot read it either.
pub fn forbid_core_dumps() -> io::Result<()> {
    // The limit alone is not enough: the kernel ignores it if it hands core dumps to a program.
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?;
    super::limit_core_dumps()
}

/// Returns the memory that this process may use now: the machine's RAM or the limit of a cgroup, whichever is lower.
pub fn memory_limit() -> MemoryLimit {
    let machine = rustix::system::sysinfo();
    // The integer width of these fields depends on the platform.
    #[allow(clippy::useless_conversion)]
    let bytes = u64::from(machine.totalram).saturating_mul(u64::from(machine.mem_unit));
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let of_group = cgroup_limit(&own, Path::new(CGROUP_ROOT));
    of_group
        .filter(|it| it.bytes < bytes)
        .unwrap_or(MemoryLimit {
            bytes,
            socket_bytes: 0,
        })
}

/// Returns this process's anonymous resident memory, which excludes file-backed pages.
pub fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let (_, line) = status.split_once("\nRssAnon:")?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib << 10)
}

/// Returns how long the calling thread has been ready to run, and has waited for a core.
pub fn run_queue_time() -> Option<Duration> {
    let figures = fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let nanoseconds = figures.split(' ').nth(1)?.parse().ok()?;
    Some(Duration::from_nanos(nanoseconds))
}

/// Returns how many file handles this process has.
pub fn open_files() -> Option<u64> {
    // Linux 6.2 and later give the count as the size, which saves reading a long list.
    match fs::metadata("/proc/self/fd").ok()?.len() {
        0 => Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64),
        count => Some(count),
    }
}

/// Returns the lowest memory limit among a process's cgroups and their ancestors. `own` is `/proc/self/cgroup`, with lines like
/// `4:memory:/a/b` (v1) or `0::/a/b` (v2). In a container that path may not exist, because its cgroup is mounted as the root.
fn cgroup_limit(own: &str, root: &Path) -> Option<MemoryLimit> {
    let mut limits = Vec::new();
    for line in own.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        // Above `memory.high` the kernel kills nothing, but slows the process until it loses its elections.
        let (top, files): (_, &[_]) = match parts.next() {
            Some("") => (root.to_owned(), &["memory.max", "memory.high"]),
            Some("memory") => (root.join("memory"), &["memory.limit_in_bytes"]),
            _ => continue,
        };
        for group in Path::new(parts.next().unwrap_or_default()).ancestors() {
            let group = top.join(group.strip_prefix("/").unwrap_or(group));
            // A file says "max" if there is no limit.
            let read = |file| {
                fs::read_to_string(group.join(file))
                    .ok()?
                    .trim()
                    .parse::<u64>()
                    .ok()
            };
            limits.extend(
                files
                    .iter()
                    .filter_map(read)
                    .map(|bytes| (bytes, group.clone())),
            );
        }
    }
    let (bytes, group) = limits.into_iter().min()?;
    // Only version 2 has this line, and counts socket buffers toward the limit.
    let figures = fs::read_to_string(group.join("memory.stat")).unwrap_or_default();
    let sockets = figures
        .lines()
        .find_map(|line| line.strip_prefix("sock ")?.parse().ok());
    let socket_bytes = sockets.unwrap_or(0);
    Some(MemoryLimit {
        bytes,
        socket_bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a fake cgroup tree from pairs of file path and content.
    fn groups(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a directory");
        for (path, content) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("in a group")).expect("made");
            fs::write(path, content).expect("written");
        }
        root
    }

    fn limit_bytes(own: &str, root: &Path) -> Option<u64> {
        cgroup_limit(own, root).map(|it| it.bytes)
    }

    #[test]
    fn the_soft_limit_counts_too_and_so_do_the_sockets_of_its_group() {
        let root = groups(&[
            ("a/memory.max", "1000\n"),
            ("a/memory.stat", "anon 500\nsock 70\n"),
            ("a/b/memory.max", "max\n"),
            ("a/b/memory.high", "800\n"),
            ("a/b/memory.stat", "anon 300\nsock 60\nsock_throttled 1\n"),
        ]);
        let limit = cgroup_limit("0::/a/b\n", root.path()).expect("a limit");
        assert_eq!((limit.bytes, limit.socket_bytes), (800, 60));
    }

    #[test]
    fn the_least_bound_of_all_groups_counts_in_both_versions() {
        let second = groups(&[
            ("a/memory.max", "1000\n"),
            ("a/b/memory.max", "max\n"),
            ("other/memory.max", "7\n"),
        ]);
        assert_eq!(limit_bytes("0::/a/b\n", second.path()), Some(1000));
        assert_eq!(limit_bytes("0::/\n", second.path()), None);
        let first = groups(&[
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/a/memory.limit_in_bytes", "2000\n"),
        ]);
        let own = "5:cpu,cpuacct:/a\n4:memory:/a\n0::/a\n";
        assert_eq!(limit_bytes(own, first.path()), Some(2000));
    }

    /// A container sees the host's names of its cgroups, but its own cgroup is mounted as the root.
    #[test]
    fn a_container_finds_its_bound_whatever_it_is_called_outside() {
        let seen = groups(&[("memory/memory.limit_in_bytes", "3000\n")]);
        let own = "4:memory:/docker/0123\n";
        assert_eq!(limit_bytes(own, seen.path()), Some(3000));
    }
}
