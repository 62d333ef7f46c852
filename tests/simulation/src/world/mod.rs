//! The simulated environment of a node.

pub(crate) mod disk;
pub(crate) mod net;
pub(crate) mod scheduler;
pub(crate) mod time;
