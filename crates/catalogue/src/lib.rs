//! The tables of the two internal databases, and all SQL that reads or writes them.
//!
//! The *catalogue* lists the databases of one cell, and keeps its settings. It is written through Raft and shipped to every replica,
//! like any database. Every node keeps a part of it in memory, as a [`Catalogue`]. The [`registry`] lists the names of all cells, and
//! only the home cell has it.
//!
//! Each table has a module of its name, with its schema, its row type and its statements. SQLite stores the text of a `CREATE`
//! statement, so even its spaces are part of the format. This crate does no I/O: a voter runs the statements, through [`Tables`].

pub mod answers;
pub mod changes;
pub mod databases;
pub mod deletions;
pub mod epoch_ends;
pub mod erasures;
mod in_memory;
pub mod last_positions;
pub mod members;
pub mod moved_requests;
pub mod moves;
pub mod outbox;
pub mod registry;
pub mod replicas;
mod schema;
pub mod settings;
mod sql;
mod tables;

pub use in_memory::{
    Catalogue, CatalogueChanges, CatalogueError, CatalogueReader, CatalogueReading, count_commits,
};
pub use schema::{cell_schema, first_schema};
pub use sql::{integer, no_op, statement, text};
pub use tables::{Tables, WriteOutcome, malformed};
