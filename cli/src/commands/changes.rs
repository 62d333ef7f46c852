//! `tidemark changes` prints the changes of a database as JSON lines, or posts them to a webhook.
//!
//! The cursor file stores where the next run resumes. It advances only after a message is delivered, so a crash can repeat changes
//! but not lose them. On a signal, the command stops between two messages and saves the cursor. A pipe does not tell what
//! its reader has handled, so no cursor is kept for one.
//!
//! A webhook post that is repeated after a crash must have the same content and id. So its inputs are saved before it is sent: the
//! bookmark of a snapshot, the end of a `--net` range, and the size limit.

mod cursor_file;
mod lines;
mod message_id;
mod source;
mod webhook;

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use serde_json::value::RawValue;
use tidemark_client::{ChangeEvent, ChangeSet, Cursor, Moment, Since};
use tidemark_protocol::Bookmark;
use tidemark_protocol::changes::{Format, Message, Tables};
use tidemark_server::config::Size;
use tokio::time::{Instant, sleep_until};

use self::cursor_file::CursorFile;
use self::message_id::message_id;
use self::source::{Range, Source};
use self::webhook::{PostOutcome, Webhook};
use super::transfer::Target;
use crate::moment;
use crate::terminal::note;

/// The minimum interval between cursor saves when printing. An fsync for each line would be too slow.
const SAVE_INTERVAL: Duration = Duration::from_millis(200);

/// A change as unparsed JSON from the node.
type RawChange = Box<RawValue>;

/// The arguments of `tidemark changes`.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Database, by name or UUID; wins over --database
    #[arg(value_name = "DATABASE")]
    name: Option<String>,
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
    /// Save the cursor here after the output, which must be no pipe; a cursor in this file wins over --since
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
    /// Post each transaction to this URL instead of printing it
    #[arg(long, value_name = "URL")]
    post: Option<reqwest::Url>,
    /// File with the secret that signs posts [default: the variable TIDEMARK_WEBHOOK_SECRET]
    #[arg(long, value_name = "FILE", requires = "post")]
    secret_file: Option<PathBuf>,
    /// Post a larger transaction in parts of at most this size; it is halved if the receiver answers 413
    #[arg(long, value_name = "BYTES", requires = "post", default_value = "64KiB")]
    post_size: Size,
}

fn parse_since(text: &str) -> anyhow::Result<Since> {
    Ok(match text.trim().parse()? {
        // Parse again, so that a time without a UTC offset means local time.
        Since::Moment(_) => moment::parse(text)?.into(),
        since @ (Since::Now | Since::Snapshot | Since::Cursor(_)) => since,
    })
}

pub(crate) async fn run(mut args: Args) -> anyhow::Result<()> {
    args.target.override_database(args.name.take());
    let names = args.tables.iter().flat_map(Tables::names);
    let tables = (!args.tables.is_empty()).then(|| Tables::new(names));
    let tables = tables.transpose().context("--tables")?;
    ensure!(
        args.cursor_file.is_none() || args.post.is_some() || !lines::is_pipe()?,
        "--cursor-file cannot know which lines the reader of a pipe or socket has handled, so the next run could skip changes. \
         Append the output to a file with >>, use --post, or let the reader store each line's cursor and pass it to --since"
    );
    let webhook = |url| Webhook::new(url, args.secret_file.as_deref());
    let mut consumer = Consumer {
        webhook: args.post.clone().map(webhook).transpose()?,
        file: (args.cursor_file.as_deref().map(CursorFile::open)).transpose()?,
        open_tables: None,
        unsaved: None,
        net_end: None,
        save_at: Instant::now(),
        part_bytes: args.post.is_some().then_some(args.post_size.0),
        later_part_bytes: None,
    };
    // Keep the last run's size limit so that a repeated post is identical, unless the user has lowered --post-size.
    let last_size = consumer.file.as_ref().and_then(CursorFile::post_size);
    if let Some(bytes) = last_size.filter(|bytes| Some(*bytes) < consumer.part_bytes) {
        consumer.later_part_bytes = consumer.part_bytes.replace(bytes);
    }
    let stop = tidemark_server::stop_token().context("listen for signals")?;
    let outcome = tokio::select! {
        biased;
        () = stop.cancelled() => match args.until {
            Some(_) => Err(anyhow!("stopped before --until was reached")),
            None => Ok(()),
        },
        error = lines::closed(), if args.post.is_none() => Err(error.into()),
        outcome = consumer.run(&args, tables) => outcome,
    };
    let cause = outcome.as_ref().err().and_then(|it| it.downcast_ref());
    // A reader that has enough, such as `head`, is no error.
    if consumer.file.is_none() && cause.map(std::io::Error::kind) == Some(ErrorKind::BrokenPipe) {
        return Ok(());
    }
    outcome.and(consumer.save())
}

