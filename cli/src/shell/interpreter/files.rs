//! The commands `.import`, `.export`, `.read` and `.dump`.

use std::fs::File;
use std::io::{self, BufReader, Write};
use std::path::Path;

use anyhow::{Context as _, bail};
use clap::error::ErrorKind;
use tidemark_client::SessionStart;
use tidemark_convert::{Source, decode};
use tidemark_protocol::dump::check_file;

use super::{Interpreter, OutputStyle};
use crate::commands::transfer::{self, Destination, Endpoint};
use crate::terminal::{Out, note};

/// The longest file that `.read` takes. It is held in memory.
const TEXT_BYTES_MAX: u64 = 32 << 20;

impl Interpreter {
    /// Runs `.import` with these arguments, like `tidemark import`.
    pub(super) async fn import(
        &mut self,
        words: &[String],
        out: &mut Out<'_>,
    ) -> anyhow::Result<()> {
        let Some(source) = parsed_or_help(Source::parse_words(words), out)? else {
            return Ok(());
        };
        if source.is_stdin() {
            bail!("the shell reads standard input itself: tidemark import takes a file from there");
        }
        let endpoint = self.endpoint()?;
        let work = transfer::import_file(&source, &endpoint);
        let bookmark = self
            .unless_interrupted(work, "stopped waiting; the import may still take effect")
            .await?;
        self.restart_session_at(bookmark);
        Ok(())
    }

    /// Runs a file of SQL as if it was typed.
    pub(super) async fn read(&mut self, path: &Path, out: &mut Out<'_>) -> anyhow::Result<()> {
        let sql = read_sql_file(path)?;
        check_file(&sql).with_context(|| format!("read '{}'", path.display()))?;
        let was_in_transaction = self.in_transaction();
        self.take(&sql, out).await?;
        self.run_queued(out).await?;
        if self.in_transaction() && !was_in_transaction {
            note!(
                "warning: the file ends inside a transaction, so it may be cut off. ROLLBACK undoes it"
            );
        }
        Ok(())
    }

    /// Restarts the session at this bookmark, so that later reads see an import or a restore.
    pub(super) fn restart_session_at(&mut self, bookmark: Option<String>) {
        let has_session = self
            .open
            .as_ref()
            .is_some_and(|open| open.session.is_some());
        match bookmark {
            Some(bookmark) if has_session => {
                self.begin_session(Some(SessionStart::Bookmark(bookmark)));
            }
            _ => self.refresh_completion(),
        }
    }

    /// Runs `.export` with these arguments, like `tidemark export`.
    pub(super) async fn export(&self, words: &[String], out: &mut Out<'_>) -> anyhow::Result<()> {
        let Some(destination) = parsed_or_help(Destination::parse_words(words), out)? else {
            return Ok(());
        };
        let endpoint = self.endpoint()?;
        let work = transfer::export_to(destination, &endpoint);
        self.unless_interrupted(work, "stopped waiting").await
    }

    /// Writes the database, or one table of it, as SQL.
    pub(super) async fn dump(
        &self,
        table: Option<String>,
        out: &mut Out<'_>,
    ) -> anyhow::Result<()> {
        let endpoint = self.endpoint()?;
        let work = transfer::dump(&endpoint, table);
        let file = self.unless_interrupted(work, "stopped waiting").await?;
        let mut text = BufReader::new(File::open(file.path()).context("read the export")?);
        io::copy(&mut text, out)?;
        Ok(())
    }

    pub(super) fn endpoint(&self) -> anyhow::Result<Endpoint> {
        let name = self.current_db()?.database.name();
        self.target.endpoint(&self.client, name)
    }

    /// Waits for `work`. At a terminal Ctrl-C ends the wait, and elsewhere it ends the program.
    pub(super) async fn unless_interrupted<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
        message: &'static str,
    ) -> anyhow::Result<T> {
        if self.form != OutputStyle::Interactive {
            return work.await;
        }
        tokio::select! {
            done = work => done,
            _ = tokio::signal::ctrl_c() => bail!(message),
        }
    }
}

/// Returns the parsed arguments. For `--help`, prints the help and returns `None`.
fn parsed_or_help<T>(
    parsed: Result<T, clap::Error>,
    out: &mut dyn Write,
) -> anyhow::Result<Option<T>> {
    match parsed {
        Ok(arguments) => Ok(Some(arguments)),
        Err(help) if help.kind() == ErrorKind::DisplayHelp => {
            write!(out, "{help}")?;
            Ok(None)
        }
        Err(error) => {
            let text = error.to_string();
            bail!("{}", text.trim_start_matches("error: ").trim_end());
        }
    }
}

/// The SQL of a file, if it is not too long.
fn read_sql_file(path: &Path) -> anyhow::Result<String> {
    let shown = path.display();
    let size = std::fs::metadata(path)
        .with_context(|| format!("read '{shown}'"))?
        .len();
    if size > TEXT_BYTES_MAX {
        bail!("'{shown}' has {size} bytes, .read takes {TEXT_BYTES_MAX}: use .import");
    }
    let read = || anyhow::Ok(decode(&std::fs::read(path)?, None)?.into_owned());
    read().with_context(|| format!("read '{shown}'"))
}
