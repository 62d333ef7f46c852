//! The harness of the end-to-end tests. It runs clusters of real processes on loopback, joined by relays that a test can slow
//! down and cut.
//!
//! 1. [`Cluster::start`] creates data directories, starts a primary, and a [relay](tidemark_deploy::Relay) and a replica for
//!    each region. It waits until all are ready.
//! 2. The test sends HTTP requests ([`Api`]) or uses the Rust client. It kills and restarts nodes, and cuts and heals links.
//! 3. If the test panics, each node's log is printed. Dropping a cluster kills its processes.
//!
//! A [`Cell`] has several voters, and optionally relays between them ([`Links`]). A [`Workload`] writes and reads there, and
//! records a [`history`] that is checked at the end. [`Sessions`] do the same on a [`LaggingCluster`]. A [`soak`] runs
//! random faults for hours. [`Cells`] is a cluster of several cells.
//!
//! Every wait has a deadline ([`wait`]), and every random choice comes from a [`Seed`].

mod agreement;
mod api;
mod authority;
mod cell;
mod cells;
mod changing_cell;
mod clocks;
mod cluster;
mod confined;
mod description;
mod disk;
mod fault;
pub use tidemark_checker as history;
mod http_connection;
mod issuer;
mod lagging_cluster;
mod links;
mod node;
mod node_program;
mod plain_clients;
mod points;
mod port;
pub mod program;
mod query_tokens;
mod rounds;
mod seed;
mod sessions;
pub mod soak;
pub mod sqlite3;
mod stream_proxy;
mod tokens;
mod transfer_tool;
pub mod wait;
mod workload;

pub use api::{Api, Query, Reply, figure};
pub use authority::Authority;
pub use cell::{Cell, Layout};
pub use cells::Cells;
pub use changing_cell::ChangingCell;
pub use clocks::{Clocks, Suspension};
pub use cluster::{Cluster, Place};
pub use confined::{Bound, Confined};
pub use description::{Description, Operation};
pub use disk::{Call, Errno, FailingCalls, Lost, PoweredCell, SmallDiskCell, SmallDisks};
pub use fault::Fault;
pub use http_connection::HttpConnection;
pub use issuer::Issuer;
pub use lagging_cluster::{LaggingCluster, ReplicaLink};
pub use links::Links;
pub use node::{Node, Running, flip_bit, signal};
pub use node_program::node_program;
pub use plain_clients::{Attempt, PlainClients, silence};
pub use points::{LongTimeouts, Point};
pub use port::{STORED_ADDRESSES, free_ports};
pub use query_tokens::QueryTokens;
pub use rounds::{ROUNDS, rounds};
pub use seed::Seed;
pub use sessions::{Findings, Sessions};
pub use stream_proxy::{Disruptions, StreamProxy};
pub use tokens::{Claims, QueryClaim, SigningKey};
pub use transfer_tool::TransferTool;
pub use workload::{ClientState, Epoch, Load, Workload};
