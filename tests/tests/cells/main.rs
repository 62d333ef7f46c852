//! End-to-end tests of clusters with several cells, of moves, and of replicas that hold few databases or feed others.

mod encryption;
mod erasure;
mod full_tenants;
mod in_use;
mod joining;
mod many;
mod mistakes;
mod moves;
mod names;
mod newcomers;
mod on_demand;
mod operate;
mod parents;
mod past;
mod project;
mod reads;
mod retries;
mod revert;
mod rollouts;
mod routing;
mod rules;
mod service;
mod suspension;
mod templates;
mod tenants;
mod transactions;
mod under_load;
mod undo;
mod upgrade;
mod usage;
mod users;

use tidemark_tests::node_program;
