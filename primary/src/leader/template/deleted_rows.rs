//! Keeps what was deleted in a template out of its copy, and out of the copy's history.
//!
//! Unused space is blanked on the way. But an FTS5 index keeps the words of deleted rows until it is merged, a vector index keeps their
//! vectors, and `sqlite_stat4` has samples of rows. Only SQL removes those, so such a template first goes into a database that never becomes visible.

use std::sync::Arc;

use tidemark_engine::{Database, ReadError};
use tidemark_history::{PastPages, PastState};
use tidemark_host::Deadline;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::node::CreateDatabase;
use tidemark_protocol::value::without_params;
use tidemark_protocol::{Execute, Failure, LocalId, Rights, Seq, Statement, Value};

use crate::catalogue::read_rows;
use crate::failures::{read_failure, storage_failure};
use crate::leader::Leader;

/// For each table that may keep something of deleted rows: a query for whether it has anything, and the statement that cleans it. The first
/// blocks of an FTS5 index hold no words.
const REMOVALS: &str = r#"WITH list AS MATERIALIZED (SELECT name, type FROM pragma_table_list)
    SELECT 'SELECT 1 FROM sqlite_stat4', 'DELETE FROM sqlite_stat4' FROM list WHERE name = 'sqlite_stat4'
    UNION ALL SELECT format('SELECT 1 FROM "%w_data" WHERE id > 10', name), format('INSERT INTO "%w" ("%w") VALUES (''optimize'')', name, name)
        FROM list WHERE type = 'virtual' AND (name || '_idx', 'shadow') IN list
    UNION ALL SELECT format('SELECT 1 FROM "%w_shadow"', name), format('REINDEX "%w"', name)
        FROM sqlite_schema WHERE type = 'index' AND sql LIKE '%libsql_vector_idx%' AND name || '_shadow' IN (SELECT name FROM list)"#;

impl Leader<'_> {
    /// Like [`Self::write_content`], for a template's state.
    pub(super) async fn write_without_deleted_rows(
        &self,
        copy: LocalId,
        create: &CreateDatabase,
        (mut origin, state): (Origin, PastState),
        deadline: Deadline,
    ) -> Result<Option<Statement>, Failure> {
        let (uuid, mut pages) = (copy.uuid_if_first(), state.pages().clone());
        let removals = self
            .context
            .on_sql_thread(move || removals(state.database()));
        let removals = removals
            .await?
            .map_err(|it| read_failure(it, uuid, deadline.limit))?;
        let mut scratch = None;
        if !removals.is_empty() {
            let id = scratch
                .insert(self.register_unfinished(create).await?)
                .database;
            self.write_content(id, origin, pages, deadline).await?;
            let handle = self.databases.handle(id).await?;
            let request = Execute::new(deadline.call(Rights::ALL, None), handle.uuid(), removals);
            handle
                .write(request, Seq::ZERO, self.term, deadline)
                .await?;
            handle.caught_up().await?;
            let database = Arc::clone(handle.database());
            let read = move || {
                database
                    .snapshot()
                    .map(|it| PastPages::of_snapshot(database, it))
            };
            let read = self.context.on_sql_thread(read).await?;
            pages = read.map_err(|error| storage_failure(&error, uuid))?;
        }
        let blanked = self
            .context
            .on_sql_thread(|| pages.without_deleted_rows())
            .await?;
        let pages =
            blanked.map_err(|it| Failure::unavailable(format!("read the template: {it}")))?;
        origin.position.checksum.0 = pages.hashes().iter().fold(0, |sum, hash| sum ^ hash);
        self.write_content(copy, origin, pages, deadline).await
    }
}

/// Returns the statements that remove what SQLite's own tables may keep of deleted rows.
fn removals(template: &Database) -> Result<Vec<Statement>, ReadError> {
    let mut removals = Vec::new();
    for row in read_rows(template, without_params(REMOVALS))? {
        if let [Value::Text(rows), Value::Text(removal)] = &row[..]
            && !read_rows(template, without_params(format!("{rows} LIMIT 1")))?.is_empty()
        {
            removals.push(without_params(removal));
        }
    }
    Ok(removals)
}
