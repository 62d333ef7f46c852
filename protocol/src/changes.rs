//! Change streams: a consumer's request, the messages that it receives, and the traits that the gateway calls.

mod cursor;
mod message;
mod request;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

use async_trait::async_trait;
use bytes::Bytes;

pub use self::cursor::{Cursor, CursorError, Inside};
pub use self::message::{Change, Column, Event, Message, Row, StreamError};
pub use self::request::{ChangesRequest, Format, Since, Tables};
use crate::history_search::CountedTables;
use crate::{Bookmark, DatabaseId, Failure, Position};

/// Opens change streams on this node. The caller must check permissions.
#[async_trait]
pub trait ChangeSource: Send + Sync + 'static {
    /// Opens a stream of the database with this UUID.
    async fn open(
        &self,
        database: DatabaseId,
        request: ChangesRequest,
    ) -> Result<OpenOutcome, Failure>;

    /// Replays the history from the state `from` until it reaches `until`, and counts the rows that each transaction changed, in
    /// one table or all. Returns the counts by the position after the transaction.
    async fn count_rows(
        &self,
        database: DatabaseId,
        (from, until): (Position, Position),
        table: Option<String>,
    ) -> Result<HashMap<Position, CountedTables>, Failure> {
        let _ = (database, from, until, table);
        Ok(HashMap::new())
    }
}

impl std::fmt::Debug for dyn ChangeSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ChangeSource")
    }
}

/// The outcome of [`ChangeSource::open`].
#[derive(Debug)]
pub enum OpenOutcome {
    /// This node serves the request.
    Stream(Box<dyn ChangeStream>),
    /// The gateway must relay the stream from the leader.
    Forward(Forward),
}

/// This node cannot serve a cursor, so the gateway must relay the stream from the database's leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Forward {
    /// This node can take over once the cursor [has reached](Cursor::has_reached) this bookmark. `None`: unknown.
    pub until: Option<Bookmark>,
}

/// One consumer's change stream. It has no queue: each message is built on demand.
#[async_trait]
pub trait ChangeStream: Send + std::fmt::Debug + 'static {
    /// Waits for the next item. It is cancel-safe. A failure, [`Item::End`] and [`Item::Forward`] end the stream.
    async fn next(&mut self) -> Result<Item, Failure>;
}

/// What a [`ChangeStream`] yields.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Item {
    /// A transaction, a part of one or of a snapshot, or a heartbeat.
    Changes {
        /// The cursor with which to resume after this message.
        cursor: Cursor,
        /// The number of changes in the message.
        rows: u64,
        /// A whole [`Message::Changes`], without a line break.
        json: Bytes,
    },
    /// This node has lost contact with the leader that it follows. The text gives the cause.
    Stale(String),
    /// The stream has reached `until`.
    End(Cursor),
    /// The stream must continue elsewhere, from the last cursor.
    Forward(Forward),
}
