//! WAN emulation for Tidemark.
//!
//! A [`Relay`] sits between two nodes on one machine, and adds the latency of a link between continents. `tidemark dev` puts one
//! between each replica and its primary, and the end-to-end tests use relays to create network partitions. [`Wan`] runs many relays
//! as a service (`tidemark wan`), with the delays of [`distance`] and an HTTP API to change them. It connects the containers of
//! `docker-compose.yml`, which is in this folder with the other deployment files.

mod damage;
pub mod distance;
mod link;
mod pipe;
mod relay;
mod target;
pub mod wan;

pub use link::{Direction, Link};
pub use relay::{Relay, Traffic};
pub use target::Target;
pub use wan::{Wan, WanConfig, WanError};
