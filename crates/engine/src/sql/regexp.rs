//! The regular expressions of `REGEXP` and the functions `regexp_*`.
//!
//! sqld matches with PCRE2. Here [`syntax`] rewrites a pattern for `fancy-regex`, and [`pattern`] compiles it within bounds.

pub(crate) mod haystack;
pub(crate) mod pattern;
pub(crate) mod replacement;
mod syntax;
