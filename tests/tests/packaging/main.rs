//! Tests of what `deploy/` has for operators: packages, containers, proxies, Kubernetes objects, systemd units and alerts.

mod caches;
mod containers;
mod manual;
mod operator;
mod packages;
mod proxies;

use tidemark_tests::node_program;
