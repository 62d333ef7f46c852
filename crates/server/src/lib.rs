//! A Tidemark node: its configuration, its data directory, and the assembly of its parts.
//!
//! ```text
//! Settings → Config → DataDirectory → Server (a voter or a replica, behind a gateway) → serve until stopped
//! ```
//!
//! The program calls [`run()`], which gives a [`Server`] the real machine. The simulation starts a [`Server`] itself, with a
//! simulated [`Environment`](tidemark_host::Environment).

pub mod config;
mod data_directory;
mod file_handles;
#[doc(hidden)]
pub mod fuzzing;
pub mod logging;
mod memory_limit;
mod metrics;
mod node_keys;
mod run;
mod secrets;
mod server;
mod signal;
mod telemetry;
mod tls;
mod watched_runs;

pub use data_directory::encryption::{encrypt_new_directory, unlock_folder};
pub use data_directory::{DataDirectory, DataDirectoryError, Identity, StoppedDirectory};
pub use node_keys::read_key_file;
pub use run::{bind, run, run_in};
pub use secrets::Secrets;
pub use server::{Server, Setup};
pub use signal::{stop_token, survive_hangups};
pub use telemetry::Telemetry;
