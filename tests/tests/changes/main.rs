//! End-to-end tests of change streams, live queries, and reads that caches may keep.

mod caching;
mod consumers;
mod kills;
mod past;
mod queries;
mod routes;

/// The `tidemark` program as cargo built it for these tests.
const PROGRAM: &str = env!("CARGO_BIN_EXE_tidemark-node");