struct Consumer {
    webhook: Option<Webhook>,
    file: Option<CursorFile>,
    /// The tables that a stream without `--tables` has, if the token opens only some. A renewed token may open more.
    open_tables: Option<Tables>,
    /// The cursor of the last output, if it is not saved yet.
    unsaved: Option<Cursor>,
    /// The bookmark at which the most recent net change (`--net`) ends.
    net_end: Option<Bookmark>,
    save_at: Instant,
    /// The size limit of a webhook post.
    part_bytes: Option<u64>,
    /// A raised `--post-size`, which replaces `part_bytes` after the first transaction, as that one may be a retry.
    later_part_bytes: Option<u64>,
}

impl Consumer {
    async fn run(&mut self, args: &Args, tables: Option<Tables>) -> anyhow::Result<()> {
        if self.file.is_some() && self.webhook.is_none() {
            lines::end_partial_line().context("write to standard output")?;
        }
        let source = Source::connect(args).await?;
        if self.file.is_some() && tables.is_none() {
            self.open_tables = source.open_tables().await?;
        }
        // If the last run stopped inside a `--net` range, finish it first. Use its saved end, as `--until now` has moved on.
        self.net_end = self.file.as_ref().and_then(CursorFile::net_end);
        if let (Some(end), Some(cursor)) = (self.net_end, self.saved_cursor()) {
            let range = Range {
                since: cursor.into(),
                until: Some(end),
                net: true,
                tables: match cursor.inside {
                    Some(_) => tables.clone(),
                    // Added tables get their snapshot afterwards.
                    None => self.file.as_ref().and_then(CursorFile::tables).cloned(),
                },
                adds_tables: false,
            };
            self.follow(&source, range).await?;
            self.save()?;
            self.net_end = None;
        }
        self.add_tables(
            &source,
            self.open_tables.clone().or(tables.clone()).as_ref(),
        )
        .await?;
        if let (None, Some(path)) = (self.saved_cursor(), &args.cursor_file)
            && path.exists()
        {
            ensure!(
                args.since != Since::Now,
                "'{}' is empty, so changes may be skipped. Say where to begin with --since, or delete it to begin now",
                path.display()
            );
        }
        let since = self.saved_cursor().map_or(args.since, Since::from);
        let range = source.range(since, tables).await?;
        self.follow(&source, range).await
    }

    fn saved_cursor(&self) -> Option<Cursor> {
        self.file.as_ref()?.cursor()
    }

    /// Sends a snapshot, as of the saved cursor, of the tables that were added to `--tables` since the last run.
    async fn add_tables(
        &mut self,
        source: &Source<'_>,
        wanted: Option<&Tables>,
    ) -> anyhow::Result<()> {
        let old_tables = self.file.as_ref().and_then(CursorFile::tables);
        let (Some(cursor), Some(old_tables)) = (self.saved_cursor(), old_tables) else {
            return Ok(());
        };
        let mut names = match wanted {
            Some(wanted) => wanted.names().map(str::to_owned).collect(),
            None => source.tables_at(cursor.bookmark).await?,
        };
        names.retain(|name| !old_tables.contains(name));
        if names.is_empty() {
            return Ok(());
        }
        let added = Tables::new(names).context("the added tables: add fewer at a time")?;
        // A cursor in mid-message can only be resumed if it is in a snapshot of exactly these tables.
        ensure!(
            cursor.inside.is_none() || source.is_in_snapshot_of(cursor, &added),
            "cannot add the tables {added} while the saved cursor is inside a transaction or a snapshot: \
             run the command with the flags of its last run and --until now first"
        );
        note!("sending the rows of the added tables first: {added}");
        let range = Range {
            since: cursor.inside.map_or(Since::Snapshot, |_| cursor.into()),
            until: Some(cursor.bookmark),
            net: false,
            tables: Some(added),
            adds_tables: true,
        };
        if let Some(file) = &mut self.file {
            file.set_pending_tables(wanted.cloned());
        }
        self.follow(source, range).await?;
        self.save()
    }

