//! The protocols of Cloudflare D1's tools: its REST API, its analytics, and a Worker's binding.

pub(crate) mod accounts;
pub(crate) mod analytics;
pub(crate) mod binding;
pub(crate) mod databases;
pub(crate) mod moves;
pub(crate) mod once;
pub(crate) mod query;
pub(crate) mod time_travel;
pub(crate) mod transfer;
