//! Tests against a real SQLite.
#![allow(clippy::unwrap_used)]

mod cases;
mod comparison;
mod database;
mod differential;
mod malformed;
mod memory;
