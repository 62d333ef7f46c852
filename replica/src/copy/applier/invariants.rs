//! The invariants of a copy between any two commands of its applier. The *slot* is the field from which readers get the database.
//!
//! ```text
//! published <= position that readers see = position of the owner       (while the slot is filled)
//! ```
//!
//! - The slot holds the files that the applier has open, or nothing.
//! - A damaged copy is never in the slot, and publishes no position.
//! - Files are not open while the copy is asleep (closed as idle) or waiting for its last readers.
//!
//! All of it is cheap, and checked in every build.

use std::sync::Arc;

use super::{Applier, Phase};
use crate::copy::DatabaseCopy;

impl Applier {
    /// Panics if an invariant does not hold. The copy is then no longer read.
    pub(crate) fn check(&self, copy: &DatabaseCopy) {
        let id = self.id;
        let published = copy.with_status(|status| status.position);
        let slot = copy.peek();
        if self.damaged.is_some() {
            assert!(slot.is_none(), "damaged database {id} can be read");
            assert_eq!(published, None, "position of damaged database {id}");
        }
        let Some((owner, database)) = &self.files else {
            assert!(slot.is_none(), "closed database {id} can be read");
            return;
        };
        assert_eq!(self.asleep, None, "database {id} sleeps with open files");
        let is_releasing = matches!(self.phase, Phase::Releasing(_));
        assert!(!is_releasing, "database {id} is released with open files");
        if let Some(slot) = slot {
            let is_same = Arc::ptr_eq(&slot.database, database);
            assert!(is_same, "readers of database {id} have former files");
            let applied = owner.position();
            assert_eq!(database.position(), applied, "readers of database {id}");
            if let (Some(published), Some(applied)) = (published, applied) {
                assert!(
                    applied.reached(&published),
                    "database {id} published {published} at {applied}"
                );
            }
        }
    }
}
