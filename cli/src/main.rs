//! The `tidemark` program.

use std::process::ExitCode;

/// SQLite uses this allocator too. Its background thread returns the memory of closed databases to the system within seconds,
/// which glibc's allocator does not do.
///
/// Only the program sets it, not the library. The nodes that tests start use glibc's, because jemalloc deadlocks with libfiu,
/// which the tests preload.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    tidemark_cli::use_configuration_folder();
    tidemark_cli::main()
}