    async fn follow(&mut self, source: &Source<'_>, mut range: Range) -> anyhow::Result<()> {
        let mut stream = source.open(&range, self.part_bytes).await?;
        if !range.adds_tables {
            source.check_tables(range.tables.as_ref()).await?;
            if let Some(file) = &mut self.file {
                file.save_tables(range.tables.clone().or(self.open_tables.clone()))?;
            }
        }
        let mut is_stale = false;
        loop {
            if self.webhook.is_some() || self.save_at <= Instant::now() {
                self.save()?;
            }
            // Yield, so that a stop signal is handled even if messages are always ready.
            tokio::task::yield_now().await;
            let event = tokio::select! {
                event = stream.next() => event,
                () = sleep_until(self.save_at), if self.unsaved.is_some() => continue,
            };
            let stays_stale =
                matches!(&event, Some(Ok(ChangeEvent::Changes(it))) if it.stale.is_some());
            let has_ended = matches!(&event, Some(Ok(ChangeEvent::Changes(it))) if it.last);
            let cursor = match event.transpose().map_err(|error| source.explain(error))? {
                None => return Ok(()),
                Some(ChangeEvent::Stale(reason)) => {
                    note!("changes are delayed: {reason}");
                    is_stale = true;
                    continue;
                }
                Some(ChangeEvent::Heartbeat(cursor)) => cursor,
                // The added tables do not exist yet.
                Some(ChangeEvent::Changes(it)) if range.adds_tables && it.changes.is_empty() => {
                    it.cursor
                }
                Some(ChangeEvent::Changes(event)) => {
                    let cursor = event.cursor;
                    self.net_end = (range.net && !event.snapshot).then_some(event.bookmark);
                    if let Some(bytes) = self.part_bytes {
                        self.save_before_post(source.cursor_before(&event, &range), bytes)?;
                    }
                    if !self.deliver(event, &range, source.format()).await? {
                        drop(stream);
                        stream = source.open(&range, self.part_bytes).await?;
                        continue;
                    }
                    cursor
                }
            };
            range.since = cursor.into();
            self.unsaved = Some(cursor);
            if !stays_stale && std::mem::take(&mut is_stale) {
                note!("the stream continues");
            }
            if has_ended && let Some(bytes) = self.later_part_bytes.take() {
                self.part_bytes = Some(bytes);
                self.save()?;
                drop(stream);
                stream = source.open(&range, self.part_bytes).await?;
            }
        }
    }

    /// Prints or posts the message that follows `range.since`. Returns false if it must be asked for again, in smaller parts.
    async fn deliver(
        &mut self,
        event: ChangeSet<RawChange>,
        range: &Range,
        format: Format,
    ) -> anyhow::Result<bool> {
        let (Some(webhook), Some(part_bytes)) = (&self.webhook, self.part_bytes) else {
            match format {
                Format::Tidemark => lines::print(&[Message::Changes(event)])?,
                Format::Debezium => lines::print(&event.changes)?,
            }
            return Ok(true);
        };
        let id = message_id(&event, range, format)?;
        let (cursor, count) = (event.cursor, event.changes.len());
        let body = serde_json::to_vec(&Message::Changes(event))?;
        let bytes = body.len() as u64;
        if webhook.post(&id, body.into()).await? == PostOutcome::Accepted {
            return Ok(true);
        }
        if count <= 1 {
            bail!(
                "the webhook answered 413 to a post of {bytes} bytes with a single change, which cannot be split: \
                 raise the receiver's limit and run the command again. To skip that change instead, \
                 put {cursor} into the cursor file or --since"
            );
        }
        ensure!(
            bytes <= part_bytes,
            "the webhook answered 413 to a post of {bytes} bytes, and the node does not send smaller parts: \
             raise the receiver's limit"
        );
        let half = bytes / 2;
        note!(
            "the webhook answered 413 to a post of {bytes} bytes; continuing with --post-size {half}"
        );
        (self.part_bytes, self.later_part_bytes) = (Some(half), None);
        Ok(false)
    }

    fn save_before_post(&mut self, before: Option<Cursor>, bytes: u64) -> anyhow::Result<()> {
        self.unsaved = before;
        self.save()?;
        self.file
            .as_mut()
            .map_or(Ok(()), |file| file.save_post_size(bytes))
    }

    fn save(&mut self) -> anyhow::Result<()> {
        let (Some(cursor), Some(file)) = (self.unsaved.take(), &mut self.file) else {
            return Ok(());
        };
        let net_end = self.net_end.filter(|end| !cursor.has_reached(end));
        if !file.has_saved(cursor, net_end) {
            if self.webhook.is_none() {
                lines::sync().context("sync standard output")?;
            }
            file.save(cursor, net_end)?;
            self.save_at = Instant::now() + SAVE_INTERVAL;
        }
        Ok(())
    }
}
