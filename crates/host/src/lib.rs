//! A node's interface to the operating system: threads, time, randomness, connections and durable files.
//!
//! A node uses these only through the traits in its [`Environment`], so a deterministic simulation can replace them all.
//!
//! | for | use |
//! |---|---|
//! | work that blocks | [`Threads`], or a [`Strand`] if its jobs must run in order |
//! | reading or writing a file from a task | [`spawn_blocking`] |
//! | long work that no client waits for | [`Background`] |
//! | a task that runs as long as the node | [`Tasks`] |
//! | a task that must not wait behind clients | [`ConsensusRuntime`] |
//! | the time that a request has left | [`Deadline`] |
//! | a lease, or whatever else must end while the machine is suspended | [`BootInstant`] |
//! | a time of day that does not jump with the machine's | [`SteadyClock`] |
//! | pauses between tries | [`Backoff`] |
//! | a file | [`DiskPath`], whose [`replace`](DiskPath::replace) survives a crash |
//! | a node-wide resource limit | [`budget`] |
//! | a connection that stays open | [`budget::FileHandles`] |
//! | a file that stays open | [`budget::CachedFile`] |
//! | what each database costs right now | [`Meter`] |
//! | metrics that are read at a scrape | [`Scrape`] |
//! | a message about a file or a setting that may hold a secret | [`redact`] |
//! | what only Linux has | [`os`] |

mod address;
mod background;
mod backoff;
mod blocking;
mod boot_instant;
pub mod budget;
mod connector;
mod consensus_runtime;
mod credential_text;
pub mod data_directory;
mod deadline;
mod disk;
pub mod eager;
mod environment;
mod files;
mod meter;
mod metrics;
pub mod os;
mod private;
mod processor;
pub mod redact;
mod steady_clock;
mod strand;
mod system;
mod tasks;
mod thread_pool;
mod threads;

pub use address::{Address, AddressError};
pub use background::Background;
pub use backoff::{Backoff, jitter};
pub use blocking::{run_blocking_work_in_place, spawn_blocking};
pub use boot_instant::BootInstant;
pub use connector::{Connecting, Connector, Io, TcpConnector};
pub use consensus_runtime::{ConsensusRuntime, ConsensusThreads};
pub use credential_text::credential_text;
pub use deadline::{Deadline, poll_until};
pub use disk::{
    Disk, DiskFile, DiskPath, Flush, Metadata, Mode, OpenFile, ReserveDisk, SlowDisk, Space,
    SystemDisk, TempDir,
};
pub use environment::{Environment, timestamp};
pub use files::{if_exists, is_disk_broken};
pub use meter::{Measurement, Meter};
pub use metrics::Scrape;
pub use private::{close_folder, close_new_files};
pub use processor::CpuUsage;
pub use steady_clock::{ClockSample, ClockState, LastRun, SteadyClock};
pub use strand::{PostError, Strand};
pub use system::{SystemClock, SystemRandom};
pub use tasks::{TaskFailure, Tasks, panic_text};
pub use thread_pool::ThreadPool;
pub use threads::{Threads, block_until, on_thread, wait_on};
