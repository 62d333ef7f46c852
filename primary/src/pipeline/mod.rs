//! The path of a write through the leader.
//!
//! 1. [`DatabaseHandle::write`] queues the request for the database's one [`Writer`], within the request's deadline.
//! 2. [`Writer::execute`] runs the statements on the tip: the newest executed state, committed or not. The changed pages stay in
//!    memory, in the overlay. The result is a transaction record: base position, next position, pages and answer. A transaction for
//!    which the voters have no disk space is refused here ([`disk_space`]).
//! 3. The writer proposes the record in the term that admitted the request, and continues with the next request. Short
//!    writes that run back to back are proposed together ([`proposal_batch`]).
//! 4. Consensus commits the record. The state machine checks that its base is the committed position. It then passes the record to
//!    the archive, to [`DatabaseHandle::enqueue_committed`] once there is memory for it, and to the replicas.
//! 5. [`Writer::apply_committed`] applies all records that were committed meanwhile at once. Readers now see them. A
//!    busy database writes their pages to the WAL later, each page once.
//! 6. Only then does the writer send the answers. During a [write burst](burst_pacer) they are sent one at a time.
//!
//! ```text
//! applied <= committed <= proposed = tip        (per database, on the leader)
//! ```
//!
//! Steps 2 and 5 run on a SQL thread. An [`interactive`] transaction takes the place of steps 1 and 2: its COMMIT
//! continues at step 3.
//!
//! A write that fails before step 3 has no effect. From step 3 on, its outcome is unknown until Raft commits or rejects it. If
//! consensus refuses a proposal, all later writes fail too, because they were built on it. The writer then waits for the earlier
//! proposals, discards the overlay and continues from the committed state.

mod burst_pacer;
mod claim;
mod context;
mod departure;
mod disk_space;
mod handle;
mod highest_proposed;
mod in_flight_ids;
mod interactive;
mod known_writes;
mod proposal_batch;
mod size_limit;
mod spans;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use self::context::PipelineContext;
pub(crate) use self::departure::WriterHold;
pub(crate) use self::disk_space::{DatabaseAdmission, DiskAccounting, room_of};
pub(crate) use self::handle::{DatabaseHandle, ShortWal, WriteResult};
pub(crate) use self::highest_proposed::HighestProposed;
pub(crate) use self::interactive::{StepOutcome, StepRunner};
pub(crate) use self::writer::EMPTY_RESULTS;
