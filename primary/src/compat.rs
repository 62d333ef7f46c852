//! What only serves the data and the nodes of an earlier release. A part can go once no upgrade may begin at its release.
//!
//! | part | release | reason |
//! |---|---|---|
//! | [`fill`] | the second 0.1.0 | It gave a large branch its name before its content, and may have left it *pending*. |
//! | [`origins`] | the second 0.1.0 | Its leaders ask the members to keep the origin of such a branch. `fill` asks who has one. |
//!
//! `catalogue/pending_branch.rs` goes with `fill`. It lies there because every request passes it.

mod fill;
mod origins;

pub(crate) use self::origins::origin_routes;
