//! Finds the rows that differ between two states of a SQLite database, from the pages that differ.
//!
//! A [`Decoder`] is positioned at one state. Given the next state and the pages that were written, it reports each [`Change`] to a
//! [`Sink`]. The cost grows with the pages written, not with the database. The crate does no I/O and runs no SQL: [`Pages`] and
//! [`Layouts`] come from the caller. Malformed pages give an [`Error`], never a panic or an endless loop.
//!
//! # Order
//!
//! The changes and their order depend on the two states alone. So a client can resume on any node by skipping the number of changes
//! that it has received.
//!
//! 1. The dropped tables.
//! 2. The renamed tables.
//! 3. For each table: truncate, schema, touched.
//! 4. For each table: the deletes, then the creates and updates together.
//!
//! Tables are ordered bytewise by their new names. Rows come in the order of their B-tree: by rowid, or by key in a table without
//! rowids. Nothing is sorted, so even a snapshot needs memory only for one row and a few bytes per page.
//!
//! # Modules
//!
//! `decoder` has the main path. `schema` reads the tables, and `table_pair` matches those of two states, which `renames` checks.
//! `walk` finds the cells that may differ, and `pairing` matches their rows. `node` and `record` parse SQLite's file format.
//! `comparison` uses the same parts to compare any two states, and `listing` writes their rows. `counter` counts the rows of each
//! transaction. `charge` reserves memory.

mod change;
mod charge;
mod column_matching;
mod comparison;
mod counter;
mod cursor;
mod decoder;
mod error;
mod freelist;
mod listing;
mod node;
mod pages;
mod pairing;
mod record;
mod renames;
mod sabotage;
mod schema;
mod schema_rows;
mod table_pair;
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
mod walk;

pub use change::{Change, Row, Sink, Table};
pub use comparison::{Detail, Queryable, compare};
pub use counter::Counter;
pub use decoder::{Decoder, Options};
pub use error::Error;
pub use freelist::visit_free_pages;
pub use listing::literal;
pub use pages::{LONG_RECORD_BYTES, Pages, u32_at};
pub use record::is_identical;
pub use schema::{Layouts, layout_bytes};
pub use schema_rows::{SchemaRow, schema_rows};
