//! End-to-end tests of change streams, live queries, reads that caches may keep, and the named statements of apps.

mod apps;
mod caching;
mod consumers;
mod kills;
mod past;
mod queries;
mod routes;

/// The `tidemark` program as cargo built it for these tests.
const PROGRAM: &str = env!("CARGO_BIN_EXE_tidemark-node");
