//! Voters in process, on real files and sockets: what they promise through the `Node` trait.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

mod availability;
mod calls;
mod catalogue;
mod catching_up;
mod cell;
mod deletion;
mod fetched_history;
mod harness;
mod history;
mod idle;
mod image_link;
mod install;
mod interactive;
mod large;
mod layers;
mod leases;
mod older_nodes;
mod regions;
mod releases;
mod repair;
mod requests;
mod resignation;
mod stream;
mod voters;
mod writes;
