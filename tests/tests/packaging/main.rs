//! Tests of what `deploy/` has for operators: packages, containers, proxies, Kubernetes objects, systemd units and alerts.

mod caches;
mod containers;
mod manual;
mod operator;
mod packages;
mod proxies;

/// The `tidemark` program as cargo built it for these tests.
const PROGRAM: &str = env!("CARGO_BIN_EXE_tidemark-node");
