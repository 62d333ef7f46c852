//! Finds how much memory this process may use, and divides it.

use std::fs;
use std::path::Path;

/// The kernel shows the limits of containers and systemd units here.
const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// Bytes that running statements may take together.
pub(crate) fn for_statements() -> u64 {
    of_this_process() / 2
}

/// The bytes of request bodies that may be held at a time. A body exists several times while it is parsed.
pub(crate) fn for_bodies() -> usize {
    usize::try_from(of_this_process() / 8).unwrap_or(usize::MAX)
}

/// The bytes of large answers that may be in flight. There is always room for one of the greatest length.
pub(crate) fn for_answers(greatest: usize) -> usize {
    let share = usize::try_from(of_this_process() / 4).unwrap_or(usize::MAX);
    share.max(greatest.saturating_mul(2))
}

/// Bytes that this process may have, by the machine and by the bounds of its container or unit.
fn of_this_process() -> u64 {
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
