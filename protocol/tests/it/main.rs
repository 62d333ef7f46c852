//! Tests of the stored and sent formats. Every build must read and write the golden files in `testdata/`, and detect corruption.

#![allow(clippy::unwrap_used, clippy::cast_possible_truncation)]

mod bookmark;
mod golden;
mod transaction;
mod values;
