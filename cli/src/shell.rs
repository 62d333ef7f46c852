//! `tidemark shell`: SQL typed or piped in; out come rows, and where they came from.
//!
//! 1. [`run`] connects and opens a database.
//! 2. Text comes from `--command`, from a terminal ([`editor`], whole statements), or from a pipe (lines,
//!    until [`statement::is_complete`]).
//! 3. [`Console::submit`] does what it says and writes the answer: rows as [`mode`] has them, the rest by [`render`].
//!
//! At a terminal an error is shown and the next statement awaited; elsewhere the first one ends the
//! program with exit code 1.

mod completion;
mod console;
mod directive;
mod editor;
mod interrupt;
mod layout;
mod mode;
mod pager;
mod plan;
mod render;
mod statement;
mod transaction;

use std::io::{self, BufRead, BufReader, IsTerminal as _, Write};
use std::time::Duration;

use anyhow::Context as _;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use self::completion::Known;
use self::console::{Console, Flow, Form};
use self::directive::{Scope, is_order};
use self::editor::{Keyboard, Typed, Wanted};
use self::mode::Mode;
pub(crate) use self::render::{blank_table, counted};
use crate::token::hint;
use crate::transfer::Target;

/// How long the greeting waits for the node before the prompt comes without it.
const GREETING_WAIT: Duration = Duration::from_secs(2);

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
                Ok(Flow::Quit) => return console.end(),
                Err(error) if is_broken_pipe(&error) => return Err(error),
                Err(error) => complain(&error),
            },
            Typed::Dropped => console.forget_question(),
            Typed::End => return console.end(),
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
    if commands.is_empty() {
        return read_pipe(console, Box::new(BufReader::new(io::stdin())), &mut out).await;
    }
    for command in commands {
        if console.submit(command, &mut out).await? == Flow::Quit {
            break;
        }
    }
    console.end()
}

/// Lines, gathered until they are a whole statement or an order.
async fn read_pipe(
    console: &mut Console,
    mut pipe: Box<dyn BufRead + Send>,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut text = String::new();
    loop {
        let length;
        (pipe, text, length) = spawn_blocking(move || {
            let length = pipe.read_line(&mut text);
            (pipe, text, length)
        })
        .await?;
        let length = length.context("read standard input")?;
        let ended = length == 0;
        let is_answer = console.wanted() == Wanted::Line && !ended;
        // Orders stand on a line of their own, after remarks perhaps.
        let order = statement::skip_blank(&text);
        let has_order = is_order(order);
        if has_order && !is_answer {
            text = order.to_owned();
        }
        // The last statement needs no semicolon.
        if ended || is_answer || has_order || statement::is_complete(&text) {
            // Remarks before the end are no statement.
            let is_blank = statement::skip_blank(&text).is_empty() && !is_answer;
            if !is_blank && console.submit(&text, out).await? == Flow::Quit {
                return console.end();
            }
            text.clear();
        }
        if ended {
            return console.end();
        }
    }
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<io::Error>()
        .is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

#[cfg(test)]
mod tests;
