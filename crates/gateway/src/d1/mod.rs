//! What Cloudflare D1's tools speak: its REST API, its analytics, and the protocol of a Worker's binding.

pub(crate) mod accounts;
pub(crate) mod analytics;
pub(crate) mod binding;
pub(crate) mod databases;
pub(crate) mod time_travel;
pub(crate) mod transfer;
