//! This crate has no code. Its manifest turns on the features that dependencies have when the whole workspace is tested.
//!
//! Cargo chooses features by the packages that a command names, and compiles a dependency once for each choice. Every crate has
//! this one as a dev-dependency, so `cargo test -p CRATE` reuses what `cargo test --workspace` has built. A release never depends on
//! it, because it turns on fail points and tokio's paused clock.
//!
//! `.ci/dependencies` names the features that are missing here.
