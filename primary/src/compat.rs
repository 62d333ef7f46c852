//! Compatibility with the data and nodes of earlier releases. Remove a part once upgrades from its release are unsupported.
//!
//! | part | release | reason |
//! |---|---|---|
//! | [`fill`] | the second 0.1.0 | It listed a large branch before copying its pages, and may have left it empty. |
//! | [`origins`] | the second 0.1.0 | Its leaders ask the members to retain a branch's source state. `fill` uses the route too. |
//!
//! `catalogue/pending_branch.rs` must be removed with `fill`. It is separate because every request uses it.

mod fill;
mod origins;

pub(crate) use self::origins::origin_routes;
