//! Files in and out of the open database.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write};
use std::path::Path;

use anyhow::{Context as _, bail};
use clap::error::ErrorKind;
use tidemark_client::SessionStart;

use super::{Console, Form};
use crate::shell::render;
use crate::shell::transaction::TEXT_BYTES_MAX;
use crate::transfer::{self, Destination, Endpoint, Source};

impl Console {
    /// Imports what these words say, as `tidemark import` does.
    pub(super) async fn import(
        &mut self,
        words: &[String],
        out: &mut (dyn Write + Send),
    ) -> anyhow::Result<()> {
        let Some(source) = understood(Source::typed(words), out)? else {
            return Ok(());
        };
        if source.is_stdin() {
            bail!("the shell reads standard input itself: tidemark import takes a file from there");
        }
        let endpoint = self.endpoint()?;
        let work = transfer::into(&source, &endpoint);
        let bookmark = self
            .patiently(work, "stopped waiting; the import may still take effect")
            .await?;
        // What is read from now on has what was imported.
        let name = self.opened()?.database.name().to_owned();
        let has_session = self.opened()?.session.is_some();
        match bookmark {
            Some(bookmark) if has_session => {
                self.use_from(&name, Some(SessionStart::Bookmark(bookmark)));
            }
            _ => self.learn(),
        }
        Ok(())
    }

    /// Exports what these words say, as `tidemark export` does.
    pub(super) async fn export(
        &self,
        words: &[String],
        out: &mut (dyn Write + Send),
    ) -> anyhow::Result<()> {
        let Some(destination) = understood(Destination::typed(words), out)? else {
            return Ok(());
        };
        let endpoint = self.endpoint()?;
        let work = transfer::out_of(destination, &endpoint);
        self.patiently(work, "stopped waiting").await
    }

    /// Writes the database, or one table of it, as SQL.
    pub(super) async fn dump(
        &self,
        table: Option<String>,
        out: &mut (dyn Write + Send),
    ) -> anyhow::Result<()> {
        let endpoint = self.endpoint()?;
        let work = transfer::dump(&endpoint, table);
        let file = self.patiently(work, "stopped waiting").await?;
        let mut text = BufReader::new(File::open(file.path()).context("read the export")?);
        if self.form != Form::Dialogue {
            io::copy(&mut text, out)?;
            return Ok(());
        }
        for line in text.lines() {
            writeln!(out, "{}", render::harmless(&line?))?;
        }
        Ok(())
    }

    fn endpoint(&self) -> anyhow::Result<Endpoint> {
        let name = self.opened()?.database.name();
        self.target.endpoint(&self.client, name)
    }

    /// Waits: at a terminal until Ctrl-C, which elsewhere ends the program.
    async fn patiently<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
        given_up: &'static str,
    ) -> anyhow::Result<T> {
        if self.form != Form::Dialogue {
            return work.await;
        }
        tokio::select! {
            done = work => done,
            _ = tokio::signal::ctrl_c() => bail!(given_up),
        }
    }
}

/// The arguments of a command. `None`: its help was asked for, and is written.
fn understood<T>(parsed: Result<T, clap::Error>, out: &mut dyn Write) -> anyhow::Result<Option<T>> {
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

/// The SQL of a file, if it fits into one request.
pub(super) fn read(path: &Path) -> anyhow::Result<String> {
    let shown = path.display();
    let size = std::fs::metadata(path)
        .with_context(|| format!("read '{shown}'"))?
        .len();
    if size > TEXT_BYTES_MAX as u64 {
        bail!("'{shown}' has {size} bytes, at most {TEXT_BYTES_MAX} can be one transaction");
    }
    std::fs::read_to_string(path).with_context(|| format!("read '{shown}'"))
}
