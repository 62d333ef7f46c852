//! The registry's table `reports`: the lines that tell an operator what the rejoin of a cell has changed.

use std::collections::BTreeMap;

use tidemark_protocol::{CellId, Epoch, Failure, Term};

use super::Registry;
use crate::sql::{statement, text};

const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS reports(cell INTEGER NOT NULL, epoch INTEGER NOT NULL, \
     line TEXT NOT NULL, PRIMARY KEY(cell, epoch, line)) STRICT, WITHOUT ROWID";

impl Registry<'_> {
    /// Adds a line to the report of each recovered cell, under its new epoch.
    pub async fn add_to_reports(
        self,
        term: Term,
        recovered: &BTreeMap<CellId, Epoch>,
        line: &str,
    ) -> Result<(), Failure> {
        self.write(term, vec![statement(SCHEMA, [])]).await?;
        for (cell, epoch) in recovered {
            let row = [cell.0.into(), epoch.0.into(), text(line)];
            let insert = statement("INSERT OR IGNORE INTO reports VALUES (?, ?, ?)", row);
            self.write(term, vec![insert]).await?;
        }
        Ok(())
    }

    /// Returns the sorted lines of one report.
    pub async fn report_of(
        self,
        term: Term,
        cell: CellId,
        epoch: Epoch,
    ) -> Result<Vec<String>, Failure> {
        self.write(term, vec![statement(SCHEMA, [])]).await?;
        let sql = "SELECT json_quote(line) FROM reports WHERE cell = ? AND epoch = ? ORDER BY line";
        self.all(sql, [cell.0.into(), epoch.0.into()]).await
    }
}
