//! `tidemark changes` prints the changes of a database as JSON lines, or posts them to a webhook.
//!
//! Invariant: the cursor file never leads the output. A crash can repeat changes, and cannot lose one. A signal ends the command
//! between two messages, with the cursor saved.

mod cursor_file;
mod lines;
mod webhook;

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use serde_json::value::RawValue;
use tidemark_client::{
    ChangeEvent, ChangeStream, Cursor, Database, Error, FailureKind, Moment, SessionStart, Since,
};
use tidemark_protocol::Bookmark;
use tidemark_protocol::changes::{Format, Message, Tables};
use tokio::time::{Instant, sleep_until};

use self::cursor_file::CursorFile;
use self::webhook::Webhook;
use super::transfer::Target;
use crate::moment;
use crate::output::named;
use crate::terminal::note;

/// The command fails if no node answers at first for this long. Later it waits without end.
const CONNECT_WAIT: Duration = Duration::from_secs(10);
/// The shortest time between two saves of the cursor of printed lines. A sync for each line could not keep up with a database.
const SAVE_EVERY: Duration = Duration::from_millis(200);

/// A change as the node wrote it.
type RawChange = Box<RawValue>;

/// The arguments of `tidemark changes`.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
    /// Where to begin: now, snapshot (all rows first), a cursor, a bookmark, or a moment such as '5m ago'
    #[arg(long, value_name = "START", default_value = "now", value_parser = parse_since)]
    since: Since,
    /// End at this state: now, a bookmark, or a past moment
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    until: Option<Moment>,
    /// Report the difference between --since and --until as one transaction
    #[arg(long, requires = "until")]
    net: bool,
    /// Tables to report, separated by commas [default: all]
    #[arg(long, value_name = "NAMES")]
    tables: Vec<Tables>,
    /// tidemark (a line for each transaction) or debezium (a line for each row)
    #[arg(long, default_value_t)]
    format: Format,
    /// Save the cursor here after the output; a cursor in this file wins over --since
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
    /// Post each transaction to this URL instead of printing it
    #[arg(long, value_name = "URL")]
    post: Option<reqwest::Url>,
    /// File with the secret that signs posts [default: the variable TIDEMARK_WEBHOOK_SECRET]
    #[arg(long, value_name = "FILE", requires = "post")]
    secret_file: Option<PathBuf>,
}

fn parse_since(text: &str) -> anyhow::Result<Since> {
    Ok(match text.trim().parse()? {
        // A time without an offset is local here.
        Since::Moment(_) => moment::parse(text)?.into(),
        since @ (Since::Now | Since::Snapshot | Since::Cursor(_)) => since,
    })
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let webhook = |url| Webhook::new(url, args.secret_file.as_deref());
    let mut consumer = Consumer {
        webhook: args.post.clone().map(webhook).transpose()?,
        file: (args.cursor_file.as_deref().map(CursorFile::open)).transpose()?,
        unsaved: None,
        net_end: None,
        save_at: Instant::now(),
    };
    let stop = tidemark_server::stop_token().context("listen for signals")?;
    let outcome = tokio::select! {
        biased;
        () = stop.cancelled() => match args.until {
            Some(_) => Err(anyhow!("stopped before --until was reached")),
            None => Ok(()),
        },
        error = lines::closed(), if args.post.is_none() => Err(error.into()),
        outcome = consumer.run(&args) => outcome,
    };
    let cause = outcome.as_ref().err().and_then(|it| it.downcast_ref());
    if cause.map(std::io::Error::kind) == Some(ErrorKind::BrokenPipe) {
        // Without a cursor file, the reader has just seen enough.
        ensure!(
            consumer.file.is_none(),
            "the reader closed the pipe; the cursor file may be past lines that it did not handle"
        );
        return Ok(());
    }
    outcome.and(consumer.save())
}

struct Consumer {
    webhook: Option<Webhook>,
    file: Option<CursorFile>,
    /// The cursor of the last output, if the file lacks it.
    unsaved: Option<Cursor>,
    /// The end of the net change whose last part is still to come.
    net_end: Option<Bookmark>,
    save_at: Instant,
}

impl Consumer {
    async fn run(&mut self, args: &Args) -> anyhow::Result<()> {
        if self.file.is_some() && self.webhook.is_none() {
            lines::end_cut_line().context("write to standard output")?;
        }
        // An interrupted net change must reach its own end first. `--until now` is a later one by now.
        self.net_end = self.file.as_ref().and_then(CursorFile::net_end);
        if self.net_end.is_some() {
            self.follow(args).await?;
            self.save()?;
        }
        self.follow(args).await
    }

