//! How much memory a decoder takes for the bytes it was given.

use peak_alloc::PeakAlloc;

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

/// The memory allowed even for empty input: error messages and lazily built tables.
const BASE_BYTES: usize = 1 << 20;

/// Runs `decode`, and panics if its peak memory exceeds a fixed amount plus `factor` times `input` bytes.
///
/// It measures the whole process, so nothing else may run concurrently.
pub fn bounded<T>(input: usize, factor: usize, decode: impl FnOnce() -> T) -> T {
    let before = MEMORY.current_usage();
    MEMORY.reset_peak_usage();
    let decoded = decode();
    let taken = MEMORY.peak_usage().saturating_sub(before);
    let most = BASE_BYTES + factor * input;
    assert!(
        taken <= most,
        "{input} bytes took {taken} of memory, at most {most} were expected"
    );
    decoded
}
