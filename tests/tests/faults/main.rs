//! End-to-end tests of clusters that lose nodes, links and disks, or that get the largest loads that the limits allow.

mod audit;
mod catch_up;
mod disk;
mod failover;
mod full_disk;
mod history;
mod kill;
mod large;
mod long_reads;
mod members;
mod memory;
mod model;
mod overload;
mod recover;
mod reports;
mod scenarios;
mod sessions;
mod soak;
mod verify;

use tidemark_tests::node_program;