    async fn follow(&mut self, args: &Args) -> anyhow::Result<()> {
        let saved = self.file.as_ref().and_then(CursorFile::cursor);
        if let (None, Some(path)) = (saved, &args.cursor_file)
            && path.exists()
        {
            note!(
                "warning: '{}' is empty, so the stream begins at --since {}",
                path.display(),
                args.since
            );
        }
        let mut stream = open(args, saved.map_or(args.since, Since::from), self.net_end).await?;
        let is_net = args.net || self.net_end.is_some();
        let mut is_stale = false;
        loop {
            if self.webhook.is_some() || self.save_at <= Instant::now() {
                self.save()?;
            }
            // Lets a signal in, even if messages are always ready.
            tokio::task::yield_now().await;
            let event = tokio::select! {
                event = stream.next() => event,
                () = sleep_until(self.save_at), if self.unsaved.is_some() => continue,
            };
            let stays_stale =
                matches!(&event, Some(Ok(ChangeEvent::Changes(it))) if it.stale.is_some());
            let cursor = match event.transpose().map_err(|error| explain(error, args))? {
                None => return Ok(()),
                Some(ChangeEvent::Stale(reason)) => {
                    note!("changes are delayed: {reason}");
                    is_stale = true;
                    continue;
                }
                Some(ChangeEvent::Heartbeat(cursor)) => cursor,
                Some(ChangeEvent::Changes(event)) => {
                    let cursor = event.cursor;
                    let net_end =
                        (is_net && !event.last && !event.snapshot).then_some(event.bookmark);
                    match (&self.webhook, args.format) {
                        (Some(webhook), _) => {
                            let body = serde_json::to_vec(&Message::Changes(event))?;
                            webhook.post(&cursor.to_string(), body.into()).await?;
                        }
                        (None, Format::Tidemark) => lines::print(&[Message::Changes(event)])?,
                        (None, Format::Debezium) => lines::print(&event.changes)?,
                    }
                    self.net_end = net_end;
                    cursor
                }
            };
            self.unsaved = Some(cursor);
            if !stays_stale && std::mem::take(&mut is_stale) {
                note!("the stream continues");
            }
        }
    }

    fn save(&mut self) -> anyhow::Result<()> {
        if let (Some(cursor), Some(file)) = (self.unsaved.take(), &mut self.file)
            && file.cursor() != Some(cursor)
        {
            if self.webhook.is_none() {
                lines::sync().context("sync standard output")?;
            }
            file.save(cursor, self.net_end)?;
            self.save_at = Instant::now() + SAVE_EVERY;
        }
        Ok(())
    }
}

async fn open(
    args: &Args,
    since: Since,
    net_end: Option<Bookmark>,
) -> anyhow::Result<ChangeStream<RawChange>> {
    let client = args.target.client(CONNECT_WAIT)?;
    let name = match args.target.database() {
        Some(name) => name.to_owned(),
        None => match &client.list_databases().await.context("list databases")?[..] {
            [] => bail!("there is no database yet"),
            [only] => only.name.clone(),
            several => bail!("say which database with --database: {}", named(several)),
        },
    };
    let mut changes = client.database(&name).changes(since).format(args.format);
    if let Some(end) = net_end {
        changes = changes.until(end).net();
    } else if let Some(until) = args.until {
        let bookmark = match until == Moment::Ago(Duration::ZERO) {
            true => client.current_bookmark(&name).await,
            false => client.find_bookmark(&name, until).await,
        };
        let bookmark = bookmark.context("find the state of --until")?;
        if since == Since::Now && until == Moment::Ago(Duration::ZERO) {
            // The two must be the same state, also under writes.
            changes = client.database(&name).changes(bookmark).format(args.format);
        }
        changes = changes.until(bookmark);
    }
    if args.net {
        changes = changes.net();
    }
    if !args.tables.is_empty() {
        changes = changes.tables(args.tables.iter().flat_map(Tables::names));
    }
    let is_inside = matches!(since, Since::Cursor(cursor) if cursor.inside.is_some());
    let stream = changes.await.map_err(|error| match error.kind() {
        Some(FailureKind::LostCursor) if args.net && is_inside && net_end.is_none() => {
            anyhow!("{error}\nto finish a net change, give --until the bookmark of its first part")
        }
        _ => explain(error, args),
    })?;
    warn_of_missing(&client.database(&name), &args.tables).await;
    Ok(stream)
}

/// A mistyped name would look like a table without changes. It is no error, because the table may come later.
async fn warn_of_missing(database: &Database, tables: &[Tables]) {
    let session = database.session(SessionStart::Unconstrained);
    let query = session.prepare("SELECT lower(name) FROM sqlite_schema WHERE type = 'table'");
    if !tables.is_empty()
        && let Ok(existing) = query.all::<String>().await
    {
        for name in tables.iter().flat_map(Tables::names) {
            if !existing.rows.iter().any(|it| it == name) {
                note!(
                    "warning: {} has no table '{name}' at present",
                    database.name()
                );
            }
        }
    }
}

/// Adds what to do if the saved cursor cannot be served.
fn explain(error: Error, args: &Args) -> anyhow::Error {
    use FailureKind::{BadBookmark, Gone, LostCursor};
    match (&args.cursor_file, error.kind()) {
        (Some(path), Some(BadBookmark | Gone | LostCursor)) if path.exists() => anyhow!(
            "{error}\nto start over, delete '{}' and use --since snapshot",
            path.display()
        ),
        _ => error.into(),
    }
}
