//! The tools that change something.
//!
//! Each looks its database up once, checks that the agent may change it, and from then on uses its UUID. Each answers with the way
//! to undo what it did.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use serde::Deserialize;
use tidemark_client::{
    Bookmark, CompareQuery, DatabaseInfo, Error, Moment, Past, Statement, Value,
};
use tidemark_migrations::{script, sections};
use tidemark_protocol::failure_texts;
use tidemark_protocol::pattern::AGENT_MARK;
use tidemark_protocol::sql::{head, statements};

use super::{Answer, Tools, own, read_only, with_differences};
use crate::commands::db::find_database;
use crate::commands::migrations::{
    LocalSchema, RebuildCheck, UnsafeRebuild, mentions_statements, read_schema, without_rows,
};
use crate::commands::statements::{Installed, Review};
use crate::moment::{self, short};
use crate::output::counted;

/// The most branches that the agent may have at once. Each is a whole copy, on every voter.
const BRANCHES_MAX: usize = 10;
/// The most rows that `copy_rows` writes, each by a statement of its own.
const COPIED_ROWS_MAX: usize = 10_000;
/// How long `copy_rows` looks for the writes that it has overwritten.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CopyArguments {
    database: String,
    from_database: Option<String>,
    at: Option<String>,
    select: String,
    write: String,
}

impl Tools {
    pub(super) fn may_change(&self, database: &DatabaseInfo) -> bool {
        self.branches.has(&database.uuid)
            || self.allowed.iter().any(|it| it.matches(&database.name))
    }

    pub(super) async fn find_writable(&self, database: &str) -> anyhow::Result<DatabaseInfo> {
        let info = find_database(&self.client, Some(database)).await?;
        ensure!(
            self.may_change(&info),
            own(format!(
                "nothing was changed: you may change only branches that you have made, and {0} is none. \
             Make a branch of it, or ask the user, who can make the change or start the server with --allow-writes {0}",
                info.name
            ))
        );
        Ok(info)
    }

    pub(super) async fn branch(
        &self,
        database: &str,
        label: Option<String>,
        at: Option<String>,
    ) -> anyhow::Result<String> {
        let turn = Arc::clone(&self.branching).lock_owned().await;
        if self.branches.count() >= BRANCHES_MAX {
            let all = self.client.list_databases().await?;
            let count = all.iter().filter(|it| self.branches.has(&it.uuid)).count();
            ensure!(
                count < BRANCHES_MAX,
                own(format!(
                    "you have {count} branches already; delete one with delete_branch"
                ))
            );
        }
        let parent = find_database(&self.client, Some(database)).await?;
        let label = label.unwrap_or_else(|| format!("{:06x}", fastrand::u32(..1 << 24)));
        let name = format!("{}-{AGENT_MARK}{label}", parent.name);
        let at = self.past(&parent.uuid, at).await?.map(Past::Bookmark);
        let (client, branches) = (self.client.clone(), Arc::clone(&self.branches));
        // The node finishes a branch even if the call is cancelled, and the agent must then be able to delete it.
        let making = tokio::spawn(async move {
            let _turn = turn;
            let made = client.branch_database(&parent.uuid, &name, at).await;
            let made =
                made.with_context(|| own(format!("the branch {name} could not be created")))?;
            let limit = match branches.add(&made.uuid) {
                Ok(()) => String::new(),
                Err(error) => format!(
                    " until this server ends, which cannot save its list of branches: {error}"
                ),
            };
            anyhow::Ok(format!(
                "Created {name} from {}. You may change it{limit}. To undo this, call delete_branch.",
                parent.name
            ))
        });
        making.await?
    }

    pub(super) async fn delete_branch(&self, database: &str) -> anyhow::Result<String> {
        let DatabaseInfo { name, uuid, .. } = find_database(&self.client, Some(database)).await?;
        ensure!(
            self.branches.has(&uuid),
            own(format!(
                "nothing was deleted: {name} is no branch that you have made. The user can run `tidemark db delete {name}`"
            ))
        );
        self.client.delete_database(&uuid).await?;
        self.branches.remove(&uuid);
        Ok(format!(
            "Deleted {name}. To undo this, the user can run `tidemark db undelete {uuid}`."
        ))
    }

