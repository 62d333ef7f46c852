//! This crate's interface to the voter on which it runs.

use async_trait::async_trait;
use tidemark_catalogue::Tables;
use tidemark_host::Deadline;
use tidemark_protocol::{Failure, NodeId, Position, Statement, Term};
use tokio::sync::watch;

use crate::check::ReplacementCheck;

/// One voter of a cell.
#[async_trait]
pub trait Voter: Tables {
    /// Watches the term in which this node serves as the leader.
    fn term(&self) -> watch::Receiver<Option<Term>>;

    /// Returns the leader with its base URL, if that is another node.
    fn other_leader(&self) -> Option<(NodeId, String)>;

    /// Confirms that this node still leads in `term`, by the lease or by a majority.
    async fn confirm(&self, term: Term, deadline: Deadline) -> bool;

    /// Returns the check that no recovered cell has replaced this one.
    fn replacement_check(&self) -> &ReplacementCheck;

    /// Commits statements to the catalogue on behalf of that check. All other writes of a serving leader wait until it has passed.
    async fn write_for_check(&self, term: Term, statements: Vec<Statement>) -> Result<(), Failure>;

    /// Watches the position at which the catalogue in memory was read. It changes after the catalogue does.
    fn catalogue_position(&self) -> watch::Receiver<Option<Position>>;
}
