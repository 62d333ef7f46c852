//! The database that `tidemark changes` follows, and the requests for its change streams.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use tidemark_client::{
    ChangeSet, ChangeStream, Client, Cursor, Database, Error, FailureKind, Moment, Past,
    SessionStart, Since,
};
use tidemark_protocol::Bookmark;
use tidemark_protocol::changes::{ChangesRequest, Format, Inside, Tables};
use tidemark_protocol::table_rights::LISTING;

use super::{Args, RawChange};
use crate::output::named;
use crate::terminal::note;

/// The timeout of the first connection. Later reconnects have no timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const TABLE_NAMES: &str = "SELECT lower(name) FROM sqlite_schema WHERE type = 'table'";

pub(super) struct Source<'a> {
    args: &'a Args,
    client: Client,
    database: Database,
}

/// The changes that are still to come in one stream.
pub(super) struct Range {
    pub(super) since: Since,
    pub(super) until: Option<Bookmark>,
    pub(super) net: bool,
    pub(super) tables: Option<Tables>,
    /// Whether this range is the snapshot of tables that were added since the cursor was saved.
    pub(super) adds_tables: bool,
}

impl<'a> Source<'a> {
    pub(super) async fn connect(args: &'a Args) -> anyhow::Result<Self> {
        let client = args.target.client(CONNECT_TIMEOUT)?;
        let name = match args.target.database() {
            Some(name) => name.to_owned(),
            None => match &client.list_databases().await.context("list databases")?[..] {
                [] => bail!("there is no database yet"),
                [only] => only.name.clone(),
                several => bail!("say which database with --database: {}", named(several)),
            },
        };
        let database = client.database(&name);
        Ok(Self {
            args,
            client,
            database,
        })
    }

    pub(super) fn format(&self) -> Format {
        self.args.format
    }

    /// Returns the range from `since` to the state that `--until` names now.
    pub(super) async fn range(
        &self,
        mut since: Since,
        tables: Option<Tables>,
    ) -> anyhow::Result<Range> {
        let name = self.database.name();
        let ends_now = self.args.until == Some(Moment::Ago(Duration::ZERO));
        let until = match self.args.until {
            None => None,
            Some(_) if ends_now => Some(self.client.current_bookmark(name).await),
            Some(until) => Some(self.client.find_bookmark(name, until).await),
        };
        let until = until.transpose().context("find the state of --until")?;
        if let (Since::Now, Some(until), true) = (since, until, ends_now) {
            // `--since now` and `--until now` must be the same state, even with concurrent writes.
            since = until.into();
        }
        if let (Since::Moment(moment), true) = (since, self.args.net && self.args.post.is_some()) {
            // Resolve `--since` to a bookmark, so that it can be saved in the cursor file before the first post.
            let bookmark = self.client.find_bookmark(name, moment).await;
            since = bookmark.context("find the state of --since")?.into();
        }
        Ok(Range {
            since,
            until,
            net: self.args.net,
            tables,
            adds_tables: false,
        })
    }

    pub(super) async fn open(
        &self,
        range: &Range,
        part_bytes: Option<u64>,
    ) -> anyhow::Result<ChangeStream<RawChange>> {
        let mut changes = self.database.changes(range.since).format(self.format());
        if let Some(until) = range.until {
            changes = changes.until(until);
        }
        if range.net {
            changes = changes.net();
        }
        if let Some(tables) = &range.tables {
            changes = changes.tables(tables.names());
        }
        if let Some(bytes) = part_bytes {
            changes = changes.part_bytes(bytes);
        }
        // Resuming a `--net` range needs its end. The cursor file stores that, but a cursor passed to `--since` does not.
        let lacks_end = range.net
            && range.since == self.args.since
            && matches!(range.since, Since::Cursor(cursor) if cursor.inside.is_some());
        changes.await.map_err(|error| match error.kind() {
            Some(FailureKind::LostCursor) if lacks_end => {
                anyhow!(
                    "{error}\nto finish a net change, give --until the bookmark of its first part"
                )
            }
            _ => self.explain(error),
        })
    }

