//! The Rust client of Tidemark: sessions that pass bookmarks along automatically.
//!
//! Tidemark keeps one primary and many replicas of each SQLite database. A [`Session`] lets any replica
//! answer and still reads its own writes: each answer names the state it was read from as a *bookmark*,
//! and each request carries the newest one seen.
//!
//! ```no_run
//! use tidemark_client::{Client, Error, SessionStart};
//!
//! #[derive(serde::Deserialize, Debug)]
//! struct Customer {
//!     id: i64,
//!     name: String,
//!     email: Option<String>,
//! }
//!
//! # async fn example() -> Result<(), Error> {
//! let client = Client::builder("http://127.0.0.1:8787").token("secret").build()?;
//! client.create_database("shop").await?;
//!
//! let session = client.database("shop").session(SessionStart::Unconstrained);
//! session.exec("CREATE TABLE customers (id INTEGER PRIMARY KEY, name TEXT, email TEXT)").await?;
//! session
//!     .prepare("INSERT INTO customers (name, email) VALUES (?, ?)")
//!     .bind("Ada")
//!     .bind(None::<String>)
//!     .run()
//!     .await?;
//! let customers = session.prepare("SELECT * FROM customers").all::<Customer>().await?;
//! println!("{:?}, read in {:?}", customers.rows, customers.meta.served_by_region);
//! # Ok(())
//! # }
//! ```
//!
//! # Values
//!
//! Values travel without loss: integers with all 64 bits, reals as reals, blobs as bytes. Anything that
//! is `Into<`[`Value`]`>` can be bound; rows come back as any type that serde can deserialize, or as
//! [`Value`]s from [`Query::raw`].
//!
//! # Errors
//!
//! ```no_run
//! # async fn example(session: tidemark_client::Session) {
//! use tidemark_client::{Error, FailureKind};
//!
//! match session.prepare("INSERT INTO orders (id) VALUES (7)").run().await {
//!     Ok(outcome) => println!("stored, {} row", outcome.meta.changes),
//!     // Nothing happened. The kind says what to do about it.
//!     Err(Error::Failed { kind: FailureKind::Sql, message, .. }) => println!("refused: {message}"),
//!     // It may have happened. Sent again under the same id it counts once.
//!     Err(Error::Unknown { request, .. }) => println!("ask again with {request}"),
//!     Err(error) => println!("{error}"),
//! }
//! # }
//! ```
//!
//! # Retries
//!
//! Every request has an id, the same in each attempt, and the primary deduplicates by it. So the client retries, until the deadline,
//! when no connection could be made, when a node is overloaded or unavailable, when a replica is behind, and even when contact was
//! lost after sending. Between tries it waits with growing, jittered pauses and at least as long as the server asks. With several
//! node URLs it fails over to the next, at once where that can help, and abandons an unresponsive node.
//!
//! # The nearest node
//!
//! ```no_run
//! # async fn example() -> Result<(), tidemark_client::Error> {
//! use tidemark_client::Client;
//!
//! let client = Client::builder("https://db.example").token("secret").nearest().build()?;
//! for node in client.look_around().await {
//!     println!("{} {:?} {:?}", node.url, node.region, node.round_trip);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! With [`ClientBuilder::nearest`] the client starts from the given URLs. It learns which nodes the cluster has, measures how far
//! they are, and uses the nearest healthy one. It fails over to the next, and switches back once the nearest recovers. Sessions keep
//! their guarantees, because each request carries the bookmark. An address that leads nowhere, or to a different node, is not used
//! and gets no token.
//!
//! # Changes and live queries
//!
//! [`Database::changes`] streams every changed row. [`Session::watch`] streams the answers of a query. Both reconnect by
//! themselves, to any node.
//!
//! # Placement
//!
//! In a cluster of several cells, [`NewDatabase`] chooses where a database takes its writes, and [`Client::move_database`]
//! changes that while it is in use.
//!
//! # Operating a cluster
//!
//! A [`NodeClient`] checks health, measures load, reads the audit trail, revokes tokens, changes the cell, and runs imports and exports.
//!
//! # Features
//!
//! `tls`: `https://` URLs, through rustls, with the system's root certificates or those that
//! `ClientBuilder::root_certificates` is given. Off by default.

