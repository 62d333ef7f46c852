//! The commands that find, read, preview and restore past states.

use anyhow::Context as _;
use tidemark_client::{ChangeKind, HistorySearch, Moment, Past};

use super::{Confirmation, Interpreter, OutputStyle};
use crate::commands::db::{gaps_text, history_text, preview_text};
use crate::moment::short;
use crate::progress::with_spinner;
use crate::terminal::{Out, note};

impl Interpreter {
    /// Resolves a moment to a fixed state, so that `5m ago` does not move on between two commands.
    pub(super) async fn resolve_moment(&self, moment: Moment) -> anyhow::Result<Past> {
        if let Some(past) = moment.as_past() {
            return Ok(past);
        }
        let found = self
            .client
            .find_bookmark(self.current_db()?.database.name(), moment);
        Ok(Past::Bookmark(
            with_spinner("finding the state", found).await?,
        ))
    }

    /// Makes queries read a past state, or the present.
    pub(super) fn read_at(&mut self, past: Option<Past>) {
        self.past = past;
        if let Some(open) = &mut self.open {
            (open.past, open.previewed) = (past, past);
        }
        self.refresh_completion();
    }

    /// Lists the transactions up to the state that the shell reads.
    pub(super) async fn history(&self, schema_only: bool, out: &mut Out<'_>) -> anyhow::Result<()> {
        let search = HistorySearch {
            until: self.past.map(Moment::from),
            kind: schema_only.then_some(ChangeKind::Schema),
            ..HistorySearch::default()
        };
        let found = self
            .client
            .search_history(self.current_db()?.database.name(), &search);
        let work = async { Ok(with_spinner("reading the history", found).await?) };
        let found = self.unless_interrupted(work, "stopped waiting").await?;
        if let Some(gaps) = gaps_text(&found.gaps) {
            note!("{gaps}");
        }
        Ok(writeln!(out, "{}", history_text(&found, &search))?)
    }

    /// Shows what a restore of the open database would change.
    pub(super) async fn preview(&mut self, to: Past, out: &mut Out<'_>) -> anyhow::Result<()> {
        let compared = self
            .client
            .restore_changes(self.current_db()?.database.name(), to);
        let work = async { Ok(with_spinner("comparing", compared).await?) };
        let changes = self.unless_interrupted(work, "stopped waiting").await?;
        self.current_db_mut()?.previewed = Some(to);
        Ok(writeln!(out, "{}", preview_text(&changes))?)
    }

    /// Previews a restore and prompts for confirmation. In a script, restores at once.
    pub(super) async fn ask_to_restore(
        &mut self,
        to: Option<Moment>,
        out: &mut Out<'_>,
    ) -> anyhow::Result<()> {
        let to = to.or(self.current_db()?.previewed.map(Moment::from));
        let to =
            to.context(".restore takes a moment such as 5m ago, unless it follows a .preview")?;
        let to = self.resolve_moment(to).await?;
        if self.form != OutputStyle::Interactive {
            return self.restore(to, out).await;
        }
        self.question = Some(Confirmation::Restore(to));
        let previewed = self.preview(to, out).await;
        // Keep the prompt after an I/O error, which may only mean that the user quit the pager early.
        if previewed
            .as_ref()
            .is_err_and(|error| !error.is::<std::io::Error>())
        {
            self.cancel_prompt();
        }
        previewed
    }

    pub(super) async fn undo(&mut self, out: &mut Out<'_>) -> anyhow::Result<()> {
        let before = self.current_db()?.before_restore;
        let before = before.context(
            "there is no .restore to undo: to undo a statement, see .history, then .restore",
        )?;
        self.ask_to_restore(Some(before.into()), out).await
    }

    pub(super) async fn restore(&mut self, to: Past, out: &mut Out<'_>) -> anyhow::Result<()> {
        let name = self.current_db()?.database.name().to_owned();
        let work =
            async { Ok(with_spinner("restoring", self.client.restore_database(&name, to)).await?) };
        let restored = self
            .unless_interrupted(work, "stopped waiting; the restore may still take effect")
            .await?;
        self.read_at(None);
        self.restart_session_at(Some(restored.bookmark.to_string()));
        let (to, before) = (format_past(to), restored.previous_bookmark);
        let text = if restored.bookmark == before {
            format!("{name} is as it was at {to}: nothing was changed")
        } else {
            self.current_db_mut()?.before_restore = Some(Past::Bookmark(before));
            format!(
                "restored {name} to {to}; to undo this: .undo, or .restore {}",
                short(before)
            )
        };
        match self.form {
            OutputStyle::Interactive => writeln!(out, "{text}")?,
            OutputStyle::Tables | OutputStyle::Json => note!("{text}"),
        }
        Ok(())
    }
}

/// Formats a past state as a time or a short bookmark.
pub(super) fn format_past(past: Past) -> String {
    match past {
        Past::Time(_) => past.to_string(),
        Past::Bookmark(bookmark) => short(bookmark).to_string(),
    }
}
