//! A Markdown table whose lines are printed as they are measured. A line that fails does not stop the others.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;

pub(crate) struct Table {
    failed: usize,
}

impl Table {
    /// Prints the header. `columns` are separated by `|`.
    pub(crate) fn begin(columns: &str) -> Self {
        println!(
            "| {columns} |\n|{}",
            " --- |".repeat(columns.split('|').count())
        );
        Self { failed: 0 }
    }

    /// Prints `name` and the cells that `measure` returns, or its error. Returns whether it succeeded.
    pub(crate) async fn line(
        &mut self,
        name: &str,
        measure: impl Future<Output = anyhow::Result<String>>,
    ) -> bool {
        // The harness panics if a node does not start or stop.
        let cells = AssertUnwindSafe(measure).catch_unwind().await;
        let cells = cells.unwrap_or_else(|_| Err(anyhow::anyhow!("see the panic above")));
        match &cells {
            Ok(cells) => println!("| {name} | {cells} |"),
            Err(error) => println!("| {name} | failed: {error:#} |"),
        }
        self.failed += usize::from(cells.is_err());
        cells.is_ok()
    }

    /// Fails if any line failed.
    pub(crate) fn end(self) -> anyhow::Result<()> {
        anyhow::ensure!(self.failed == 0, "{} of the lines failed", self.failed);
        Ok(())
    }
}
