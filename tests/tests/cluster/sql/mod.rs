//! Compares a node's answers with those of SQLite's own program. Values differ if their class does: `1`, `1.0` and `'1'` are
//! three values.
//!
//! `corpus/` has files in sqllogictest form, with every value as an SQL literal. Each runs against `sqlite3`, which proves the
//! expected answers right, against a primary, and against a replica. libSQL is newer than Debian's `sqlite3`, so the corpus
//! uses only what has the same result in every version from 3.39 on.
//!
//! With `TIDEMARK_BLESS=1`, `sqlite3` rewrites the answers. `TIDEMARK_SLT=PATH` adds a file or folder in the classic form (a
//! value per line, hashes, `R` with three digits), such as `classic.test`.

mod corpus;
mod engine;

use self::engine::Engine;