#![warn(missing_docs)]

mod admin;
mod answer;
mod answer_body;
mod answer_stream;
mod builder;
mod changes;
mod client;
mod connection;
mod database;
mod discovery;
mod erasure;
mod error;
mod hrana;
mod in_doubt;
mod liveness;
mod moves;
mod node_client;
mod node_selection;
mod nodes;
mod pools;
mod query;
mod reconnect;
mod request_body;
mod row;
mod session;
mod session_state;
mod target;
mod time_travel;
#[cfg(feature = "tls")]
mod tls;
mod transaction;
mod transfer;
mod transport;
mod unread_rows;
mod watch;

pub use tidemark_protocol::attributes::DatabaseAccess;
pub use tidemark_protocol::cell::{
    CellRefusal, CellRefusalCode, RemoveAnswer, RemoveRequest, TransferAnswer, TransferRequest,
};
pub use tidemark_protocol::changes::{
    Change, Column, Cursor, CursorError, Event as ChangeSet, Format as ChangeFormat, Row, Since,
};
pub use tidemark_protocol::contract::Past;
pub use tidemark_protocol::d1::{ReadReplication, ReplicationMode};
pub use tidemark_protocol::difference::{
    CompareQuery, Comparison, ObjectDifference, RestoreChanges, RowCounts, RowDifference,
};
pub use tidemark_protocol::dump::DumpOptions;
pub use tidemark_protocol::erasure::{Branches, Erasure, NamedDatabase, Remains};
pub use tidemark_protocol::exact_json::ExactJson;
pub use tidemark_protocol::history_search::{
    ChangeKind, ChangedTable, FoundTransaction, HistoryGap, HistorySearch, SearchResult,
};
pub use tidemark_protocol::index_advice::{IndexAdvice, SuggestedIndex};
pub use tidemark_protocol::load::{DatabaseLoad, Load, LoadOrder, LoadReport};
pub use tidemark_protocol::node::{
    DatabaseStatus, Difference, HistoryEntry, HistoryQuery, Integrity, NodeStatus, ReplicaStatus,
    RevokedToken, Role, SchemaChange, SchemaEdit, SchemaEditKind, Verification,
};
pub use tidemark_protocol::pattern::MatchedDatabase;
pub use tidemark_protocol::placement::{CellId, MoveReport, MoveState, MoveStatus};
pub use tidemark_protocol::revert::{
    OnConflict, RevertConflict, RevertCounts, RevertPreview, RevertRequest, Reverted, RevertedTable,
};
pub use tidemark_protocol::usage::{DatabaseUsage, Usage, UsageOfDay};
pub use tidemark_protocol::{
    Bookmark, Delivered, FailureKind, Moment, MomentError, OnMiss, Reads, RequestId, ShortBookmark,
    Statement, Value, Why,
};

pub use crate::admin::{DatabaseInfo, NewDatabase};
pub use crate::answer::{Answers, Meta, Outcome, QueryResult, RawResult, ServedBy};
pub use crate::answer_stream::AnswerStream;
pub use crate::builder::{
    ACCOUNT_DEFAULT, ANSWER_BYTES_MAX_DEFAULT, BACKOFF_MAX_DEFAULT, BACKOFF_MIN_DEFAULT,
    CONNECT_WAIT_DEFAULT, ClientBuilder, LOOK_EVERY_DEFAULT,
};
pub use crate::changes::{ChangeEvent, ChangeStream, Changes, TypedRow};
pub use crate::client::Client;
pub use crate::connection::{Connection, Progress, TransactionState};
pub use crate::database::Database;
pub use crate::error::Error;
pub use crate::moves::MoveTo;
pub use crate::node_client::{AuditQuery, NodeClient, NodeError, Rejection};
pub use crate::nodes::KnownNode;
pub use crate::query::{Batch, Query};
pub use crate::session::Session;
pub use crate::session_state::SessionStart;
pub use crate::time_travel::Restored;
pub use crate::transaction::Transaction;
pub use crate::transfer::{ExportFrom, ExportRequest, ImportRequest, JobReport, JobStatus};
pub use crate::unread_rows::{UnreadResult, UnreadRows};
pub use crate::watch::{LiveAnswer, Watch, WatchEvent};
