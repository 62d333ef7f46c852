//! Keeps a node within the memory that its settings and its machine, container or unit allow, also when that changes.

use std::time::Duration;

use tidemark_host::DiskPath;
use tidemark_host::budget::{Budget, Sizes};
use tidemark_host::data_directory::MANIFEST;
use tidemark_host::os::{self, MemoryLimit};

/// The memory that is set aside for the program's code and other mapped files, which [`os::resident_bytes`] does not count.
const MAPPED_BYTES: u64 = 48 << 20;
/// A voter takes up to 0.9 KiB for each closed database while it makes a checkpoint. That is so many times the database's entry in
/// the manifest.
const MEMORY_PER_MANIFEST_BYTE: usize = 25;
/// Caches are sized for at least this much memory, which is the least that a node may have.
const CACHES_MEMORY_MIN: usize = 128 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the memory that a node may use, given the system's limit and its setting `memory`.
pub(crate) fn for_node(limit: MemoryLimit, setting: Option<u64>) -> u64 {
    limit.bytes.min(setting.unwrap_or(u64::MAX))
}

/// Returns the memory that a voter's databases take while they are closed, by the size of the manifest in its `directory`.
pub(crate) fn of_closed_databases(directory: &DiskPath) -> usize {
    // A replica and a new voter have no manifest. A voter that cannot read its own fails later, and says why.
    let bytes = directory.join(MANIFEST).size().unwrap_or(0);
    usize::try_from(bytes).map_or(usize::MAX, |it| it.saturating_mul(MEMORY_PER_MANIFEST_BYTE))
}

/// Returns the sizes of a node's pools. The caches, which fill under any load, share only what `closed` leaves of the `memory`.
pub(crate) fn sizes(memory: usize, closed: usize, handles: usize, cores: usize) -> Sizes {
    let left = memory.saturating_sub(closed).max(CACHES_MEMORY_MIN);
    Sizes::with_caches(memory, left.min(memory), handles, cores)
}

/// Bounds the budget by the memory that the node may use.
pub(crate) fn apply(budget: &Budget, limit: MemoryLimit, setting: Option<u64>) {
    budget.limit_memory(for_budget(limit, setting), os::resident_bytes);
}

/// Changes that bound whenever the limit or the kernel's socket buffers do. `at_start` is the limit that the caches were sized for.
pub(crate) async fn follow(budget: &Budget, at_start: MemoryLimit, setting: Option<u64>) -> ! {
    let at_start = for_node(at_start, setting);
    let mut last = at_start;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let limit = os::memory_limit();
        budget.change_memory_limit(for_budget(limit, setting));
        let bytes = for_node(limit, setting);
        if std::mem::replace(&mut last, bytes) != bytes {
            tracing::info!(
                bytes,
                at_start,
                "the memory limit has changed; the node keeps to it, and sizes its caches for it at the next start"
            );
        }
    }
}

/// Returns the bytes that the node's own allocations may take.
fn for_budget(limit: MemoryLimit, setting: Option<u64>) -> usize {
    // A node that is short of memory stops reading its sockets. If they could take all the memory, it would never empty them.
    let sockets = limit.socket_bytes.min(limit.bytes / 4);
    let bytes = (limit.bytes - sockets).min(setting.unwrap_or(u64::MAX));
    usize::try_from(bytes - MAPPED_BYTES.min(bytes / 10)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_databases_take_their_memory_from_the_caches_and_not_from_requests() {
        let beside = |closed_mib: usize| sizes(512 << 20, closed_mib << 20, 1000, 2);
        let alone = |mib: usize| Sizes::within(mib << 20, 1000, 2);
        assert_eq!(beside(0), alone(512));
        for (closed, left) in [(200, 312), (600, 128)] {
            let (got, caches) = (beside(closed), alone(left));
            assert_eq!(got.open_database_bytes, caches.open_database_bytes);
            assert_eq!(got.feed_bytes, caches.feed_bytes);
            assert_eq!(got.answer_bytes, alone(512).answer_bytes);
        }
    }

    #[test]
    fn sockets_count_toward_the_limit_of_the_system_up_to_a_quarter() {
        let mib = |sockets: u64, setting: Option<u64>| {
            let (bytes, socket_bytes) = (1000 << 20, sockets << 20);
            for_budget(
                MemoryLimit {
                    bytes,
                    socket_bytes,
                },
                setting.map(|it| it << 20),
            ) >> 20
        };
        assert_eq!(
            [mib(0, None), mib(100, None), mib(900, None)],
            [952, 852, 702]
        );
        assert_eq!([mib(0, Some(600)), mib(100, Some(600))], [552, 552]);
    }
}
