//! Loads SQL dumps in the shell's input, each atomically.

use anyhow::Context as _;
use tidemark_client::{Error, FailureKind, Meta};
use tidemark_protocol::value::without_params;

use super::{Interpreter, OutputStyle};
use crate::commands::transfer::{self, Refused};
use crate::shell::dump::{self, Dump, Origin};
use crate::shell::statement_queue::{BYTES_MAX, STATEMENTS_MAX};
use crate::terminal::Out;

const SPOOL_ERROR: &str = "keep the dump in a temporary file";

impl Interpreter {
    /// Buffers a statement if it is part of a SQL dump, and otherwise queues it. Loads the dump when it ends.
    pub(super) async fn buffer_or_queue(
        &mut self,
        statement: &str,
        out: &mut Out<'_>,
    ) -> anyhow::Result<()> {
        let follows = std::mem::replace(
            &mut self.follows_keys_off,
            dump::is_foreign_keys_off(statement),
        );
        if let Some(dump) = &mut self.loading {
            let is_taken = dump.take(statement).context(SPOOL_ERROR)?;
            if !is_taken || dump.is_committed() {
                self.end_dump(out).await?;
            }
            if is_taken {
                return Ok(());
            }
        }
        if let Some(origin) = Origin::of(statement, follows) {
            self.run_queued(out).await?;
            if !self.in_transaction() {
                self.loading = Some(Dump::new(origin).context(SPOOL_ERROR)?);
                return Ok(());
            }
        }
        self.queue.push(&[statement]);
        Ok(())
    }

    /// Loads the dump that was being read, if there is one.
    pub(super) async fn end_dump(&mut self, out: &mut Out<'_>) -> anyhow::Result<()> {
        let Some(mut dump) = self.loading.take() else {
            return Ok(());
        };
        if !dump.is_for_import() {
            return self.replay(&mut dump, out).await;
        }
        if dump.origin == Origin::Sqlite {
            // Going on with the connection keeps the dump's PRAGMA from counting for the token's others.
            let request = self.client.new_request_id();
            let connection = &mut self.current_db_mut()?.connection;
            connection
                .run(request, [without_params("SELECT 1")])
                .await?;
        }
        let endpoint = self.endpoint()?;
        let work = transfer::import_sql(dump.path().context(SPOOL_ERROR)?, "the dump", &endpoint);
        let given_up = "stopped waiting; the dump may still be loaded";
        let error = match self.unless_interrupted(work, given_up).await {
            Ok(bookmark) => {
                if self.form == OutputStyle::Json {
                    let meta = serde_json::to_string(&Meta::default())?;
                    let bookmark = serde_json::to_string(&bookmark)?;
                    let rest = format!(r#""meta":{meta},"bookmark":{bookmark}"#);
                    writeln!(out, r#"{{"success":true,"results":[],{rest}}}"#)?;
                }
                self.restart_session_at(bookmark);
                return Ok(());
            }
            Err(error) => error,
        };
        let Some(refused) = error.downcast_ref::<Refused>() else {
            return Err(error);
        };
        let message = refused.to_string();
        // An import always checks foreign keys. Rerun the dump as plain statements, where its `foreign_keys=OFF` applies.
        let may_replay = dump.origin == Origin::Sqlite && !dump.writes_schema;
        if may_replay && message.contains("FOREIGN KEY constraint failed") {
            return self.replay(&mut dump, out).await;
        }
        let kind = FailureKind::Sql;
        let failure = Error::Failed {
            kind,
            message,
            code: kind.code(),
            retry_after: None,
        };
        self.write_json_failure(&failure, out);
        Err(error.context("nothing was loaded"))
    }

    /// Runs the statements of a dump on the connection.
    async fn replay(&mut self, dump: &mut Dump, out: &mut Out<'_>) -> anyhow::Result<()> {
        let is_wrapped = dump.origin == Origin::Tidemark && dump.statements > 0;
        if is_wrapped {
            self.queue.push(&["BEGIN"]);
        }
        // Skip the first line of a sqlite3 dump, `PRAGMA foreign_keys=OFF`, which has run already.
        let first = usize::from(dump.origin == Origin::Sqlite);
        let replayed = async {
            let (mut count, mut bytes) = (0, 0);
            for statement in dump.read().context(SPOOL_ERROR)?.skip(first) {
                let statement = statement.context(SPOOL_ERROR)?;
                self.queue.push(&[statement.trim_end()]);
                (count, bytes) = (count + 1, bytes + statement.len());
                if count >= STATEMENTS_MAX || bytes >= BYTES_MAX {
                    self.run_queued(out).await?;
                    (count, bytes) = (0, 0);
                }
            }
            if is_wrapped {
                self.queue.push(&["COMMIT"]);
            }
            self.run_queued(out).await
        };
        match replayed.await {
            Err(error) if dump.may_end() => Err(self.abort(error).await),
            replayed => replayed,
        }
    }
}
