//! The protocols of Cloudflare D1's tools: its REST API, its analytics, and a Worker's binding.
//!
//! The crate also has Turso's Platform API (`platform`) and the routes for operators (`admin`), which reuse the D1 handlers.

mod accounts;
mod admin;
mod analytics;
mod api;
mod binding;
mod call;
mod databases;
mod from_template;
#[doc(hidden)]
pub mod fuzzing;
mod moves;
mod once;
mod platform;
mod query;
#[cfg(test)]
mod tests;
mod time_travel;
mod transfer;
mod transfer_state;

pub use api::{routes, start};
