//! End-to-end tests with other people's clients, which come from npm and PyPI, and with a browser.
//!
//! Do not run this suite at the same time as `packaging`. Containers add and remove network interfaces, and Chromium then
//! fails its requests with `ERR_NETWORK_CHANGED`.

mod apps;
mod console;
mod control;
mod d1;
mod everyday_files;
mod libsql;
#[cfg(feature = "long")]
mod long;
mod mcp;
mod migrators;
mod npm;
mod npm_project;
mod prisma;
mod python;
mod recipes;
mod schemathesis;
mod sqlalchemy_suite;
mod sqlean;
mod tenants;

use tidemark_tests::node_program;
