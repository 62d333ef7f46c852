//! The `tidemark` program.

use std::process::ExitCode;

/// The allocator for Rust and SQLite. Unlike glibc's, jemalloc returns the memory of closed databases to the OS within seconds.
///
/// It is set here rather than in the library, because tests preload libfiu (for fault injection), which deadlocks with jemalloc.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Returns freed memory to the system now. The background thread would take ten seconds.
#[cfg(target_os = "linux")]
fn release_freed_memory() {
    use tikv_jemalloc_ctl::{Access, AsName, arenas};
    for arena in 0..arenas::narenas::read().unwrap_or(0) {
        let key = format!("arena.{arena}.dirty_decay_ms\0");
        // An arena that no thread has used yet has no such key.
        if let Ok(usual) = Access::<isize>::read(key.name()) {
            let _ = key.name().write(0_isize);
            let _ = key.name().write(usual);
        }
    }
}

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    tidemark_host::budget::release_memory_with(release_freed_memory);
    tidemark_cli::use_configuration_folder();
    tidemark_cli::main()
}
