//! The shell without its keyboard: takes orders and SQL, writes answers.

mod choice;
mod files;
mod look;

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::bail;
use tidemark_client::{
    AnswerStream, Answers, Batch, Client, Database, Error, Past, Query, Session, UnreadResult,
};

use super::completion::Known;
use super::directive::{Directive, HELP, Scope, is_order};
use super::editor::Wanted;
use super::interrupt::Interrupt;
use super::mode::{self, Mode, Reading};
use super::pager::Pager;
use super::transaction::{Step, Transaction};
use super::{render, statement};
use crate::transfer::Target;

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
    transaction: Transaction,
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
            transaction: Transaction::default(),
            region: None,
            known: None,
        })
    }

    /// Shows rows like this from now on.
    pub(crate) fn set_mode(&mut self, mode: Mode) {
        self.mode = mode;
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
            render::counted(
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
        let end = if self.transaction.is_open() {
            "*> "
        } else {
            "> "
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
            return Ok(Flow::Continue);
        }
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
                if self.transaction.is_open() =>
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
            }
            Directive::Schema(table) => self.schema(table, out).await?,
            Directive::Session(scope) => {
                self.scope = scope;
                if let Some(open) = self.open.take() {
                    self.use_database(open.database.name());
                }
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

    /// The end of all input. Fails if something waits for more: of that nothing was done then.
    pub(crate) fn end(&mut self) -> anyhow::Result<()> {
        if let Some(name) = self.dropping.take() {
            bail!("{name} is still there: the input ends before its name was typed again");
        }
        Ok(self.transaction.end()?)
    }

    /// Runs typed statements, or holds them until the transaction that they belong to is committed.
    async fn take(&mut self, sql: &str, out: &mut (dyn Write + Send)) -> anyhow::Result<()> {
        let (steps, misplaced) = self.transaction.take(sql);
        for step in steps {
            let said = match step {
                Step::Run(sql) => {
                    self.run(&sql, out).await?;
                    continue;
                }
                Step::Begun => {
                    "a transaction begins: its statements run together at COMMIT".to_owned()
                }
                Step::Held(count) => format!("{} held", render::counted(count as u64, "statement")),
                Step::Dropped(0) => "the transaction was empty".to_owned(),
                Step::Dropped(count) => {
                    format!("{} dropped", render::counted(count as u64, "statement"))
                }
            };
            if self.form == Form::Dialogue {
                writeln!(out, "{said}")?;
            }
        }
        misplaced.map_or(Ok(()), |misplaced| Err(misplaced.into()))
    }

    async fn run(&mut self, sql: &str, out: &mut (dyn Write + Send)) -> anyhow::Result<()> {
        let request = self.client.new_request_id();
        let answer = self.opened()?.exec(sql).request_id(request).stream();
        let started = Instant::now();
        let outcome = if self.form == Form::Dialogue {
            tokio::select! {
                outcome = answer => outcome,
                _ = tokio::signal::ctrl_c() => {
                    bail!("stopped waiting; request {request} may still take effect")
                }
            }
        } else {
            // Ctrl-C ends a script, as everywhere.
            answer.await
        };
        let mut read = Read::default();
        read.waited += started.elapsed();
        let mut answer = outcome.inspect_err(|error| self.tell_program(error, out))?;
        if let Some(served_by) = &answer.so_far().served_by {
            self.region = Some(render::harmless(&served_by.region));
        }

        let mut screen = self.pager.screen(out);
        let shown = self.show(&mut answer, &mut read, &mut screen).await;
        screen.close()?;
        let was_left = screen.was_left();
        drop(screen);
        match shown {
            // Whoever left the pager has seen enough.
            Err(_) if was_left => read.is_in_part = true,
            Err(error) => {
                if self.form == Form::Json {
                    // Behind a part of a document.
                    writeln!(out)?;
                }
                if let Some(error) = error.downcast_ref() {
                    self.tell_program(error, out);
                }
                return Err(error);
            }
            Ok(()) => {}
        }
        self.summarise(sql, answer.so_far(), &read, out)?;
        if statement::changes_schema(sql) {
            self.learn();
        }
        Ok(())
    }

    /// Writes a failure for programs that read what the shell writes.
    fn tell_program(&self, error: &Error, out: &mut (dyn Write + Send)) {
        if self.form == Form::Json {
            // The program fails anyway, for a better reason than a closed pipe.
            let _ = writeln!(out, "{}", render::json_failure(error));
        }
    }

    /// Writes the rows of all results as they come.
    async fn show(
        &self,
        answer: &mut AnswerStream,
        read: &mut Read,
        out: &mut (dyn Write + Send),
    ) -> anyhow::Result<()> {
        let interrupt = match self.form {
            Form::Dialogue => Interrupt::watch(),
            Form::Tables | Form::Json => Interrupt::never(),
        };
        while let Some(mut rows) = Reading::begin(answer, &interrupt).await? {
            match self.form {
                Form::Json => mode::begin_document(&mut rows, out).await?,
                Form::Dialogue | Form::Tables => mode::write(&mut rows, self.mode, out).await?,
            }
            read.rows += rows.count();
            read.waited += rows.waited();
            if self.form == Form::Json {
                mode::end_document(answer, out)?;
            }
        }
        Ok(())
    }

    fn summarise(
        &self,
        sql: &str,
        answers: &Answers<UnreadResult>,
        read: &Read,
        out: &mut (dyn Write + Send),
    ) -> std::io::Result<()> {
        let row_id = match self.form {
            Form::Json => return Ok(()),
            Form::Dialogue => self.last_row_id(sql, &answers.results),
            Form::Tables => None,
        };
        let mut lines = render::summary(answers, read, row_id);
        if self.timing {
            lines.push('\n');
            lines.push_str(&render::costs(answers, read.waited));
        }
        if self.form == Form::Dialogue {
            writeln!(out, "{lines}")
        } else {
            eprintln!("{lines}");
            Ok(())
        }
    }

    /// The id that the last INSERT gave to its last row.
    fn last_row_id(&self, sql: &str, results: &[UnreadResult]) -> Option<i64> {
        let statements = statement::split(sql);
        let statements = statements
            .iter()
            .filter(|text| statement::skip_blank(text) != ";");
        let statements: Vec<_> = statements.collect();
        if statements.len() != results.len() {
            return None;
        }
        let mut pairs = statements.iter().zip(results).rev();
        let (text, result) = pairs.find(|(text, result)| {
            result.meta.changed_db && result.meta.changes > 0 && statement::inserts(text)
        })?;
        let known = self.known.as_ref();
        let is_of_another = known.is_some_and(|known| known.get().may_lack_rowid(text));
        Some(result.meta.last_row_id).filter(|id| *id != 0 && !is_of_another)
    }
}
