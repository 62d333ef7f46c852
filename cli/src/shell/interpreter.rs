//! The core of `tidemark shell`: executes dot commands and SQL, and prints the results. It does not read the terminal.

mod answers;
mod databases;
mod files;
mod inspect;
mod loading;
mod sql;
mod time_travel;
mod watch;

use std::time::Duration;

use anyhow::bail;
use tidemark_client::{
    Batch, Client, Connection, Database, Past, Query, Session, TransactionState,
};

use super::command::{DotCommand, HELP, SessionMode, is_dot_command};
use super::completion::SharedNames;
use super::dump::Dump;
use super::editor::InputKind;
use super::mode::Mode;
use super::pager::Pager;
use super::render::ReadStats;
use super::statement_queue::StatementQueue;
use crate::commands::transfer::Target;
use crate::output;
use crate::terminal::Out;

/// Whether the shell continues or exits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flow {
    Continue,
    Quit,
}

/// How answers are shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OutputStyle {
    /// Rows and summaries, for a person at a terminal.
    Interactive,
    /// Rows alone; summaries go to standard error, so that a pipe carries rows only.
    Tables,
    /// One JSON document per result.
    Json,
}

/// The shell's state: its connection, its output settings and its pending input.
pub(crate) struct Interpreter {
    target: Target,
    client: Client,
    form: OutputStyle,
    mode: Mode,
    pub(super) escape_formulas: bool,
    pager: Pager,
    /// Without one, the setting `reads` of the open database decides.
    scope: Option<SessionMode>,
    /// The past state that queries read (`.at`), or `None` for the present.
    past: Option<Past>,
    timing: bool,
    open: Option<Open>,
    /// The pending confirmation, which the next input line answers.
    question: Option<Confirmation>,
    queue: StatementQueue,
    /// The dump that is being read.
    loading: Option<Dump>,
    /// Whether the last statement was the first line of a dump of sqlite3.
    follows_keys_off: bool,
    /// Whether BEGIN was entered while reading a past state (`.at`).
    in_past_transaction: bool,
    /// Region that answered last.
    region: Option<String>,
    /// The names for completion, if there is a terminal.
    known: Option<SharedNames>,
}

/// What the user is asked to confirm.
enum Confirmation {
    /// This database is deleted if the user types its name again.
    Drop(String),
    Restore(Past),
}

/// The database in use.
struct Open {
    database: Database,
    /// `None` under [`SessionMode::None`].
    session: Option<Session>,
    /// The past state that queries read (`.at`), or `None` for the present.
    past: Option<Past>,
    connection: Connection,
    /// Whether a PRAGMA on the connection affects reads, so that queries must use the connection.
    has_settings: bool,
    /// Whether the schema has changed since the names for completion were read.
    has_new_schema: bool,
    /// The state selected by the last `.preview` or `.at`. It is the default argument of `.restore`.
    previewed: Option<Past>,
    /// The state before the last restore.
    before_restore: Option<Past>,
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

fn on_or_off(is_on: bool) -> &'static str {
    if is_on { "on" } else { "off" }
}

