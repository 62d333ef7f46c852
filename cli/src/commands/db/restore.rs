//! `tidemark db restore` previews the changes, asks for confirmation, restores, and prints how to undo the restore.

use anyhow::Context as _;
use serde_json::json;
use tidemark_client::{Moment, Past};

use super::{Databases, find_database, preview_text};
use crate::moment::{self, short};
use crate::progress::with_spinner;
use crate::terminal::note;

#[derive(clap::Args, Debug)]
#[group(skip)]
pub(super) struct Args {
    /// Name or UUID
    database: String,
    /// State to go back to: '5m ago', '2026-12-26 09:46', a bookmark, or its short form from `tidemark db history`
    #[arg(long, alias = "at", value_name = "MOMENT", value_parser = moment::parse)]
    to: Moment,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    /// Do not show what would change
    #[arg(long, conflicts_with = "dry_run")]
    no_preview: bool,
    /// Do not ask at a terminal
    #[arg(long, short)]
    yes: bool,
}

impl Databases {
    pub(super) async fn restore(&self, args: Args) -> anyhow::Result<()> {
        let client = &self.client;
        let info = find_database(client, Some(&args.database)).await?;
        let (name, uuid) = (&info.name, &info.uuid);
        // Resolve the moment to a bookmark once, because `5m ago` moves on while the user reads the preview.
        let bookmark =
            with_spinner("finding the state", client.find_bookmark(uuid, args.to)).await?;
        let (past, state) = (Past::Bookmark(bookmark), short(bookmark));
        let mut document = json!({ "database": name, "to": bookmark });
        if !args.no_preview {
            let compared = with_spinner("comparing", client.restore_changes(uuid, past)).await;
            let changes =
                compared.context("preview the restore, which --no-preview would leave out")?;
            document["differences"] = json!(changes.differences);
            if !changes.uncounted.is_empty() {
                document["uncounted"] = json!(changes.uncounted);
            }
            if !changes.uncounted_updates.is_empty() {
                document["uncounted_updates"] = json!(changes.uncounted_updates);
            }
            if args.dry_run {
                return self.print(&document, preview_text(&changes));
            }
            note!("{}", preview_text(&changes));
        }
        if !args.yes {
            self.confirm(&format!("Restore {name} to {state}")).await?;
        }
        let restored = match with_spinner("restoring", client.restore_database(uuid, past)).await {
            Err(error) if error.may_have_happened() => {
                anyhow::bail!("{error}: `tidemark db history {name}` shows whether it was restored")
            }
            restored => restored?,
        };
        let previous = restored.previous_bookmark.to_string();
        document["bookmark"] = json!(restored.bookmark);
        document["previous_bookmark"] = json!(previous);
        if restored.bookmark == restored.previous_bookmark {
            return self.print(
                &document,
                format!("{name} is as it was at {state}: nothing was changed"),
            );
        }
        let undo = self
            .nodes
            .command_line(&["db", "restore", name, "--to", &previous]);
        self.print(
            &document,
            format!("restored {name} to {state}\nto undo this: {undo}"),
        )
    }
}
