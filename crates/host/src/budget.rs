//! Node-wide limits on memory, file handles, temporary disk space, threads and requests.
//!
//! A [`Budget`] has one pool per limit. A pool works like a semaphore: a caller reserves an amount, and releases it by dropping the
//! returned guard. The `pools!` invocation below sets all sizes. Separate budgets share nothing.
//!
//! | if the pool is full, the caller | method |
//! |---|---|
//! | fails | [`Pool::try_reserve`] |
//! | waits in FIFO order | [`WaitingPool::reserve`] |
//! | evicts | [`Pool::reserve_anyway`], and then drops older reservations |
//!
//! A `fair` pool tracks usage per database ([`Holder`]), and rejects the heaviest users first to leave room for the others.
//!
//! A large memory reservation also fails if the whole process is near its memory limit ([`Budget::limit_memory`]).

mod admission;
mod cached_file;
mod file_handles;
mod holder;
mod memory;
mod open_databases;
mod pool;
mod shares;
mod waiting_pool;
mod working_memory;

use std::sync::Arc;

use tidemark_protocol::LocalId;
use tidemark_protocol::transaction::TRANSACTION_BYTES_MAX;

pub use self::cached_file::{CachedFile, FileHandle};
pub use self::file_handles::FileHandles;
pub use self::holder::Holder;
use self::memory::Memory;
pub use self::memory::release_memory_with;
use self::open_databases::Scans;
pub use self::open_databases::{Excess, Scan};
pub use self::pool::{Pool, Reservation};
pub use self::waiting_pool::{Permit, WaitingPool};
pub use self::working_memory::{Work, WorkingMemory};
use crate::{Meter, Space};

const MIB: usize = 1 << 20;
const GIB: usize = 1 << 30;

