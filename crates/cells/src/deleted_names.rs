//! Tells whether a name's database was deleted so recently that it can still be undeleted.
//!
//! The home knows that for all cells, so the answer does not depend on the cell that had the database.

use tidemark_host::Deadline;
use tidemark_protocol::{Failure, FailureKind, LocalId, Term};

use crate::cluster::Cluster;
use crate::failures::unavailable;
use crate::questions::Question;
use crate::statements::{integer, statement, text};
use crate::waits::HOME_WAIT;

impl Cluster {
    /// The home may have yet to hear of a deletion in another cell, unless it has granted the name anew.
    pub async fn was_deleted(&self, term: Term, name: &str) -> Result<bool, Failure> {
        if !self.uses_registry() {
            return self.was_deleted_here(name).await;
        }
        let question = Question::WasDeleted(name.to_owned());
        let asked = self.ask_home(term, question, Deadline::after(HOME_WAIT));
        asked.await.map_err(|failure| match failure.kind == FailureKind::BadRequest {
            true => unavailable(format!(
                "database '{name}' was not created, because the home cell runs a version before 0.3.0: upgrade it"
            )),
            false => failure,
        })
    }

    /// Answers as the home. Its own catalogue has the deletions from before the cluster had cells.
    pub(crate) async fn was_deleted_anywhere(&self, name: &str) -> Result<bool, Failure> {
        let registry = self.registry();
        Ok(registry.was_deleted(name, self.clock.expiry_ms()).await?
            || self.was_deleted_here(name).await?)
    }

    async fn was_deleted_here(&self, name: &str) -> Result<bool, Failure> {
        let finds = async |query| {
            let rows = self.voter.read(LocalId::CATALOGUE, query).await;
            rows.map(|rows| !rows.is_empty())
        };
        let history_ms = u64::try_from(self.config.history.as_millis()).unwrap_or(u64::MAX);
        let horizon_ms = integer(self.clock.expiry_ms().saturating_sub(history_ms));
        // The first deletion creates the table.
        let has_table = statement("SELECT 1 FROM sqlite_schema WHERE name = 'deletions'", []);
        let has_name = "SELECT 1 FROM deletions WHERE deleted_ms > ? AND name = ? LIMIT 1";
        Ok(finds(has_table).await? && finds(statement(has_name, [horizon_ms, text(name)])).await?)
    }
}