    pub(super) async fn migrate(&self, database: &str, sql: &str) -> anyhow::Result<String> {
        let info = self.find_writable(database).await?;
        let up = sections::up(sql)?;
        let sql = script::prepare(&up.sql)?;
        let mut notes = self.review(&info.uuid, &sql).await?;
        if up.leaves_out_unmarked {
            notes.push("the SQL below `-- Down` was left out".to_owned());
        }
        let installed = Installed::read(&self.client, &info.uuid).await?;
        let check = [
            script::CHECK_DOUBLE_QUOTES,
            script::drop_check(&sql).unwrap_or_default(),
        ]
        .concat();
        let before = self.client.current_bookmark(&info.uuid).await?;
        let (client, uuid) = (&self.client, &*info.uuid);
        let send = |sql: String| async move { anyhow::Ok(client.run_script(uuid, &sql).await?) };
        // The node reports violated keys and lost rows at the last statement, so that must not be a check of a search index.
        let script = |searches: &str| match searches {
            "" => format!("{check}{sql}"),
            _ => format!("{check}{sql}\n{searches}SELECT 1;"),
        };
        let rebuild = RebuildCheck::new(&sql, false);
        let ran = rebuild.run((client, uuid), script, send).await;
        let (outcome, warnings) = ran.map_err(|error| match error.downcast::<Error>() {
            Ok(error) => explain(error, before),
            Err(error) if error.is::<UnsafeRebuild>() => error.context(own("nothing was changed")),
            Err(error) => error,
        })?;
        notes.extend(warnings);
        let after = outcome.bookmark.and_then(|it| it.parse().ok());
        let changes = installed.changes(&self.client, &info.uuid).await;
        notes.extend(changes.map(|it| format!("the SQL {it}")));
        // The notes quote names from the database, so they are data.
        let mut answer = Answer::default();
        for note in notes {
            answer.add(&serde_json::json!({ "note": note }));
        }
        Ok(self
            .report("The SQL was committed", &info, (before, after), answer)
            .await)
    }

    /// Checks the named statements as `migrations apply` does, in the schema that `sql` would make. Returns the warnings.
    async fn review(&self, uuid: &str, sql: &str) -> anyhow::Result<Vec<String>> {
        let schema = read_schema(&self.client, uuid).await?;
        let changes = without_rows(sql);
        if !statements(sql).any(|it| head(it).action().changes_schema())
            || !(mentions_statements(&schema) || mentions_statements(&changes))
        {
            return Ok(Vec::new());
        }
        let review = tokio::task::spawn_blocking(move || {
            let migrations = vec![
                ("the present schema", Ok(schema)),
                ("the SQL", Ok(changes.clone())),
            ];
            Review::of(LocalSchema::of_migrations(migrations), &changes)
        });
        let review = review.await?.context(own(
            "nothing was changed, because the SQL leaves a named statement that cannot run. Mend it in the same SQL",
        ))?;
        if let Some(guard) = review.new_open_guard(&self.client, uuid).await? {
            let refusal = "nothing was changed, because the SQL would release a guard that may admit everybody";
            return Err(anyhow!("{guard}").context(own(refusal)));
        }
        Ok(review.warnings)
    }

    pub(super) async fn restore(&self, database: &str, to: &str) -> anyhow::Result<String> {
        let info = self.find_writable(database).await?;
        let to = self
            .client
            .find_bookmark(&info.uuid, moment::parse(to).context("to")?)
            .await?;
        let before = self.client.current_bookmark(&info.uuid).await?;
        let restored = self
            .client
            .restore_database(&info.uuid, Past::Bookmark(to))
            .await;
        let restored = restored.map_err(|error| explain(error, before))?;
        let done = format!("The state {} was restored", short(to));
        let states = (restored.previous_bookmark, Some(restored.bookmark));
        Ok(self.report(&done, &info, states, Answer::default()).await)
    }

