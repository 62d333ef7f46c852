//! `tidemark shell` runs SQL that is typed or piped in, and shows the rows and which node served them.
//!
//! 1. [`run`] connects and opens a database.
//! 2. Text comes from `--command`, from a terminal ([`editor`], whole statements), or from a pipe (lines,
//!    until [`statement::is_complete`]).
//! 3. [`Interpreter::submit`] executes the text. SQL runs on one connection, batched into requests by [`statement_queue`]. A [`dump`]
//!    is loaded as a whole.
//! 4. The result is printed: rows by [`mode`], the rest by [`render`].
//!
//! An interactive shell prints an error and continues. In a script, the first error exits with code 1.

mod command;
mod completion;
mod dump;
mod editor;
mod interpreter;
mod interrupt;
mod layout;
mod mode;
mod pager;
mod plan;
pub(crate) mod render;
mod row_reader;
mod statement;
mod statement_kind;
mod statement_queue;
mod whole_exports;

use std::io::{self, BufRead, BufReader, IsTerminal as _, Write as _};
use std::time::Duration;

use anyhow::{Context as _, bail};
use tidemark_protocol::dump::{TruncationCheck, check_comments, check_file};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use self::command::{SessionMode, is_dot_command};
use self::completion::SharedNames;
use self::editor::{Input, InputKind, LineEditor};
use self::interpreter::{Flow, Interpreter, OutputStyle};
use self::mode::Mode;
use self::whole_exports::ExportBuffer;
use crate::access::hint;
use crate::commands::transfer::Target;
use crate::progress;
use crate::terminal::{self, Out, note};

/// How long to wait for the node's status at startup, before showing the prompt without it.
const GREETING_TIMEOUT: Duration = Duration::from_secs(2);

/// The size of the read buffer for a piped script.
const PIPE_BYTES: usize = 256 << 10;

/// The arguments of `tidemark shell`.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Database to open, by name or UUID; wins over --database
    #[arg(value_name = "DATABASE")]
    name: Option<String>,

    /// Run this SQL or command and leave, as --command does
    #[arg(value_name = "SQL", conflicts_with = "commands")]
    sql: Vec<String>,

    #[command(flatten)]
    target: Target,

    /// How fresh reads are: unconstrained, primary, none, or a bookmark to start from [default: none, or unconstrained if the database has session reads]
    #[arg(long, value_name = "HOW")]
    session: Option<SessionMode>,

    /// How long a request may take, retries included; .branch, .history, .preview and .restore may take longer
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = humantime::parse_duration)]
    deadline: Duration,

    /// Run this SQL or command and leave; may be given several times
    #[arg(long = "command", short, value_name = "SQL")]
    commands: Vec<String>,

    /// Write one JSON document per result instead of tables
    #[arg(long)]
    json: bool,

    /// How rows look
    #[arg(
        long,
        value_enum,
        value_name = "MODE",
        default_value_t,
        conflicts_with = "json"
    )]
    mode: Mode,

    /// In the mode csv, put ' before texts that a spreadsheet would run as formulas
    #[arg(long)]
    escape_formulas: bool,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    // A database name has no spaces and no leading dot. Treat such an argument as SQL or a dot command.
    let (name, sql) = match args.name {
        Some(text) if text.contains(char::is_whitespace) || text.starts_with('.') => {
            (None, vec![text])
        }
        name => (name, Vec::new()),
    };
    let commands = [sql, args.sql, args.commands].concat();
    let interactive = commands.is_empty() && io::stdin().is_terminal();
    let form = match (args.json, interactive) {
        (true, _) => OutputStyle::Json,
        (false, true) => OutputStyle::Interactive,
        (false, false) => OutputStyle::Tables,
    };
    let (target, scope) = (args.target.clone(), args.session);
    let mut interpreter = Interpreter::new(target, args.deadline, form, scope)?;
    interpreter.set_mode(args.mode);
    interpreter.escape_formulas = args.escape_formulas;
    if io::stdin().is_terminal() && io::stdout().is_terminal() {
        interpreter.use_pager();
    }
    let database = name.as_deref().or(args.target.database());
    let outcome = if interactive {
        run_interactive(&mut interpreter, database).await
    } else {
        progress::with_spinner("connecting", interpreter.start(database)).await?;
        run_script(&mut interpreter, &commands).await
    };
    let outcome = match outcome {
        Err(error) => Err(interpreter.abort(error).await),
        Ok(()) => Ok(()),
    };
    match outcome {
        // A closed pipe (as with `| head`) is not an error.
        Err(error) if is_broken_pipe(&error) => Ok(()),
        outcome => outcome,
    }
}

