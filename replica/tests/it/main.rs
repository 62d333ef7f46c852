//! A replica against a scripted source: a real WebSocket server on loopback whose transactions come
//! from real databases.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // Tests reach files directly.
#![allow(clippy::unwrap_used, unreachable_pub, missing_debug_implementations)]

mod contracts;
mod family;
mod faults;
mod finding;
mod following;
mod parents;
mod reading;
mod refusing;
mod relisting;
mod repairing;
mod source;
mod world;
