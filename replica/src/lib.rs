//! A read replica in another region: it follows the stream of committed transactions, answers reads and forwards writes.
//!
//! | module | what it does |
//! |---|---|
//! | `cell_stream` | has the sources, the term and the connection of one cell |
//! | `stream_client` | keeps one connection to the source of a cell, and sorts its messages into the inboxes of the copies |
//! | `copy` | is one database. Its applier verifies and applies transactions, and resynchronises it if it is damaged or too old |
//! | `catalogue_reader` | keeps the list of databases in memory |
//! | `demand` | holds the databases that are read here, without their catalogue and under a budget |
//! | `children` | passes the streams on to other replicas |
//! | `freshness` | proves how stale a copy can be at most |
//! | `lease` | knows which state of a `global` database has every acknowledged write |
//! | `lag` | decides whether the replica is too far behind to be ready |
//! | `read` | waits for bookmarks, and forwards what only the primary can answer |
//! | `scrub` | reads all copies again from time to time |
//!
//! ```text
//! confirmed <= published <= received <= committed        (per database)
//! ```
//!
//! What never happens:
//!
//! - No reader sees content before its checksum was verified, and none reads a damaged copy.
//! - Nothing of an older term than the newest seen is applied, even after a restart.
//! - No session reads a state older than its bookmark.
//! - No local state that the source is known to lack is overwritten, unless it was backed up first.

mod catalogue_reader;
mod cell_stream;
mod children;
mod cluster_file;
mod config;
mod copy;
mod copy_set;
mod copy_status;
mod demand;
mod erasure;
mod export;
mod freshness;
mod inspect;
mod lag;
mod lease;
mod metrics;
mod node;
mod outbox;
mod read;
mod recovery_metrics;
mod replica;
mod resources;
mod restrictions;
mod sabotage;
mod scrub;
mod sources;
mod stalls;
mod state;
mod stream_client;
mod term_file;
mod upstream;
mod watched;

pub use config::{
    BACKOFF_MAX, BEHIND_MAX, CONNECT_TIMEOUT, COPIES_IDLE, ReplicaConfig, SILENCE_SLACK,
};
pub use demand::files::{is_stored_file, stored_listing};
pub use inspect::inspect;
pub use replica::{Replica, StartError};
pub use upstream::{Upstream, UpstreamError};