    /// Returns the cursor just before `event`. A run that resumes from it receives `event` again.
    pub(super) fn cursor_before(
        &self,
        event: &ChangeSet<RawChange>,
        range: &Range,
    ) -> Option<Cursor> {
        match range.since {
            Since::Cursor(cursor) => Some(cursor),
            // Not needed for a snapshot of added tables, whose state the saved cursor names already.
            Since::Snapshot if !range.adds_tables => {
                let request = ChangesRequest {
                    net: range.net,
                    tables: range.tables.clone(),
                    format: self.format(),
                    ..ChangesRequest::default()
                };
                let inside = Inside {
                    is_snapshot: true,
                    count: 0,
                    request_check: request.check(),
                    state_check: Inside::check_of(event.bookmark.claimed()),
                };
                Some(Cursor {
                    bookmark: event.bookmark,
                    inside: Some(inside),
                })
            }
            // The cursor of a non-final part has the bookmark of the state before the transaction.
            Since::Now | Since::Moment(_) if !event.last => Some(event.cursor.bookmark.into()),
            Since::Snapshot | Since::Now | Since::Moment(_) => None,
        }
    }

    /// Whether a cursor is inside a snapshot of exactly these tables.
    pub(super) fn is_in_snapshot_of(&self, cursor: Cursor, tables: &Tables) -> bool {
        let request = ChangesRequest {
            since: cursor.into(),
            tables: Some(tables.clone()),
            format: self.format(),
            ..ChangesRequest::default()
        };
        cursor.is_in_snapshot() && request.validate().is_ok()
    }

    /// Returns the names of the user's tables in a past state.
    pub(super) async fn tables_at(&self, state: Bookmark) -> anyhow::Result<Vec<String>> {
        let sql = format!("{TABLE_NAMES} AND name NOT GLOB 'sqlite_*'");
        let query = self.database.prepare(sql).at(Past::Bookmark(state));
        let names = query
            .all::<String>()
            .await
            .map_err(|error| self.explain(error));
        Ok(names.context("list the tables at the saved cursor")?.rows)
    }

    /// Returns the tables that the token may read, if it is limited to tables.
    pub(super) async fn open_tables(&self) -> anyhow::Result<Option<Tables>> {
        let session = self.database.session(SessionStart::Unconstrained);
        let listed = session
            .prepare(LISTING)
            .all::<(String, String, String)>()
            .await?;
        let is_open = |it: &(_, String, String)| it.1 == "table" && it.2.contains("data_read");
        let names = Vec::from_iter(listed.rows.into_iter().filter(is_open).map(|it| it.0));
        Ok((!names.is_empty())
            .then(|| Tables::new(names))
            .transpose()?)
    }

    /// Fails if a table does not exist and the stream ends now, for good. Otherwise it warns, as the
    /// table may be created later, or have been dropped.
    pub(super) async fn check_tables(&self, tables: Option<&Tables>) -> anyhow::Result<()> {
        let ends_now =
            self.args.until == Some(Moment::Ago(Duration::ZERO)) && self.args.cursor_file.is_none();
        let start = if ends_now {
            SessionStart::Primary
        } else {
            SessionStart::Unconstrained
        };
        let session = self.database.session(start);
        if let Some(tables) = tables
            && let Ok(existing) = session.prepare(TABLE_NAMES).all::<String>().await
        {
            for name in tables.names() {
                if !existing.rows.iter().any(|it| it == name) {
                    let text = format!("{} has no table '{name}'", self.database.name());
                    ensure!(
                        !ends_now,
                        "{text}: correct --tables, or give --until a bookmark"
                    );
                    note!("warning: {text} at present");
                }
            }
        }
        Ok(())
    }

    /// Adds a hint to the error if the node cannot continue from the saved cursor.
    pub(super) fn explain(&self, error: Error) -> anyhow::Error {
        use FailureKind::{BadBookmark, Gone, LostCursor};
        match (&self.args.cursor_file, error.kind()) {
            (Some(path), Some(BadBookmark | Gone | LostCursor)) if path.exists() => anyhow!(
                "{error}\nto start over, delete '{}' and use --since snapshot",
                path.display()
            ),
            _ => error.into(),
        }
    }
}