/// Runs the shell at a terminal.
async fn run_interactive(
    interpreter: &mut Interpreter,
    database: Option<&str>,
) -> anyhow::Result<()> {
    let mut out = terminal::stdout();
    match timeout(GREETING_TIMEOUT, interpreter.describe_node()).await {
        Ok(Ok(who)) => writeln!(out, "{who}; .help tells what can be done here")?,
        Ok(Err(error)) => note!("the node does not tell its status: {error:#}"),
        Err(_) => note!("no node has answered in {GREETING_TIMEOUT:?} yet"),
    }
    if let Err(error) = progress::with_spinner("connecting", interpreter.start(database)).await {
        print_error(&error);
    }
    let known = SharedNames::default();
    interpreter.enable_completion(known.clone());
    let mut editor = LineEditor::open(known).context("open the terminal")?;
    loop {
        let (prompt, wanted) = (
            terminal::escape_line(&interpreter.prompt()),
            interpreter.input_kind(),
        );
        // Reading the terminal blocks, so it runs on another thread.
        let typed;
        (editor, typed) = spawn_blocking(move || {
            let typed = editor.read(&prompt, wanted);
            (editor, typed)
        })
        .await?;
        match typed.context("read the terminal")? {
            Input::Text(text) => match interpreter.submit(&text, &mut out).await {
                Ok(Flow::Continue) => {}
                Ok(Flow::Quit) => return interpreter.end(&mut out).await,
                Err(error) if is_broken_pipe(&error) => return Err(error),
                Err(error) => print_error(&error),
            },
            Input::Cancelled => interpreter.cancel_prompt(),
            Input::End => return interpreter.end(&mut out).await,
        }
    }
}

fn print_error(error: &anyhow::Error) {
    note!("error: {error:#}");
    if let Some(hint) = hint(error) {
        note!("{hint}");
    }
}

/// Runs the given commands, or else standard input, up to the first error.
async fn run_script(interpreter: &mut Interpreter, commands: &[String]) -> anyhow::Result<()> {
    let mut out = terminal::stdout();
    interpreter.expect_script();
    if commands.is_empty() {
        let pipe = BufReader::with_capacity(PIPE_BYTES, io::stdin());
        let pipe = BufReader::with_capacity(PIPE_BYTES, ExportBuffer::new(pipe));
        return read_pipe(interpreter, Box::new(pipe), &mut out).await;
    }
    for command in commands {
        TruncationCheck::text(command)?;
        check_comments(command)?;
        if interpreter.submit(command, &mut out).await? == Flow::Quit {
            break;
        }
    }
    interpreter.end(&mut out).await
}

/// Runs a piped script. Statements that are already buffered may be batched, but none is delayed to fill a batch.
async fn read_pipe(
    interpreter: &mut Interpreter,
    mut pipe: Box<dyn BufRead + Send>,
    out: &mut Out<'_>,
) -> anyhow::Result<()> {
    let (mut arrived, mut text) = (Vec::new(), String::new());
    loop {
        let length;
        (pipe, arrived, length) = spawn_blocking(move || {
            let more = pipe.fill_buf();
            let length = more.inspect(|more| arrived.extend_from_slice(more));
            let length = length.map(<[u8]>::len);
            pipe.consume(*length.as_ref().unwrap_or(&0));
            (pipe, arrived, length)
        })
        .await?;
        let length = match length {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            length => length.context("read standard input")?,
        };
        let ended = length == 0;
        let last_break = arrived
            .iter()
            .rev()
            .take(length)
            .position(|byte| *byte == b'\n');
        let whole = match last_break {
            Some(after) => arrived.len() - after,
            None if ended => arrived.len(),
            None => continue,
        };
        for line in arrived[..whole].split_inclusive(|byte| *byte == b'\n') {
            let Ok(line) = str::from_utf8(line) else {
                interpreter.run_queued(out).await?;
                bail!(
                    "standard input is not UTF-8: name its encoding with `tidemark import --encoding`"
                );
            };
            if take_line(interpreter, &mut text, line, out).await? == Flow::Quit {
                return interpreter.end(out).await;
            }
        }
        arrived.drain(..whole);
        if ended {
            check_file(&text)?;
            // Comments before the end are no statement.
            if !statement::skip_blank(&text).is_empty() {
                interpreter.take(&text, out).await?;
            }
            return interpreter.end(out).await;
        }
        interpreter.run_queued(out).await?;
    }
}

/// Appends a line to `text`, and passes `text` to the interpreter once it is complete SQL or a dot command.
async fn take_line(
    interpreter: &mut Interpreter,
    text: &mut String,
    line: &str,
    out: &mut Out<'_>,
) -> anyhow::Result<Flow> {
    text.push_str(line);
    // A dot command has a line of its own, which may follow comments.
    let command = statement::skip_blank(text);
    let mut flow = Flow::Continue;
    if interpreter.input_kind() == InputKind::Line {
        flow = interpreter.submit(text, out).await?;
    } else if is_dot_command(command) {
        check_comments(text)?;
        flow = interpreter.submit(command, out).await?;
    } else if (line.contains(';') || line.contains("*/")) && statement::is_complete(text) {
        // An export whose lines end in CR arrives as one line, in which `ExportBuffer` sees none.
        if line.trim_end().contains('\r') {
            TruncationCheck::text(line.trim_end())?;
        }
        check_comments(text)?;
        interpreter.take(text, out).await?;
    } else {
        return Ok(flow);
    }
    text.clear();
    Ok(flow)
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<io::Error>()
        .is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

#[cfg(test)]
mod tests;