    /// Reads rows from any state, and writes them without passing them through the agent.
    pub(super) async fn copy_rows(&self, arguments: CopyArguments) -> anyhow::Result<String> {
        let info = self.find_writable(&arguments.database).await?;
        ensure!(
            !statements(&arguments.write).any(|it| head(it).verb.changes_schema()),
            own("write must not change the schema; use migrate for that")
        );
        let select = read_only::query(&arguments.select, COPIED_ROWS_MAX + 1);
        let select = select.map_err(|error| own(format!("select must be a query: {error}")))?;
        let source = match &arguments.from_database {
            Some(other) => self.uuid(other).await?,
            None => info.uuid.clone(),
        };
        let at = self.past(&source, arguments.at).await?;
        let read = self.read(&source, &select, Vec::new(), at).await;
        let mut results = read.context("select")?.results;
        let rows = results.pop().unwrap_or_default().rows;
        ensure!(
            !rows.is_empty(),
            own("nothing was changed: select has no rows")
        );
        ensure!(
            rows.len() <= COPIED_ROWS_MAX,
            own(format!(
                "nothing was changed: select has more than {COPIED_ROWS_MAX} rows. Copy them in parts, by ranges of their key"
            ))
        );
        // A node answers with this character in the place of bytes that are not UTF-8.
        let is_inexact = |it: &Value| matches!(it, Value::Text(text) if text.contains(char::REPLACEMENT_CHARACTER));
        if let Some(at) = rows.iter().find_map(|row| row.iter().position(is_inexact)) {
            bail!(own(format!(
                "nothing was changed: column {} of select has text that may not be valid UTF-8. To copy its exact bytes, select CAST(column AS BLOB), and write CAST(? AS TEXT)",
                at + 1
            )));
        }
        let done = format!(
            "The statement ran for {}, and was committed",
            counted(rows.len() as u64, "row")
        );
        let statements = rows.into_iter().map(|params| Statement {
            sql: arguments.write.clone(),
            params,
        });
        let before = self.client.current_bookmark(&info.uuid).await?;
        let written = self.client.database(&info.uuid).batch(statements).await;
        let after = written.map_err(|error| explain(error, before))?.bookmark;
        let after = after.and_then(|it| it.parse().ok());
        let mut answer = Answer::default();
        answer.say("It may have overwritten later writes: that could not be checked.");
        if let (Some(at), Some(after)) = (at, after) {
            let search = self.overwritten(&info, (&source, at), (before, after));
            if let Ok(Ok(found)) = tokio::time::timeout(SEARCH_TIME_MAX, search).await {
                answer = found;
            }
        }
        Ok(self.report(&done, &info, (before, after), answer).await)
    }

    /// Describes a write that has taken effect, so it cannot fail. `answer` has the details that the tool already knows.
    pub(super) async fn report(
        &self,
        done: &str,
        database: &DatabaseInfo,
        (before, after): (Bookmark, Option<Bookmark>),
        mut answer: Answer,
    ) -> String {
        answer.say_first(format!(
            "{done} in {}. To undo this and all later writes, call restore with to: {before}",
            database.name
        ));
        if let Some(after) = after {
            answer.say(format!("The new state is {}.", short(after)));
        }
        let query = CompareQuery {
            from: Some(Moment::Bookmark(before)),
            to: after.map(Moment::Bookmark),
            ..CompareQuery::default()
        };
        match self.client.compare_states(&database.uuid, &query).await {
            Ok(found) => with_differences(answer, found),
            Err(_) => {
                answer.say("What it changed could not be counted. The tool difference shows that, or says why it cannot.");
                answer.finish("")
            }
        }
    }
}

/// Says whether a write that has failed may have taken effect.
pub(super) fn explain(error: Error, before: Bookmark) -> anyhow::Error {
    if error.may_have_happened() {
        anyhow!(error).context(own(format!(
            "the write may have taken effect, so check with history before you repeat it. The state before was {before}"
        )))
    } else if let Some(harm) = failure_texts::why_check_drops_failed(&error.to_string()) {
        anyhow!("{harm}").context(own(
            "nothing was changed, because a DROP TABLE would change other rows. If those should go, delete or change them before it"
        ))
    } else {
        anyhow!(error).context(own("nothing was changed"))
    }
}
