//! The shell without its keyboard: takes orders and SQL, writes answers.

mod answers;
mod choice;
mod files;
mod loading;
mod look;
mod sql;

use std::io::Write;
use std::time::Duration;

use anyhow::bail;
use tidemark_client::{
    Batch, Client, Connection, Database, Past, Query, Session, TransactionState,
};

use super::backlog::Backlog;
use super::completion::Known;
use super::directive::{Directive, HELP, Scope, is_order};
use super::dump::Dump;
use super::editor::Wanted;
use super::mode::Mode;
use super::pager::Pager;
use crate::commands::transfer::Target;
use crate::output;

/// Whether to go on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flow {
    Continue,
    Quit,
}

/// How answers are shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Form {
    /// Rows and summaries, for a person at a terminal.
    Dialogue,
    /// Rows alone; summaries go to standard error, so that a pipe carries rows only.
    Tables,
    /// One JSON document per result.
    Json,
}

/// What the shell is connected to and how it shows it.
pub(crate) struct Console {
    target: Target,
    client: Client,
    form: Form,
    mode: Mode,
    pager: Pager,
    scope: Scope,
    /// The moment that is read. `None`: the present.
    past: Option<Past>,
    timing: bool,
    open: Option<Open>,
    /// The database that goes when its name is typed again.
    dropping: Option<String>,
    backlog: Backlog,
    /// The dump that is being read.
    loading: Option<Dump>,
    /// Whether the last statement was the first line of a dump of sqlite3.
    follows_keys_off: bool,
    /// Whether BEGIN was given while the past is read.
    in_past_transaction: bool,
    /// Region that answered last.
    region: Option<String>,
    /// What Tab is told, where there is one.
    known: Option<Known>,
}

/// The database in use.
struct Open {
    database: Database,
    /// `None` under [`Scope::None`].
    session: Option<Session>,
    /// The moment that is read. `None`: the present.
    past: Option<Past>,
    connection: Connection,
    /// Whether the connection has settings that queries must heed.
    has_settings: bool,
    /// Whether the schema has changed since Tab was told of it.
    has_new_schema: bool,
}

impl Open {
    fn prepare(&self, sql: &str) -> Query {
        match (self.past, &self.session) {
            (Some(past), _) => self.database.prepare(sql).at(past),
            (None, Some(session)) => session.prepare(sql),
            (None, None) => self.database.prepare(sql),
        }
    }

    fn exec(&self, sql: &str) -> Batch {
        match (self.past, &self.session) {
            (Some(past), _) => self.database.exec(sql).at(past),
            (None, Some(session)) => session.exec(sql),
            (None, None) => self.database.exec(sql),
        }
    }
}

/// What the shell did with an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Read {
    pub(crate) rows: u64,
    /// How long the node was waited for.
    pub(crate) waited: Duration,
    /// Whether somebody had seen enough before the end.
    pub(crate) is_in_part: bool,
}

fn on_or_off(is_on: bool) -> &'static str {
    if is_on { "on" } else { "off" }
}

