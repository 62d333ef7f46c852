//! The engine through its public interface, on real files.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // Tests reach files directly.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::cast_possible_truncation
)]

mod alter_table;
mod basics;
mod branch_view;
mod caches;
mod catalogue;
mod connection;
mod copying;
mod crash;
mod damage;
mod deadlines;
mod dirty_pages;
mod double_quotes;
mod drop_protection;
mod dump;
mod functions;
mod guards;
mod hash_file;
mod idle_connections;
mod index_advice;
mod inspect;
mod integrity;
mod interactive;
mod listeners;
mod lost_pragma;
mod memory;
mod migrations;
mod mix;
mod pinned;
mod read_queue;
mod read_sets;
mod reads;
mod rebuild;
mod refusals;
mod rights;
mod rules;
mod scripts;
mod shared_connections;
mod sqld_functions;
mod sqlean_functions;
mod stale_schemas;
mod stored_results;
mod support;
mod table_rights;
mod temporary;
mod tries;
mod vectors;
mod views;
mod wal_files;
