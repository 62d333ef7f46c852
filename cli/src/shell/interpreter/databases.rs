//! The commands that open, create, branch and delete databases.

use anyhow::{Context as _, bail};
use tidemark_client::{DatabaseInfo, FailureKind, Moment, SessionStart};

use super::{Confirmation, Interpreter, Open, OutputStyle};
use crate::output;
use crate::output::named;
use crate::shell::command::SessionMode;
use crate::shell::completion::{Column, Names};
use crate::terminal::{self, Out, note};

/// Lists tables and their columns for tab completion. Bind 'view' to include views.
const COLUMNS: &str = "SELECT s.name, x.name, s.sql LIKE '%WITHOUT%ROWID%' FROM sqlite_schema s, pragma_table_xinfo(s.name) x \
    WHERE s.type IN ('table', ?) AND substr(s.name, 1, 7) <> 'sqlite_' LIMIT 10000";

const NONE_OPEN: &str = "no database is open: see .databases, then .open NAME, or .create NAME; \
    --database NAME opens one at the start";

impl Interpreter {
    /// Opens `name`; without one, the only database there is.
    pub(crate) async fn start(&mut self, name: Option<&str>) -> anyhow::Result<()> {
        if let Some(name) = name {
            return self.open(name).await;
        }
        let databases = self
            .client
            .list_databases()
            .await
            .context("list databases")?;
        match databases.as_slice() {
            [only] => self.open(&only.name).await?,
            _ if self.form != OutputStyle::Interactive => {}
            [] => note!("there is no database yet: .create NAME makes one"),
            several => note!(
                "no database is open: .open NAME opens one of {}",
                named(several)
            ),
        }
        Ok(())
    }

    pub(super) fn current_db(&self) -> anyhow::Result<&Open> {
        self.open.as_ref().context(NONE_OPEN)
    }

    pub(super) fn current_db_mut(&mut self) -> anyhow::Result<&mut Open> {
        self.open.as_mut().context(NONE_OPEN)
    }

    pub(super) async fn open(&mut self, name: &str) -> anyhow::Result<()> {
        // Look the database up now, so that a wrong name fails here and not at the first query.
        let info = match self.client.describe_database(name).await {
            Err(error) if error.kind() == Some(FailureKind::NoDatabase) => {
                let known = self.client.list_databases().await.unwrap_or_default();
                if known.is_empty() {
                    return Err(error.into());
                }
                bail!("there is no database {name}, but {}", named(&known));
            }
            info => info?,
        };
        self.use_database(&info);
        Ok(())
    }

    /// Opens a database, with a new connection and a new session.
    fn use_database(&mut self, info: &DatabaseInfo) {
        let database = self.client.database(&info.name);
        self.open = Some(Open {
            connection: database.connect(),
            database,
            session: None,
            past: self.past,
            has_settings: false,
            has_new_schema: false,
            previewed: self.past,
            before_restore: None,
        });
        let usual = match info.reads {
            Some(_) => &SessionMode::None,
            None => &SessionMode::Unconstrained,
        };
        self.begin_session(self.scope.as_ref().unwrap_or(usual).start());
    }

    /// Replaces the session of the open database. The connection stays.
    pub(super) fn begin_session(&mut self, start: Option<SessionStart>) {
        if let Some(open) = &mut self.open {
            open.session = start.map(|start| open.database.session(start));
            open.connection.set_session(open.session.as_ref());
        }
        self.refresh_completion();
    }

    pub(super) async fn create(&mut self, name: &str) -> anyhow::Result<()> {
        let info = self.client.create_database(name).await?;
        self.use_database(&info);
        Ok(())
    }

    /// Creates a branch of the open database, at `at` or else the state being read, and opens it.
    pub(super) async fn branch(&mut self, name: &str, at: Option<Moment>) -> anyhow::Result<()> {
        let source = self.current_db()?.database.name();
        let at = match at {
            Some(moment) => Some(self.resolve_moment(moment).await?),
            None => self.past,
        };
        let info = self.client.branch_database(source, name, at).await?;
        // Return to the present: the new branch did not exist at the moment of `.at`.
        self.past = None;
        self.use_database(&info);
        Ok(())
    }

    /// Asks the user to type the name again before the database is deleted.
    pub(super) async fn ask_to_drop(
        &mut self,
        name: &str,
        out: &mut Out<'_>,
    ) -> anyhow::Result<()> {
        let info = self.client.describe_database(name).await?;
        if self.form == OutputStyle::Interactive {
            writeln!(
                out,
                "{} and all its tables will be deleted, on every node. Type its name to go on.",
                info.name
            )?;
        }
        self.question = Some(Confirmation::Drop(info.name));
        Ok(())
    }

    pub(super) async fn drop_if_confirmed(
        &mut self,
        name: &str,
        typed: &str,
        out: &mut Out<'_>,
    ) -> anyhow::Result<()> {
        if typed.trim_end_matches(';') != name {
            bail!("'{typed}' is not '{name}': nothing was deleted");
        }
        self.client.delete_database(name).await?;
        let is_open = |open: &Open| open.database.name() == name;
        if self.open.as_ref().is_some_and(is_open) {
            self.open = None;
        }
        self.refresh_completion();
        if self.form == OutputStyle::Interactive {
            writeln!(out, "{name} is deleted")?;
        }
        Ok(())
    }

    pub(super) async fn databases(&self, out: &mut Out<'_>) -> anyhow::Result<()> {
        let mut table = output::blank_table();
        table.set_header(["name", "uuid", "created"]);
        for database in self.client.list_databases().await? {
            let row = [&database.name, &database.uuid, &database.created_at];
            table.add_row(row.map(|text| terminal::escape(text)));
        }
        writeln!(out, "{}", output::render_table(table))?;
        Ok(())
    }

    /// Reads the names for completion in the background, and ignores failures.
    pub(super) fn refresh_completion(&self) {
        let Some(known) = self.known.clone() else {
            return;
        };
        let client = self.client.clone();
        let columns = self
            .open
            .as_ref()
            .map(|open| ["view", "table"].map(|kind| open.prepare(COLUMNS).bind(kind)));
        tokio::spawn(async move {
            let databases = client.list_databases().await.unwrap_or_default();
            let columns = match columns {
                // A single broken view fails the query, so retry without views.
                Some([with_views, without]) => match with_views.all::<Column>().await {
                    Err(_) => without.all::<Column>().await,
                    found => found,
                },
                None => return known.set(Names::new(databases, Vec::new())),
            };
            let columns = columns.map(|found| found.rows).unwrap_or_default();
            known.set(Names::new(databases, columns));
        });
    }
}
