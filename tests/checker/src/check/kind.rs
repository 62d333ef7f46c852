//! The names of the checks, by which a test can switch one off.

use super::{Guarantee, Violation};

macro_rules! checks {
    ($($(#[$doc:meta])* $check:ident,)*) => {
        /// One property that the checker verifies.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum Check {
            $($(#[$doc])* $check,)*
        }

        impl Check {
            /// All checks.
            pub const ALL: [Self; [$(Self::$check),*].len()] = [$(Self::$check),*];
        }
    };
}

checks! {
    /// Every acknowledged value is in the final rows.
    Lost,
    /// No value appears twice.
    Twice,
    /// Every value was written by a client.
    Phantom,
    /// No write that was reported as failed took effect.
    Refused,
    /// Each value has the row number that was acknowledged.
    Moved,
    /// The final row numbers have no gaps.
    Hole,
    /// No write commits between an interactive transaction's read and its write.
    Overtaken,
    /// Row numbers follow the real-time order of writes.
    Order,
    /// Positions fit the rows of their states.
    Count,
    /// Bookmarks sort as states do.
    Age,
    /// An epoch and a sequence number identify one state.
    Fork,
    /// Every row that was read is in the final rows.
    Uncommitted,
    /// Each read returns consecutive rows.
    Gap,
    /// No read sees a row before its write was sent.
    Foreseen,
    /// No read is older than its bookmark.
    Behind,
    /// A read of the newest state sees all acknowledged writes.
    Stale,
    /// A linearizable read sees all that earlier reads saw.
    Backwards,
    /// See [`Guarantee::ReadYourWrites`].
    ReadYourWrites,
    /// See [`Guarantee::MonotonicReads`].
    MonotonicReads,
    /// See [`Guarantee::MonotonicWrites`].
    MonotonicWrites,
    /// See [`Guarantee::WritesFollowReads`].
    WritesFollowReads,
}

impl Violation {
    /// The check that detects this violation.
    pub fn check(&self) -> Check {
        match self {
            Self::Lost { .. } => Check::Lost,
            Self::Twice { .. } => Check::Twice,
            Self::Phantom { .. } => Check::Phantom,
            Self::Refused { .. } => Check::Refused,
            Self::Moved { .. } => Check::Moved,
            Self::Hole { .. } => Check::Hole,
            Self::Overtaken { .. } => Check::Overtaken,
            Self::Order { .. } => Check::Order,
            Self::Count { .. } => Check::Count,
            Self::Age { .. } => Check::Age,
            Self::Fork { .. } => Check::Fork,
            Self::Uncommitted { .. } => Check::Uncommitted,
            Self::Gap { .. } => Check::Gap,
            Self::Foreseen { .. } => Check::Foreseen,
            Self::Behind { .. } => Check::Behind,
            Self::Stale { .. } => Check::Stale,
            Self::Backwards { .. } => Check::Backwards,
            Self::Session { guarantee, .. } => match guarantee {
                Guarantee::ReadYourWrites => Check::ReadYourWrites,
                Guarantee::MonotonicReads => Check::MonotonicReads,
                Guarantee::MonotonicWrites => Check::MonotonicWrites,
                Guarantee::WritesFollowReads => Check::WritesFollowReads,
            },
        }
    }
}
