//! Tests against a real SQLite.

mod cases;
mod comparison;
mod database;
mod differential;
mod malformed;
