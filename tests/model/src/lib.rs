//! A generated workload in which every operation meets every fault, and the model that judges each answer.
//!
//! The same code runs in the simulation and against real processes. Each gives it a [`Cluster`].
//!
//! 1. The seed turns some actions, kinds of SQL, entrances and faults on (`plan`), so that rare pairs become frequent.
//! 2. Each client works on databases of its own (`client`). It repeats a request under its id until the outcome is known, so it
//!    knows every state that its databases have had (`database`), and what the catalogue must say of them (`settings`).
//! 3. The judge is libSQL on an ordinary file (`judge`). It replays only what was committed, each time on a new connection. Every
//!    answer must be the judge's, in the state that its bookmark names.
//! 4. Faults are aimed at requests in flight (`faults`). Backups are restored meanwhile (`backups`).
//! 5. When the faults have ended, every node must have the judge's content.
//!
//! Everything runs in one task, so nothing here needs a lock, and a simulated run replays.

mod action;
pub mod api;
mod backups;
mod client;
mod cluster;
mod credentials;
mod database;
mod entrance;
mod faults;
mod journal;
mod judge;
mod plan;
mod random;
mod report;
mod run;
mod settings;
mod sql;

pub use action::action_of;
pub use cluster::{Cluster, Node, Restored, claimed_time};
pub use credentials::NodeSettings;
pub use report::Report;
pub use run::run;

/// What a node has done wrong, in words.
type Violation = String;

/// Returns a [`Violation`] unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $($text:tt)*) => {
        if !$holds {
            return Err(format!($($text)*));
        }
    };
}
use ensure;

/// Declares an enum without fields, and the list `ALL` of its variants.
macro_rules! listed {
    ($(#[$doc:meta])* $visibility:vis enum $name:ident { $($(#[$own:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        $visibility enum $name { $($(#[$own])* $variant,)* }

        impl $name {
            pub(crate) const ALL: &[Self] = &[$(Self::$variant,)*];
        }
    };
}
use listed;
