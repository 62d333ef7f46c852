//! End-to-end tests of clusters that lose nodes, links and disks, or that get the largest loads that the limits allow.

mod audit;
mod catch_up;
mod disk;
mod failover;
mod full_disk;
mod history;
mod kill;
mod large;
#[cfg(feature = "long")]
mod long;
mod long_reads;
mod members;
mod memory;
mod overload;
mod recover;
mod reports;
mod scenarios;
mod sessions;
mod soak;
mod verify;

/// The `tidemark` program as cargo built it for these tests.
const PROGRAM: &str = env!("CARGO_BIN_EXE_tidemark-node");
