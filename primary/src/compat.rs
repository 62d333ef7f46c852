//! Compatibility with the data and nodes of earlier releases. Remove a part once upgrades from its release are unsupported.
//!
//! | part | release | reason |
//! |---|---|---|
//! | [`fill`] | the second 0.1.0 | It gave a large branch its name before its content, and may have left it *pending*. |
//! | [`origins`] | the second 0.1.0 | Its leaders ask the members to keep the origin of such a branch. `fill` asks who has one. |
//!
//! `catalogue/pending_branch.rs` must be removed with `fill`. It is separate because every request uses it.

mod fill;
mod origins;

pub(crate) use self::origins::origin_routes;
