//! The routes of change streams, live queries and cacheable reads (`watch`), and the routes of apps (`apps`).
//!
//! The two modules share a crate because an app's users open the same sockets and get the same cacheable reads as servers do.

mod api;
mod apps;
#[doc(hidden)]
pub mod fuzzing;
#[cfg(test)]
mod tests;
mod watch;

pub use api::{routes, start};
