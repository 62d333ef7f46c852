//! Tests the client against a scripted server: the requests it sends, and how it interprets responses.

#![allow(clippy::unwrap_used)] // A test may stop at the first surprise.

mod admin;
mod answers;
mod changes;
mod failures;
mod late_retries;
mod mock_server;
mod moves;
mod nearest;
mod proxies;
mod sessions;
mod streams;
mod values;
mod watches;
