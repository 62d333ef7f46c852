//! `migrations undo` for a pattern: first the template, and then all others.

use tidemark_client::MatchedDatabase;

use super::BulkMigrator;
use crate::commands::matching::Outcomes;
use crate::commands::migrations::undo::{recorded_name, require_file, undo};

impl BulkMigrator<'_> {
    pub(in super::super) async fn undo(&self, file: &str) -> anyhow::Result<()> {
        let name = recorded_name(&self.folder, file);
        let work = async |database: &MatchedDatabase| undo(&self.ledger_of(database), name).await;
        let mut outcomes = Outcomes(Vec::new());
        // No limit on failures: a database that was written to since the migration must not stop the others.
        let is_template_done = self
            .matching
            .run_template_first(&mut outcomes, "undoing", usize::MAX, &work)
            .await?;

        let undone = outcomes.done().filter(|(_, is_undone)| **is_undone).count();
        let not_applied = outcomes.done().count() - undone;
        if undone == 0 && outcomes.count_left() == 0 {
            require_file(&self.folder, name)?;
        }
        let counts = [("undone", undone), ("not_applied", not_applied)];
        let if_left = format!("may still have {name}");
        self.finish(&outcomes, counts, is_template_done, &if_left)
    }
}
