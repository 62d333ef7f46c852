//! Writes answers: their rows, and what they cost.

use std::collections::BTreeSet;
use std::time::Duration;

use tidemark_client::{AnswerStream, Answers, Error, UnreadResult};

use super::{Interpreter, OutputStyle, ReadStats};
use crate::output;
use crate::shell::interrupt::Interrupt;
use crate::shell::row_reader::RowReader;
use crate::shell::{mode, render, statement};
use crate::terminal::{self, Out, note};

impl Interpreter {
    /// Prints the results of these statements. `waited` is the time until the response began.
    pub(super) async fn print_results(
        &mut self,
        statements: &[&str],
        mut answer: AnswerStream,
        waited: Duration,
        out: &mut Out<'_>,
    ) -> anyhow::Result<()> {
        let mut read = ReadStats {
            waited,
            ..ReadStats::default()
        };
        if let Some(served_by) = &answer.so_far().served_by {
            self.region = Some(terminal::escape(&served_by.region));
        }

        let mut screen = self.pager.screen(out);
        let shown = self.show(&mut answer, &mut read, &mut screen).await;
        screen.close()?;
        let was_quit = screen.was_quit();
        drop(screen);
        match shown {
            // The user left the pager, which is no error.
            Err(_) if was_quit => read.is_partial = true,
            Err(error) => {
                if self.form == OutputStyle::Json {
                    // End the line of the unfinished document.
                    writeln!(out)?;
                }
                if let Some(error) = error.downcast_ref() {
                    self.write_json_failure(error, out);
                }
                return Err(error);
            }
            Ok(()) => {}
        }
        if let Some(text) = &read.note {
            note!("{text}");
        }
        let results = answer.so_far().results.iter();
        let words: BTreeSet<_> = results
            .flat_map(|it| &it.meta.double_quoted_strings)
            .collect();
        for word in words {
            note!("warning: {}", output::double_quoted_string(word));
        }
        Ok(self.summarise(statements, answer.so_far(), &read, out)?)
    }

    /// With `--json`, prints an error as a JSON document.
    pub(super) fn write_json_failure(&self, error: &Error, out: &mut Out<'_>) {
        if self.form == OutputStyle::Json {
            // Ignore a write error, so that the caller reports the original one.
            let _ = writeln!(out, "{}", render::json_failure(error));
        }
    }

    /// Writes the rows of all results as they come.
    pub(super) async fn show(
        &self,
        answer: &mut AnswerStream,
        read: &mut ReadStats,
        out: &mut Out<'_>,
    ) -> anyhow::Result<()> {
        let interrupt = match self.form {
            OutputStyle::Interactive => Interrupt::watch(),
            OutputStyle::Tables | OutputStyle::Json => Interrupt::never(),
        };
        while let Some(mut rows) = RowReader::begin(answer, &interrupt).await? {
            match self.form {
                OutputStyle::Json => mode::begin_document(&mut rows, out).await?,
                OutputStyle::Interactive | OutputStyle::Tables => {
                    let note = mode::write(&mut rows, self.mode, self.escape_formulas, out).await?;
                    read.note = read.note.take().or(note);
                }
            }
            read.rows += rows.count();
            read.waited += rows.waited();
            if self.form == OutputStyle::Json {
                mode::end_document(answer, out)?;
            }
        }
        Ok(())
    }

    fn summarise(
        &self,
        statements: &[&str],
        answers: &Answers<UnreadResult>,
        read: &ReadStats,
        out: &mut Out<'_>,
    ) -> std::io::Result<()> {
        let row_id = match self.form {
            OutputStyle::Json => return Ok(()),
            OutputStyle::Interactive => self.last_row_id(statements, &answers.results),
            OutputStyle::Tables => None,
        };
        let mut lines = render::summary(answers, read, row_id);
        if self.timing {
            lines.push('\n');
            lines.push_str(&render::costs(answers, read.waited));
        }
        if self.form == OutputStyle::Interactive {
            writeln!(out, "{lines}")
        } else {
            note!("{lines}");
            Ok(())
        }
    }

    /// The id that the last INSERT gave to its last row.
    fn last_row_id(&self, statements: &[&str], results: &[UnreadResult]) -> Option<i64> {
        if statements.len() != results.len() {
            return None;
        }
        let mut pairs = statements.iter().zip(results).rev();
        let (text, result) = pairs.find(|(text, result)| {
            result.meta.changed_db && result.meta.changes > 0 && statement::inserts(text)
        })?;
        let known = self.known.as_ref();
        let is_of_another = known.is_some_and(|known| known.get().may_lack_rowid(text));
        Some(result.meta.last_row_id).filter(|id| *id != 0 && !is_of_another)
    }
}