impl Console {
    /// A shell that speaks to these nodes, and waits so long for each answer.
    pub(crate) fn new(
        target: Target,
        deadline: Duration,
        form: Form,
        scope: Scope,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            client: target.client(deadline)?,
            target,
            form,
            mode: Mode::default(),
            pager: Pager::default(),
            scope,
            past: None,
            timing: false,
            open: None,
            dropping: None,
            backlog: Backlog::default(),
            loading: None,
            follows_keys_off: false,
            in_past_transaction: false,
            region: None,
            known: None,
        })
    }

    /// Shows rows like this from now on.
    pub(crate) fn set_mode(&mut self, mode: Mode) {
        self.mode = mode;
    }

    /// Lets statements be sent ahead: the input is a script, which its first error ends.
    pub(crate) fn expect_script(&mut self) {
        self.backlog.is_script = true;
    }

    /// Has long texts read in a pager: there is somebody at a terminal.
    pub(crate) fn use_pager(&mut self) {
        self.pager = Pager::at_terminal(self.form == Form::Dialogue);
    }

    /// Tells Tab from now on what there is.
    pub(crate) fn teach(&mut self, known: Known) {
        self.known = Some(known);
        self.learn();
    }

    /// What the node that answers says of itself.
    pub(crate) async fn greet(&mut self) -> anyhow::Result<String> {
        let status = self.client.node_status().await?;
        self.region = Some(status.region.to_string());
        Ok(format!(
            "{} {} of {}",
            status.region,
            if status.leading { "primary" } else { "replica" },
            // The catalogue is a database of the cell, not of its users.
            output::counted(
                status
                    .databases
                    .iter()
                    .filter(|database| !database.name.is_empty())
                    .count() as u64,
                "database"
            )
        ))
    }

    pub(crate) fn prompt(&self) -> String {
        if self.dropping.is_some() {
            return "its name: ".to_owned();
        }
        let database = self
            .open
            .as_ref()
            .map_or("tidemark", |open| open.database.name());
        // As psql shows it.
        let end = match self.transaction() {
            TransactionState::Autocommit => "> ",
            TransactionState::Open => "*> ",
            TransactionState::Lost => "!> ",
        };
        let region = self.region.iter().map(|region| format!("@{region}"));
        let past = self.past.iter().map(|past| format!(" at {past}"));
        let names: String = region.chain(past).collect();
        format!("{database}{names}{end}")
    }

    /// What is to be typed next.
    pub(crate) fn wanted(&self) -> Wanted {
        match self.dropping {
            Some(_) => Wanted::Line,
            None => Wanted::Statement,
        }
    }

    /// Forgets what was asked, as after Ctrl-C.
    pub(crate) fn forget_question(&mut self) {
        self.dropping = None;
    }

    /// Does what `text` says: an order, often with a dot before it, SQL otherwise.
    pub(crate) async fn submit(
        &mut self,
        text: &str,
        out: &mut (dyn Write + Send),
    ) -> anyhow::Result<Flow> {
        let text = text.trim();
        if let Some(name) = self.dropping.take() {
            self.drop_if_named(&name, text, out).await?;
            return Ok(Flow::Continue);
        }
        if text.is_empty() {
            return Ok(Flow::Continue);
        }
        if !is_order(text) {
            self.take(text, out).await?;
            self.flush(out).await?;
            return Ok(Flow::Continue);
        }
        self.end_dump(out).await?;
        self.flush(out).await?;
        let directive = text.parse()?;
        if let Directive::Read(_) = directive {
            // Each answer to its statements is read in a pager by itself.
            return self.obey(directive, out).await;
        }
        let mut screen = self.pager.screen(out);
        let done = self.obey(directive, &mut screen).await;
        screen.close()?;
        match done {
            Err(_) if screen.was_left() => Ok(Flow::Continue),
            done => done,
        }
    }

    async fn obey(
        &mut self,
        directive: Directive,
        out: &mut (dyn Write + Send),
    ) -> anyhow::Result<Flow> {
        match directive {
            Directive::At(_)
            | Directive::Branch(..)
            | Directive::Open(_)
            | Directive::Create(_)
            | Directive::Drop(_)
            | Directive::Import(_)
            | Directive::Session(_)
                if self.in_transaction() =>
            {
                bail!("a transaction has begun: end it with COMMIT or ROLLBACK first");
            }
            Directive::Dump(_) | Directive::Export(_) | Directive::Import(_)
                if self.past.is_some() =>
            {
                bail!("this works only in the present: .at alone returns to it");
            }
            Directive::At(past) => {
                self.past = past;
                if let Some(open) = &mut self.open {
                    open.past = past;
                }
                self.learn();
            }
            Directive::Bookmark => self.bookmark(out)?,
            Directive::Branch(name, at) => self.branch(&name, at).await?,
            Directive::Create(name) => self.create(&name).await?,
            Directive::Databases => self.databases(out).await?,
            Directive::Drop(name) => self.ask_to_drop(&name, out).await?,
            Directive::Dump(table) => self.dump(table, out).await?,
            Directive::Explain(sql) => self.explain(&sql, out).await?,
            Directive::Export(words) => self.export(&words, out).await?,
            Directive::Help => writeln!(out, "{HELP}")?,
            Directive::Import(words) => self.import(&words, out).await?,
            Directive::Mode(None) => writeln!(out, "rows look like {}", self.mode.name())?,
            Directive::Mode(Some(_)) if self.form == Form::Json => {
                bail!("--json sets the form of rows: start the shell without it for others");
            }
            Directive::Mode(Some(mode)) => self.set_mode(mode),
            Directive::Open(name) => self.open(&name).await?,
            Directive::Pager(on) => {
                self.pager.is_on = on.unwrap_or(!self.pager.is_on);
                writeln!(out, "the pager is {}", on_or_off(self.pager.is_on))?;
            }
            Directive::Preview(to) => self.preview(to, out).await?,
            Directive::Quit => return Ok(Flow::Quit),
            Directive::Read(path) => {
                let sql = files::read(&path)?;
                self.take(&sql, out).await?;
                self.flush(out).await?;
            }
            Directive::Schema(table) => self.schema(table, out).await?,
            Directive::Session(scope) => {
                self.scope = scope;
                self.begin_session(self.session_start());
            }
            Directive::Status => self.status(out).await?,
            Directive::Tables => self.tables(out).await?,
            Directive::Timing(on) => {
                self.timing = on.unwrap_or(!self.timing);
                writeln!(out, "timing is {}", on_or_off(self.timing))?;
            }
        }
        Ok(Flow::Continue)
    }
}
