//! End-to-end tests of change streams, live queries, reads that caches may keep, and the named statements of apps.

mod apps;
mod caching;
mod consumers;
mod kills;
mod past;
mod queries;
mod routes;

use tidemark_tests::node_program;
