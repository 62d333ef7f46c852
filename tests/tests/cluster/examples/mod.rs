//! Runs the programs in `examples/` on real nodes, because readers will copy them.

mod rate_limiter;
mod shop;
