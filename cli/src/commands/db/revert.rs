//! `tidemark db revert` previews the revert of transactions, asks for confirmation, reverts, and prints how to undo that.

use serde_json::json;
use tidemark_client::{OnConflict, RevertCounts, RevertPreview, RevertRequest, Reverted};

use super::diff::row_text;
use super::{Databases, find_database};
use crate::moment::short;
use crate::output::{blank_table, counted, render_table};
use crate::progress::with_spinner;
use crate::terminal::{escape, escape_line, note};

#[derive(clap::Args, Debug)]
#[group(skip)]
pub(super) struct Args {
    /// Name or UUID
    database: String,
    /// The transaction, as in the column 'after' of `tidemark db history`, or a range such as 1.42..1.45, which includes both
    transaction: String,
    /// Revert only this table; may be repeated
    #[arg(long, value_name = "NAME")]
    table: Vec<String>,
    /// Where a value was changed since, keep it, and revert the rest
    #[arg(long)]
    keep_later: bool,
    /// Where a value was changed since, overwrite it
    #[arg(long, conflicts_with = "keep_later")]
    overwrite: bool,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    /// Do not ask at a terminal
    #[arg(long, short)]
    yes: bool,
}

impl Databases {
    pub(super) async fn revert(&self, args: Args) -> anyhow::Result<()> {
        let (client, named) = (&self.client, &args.transaction);
        let info = find_database(client, Some(&args.database)).await?;
        let (name, uuid) = (&info.name, &info.uuid);
        let mut request = RevertRequest {
            tables: args.table,
            conflicts: match (args.keep_later, args.overwrite) {
                (true, _) => OnConflict::Keep,
                (_, true) => OnConflict::Overwrite,
                (false, false) => OnConflict::Stop,
            },
            ..request_for(named)
        };
        let preview =
            with_spinner("trying the revert", client.preview_revert(uuid, &request)).await?;
        let (mut document, text) = (
            json!({ "database": name, "preview": preview }),
            preview_text(&preview),
        );
        let has_kept = RevertCounts::of(&preview.tables).kept > 0;
        let changes = preview.tables.iter().any(|it| it.changes());
        if args.dry_run || !(has_kept || changes) {
            return self.print(&document, text);
        }
        note!("{text}");
        anyhow::ensure!(
            !has_kept || request.conflicts != OnConflict::Stop,
            "nothing was changed, because of the conflicts: add --keep-later to revert all other values, or --overwrite"
        );
        anyhow::ensure!(
            changes,
            "nothing was changed, because every row has a conflict that leaves it as it is"
        );
        if !args.yes {
            self.confirm(&format!("Revert {named} in {name}")).await?;
        }
        request.previewed = Some(preview.bookmark);
        let reverted = match with_spinner("reverting", client.revert(uuid, &request)).await {
            Err(error) if error.may_have_happened() => {
                anyhow::bail!("{error}: `tidemark db history {name}` shows whether it was reverted")
            }
            reverted => reverted?,
        };
        (document["bookmark"], document["rows"]) = (json!(reverted.bookmark), json!(reverted.rows));
        let undo =
            self.nodes
                .command_line(&["db", "revert", name, &short(reverted.bookmark).to_string()]);
        self.print(
            &document,
            format!(
                "reverted {named} in {name}{}\nto undo this: {undo}",
                counts_text(&reverted)
            ),
        )
    }
}

/// Returns the request for a transaction, or for a range such as `1.42..1.45`.
pub(crate) fn request_for(named: &str) -> RevertRequest {
    let (first, last) = named
        .split_once("..")
        .map_or((named, None), |(first, last)| (first, Some(last)));
    RevertRequest {
        transaction: first.trim().to_owned(),
        through: last.map(|it| it.trim().to_owned()),
        ..RevertRequest::default()
    }
}

/// Returns the numbers of rows, to follow a sentence's beginning.
pub(crate) fn counts_text(reverted: &Reverted) -> String {
    let Some(RevertCounts {
        changed,
        kept,
        overwritten,
    }) = reverted.rows
    else {
        return String::new();
    };
    let counts = [
        ("inserted", changed.inserted, "row"),
        ("updated", changed.updated, "row"),
        ("deleted", changed.deleted, "row"),
        ("left", kept, "conflict"),
        ("overwrote", overwritten, "conflict"),
    ];
    let counts = counts.iter().filter(|it| it.1 > 0);
    let counts = Vec::from_iter(
        counts.map(|(verb, count, noun)| format!("{verb} {}", counted(*count, noun))),
    );
    if counts.is_empty() {
        String::new()
    } else {
        format!(": {}", counts.join(", "))
    }
}

pub(crate) fn preview_text(preview: &RevertPreview) -> String {
    let (mut table, mut lines) = (blank_table(), Vec::new());
    table.set_header([
        "table",
        "definition",
        "insert",
        "update",
        "delete",
        "conflicts left",
        "overwritten",
    ]);
    for it in &preview.tables {
        let RevertCounts {
            changed,
            kept,
            overwritten,
        } = it.counts;
        let words = [
            escape(&it.name),
            it.schema.map(|it| it.to_string()).unwrap_or_default(),
        ];
        let counts = [
            changed.inserted,
            changed.updated,
            changed.deleted,
            kept,
            overwritten,
        ];
        table.add_row(words.into_iter().chain(counts.map(|it| it.to_string())));
        lines.extend([String::new(), format!("table {}, for example:", it.name)]);
        lines.extend(it.rows.iter().map(row_text));
        lines.extend(
            it.conflicts
                .iter()
                .map(|it| format!("! {}: {}", it.key, it.reason)),
        );
    }
    lines.push(String::new());
    lines.extend(preview.notes.iter().cloned());
    if !preview.tables.iter().any(|it| it.changes()) {
        lines.push("No row is left that could go back.".to_owned());
    } else if preview.later_transactions > 0 {
        let later = counted(preview.later_transactions, "later transaction");
        lines.push(format!(
            "The revert keeps {later}, and also whatever those derived from the wrong values."
        ));
    }
    let lines = Vec::from_iter(lines.iter().map(|it| escape_line(it))).join("\n");
    match preview.tables.is_empty() {
        true => lines.trim().to_owned(),
        false => format!("{}\n{}", render_table(table), lines.trim_end()),
    }
}
