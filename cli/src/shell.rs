//! `tidemark shell`: SQL typed or piped in; out come rows, and where they came from.
//!
//! 1. [`run`] connects and opens a database.
//! 2. Text comes from `--command`, from a terminal ([`editor`], whole statements), or from a pipe (lines,
//!    until [`statement::is_complete`]).
//! 3. [`Console::submit`] does what it says. SQL runs on one connection, in the requests that [`backlog`] makes of it.
//!    A [`dump`] is loaded as a whole.
//! 4. The answer is written: rows as [`mode`] has them, the rest by [`render`].
//!
//! At a terminal an error is shown and the next statement awaited; elsewhere the first one ends the
//! program with exit code 1.

mod backlog;
mod completion;
mod console;
mod directive;
mod dump;
mod editor;
mod interrupt;
mod kind;
mod layout;
mod mode;
mod pager;
mod plan;
mod render;
mod statement;

use std::io::{self, BufRead, BufReader, IsTerminal as _, Write};
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use self::completion::Known;
use self::console::{Console, Flow, Form};
use self::directive::{Scope, is_order};
use self::editor::{Keyboard, Typed, Wanted};
use self::mode::Mode;
use crate::access::hint;
use crate::commands::transfer::Target;

/// How long the greeting waits for the node before the prompt comes without it.
const GREETING_WAIT: Duration = Duration::from_secs(2);

/// Bytes of a script that are read at once, if they are there.
const PIPE_BYTES: usize = 256 << 10;

/// What the shell is told.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,

    /// How fresh reads are: unconstrained, primary, none, or a bookmark to start from
    #[arg(long, value_name = "HOW", default_value = "unconstrained")]
    session: Scope,

    /// How long a request may take, retries included; .branch and .preview have two minutes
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
}

/// Runs the shell.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let interactive = args.commands.is_empty() && io::stdin().is_terminal();
    let form = match (args.json, interactive) {
        (true, _) => Form::Json,
        (false, true) => Form::Dialogue,
        (false, false) => Form::Tables,
    };
    let (target, scope) = (args.target.clone(), args.session);
    let mut console = Console::new(target, args.deadline, form, scope)?;
    console.set_mode(args.mode);
    if io::stdin().is_terminal() && io::stdout().is_terminal() {
        console.use_pager();
    }
    let database = args.target.database();
    let outcome = if interactive {
        talk(&mut console, database).await
    } else {
        console.start(database).await?;
        obey(&mut console, &args.commands).await
    };
    let outcome = match outcome {
        Err(error) => Err(console.give_up(error).await),
        Ok(()) => Ok(()),
    };
    match outcome {
        // Whoever read the rows has seen enough.
        Err(error) if is_broken_pipe(&error) => Ok(()),
        outcome => outcome,
    }
}

/// A dialogue at a terminal.
async fn talk(console: &mut Console, database: Option<&str>) -> anyhow::Result<()> {
    let mut out = io::stdout();
    match timeout(GREETING_WAIT, console.greet()).await {
        Ok(Ok(who)) => writeln!(out, "{who}; .help tells what can be done here")?,
        Ok(Err(error)) => eprintln!("the node does not tell its status: {error:#}"),
        Err(_) => eprintln!("no node has answered in {GREETING_WAIT:?} yet"),
    }
    if let Err(error) = console.start(database).await {
        complain(&error);
    }
    let known = Known::default();
    console.teach(known.clone());
    let mut keyboard = Keyboard::open(known).context("open the terminal")?;
    loop {
        let (prompt, wanted) = (console.prompt(), console.wanted());
        // Typing blocks, so it is lent to a thread that may be.
        let typed;
        (keyboard, typed) = spawn_blocking(move || {
            let typed = keyboard.read(&prompt, wanted);
            (keyboard, typed)
        })
        .await?;
        match typed.context("read the terminal")? {
            Typed::Text(text) => match console.submit(&text, &mut out).await {
                Ok(Flow::Continue) => {}
                Ok(Flow::Quit) => return console.end(&mut out).await,
                Err(error) if is_broken_pipe(&error) => return Err(error),
                Err(error) => complain(&error),
            },
            Typed::Dropped => console.forget_question(),
            Typed::End => return console.end(&mut out).await,
        }
    }
}

fn complain(error: &anyhow::Error) {
    eprintln!("error: {error:#}");
    if let Some(hint) = hint(error) {
        eprintln!("{hint}");
    }
}

/// The given commands, or else what comes through the pipe, up to the first error.
async fn obey(console: &mut Console, commands: &[String]) -> anyhow::Result<()> {
    let mut out = io::stdout();
    console.expect_script();
    if commands.is_empty() {
        let pipe = BufReader::with_capacity(PIPE_BYTES, io::stdin());
        return read_pipe(console, Box::new(pipe), &mut out).await;
    }
    for command in commands {
        if console.submit(command, &mut out).await? == Flow::Quit {
            break;
        }
    }
    console.end(&mut out).await
}

/// Runs what comes through a pipe. Statements that have arrived together may be sent together; none waits for more input.
async fn read_pipe(
    console: &mut Console,
    mut pipe: Box<dyn BufRead + Send>,
    out: &mut (dyn Write + Send),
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
                console.flush(out).await?;
                bail!("standard input is not UTF-8: .import reads other encodings");
            };
            if take_line(console, &mut text, line, out).await? == Flow::Quit {
                return console.end(out).await;
            }
        }
        arrived.drain(..whole);
        if ended {
            // The last statement needs no semicolon. Remarks before the end are no statement.
            if !statement::skip_blank(&text).is_empty() {
                console.take(&text, out).await?;
            }
            return console.end(out).await;
        }
        console.flush(out).await?;
    }
}

/// Adds a line to `text`, and hands that over once it is whole statements or an order.
async fn take_line(
    console: &mut Console,
    text: &mut String,
    line: &str,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<Flow> {
    text.push_str(line);
    // Orders stand on a line of their own, after remarks perhaps.
    let order = statement::skip_blank(text);
    let mut flow = Flow::Continue;
    if console.wanted() == Wanted::Line {
        flow = console.submit(text, out).await?;
    } else if is_order(order) {
        flow = console.submit(order, out).await?;
    } else if (line.contains(';') || line.contains("*/")) && statement::is_complete(text) {
        console.take(text, out).await?;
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
