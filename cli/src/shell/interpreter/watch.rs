//! `.watch` shows the answer to a query again whenever it changes.

use std::time::Duration;

use anyhow::ensure;
use tidemark_client::{AnswerStream, FailureKind, LiveAnswer, SessionStart, WatchEvent};

use super::{Interpreter, OutputStyle, ReadStats};
use crate::shell::interrupt::Interrupt;
use crate::terminal::{Out, note};
use crate::{moment, output};

impl Interpreter {
    /// Runs until Ctrl-C. At a terminal that returns to the prompt, and elsewhere it ends the program.
    pub(super) async fn watch(
        &self,
        every: Option<Duration>,
        sql: &str,
        out: &mut Out<'_>,
    ) -> anyhow::Result<()> {
        let open = self.current_db()?;
        ensure!(
            !open.has_settings,
            "a live query would ignore the settings of this connection: .use {} resets them",
            open.database.name()
        );
        let fresh = || open.database.session(SessionStart::Primary);
        let session = open.session.clone().unwrap_or_else(fresh);
        let mut watch = session.watch(session.prepare(sql));
        if let Some(interval) = every {
            watch = watch.every(interval);
        }
        let interrupt = match self.form {
            OutputStyle::Interactive => Interrupt::watch(),
            OutputStyle::Tables | OutputStyle::Json => Interrupt::never(),
        };
        let mut has_answered = false;
        loop {
            let event = tokio::select! {
                biased;
                () = interrupt.wait() => None,
                event = watch.next() => event,
            };
            match event {
                None => return Ok(()),
                Some(Ok(WatchEvent::Answer(answer))) => {
                    has_answered = true;
                    self.show_live(answer, out).await?;
                }
                Some(Ok(WatchEvent::Stale(reason))) => note!("the answer may be old: {reason}"),
                Some(Err(error)) => {
                    self.write_json_failure(&error, out);
                    // Keep watching after a SQL error only if the query worked before: the cause may be temporary, such as a migration.
                    if has_answered && error.kind() == Some(FailureKind::Sql) {
                        note!("error: {error}");
                    } else if every.is_none() && error.kind() == Some(FailureKind::BadRequest) {
                        anyhow::bail!(
                            "{error}\nusage: .watch SELECT …, or with an interval .watch 5s SELECT …"
                        );
                    } else {
                        return Err(error.into());
                    }
                }
            }
        }
    }

    async fn show_live(&self, answer: LiveAnswer, out: &mut Out<'_>) -> anyhow::Result<()> {
        let summary = format!(
            "{} · {} · at {}",
            output::counted(answer.rows.len() as u64, "row"),
            moment::local(&jiff::Timestamp::now().to_string()),
            moment::short(answer.bookmark)
        );
        let (mut rows, mut read) = (AnswerStream::from(answer), ReadStats::default());
        self.show(&mut rows, &mut read, out).await?;
        if let Some(text) = read.note {
            note!("{text}");
        }
        match self.form {
            OutputStyle::Interactive => writeln!(out, "{summary} · Ctrl-C stops")?,
            OutputStyle::Tables => note!("{summary}"),
            OutputStyle::Json => {}
        }
        Ok(out.flush()?)
    }
}