/// Declares [`Sizes`] and [`Budget`] from one row for each pool.
macro_rules! pools {
    (|$memory:ident, $cache_memory:ident, $handles:ident, $cores:ident| $($(#[$doc:meta])+ $name:ident: $kind:ident $(, $fair:ident)? = $size:expr,)+) => {
        /// The size of each pool. The default is that of one core, with no limit on memory or handles.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub struct Sizes {
            $($(#[$doc])+ pub $name: usize,)+
        }

        impl Sizes {
            /// Like [`Self::within`], but the caches are sized for only a part of the memory.
            pub fn with_caches($memory: usize, $cache_memory: usize, $handles: usize, $cores: usize) -> Self {
                Self { $($name: $size,)+ }
            }
        }

        /// The pools of one node.
        pub struct Budget {
            $($(#[$doc])+ pub $name: $kind,)+
            /// Measures the processor time and the rows of each database's statements.
            pub sql_load: Meter<LocalId>,
            scans: Scans,
        }

        impl Budget {
            /// Returns the name of each pool, and how much of it is reserved.
            pub fn used(&self) -> impl Iterator<Item = (&'static str, usize)> {
                [$((stringify!($name), self.$name.used()),)+].into_iter()
            }

            /// Returns the name and the size of each pool.
            pub fn sizes(&self) -> impl Iterator<Item = (&'static str, usize)> {
                [$((stringify!($name), self.$name.size()),)+].into_iter()
            }
        }

        impl From<Sizes> for Budget {
            fn from(sizes: Sizes) -> Self {
                Self { $($name: $kind::new(sizes.$name)$(.$fair())?,)+ sql_load: Meter::default(), scans: Scans::default() }
            }
        }
    };
}

pools! {
    |memory, cache_memory, handles, cores|

    /// What SQLite allocates for the statements that run. A statement that needs more fails.
    statement_bytes: Pool, fair = memory / 2,
    /// The memory of responses, except small ones, until their last byte is sent.
    answer_bytes: Pool, fair = memory / 4,
    /// Cached compiled regular expressions. The least recently used ones are evicted.
    pattern_bytes: Pool = (memory / 32).min(64 * MIB),
    /// The page caches that connections keep between transactions. If the pool is full, a connection empties its cache.
    page_cache_bytes: Pool = cache_memory / 8,
    /// The memory of open databases, without their connections. Beyond this, the least recently used ones close.
    open_database_bytes: Pool = (cache_memory.saturating_sub(256 * MIB) / 2).clamp(cache_memory / 8, cache_memory / 4),
    /// The memory of SQLite connections kept open between transactions. If the pool is full, a connection closes.
    sql_connection_bytes: Pool = (cache_memory.saturating_sub(384 * MIB) / 8 * 3).max(cache_memory / 16),
    /// The parsed schemas of all connections. Beyond this, connections close. One schema stops growing at this size.
    schema_bytes: Pool = memory / 8,
    /// Large transactions that run or await their commit. If the pool is full, they spill to a file.
    transaction_bytes: Pool = memory / 8,
    /// The bodies of requests, unless they are small. A body exists several times while it is parsed.
    body_bytes: Pool, fair = (memory / 8).min(512 * MIB),
    /// The parsed form of request bodies.
    parsed_bytes: Pool, fair = (memory / 4).min(2 * GIB),
    /// A reserve for requests and bodies when memory runs out, so that a burst cannot starve lightly used databases.
    spare_bytes: Pool, fair = memory / 128,
    /// Large WebSocket messages being received. Once parsed, they are charged as request bodies instead.
    message_bytes: WaitingPool = (memory / 16).min(512 * MIB),
    /// The state of libSQL WebSockets between requests: stored SQL, streams, and small queued requests.
    socket_bytes: Pool, fair = memory / 4,
    /// Query statistics for analytics. The oldest hours are evicted.
    statistics_bytes: Pool = (cache_memory / 32).min(64 * MIB),
    /// The file handles of databases and connections.
    file_handles: FileHandles = handles,

    /// The responses that open databases keep for retries. If the pool is full, a database evicts its oldest ones.
    kept_answer_bytes: Pool, fair = memory / 8,
    /// The request ids that open databases keep in memory. If the pool is full, a database spills its oldest to a file.
    request_id_bytes: Pool = memory / 16,
    /// The bytes of Raft proposals in flight. With enough memory, a transaction of the maximum size does not fill the pool.
    proposal_bytes: Pool = (memory / 4).min(TRANSACTION_BYTES_MAX + 96 * MIB),
    /// The number of Raft proposals in flight.
    proposals: Pool = 16 << 10,
    /// Transactions that are committed but not yet applied. If the pool is full, entries wait in the Raft log on disk.
    committed_bytes: WaitingPool = (memory / 8).min(512 * MIB),
    /// Applied pages not yet written to the WAL. An old version of a page counts for as long as a reader uses it.
    dirty_page_bytes: Pool = (cache_memory / 32).min(64 * MIB),
    /// What a replica has received and not yet applied. At this bound it stops reading its socket.
    received_bytes: WaitingPool = (memory / 16).min(64 * MIB),
    /// The cache of the newest Raft log entries. Entries that are not yet synced are kept even beyond this limit.
    log_cache_bytes: Pool = (cache_memory / 32).min(64 * MIB),
    /// Transactions queued for the history archive. The overflow waits in the Raft log, unless the archive's disk hangs.
    history_queue_bytes: Pool = (cache_memory / 8).min(256 * MIB),
    /// Recent transactions that a voter buffers for replicas. Up to twice this is kept while database snapshots are sent.
    feed_bytes: Pool = (cache_memory / 16).min(64 * MIB),

    /// The SQL threads. They outnumber the cores, because some wait for a disk, and a read may wait for a connection.
    sql_threads: Pool = 256,
    /// Reads that run to completion on a SQL thread. With `brief_reads` they take half of the threads; writes get the rest.
    lasting_reads: WaitingPool = 96,
    /// The long reads and writes that run at one moment, while the node is busy.
    sql_turns: WaitingPool = cores,
    /// The background jobs that run at one moment, while the node is busy.
    background_turns: WaitingPool = 1,
    /// Reads that are tried on a SQL thread with a short time limit.
    brief_reads: WaitingPool = 32,
    /// The readers that interactive transactions keep between their requests. Each may keep five file handles open.
    pinned_readers: Pool, fair = (handles / 8).min(512),

    /// Exports and other full-database reads. Each holds a thread and a connection, and prevents a WAL reset.
    exports: Pool = 4,
    /// Branches being copied from their source database. Each occupies a thread on every voter.
    branch_copies: WaitingPool = 2,
    /// Replies to embedded replicas that may have all pages of a database.
    embedded_copies: WaitingPool = 4,
    /// Database images being sent to other voters.
    voter_images: WaitingPool = 4,
    /// Child replicas that the leader feeds while their parent replica is unavailable. Hundreds would saturate its uplink.
    orphans: Pool = 32,
    /// Databases that are being moved here from other cells.
    moves: WaitingPool = 2,

    /// Databases that a replica resynchronises.
    resyncs: WaitingPool = 4,
    /// Large databases that a replica resynchronises, in addition to `resyncs`.
    large_resyncs: WaitingPool = 28,

    /// Snapshots of large databases being written to the archive. Each occupies a thread, and prevents a WAL reset.
    history_images: Pool = 16,
    /// Concurrent searches of the history archive for states from before a restore.
    history_lookups: WaitingPool = 2,
    /// Concurrent reads of the history archive that list a database's transactions.
    history_listings: WaitingPool = 2,
    /// Threads that fetch pages of nearby states from the archive, without queueing behind full rebuilds of past states.
    history_fetches: WaitingPool = 2,
    /// Downloads of past states from other cells. Sharing a pool with local rebuilds could deadlock two cells.
    history_downloads: WaitingPool = 2,

    /// Recent row changes buffered for change streams. If the pool is full, each decoder's buffer shrinks to an equal part.
    change_buffer_bytes: Pool = (memory / 32).min(64 * MIB),
    /// The pages queued for all change decoders. Beyond this a decoder skips pages, and its consumers use the history.
    change_inbox_bytes: Pool = (memory / 16).min(128 * MIB),
    /// The table definitions that change streams read. If the pool is full, a stream is refused.
    change_table_bytes: Pool, fair = memory / 8,
    /// Temporary files of change streams, for snapshots (up to 75%) and large transactions. Configurable.
    change_spool_bytes: Pool = 16 * GIB,
    /// Streams of changes that read the history.
    change_replays: WaitingPool = 2,
    /// Snapshots of the current state that are being written for change streams.
    change_snapshots: WaitingPool = 4,
    /// The number of live queries. Identical queries count once, unless they run at an interval.
    live_queries: Pool, fair = 100_000,
    /// The memory of all live queries.
    live_query_bytes: Pool, fair = (memory / 8).min(256 * MIB),
    /// The answers of watched queries that have no subscriber.
    cached_query_bytes: Pool = (memory / 32).min(64 * MIB),
    /// The databases that are rerunning their watched queries.
    query_rounds: WaitingPool = (cores / 2).max(1),

    /// Requests in flight, including forwarded ones. Configurable.
    requests: Pool = 4096,
    /// Long polls in flight. They may take only half of `requests`.
    long_polls: Pool, fair = 2048,
    /// Requests that measure the load of each database.
    load_measurements: Pool = 16,
    /// Look-ups of the cell that has a database. Further ones wait until their deadlines.
    cell_lookups: WaitingPool = 128,
    /// Open connections, without clients' WebSockets and streams. New ones wait in the kernel's queue.
    connections: WaitingPool = 10_000,
    /// The streams of all connections with HTTP/2, beyond the first of each.
    http2_streams: WaitingPool = 10_000,
    /// WebSockets and streams of clients, and the connections that relay them.
    sockets: Pool = 100_000,
    /// The memory of idle WebSockets and streams.
    idle_socket_bytes: Pool = memory / 3,
    /// Large messages queued for subscribers. Beyond this the slowest subscribers are disconnected.
    backlog_bytes: Pool = (memory / 8).min(256 * MIB),
    /// The SQL threads that may decompress request bodies at once.
    body_decoders: WaitingPool = 8,
    /// Answers that are being compressed, which takes memory and threads. Further ones are sent uncompressed.
    answer_encoders: Pool = 128,
    /// Imports and exports that run. Each import has its whole file in memory.
    transfers: Pool = 4,
    /// Uploads in progress. Each buffers a megabyte.
    uploads: Pool = 64,
    /// The temporary files of imports and exports, each counted as at least 4 KiB. Configurable.
    spool_bytes: Pool = 16 * GIB,
    /// The number of import and export files.
    spool_files: Pool = 1000,
}

impl Sizes {
    /// Returns the sizes for a node that may use so many bytes of memory, file handles and cores.
    pub fn within(memory: usize, handles: usize, cores: usize) -> Self {
        Self::with_caches(memory, memory, handles, cores)
    }

    /// Limits dirty pages to half of the disk's reserved space, which must hold them if another program fills the disk.
    #[must_use]
    pub fn on_disk(mut self, space: Space) -> Self {
        let half = usize::try_from(space.reserve_size() / 2).unwrap_or(usize::MAX);
        self.dirty_page_bytes = self.dirty_page_bytes.min(half);
        self
    }
}

impl Default for Sizes {
    fn default() -> Self {
        Self::within(usize::MAX, usize::MAX, 1)
    }
}

impl Budget {
    pub fn new(sizes: Sizes) -> Arc<Self> {
        Arc::new(sizes.into())
    }

    /// Returns the number of cores that the pools were sized for.
    pub fn cores(&self) -> usize {
        self.sql_turns.size()
    }

    /// Bounds the sum of all pools by the memory of the process, which `resident` measures. Call it once.
    pub fn limit_memory(&self, memory_bytes: usize, resident: fn() -> Option<u64>) {
        let request_pools = [
            &self.statement_bytes,
            &self.answer_bytes,
            &self.body_bytes,
            &self.parsed_bytes,
            &self.transaction_bytes,
        ];
        let shortage = Arc::clone(&self.scans.shortage);
        let weak = request_pools.map(Pool::downgrade).into();
        let memory = Arc::new(Memory::new(memory_bytes, resident, weak, shortage));
        self.scans.memory.get_or_init(|| Arc::clone(&memory));
        self.statement_bytes
            .attach_memory(Arc::clone(&memory), true);
        for pool in request_pools[1..].iter().chain([
            &&self.page_cache_bytes,
            &&self.change_table_bytes,
            &&self.socket_bytes,
        ]) {
            pool.attach_memory(Arc::clone(&memory), false);
        }
    }

    /// Changes the bound of [`Self::limit_memory`]. The pools keep their sizes.
    pub fn change_memory_limit(&self, memory_bytes: usize) {
        if let Some(memory) = self.scans.memory.get() {
            memory.set_limit(memory_bytes);
        }
    }
}

impl Default for Budget {
    fn default() -> Self {
        Sizes::default().into()
    }
}

impl std::fmt::Debug for Budget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Budget")
    }
}
