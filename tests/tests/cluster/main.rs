//! End-to-end tests of what a user of a healthy cluster relies on, on real processes.
//!
//! `cargo test --workspace` runs this suite. Keep it short, and free of npm, PyPI, Docker and browsers.

mod backup;
mod bad_input;
mod closed;
mod contracts;
mod data_set;
mod deleted_rows;
mod dev;
mod erasure;
mod examples;
mod file_handles;
mod first_steps;
mod history_memory;
mod hrana;
mod jurisdictions;
mod keys;
mod logging;
#[cfg(feature = "long")]
mod long;
mod migrations;
mod nearest;
mod openapi;
mod owners;
mod read_replication;
mod released;
mod rights;
mod same_files;
mod secrets;
mod secured;
mod shell;
mod sql;
mod steady;
mod suites;
mod tls;
mod tracing;
mod transfer;
mod working_day;

use tidemark_tests::node_program;
