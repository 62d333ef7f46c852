//! What a node may hold at one time: memory, file handles, spool space, threads and requests.
//!
//! A [`Budget`] has a pool for each such bound of the whole node, and the table below has all their sizes. Nothing is shared
//! between two budgets. Work reserves from a pool in the name of a [`Holder`], and releases by dropping what it got.
//!
//! | when the pool is full, its user | it calls |
//! |---|---|
//! | refuses | [`Pool::try_reserve`] |
//! | waits, first come, first served | [`WaitingPool::reserve`] |
//! | evicts | [`Pool::reserve_anyway`], and then drops older reservations |

mod file_handles;
mod holder;
mod pool;
mod waiting_pool;

use std::sync::Arc;

use tidemark_protocol::transaction::TRANSACTION_BYTES_MAX;

pub use self::file_handles::FileHandles;
pub use self::holder::{Class, Holder};
pub use self::pool::{Pool, Reservation};
pub use self::waiting_pool::{Permit, WaitingPool};

const MIB: usize = 1 << 20;

/// Declares [`Sizes`] and [`Budget`] from one row for each pool.
macro_rules! pools {
    (|$memory:ident, $handles:ident| $($(#[$doc:meta])+ $name:ident: $kind:ident = $size:expr,)+) => {
        /// The size of each pool. The default is that of a machine without limits.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub struct Sizes {
            $($(#[$doc])+ pub $name: usize,)+
        }

        impl Sizes {
            /// Returns the sizes for a node that may use so many bytes of memory and so many file handles.
            pub fn within($memory: usize, $handles: usize) -> Self {
                Self { $($name: $size,)+ }
            }
        }

        /// The pools of one node.
        pub struct Budget {
            $($(#[$doc])+ pub $name: $kind,)+
        }

        impl Budget {
            /// Returns the name of each pool, and how much of it is reserved.
            pub fn used(&self) -> impl Iterator<Item = (&'static str, usize)> {
                [$((stringify!($name), self.$name.used()),)+].into_iter()
            }
        }

        impl From<Sizes> for Budget {
            fn from(sizes: Sizes) -> Self {
                Self { $($name: $kind::new(sizes.$name),)+ }
            }
        }
    };
}

pools! {
    |memory, handles|

    /// What SQLite allocates for the statements that run. A statement that needs more fails.
    statement_bytes: Pool = memory / 2,
    /// Answers of more than a mebibyte, until their last byte is sent.
    answer_bytes: Pool = memory / 4,
    /// Compiled regular expressions that are kept for later statements. The least recently used ones make room.
    pattern_bytes: Pool = 64 * MIB,
    /// The file handles of databases and connections.
    file_handles: FileHandles = handles,

    /// Proposals that have no outcome yet. The largest transaction of a request leaves room for others beside it.
    proposal_bytes: Pool = TRANSACTION_BYTES_MAX + 96 * MIB,
    /// The number of those proposals.
    proposals: Pool = 16 << 10,
    /// Transactions that are committed and not yet applied. Further entries wait in the log, on disk.
    committed_bytes: WaitingPool = 512 * MIB,
    /// Applied pages that are not written yet. Old images count for as long as a reader keeps them.
    dirty_page_bytes: Pool = 64 * MIB,
    /// The newest entries of the log. Those that are not durable yet stay even beyond this.
    log_cache_bytes: Pool = 64 * MIB,

    /// The SQL threads. They outnumber the cores, because some wait for a disk, and a read may wait for a connection.
    sql_threads: Pool = 256,
    /// Reads that run on a SQL thread until they end. With the brief ones they take half of the threads, and writes get the rest.
    lasting_reads: WaitingPool = 96,
    /// Reads that are tried on a SQL thread for a moment.
    brief_reads: WaitingPool = 32,
    /// The readers that interactive transactions keep between their requests.
    pinned_readers: Pool = 512,
}

impl Default for Sizes {
    fn default() -> Self {
        Self::within(usize::MAX, usize::MAX)
    }
}

impl Budget {
    pub fn new(sizes: Sizes) -> Arc<Self> {
        Arc::new(sizes.into())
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
