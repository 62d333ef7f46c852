//! The tool `revert`. Its first call only previews, so an agent overwrites nothing that it has not been shown.

use serde::Deserialize;
use serde_json::json;
use tidemark_client::{Bookmark, OnConflict, RevertCounts, RevertRequest};

use super::Tools;
use crate::commands::db::revert::{counts_text, request_for};
use crate::commands::mcp::answer::Answer;
use crate::moment::short;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RevertArguments {
    database: String,
    transaction: String,
    #[serde(default)]
    tables: Vec<String>,
    #[serde(default)]
    conflicts: OnConflict,
    previewed: Option<Bookmark>,
}

impl Tools {
    pub(super) async fn revert(&self, arguments: RevertArguments) -> anyhow::Result<String> {
        let request = RevertRequest {
            tables: arguments.tables,
            conflicts: arguments.conflicts,
            previewed: arguments.previewed,
            ..request_for(&arguments.transaction)
        };
        if request.previewed.is_some() {
            let info = self.find_writable(&arguments.database).await?;
            let reverted = self.client.revert(&info.uuid, &request).await?;
            let (counts, made) = (counts_text(&reverted), short(reverted.bookmark));
            return Ok(format!(
                "The revert has committed{counts}. To undo it, revert the transaction {made}."
            ));
        }
        let uuid = self.uuid(&arguments.database).await?;
        let preview = self.client.preview_revert(&uuid, &request).await?;
        let (mut answer, counts) = (Answer::default(), RevertCounts::of(&preview.tables));
        answer.say(format!(
            "This is a preview, and nothing was changed. Rows that would change: {}. Rows with conflicts: {}. \
             Later transactions: {}. What those derived from the wrong values stays.",
            counts.changed.total(),
            counts.kept + counts.overwritten,
            preview.later_transactions
        ));
        if counts.kept > 0 && request.conflicts == OnConflict::Stop {
            answer.say("Ask the user whether to keep the later values or to overwrite them, and give that as conflicts.");
        }
        answer.say(format!(
            "To revert, call again with previewed: {}",
            preview.bookmark
        ));
        preview
            .notes
            .iter()
            .for_each(|it| _ = answer.add(&json!({ "note": it })));
        preview.tables.iter().for_each(|it| _ = answer.add(it));
        Ok(answer.finish("Give fewer tables."))
    }
}
