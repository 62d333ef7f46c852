//! End-to-end tests: what a user of a Tidemark cluster may rely on, seen from outside its processes.

mod audit;
mod bad_input;
mod catch_up;
mod console;
mod containers;
mod contracts;
mod d1;
mod data_set;
mod dev;
mod disk;
mod examples;
mod failover;
mod faults;
mod first_steps;
mod history;
mod hrana;
mod jurisdictions;
mod kill;
mod large;
#[cfg(feature = "long")]
mod long;
mod long_reads;
mod members;
mod memory;
mod migrations;
mod nearest;
mod openapi;
mod operator;
mod owners;
mod packages;
mod read_replication;
mod recover;
mod released;
mod reports;
mod rights;
mod same_files;
mod secured;
mod sessions;
mod shell;
mod soak;
mod sql;
mod sqlite3;
mod steady;
mod tls;
mod tracing;
mod transfer;
mod verify;

/// The `tidemark` program as cargo built it for these tests.
const PROGRAM: &str = env!("CARGO_BIN_EXE_tidemark-node");
