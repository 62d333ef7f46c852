//! Interactive transactions stay open between requests. Each BEGIN, run of statements, COMMIT or ROLLBACK is a *step*.
//!
//! 1. The leader passes each step to a [`StepRunner`]. At BEGIN it checks the bookmark first.
//! 2. `BEGIN IMMEDIATE` continues at 4. Any other BEGIN only adds the transaction to the database's
//!    [`read_transactions`].
//! 3. The first statement pins a snapshot of all that was committed, and a majority then confirms that this node still
//!    leads. Later reads see that snapshot and ask no other node. No write waits for them.
//! 4. The first write waits for the [`write_lock`]. It gets the lock once all earlier proposals are applied. It continues on the
//!    newest state if that has all pages which it has read ([`tidemark_engine::ReadSet`]), and no restore lies between. Otherwise
//!    the write fails. If the transaction has read nothing yet, a majority confirms the leader now.
//! 5. Further steps run on the writer. Other writes to this database wait, each within its deadline. Readers, replicas
//!    and other databases notice nothing.
//! 6. COMMIT makes one transaction record and releases the lock. The record continues as any write does, at number 3 in
//!    [`super`]. It carries the transaction's id, so any later leader knows how the transaction ended.
//!
//! Before its COMMIT, a transaction exists only in the leader's memory. It can also end in these ways:
//!
//! | event | what the client gets |
//! |---|---|
//! | the client is idle or slow while others wait ([`open_transactions`]) | `EndReason::Idle` or `EndReason::Long` |
//! | this node stops leading or dies, or another leader's transaction arrives | `EndReason::Lost`, from any leader |
//! | the same happens after COMMIT was proposed | the outcome in the Raft log |
//! | a peer's copy replaces the database | `EndReason::Lost` |
//! | the database is deleted | the failure that there is no such database |
//!
//! If a transaction is lost before its first statement, the gateway begins it again.
//!
//! A restore, a move and a deletion wait for the write lock as a write does. A checkpoint runs beside the open transaction, so a purge
//! of the Raft log does not wait, and the writes of other databases end no transaction.

mod open_transactions;
mod read_transactions;
mod step_runner;
mod write_lock;

pub(crate) use self::open_transactions::OpenTransactions;
pub(crate) use self::read_transactions::ReadTransactions;
pub(crate) use self::step_runner::StepRunner;
pub(crate) use self::write_lock::{LockState, StepOutcome, WriteLock};
