//! Fuzz targets for every decoder of bytes from outside.
//!
//! Each of the [`TARGETS`] takes any bytes. It panics if a decoder panics, takes memory out of proportion ([`memory`]), or
//! accepts bytes that it would encode differently. Input with a checksum is also tried with the checksum corrected
//! ([`sealed`]), since otherwise nothing would get past it. A crate exposes its private decoders in a module `fuzzing`, behind
//! a feature of that name.
//!
//! | target | bytes |
//! | --- | --- |
//! | `text` | bookmarks, cursors, request headers, identifiers, names |
//! | `stream` | messages of the replica stream, transaction records |
//! | `raft` | voters' requests and answers, log records |
//! | `files` | `chain`, `requests`, `applied`, images between voters, move requests |
//! | `bodies` | the bodies of the API's requests; messages between cells; SQL as the statistics show it |
//! | `graphql` | GraphQL queries |
//! | `config` | TOML of an operator and of a node, token files |
//! | `statements` | files of named statements, and the arguments of their calls |
//! | `keys` | an issuer's set of keys |
//! | `script` | SQL as requests and imports: a copy reaches the same state, and an export imports to the same export |
//! | `database` | `main.db`, `main.db-wal` and `positions`, changed anywhere, also with all checksums right |
//! | `rows` | the pages from which changes of rows are decoded, changed anywhere |
//! | `http` | requests to a whole node over a socket: no panic, no status 500 |
//!
//! `tests/fuzz/run` drives them with libFuzzer, through the programs in `targets/`. It instruments only this workspace's
//! crates, whereas cargo-fuzz would compile every dependency again. The test `fuzz_seeds` runs the targets on `seeds/`, which
//! the encoders wrote, and on `regressions/`, which once failed.

pub mod bodies;
pub mod config;
pub mod database;
mod engine;
pub mod files;
pub mod graphql;
pub mod http;
pub mod keys;
pub mod memory;
pub mod raft;
pub mod rows;
pub mod script;
pub mod sealed;
mod seeds;
pub mod statements;
pub mod stream;
pub mod text;

pub use seeds::seeds;

/// A fuzz target: takes any bytes, and panics if it finds a bug.
pub type Check = fn(&[u8]);

/// Every target by its name.
pub const TARGETS: [(&str, Check); 13] = [
    ("text", text::check),
    ("stream", stream::check),
    ("raft", raft::check),
    ("files", files::check),
    ("bodies", bodies::check),
    ("graphql", graphql::check),
    ("config", config::check),
    ("statements", statements::check),
    ("keys", keys::check),
    ("script", script::check),
    ("database", database::check),
    ("rows", rows::check),
    ("http", http::check),
];
