//! The simulated environment of a node.

pub(crate) mod disk;
pub(crate) mod durable;
pub(crate) mod folders;
pub(crate) mod kernel;
pub(crate) mod links;
pub(crate) mod net;
pub(crate) mod scheduler;
pub(crate) mod store;
pub(crate) mod time;
