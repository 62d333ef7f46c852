//! How often a test repeats its fault.

/// The variable that sets the number of rounds.
pub const ROUNDS: &str = "TIDEMARK_ROUNDS";

/// Returns the value of `TIDEMARK_ROUNDS`, or `default` if it is not set.
pub fn rounds(default: usize) -> usize {
    match std::env::var(ROUNDS) {
        Ok(text) => text.parse().expect("TIDEMARK_ROUNDS is a number"),
        Err(_) => default,
    }
}
