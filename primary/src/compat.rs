//! Compatibility with the data and nodes of earlier releases. Remove a part once upgrades from its release are unsupported.
//!
//! | part | release | reason |
//! |---|---|---|
//! | [`fill`] | the second 0.1.0 | It listed a large branch before copying its pages, and may have left it empty. |
//! | [`origins`] | 0.5.0 | Its leaders ask which member has the source state of such a branch. |
//!
//! `catalogue/pending_branch.rs` must be removed with `fill`. It is separate because every request uses it.

mod fill;
mod origins;

pub(crate) use self::origins::origin_routes;
