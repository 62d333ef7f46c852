//! How committed transactions reach the copies of a database, and how a copy answers a read.
//!
//! | part | what it does |
//! |---|---|
//! | [`Feed`] | keeps the newest committed transactions in memory, and wakes its subscribers |
//! | [`Shipper`] | sends them to replicas, over one WebSocket each |
//! | [`ImageSender`] | sends the pages that a replica, a voter or another cell lacks |
//! | [`Source`] | is what the shipper needs from its node, a leader or a parent |
//! | [`Leases`] | knows the replicas that a write to a `global` database must wait for |
//! | [`stream`] | defines the messages on that WebSocket |
//! | [`read`] | answers a read by bookmark from a copy |
//! | [`read_catalogue`] | reads a copy of the catalogue into memory |
//! | [`scrub`] | rereads all copies of a node, to find damage |
//! | [`embedded`] | tracks which pages an embedded replica of libSQL's clients lacks |
//!
//! This crate depends on neither consensus nor history. It reaches both through [`Source`].

mod catalogue;
mod config;
pub mod database_metrics;
pub mod embedded;
mod feed;
mod leases;
pub mod read;
pub mod scrub;
mod ship;
mod source;
pub mod stream;

pub use catalogue::{CatalogueReadError, read_catalogue, read_whole_catalogue};
pub use config::DatabaseConfig;
pub use feed::{After, Feed};
pub use leases::{HolderWait, Leases, Revocation};
pub use ship::{ImageError, ImageSender, Jurisdictions, Shipper, ShipperConfig, ShipperMetrics};
pub use source::{Source, Withheld};
