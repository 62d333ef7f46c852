//! A cell, its replicas and their clients in one process, over a simulated network, clock and disk.
//!
//! Every node is the product's own code, from its gateway to its files. A seed decides all that a node takes from outside:
//! connections and their delays ([turmoil]), time, randomness, when a flush ends, and when a job gets a thread. The same seed
//! decides the faults and the clients. Only one thing runs at a time, so a seed replays.
//!
//! 1. [`run`] draws a [`Layout`] and a [`Tuning`], and starts each node on a host with its own clock.
//! 2. Clients send requests and record the answers, while faults come and go. Faults that break links halfway first come
//!    alone, and the nodes must serve while they last (`clients::half_broken`).
//! 3. A monitor checks invariants on the status of each node (`monitor`).
//! 4. All faults are undone, and the cluster must make progress within a minute.
//! 5. All nodes must agree, and `tidemark-checker` checks the history.
//! 6. If there are several cells, one is drained, started on old disks, and recovered (`clients::recovery`).
//!
//! With [`Options::model`], the workload of `tidemark-model` takes the place of the clients, the faults and the steps 4 to 6.
//!
//! The program `tidemark-sim` runs each seed in its own process, because hash maps and the runtime take their randomness from
//! the process.

mod backups;
mod clients;
mod faults;
mod layout;
mod machines;
mod model;
mod monitor;
mod node;
mod run;
mod world;

pub use backups::restore_in;
pub use clients::{DuringCut, Victim};
pub use faults::DiskFault;
pub use layout::{Layout, Tuning};
pub use run::{Options, Outcome, run};
pub use world::links::LinkFault;
