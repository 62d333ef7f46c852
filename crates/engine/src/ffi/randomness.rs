//! Seeds SQLite's random numbers, which also decide the pages of a vector index.

use std::ffi::c_int;

use tidemark_libsql as c;

use super::connection::initialize;

/// Makes SQLite's random numbers follow from `seed` in the whole process, so that a simulation replays. Call it before any SQL runs.
pub fn seed_randomness(seed: u16) {
    initialize().expect("SQLite starts");
    // With zero, SQLite would ask the operating system.
    let (seed, no_connection) = (c_int::from(seed) + 1, std::ptr::null_mut::<c::sqlite3>());
    // SAFETY: SQLite is initialised, and this operation takes an integer and a connection that may be null.
    unsafe { c::sqlite3_test_control(c::SQLITE_TESTCTRL_PRNG_SEED, seed, no_connection) };
}
