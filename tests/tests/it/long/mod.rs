//! Tests that take minutes each, or need a large download. The feature `long` adds them.

mod chinook;
mod libsql;
mod s3;
