//! Takes the rows of an answer as they arrive.

use std::io::{self, Write};
use std::time::{Duration, Instant};
use std::vec::IntoIter;

use anyhow::bail;
use tidemark_client::{AnswerStream, Value};

use super::interrupt::Interrupt;
use crate::output;

/// Reads the rows of a result, until they end or the user presses Ctrl-C.
pub(crate) struct RowReader<'r> {
    answer: &'r mut AnswerStream,
    interrupt: &'r Interrupt,
    columns: Vec<String>,
    /// Rows that were received but not returned yet.
    next: IntoIter<Vec<Value>>,
    has_ended: bool,
    count: u64,
    waited: Duration,
}

impl<'r> RowReader<'r> {
    /// The next result of an answer, if there is one.
    pub(crate) async fn begin(
        answer: &'r mut AnswerStream,
        interrupt: &'r Interrupt,
    ) -> anyhow::Result<Option<Self>> {
        let begun = Instant::now();
        let columns = tokio::select! {
            biased;
            columns = answer.next_result() => columns?,
            () = interrupt.wait() => bail!("interrupted before the next result"),
        };
        let waited = begun.elapsed();
        Ok(columns.map(|columns| Self {
            answer,
            interrupt,
            columns,
            next: Vec::new().into_iter(),
            has_ended: false,
            count: 0,
            waited,
        }))
    }

    pub(crate) fn columns(&self) -> &[String] {
        &self.columns
    }

    /// How many rows there were so far.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// The time spent waiting for rows, not counting the time to print them.
    pub(crate) fn waited(&self) -> Duration {
        self.waited
    }

    /// Whether the last row was returned.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(crate) async fn next(&mut self) -> anyhow::Result<Option<Vec<Value>>> {
        if self.interrupt.is_pressed() {
            bail!("interrupted after {}", output::counted(self.count, "row"));
        }
        if self.next.len() == 0 {
            let begun = Instant::now();
            let rows = tokio::select! {
                biased;
                rows = self.answer.next_rows() => rows?,
                () = self.interrupt.wait() => {
                    bail!("interrupted after {}", output::counted(self.count, "row"))
                }
            };
            self.waited += begun.elapsed();
            self.has_ended = rows.is_empty();
            self.next = rows.into_iter();
        }
        let row = self.next.next();
        self.count += u64::from(row.is_some());
        Ok(row)
    }

    /// Flushes the output if the next row has not arrived yet.
    pub(super) fn flush_if_waiting(&self, out: &mut impl Write) -> io::Result<()> {
        if self.next.len() == 0 {
            out.flush()?;
        }
        Ok(())
    }
}
