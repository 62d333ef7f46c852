//! The messages of the stream: bytes that every build must read and write, and damage that it must recognise.

#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used, clippy::cast_possible_truncation)]

mod golden;
mod stream;
// The messages carry the same values as the golden files of `protocol`.
#[allow(dead_code)]
#[path = "../../../../protocol/tests/it/values.rs"]
mod values;
