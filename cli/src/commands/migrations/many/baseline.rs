//! `migrations baseline` for a pattern: each database gets the records that the other tool's table in it shows.

use tidemark_client::MatchedDatabase;

use super::BulkMigrator;
use crate::commands::matching::Outcomes;
use crate::commands::migrations::baseline::{BaselineArgs, Scope, record};
use crate::commands::migrations::plan::Plan;

impl BulkMigrator<'_> {
    pub(in super::super) async fn baseline(&self, choice: &BaselineArgs) -> anyhow::Result<()> {
        let work = async |database: &MatchedDatabase| {
            let ledger = self.ledger_of(database);
            let plan = Plan::read(self.folder.clone(), &ledger).await?;
            record(choice, Scope::Many, &plan, &ledger).await
        };
        let mut outcomes = Outcomes(Vec::new());
        let is_template_done = self
            .matching
            .run_template_first(&mut outcomes, "recording", usize::MAX, &work)
            .await?;

        let recorded = outcomes.done().filter(|(_, it)| !it.is_empty()).count();
        let unchanged = outcomes.done().count() - recorded;
        let counts = [("recorded", recorded), ("unchanged", unchanged)];
        self.finish(&outcomes, counts, is_template_done, "may lack the records")
    }
}
