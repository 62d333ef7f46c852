//! Notifies clients of changes in a database, through change streams and watched queries.

pub mod changes;
mod comparison;
mod copies;
mod heartbeats;
mod queries;
#[cfg(test)]
mod testing;

pub use changes::{Changes, ChangesConfig};
pub use comparison::{CompareError, ComparedState, differences};
pub use copies::{Copies, CopyInfo, OpenCopy};
pub use queries::{EndedRun, Queries, QueriesConfig, RunObserver};
pub use tidemark_rows::Detail;