impl Interpreter {
    /// Creates a shell for the nodes of `target`. `deadline` is the timeout of each request.
    pub(crate) fn new(
        target: Target,
        deadline: Duration,
        form: OutputStyle,
        scope: Option<SessionMode>,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            client: target.client(deadline)?,
            target,
            form,
            mode: Mode::default(),
            escape_formulas: false,
            pager: Pager::default(),
            scope,
            past: None,
            timing: false,
            open: None,
            question: None,
            queue: StatementQueue::default(),
            loading: None,
            follows_keys_off: false,
            in_past_transaction: false,
            region: None,
            known: None,
        })
    }

    /// Sets the output format of rows.
    pub(crate) fn set_mode(&mut self, mode: Mode) {
        self.mode = mode;
    }

    /// Marks the input as a script, which ends at its first error. That allows sending statements in batches.
    pub(crate) fn expect_script(&mut self) {
        self.queue.is_script = true;
    }

    /// Shows long output in a pager from now on.
    pub(crate) fn use_pager(&mut self) {
        self.pager = Pager::at_terminal(self.form == OutputStyle::Interactive);
    }

    /// Keeps the names for completion up to date from now on.
    pub(crate) fn enable_completion(&mut self, known: SharedNames) {
        self.known = Some(known);
        self.refresh_completion();
    }

    /// Returns a line that describes the node that answers.
    pub(crate) async fn describe_node(&mut self) -> anyhow::Result<String> {
        let status = self.client.node_status().await?;
        self.region = Some(status.region.to_string());
        Ok(format!(
            "{} {} of {}",
            status.region,
            if status.leading { "primary" } else { "replica" },
            // Do not count the internal catalogue, which has no name.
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
        match self.question {
            Some(Confirmation::Drop(_)) => return "its name: ".to_owned(),
            Some(Confirmation::Restore(_)) => return "restore? [y/N] ".to_owned(),
            None => {}
        }
        let database = self
            .open
            .as_ref()
            .map_or("tidemark", |open| open.database.name());
        // Show the transaction state as psql does.
        let end = match self.transaction() {
            TransactionState::Autocommit => "> ",
            TransactionState::Open => "*> ",
            TransactionState::Lost => "!> ",
        };
        let region = self.region.iter().map(|region| format!("@{region}"));
        let past = self
            .past
            .iter()
            .map(|past| format!(" at {}", time_travel::format_past(*past)));
        let names: String = region.chain(past).collect();
        format!("{database}{names}{end}")
    }

    /// Returns the kind of input that the shell expects next.
    pub(crate) fn input_kind(&self) -> InputKind {
        match self.question {
            Some(_) => InputKind::Line,
            None => InputKind::Statement,
        }
    }

    /// Cancels the pending confirmation, as after Ctrl-C.
    pub(crate) fn cancel_prompt(&mut self) {
        self.question = None;
    }

    /// Runs a dot command or SQL.
    pub(crate) async fn submit(&mut self, text: &str, out: &mut Out<'_>) -> anyhow::Result<Flow> {
        let text = text.trim();
        if let Some(question) = self.question.take() {
            match question {
                Confirmation::Drop(name) => self.drop_if_confirmed(&name, text, out).await?,
                Confirmation::Restore(to) => {
                    crate::commands::db::require_yes(text)?;
                    self.restore(to, out).await?;
                }
            }
            return Ok(Flow::Continue);
        }
        if text.is_empty() {
            return Ok(Flow::Continue);
        }
        if !is_dot_command(text) {
            self.take(text, out).await?;
            self.run_queued(out).await?;
            return Ok(Flow::Continue);
        }
        self.end_dump(out).await?;
        self.run_queued(out).await?;
        let command = text.parse()?;
        if let DotCommand::Read(_) | DotCommand::Watch(..) = command {
            // No pager here: `.read` pages each result separately, and `.watch` never ends.
            return self.run_command(command, out).await;
        }
        let mut screen = self.pager.screen(out);
        let done = self.run_command(command, &mut screen).await;
        screen.close()?;
        match done {
            Err(_) if screen.was_quit() => Ok(Flow::Continue),
            done => done,
        }
    }

    async fn run_command(
        &mut self,
        command: DotCommand,
        out: &mut Out<'_>,
    ) -> anyhow::Result<Flow> {
        match command {
            DotCommand::At(_)
            | DotCommand::Branch(..)
            | DotCommand::Open(_)
            | DotCommand::Create(_)
            | DotCommand::Drop(_)
            | DotCommand::Import(_)
            | DotCommand::Restore(_)
            | DotCommand::Undo
            | DotCommand::Watch(..)
            | DotCommand::Session(_)
                if self.in_transaction() =>
            {
                bail!("a transaction has begun: end it with COMMIT or ROLLBACK first");
            }
            DotCommand::Dump(_)
            | DotCommand::Export(_)
            | DotCommand::Import(_)
            | DotCommand::Watch(..)
                if self.past.is_some() =>
            {
                bail!("this works only in the present: .at alone returns to it");
            }
            DotCommand::At(None) => self.read_at(None),
            DotCommand::At(Some(moment)) => self.read_at(Some(self.resolve_moment(moment).await?)),
            DotCommand::Bookmark => self.bookmark(out).await?,
            DotCommand::Branch(name, at) => self.branch(&name, at).await?,
            DotCommand::Create(name) => self.create(&name).await?,
            DotCommand::Databases => self.databases(out).await?,
            DotCommand::Drop(name) => self.ask_to_drop(&name, out).await?,
            DotCommand::Dump(table) => self.dump(table, out).await?,
            DotCommand::Explain(sql) => self.explain(&sql, out).await?,
            DotCommand::Export(words) => self.export(&words, out).await?,
            DotCommand::Help => writeln!(out, "{HELP}")?,
            DotCommand::History { schema_only } => self.history(schema_only, out).await?,
            DotCommand::Import(words) => self.import(&words, out).await?,
            DotCommand::Mode(None) => writeln!(out, "rows look like {}", self.mode.name())?,
            DotCommand::Mode(Some(_)) if self.form == OutputStyle::Json => {
                bail!("--json sets the form of rows: start the shell without it for others");
            }
            DotCommand::Mode(Some(mode)) => self.set_mode(mode),
            DotCommand::Open(name) => self.open(&name).await?,
            DotCommand::Pager(on) => {
                self.pager.is_on = on.unwrap_or(!self.pager.is_on);
                writeln!(out, "the pager is {}", on_or_off(self.pager.is_on))?;
            }
            DotCommand::Preview(to) => self.preview(self.resolve_moment(to).await?, out).await?,
            DotCommand::Quit => return Ok(Flow::Quit),
            DotCommand::Read(path) => self.read(&path, out).await?,
            DotCommand::Restore(to) => self.ask_to_restore(to, out).await?,
            DotCommand::Undo => self.undo(out).await?,
            DotCommand::Schema(table) => self.schema(table, out).await?,
            DotCommand::Session(scope) => {
                self.begin_session(scope.start());
                self.scope = Some(scope);
            }
            DotCommand::Status => self.status(out).await?,
            DotCommand::Tables => self.tables(out).await?,
            DotCommand::Watch(every, sql) => self.watch(every, &sql, out).await?,
            DotCommand::Timing(on) => {
                self.timing = on.unwrap_or(!self.timing);
                writeln!(out, "timing is {}", on_or_off(self.timing))?;
            }
        }
        Ok(Flow::Continue)
    }
}
