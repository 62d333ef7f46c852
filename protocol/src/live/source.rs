//! The interface between the gateway and a node's watched queries.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::{Body, ETag};
use crate::render::{Tally, ValueForm};
use crate::{
    Bookmark, Cause, DatabaseId, Delivered, Failure, FailureKind, Freshness, OnMiss, ReadContract,
    Statement, TableRights, Why,
};

/// Serves a node's cacheable reads and live queries. The caller must check permissions.
#[async_trait]
pub trait QuerySource: Debug + Send + Sync + 'static {
    /// Answers one query, from the cache if no write has touched the data that it read. Identical requests share one run.
    async fn read(&self, request: Read) -> Result<ReadOutcome, Failure>;

    /// Begins the live queries of one socket. Returns `None` if this node has no copy, so that the gateway must forward them.
    fn subscribe(&self, database: DatabaseId, form: ValueForm) -> Option<Box<dyn Subscription>>;
}

/// A guard on an end user's query: a statement that must succeed in every state in which the query runs.
#[derive(PartialEq, Debug)]
pub struct Precondition {
    /// The guard statement. If it fails, the query does not run, and fails with [`Self::unmet`]. That ends a watch.
    pub statement: Arc<Statement>,
    /// Statements that run before the query, in one request with it. If one fails, a watch reports that and continues.
    pub steps: Vec<Statement>,
    /// For each of `steps` that checks a `require`, the word to refuse the query with.
    pub words: Vec<Option<String>>,
    /// Whether to keep SQLite's error text out of results and ETags, because it may quote other users' rows.
    pub hides_errors: bool,
}

impl Precondition {
    /// The message that replaces every SQLite error if `hides_errors` is set.
    pub const HIDDEN_ERROR: &str = "The statement failed";

    /// SQLite's error quotes this text if a `require` does not hold. It distinguishes that from other errors of the statement.
    pub const REFUSAL: &str = "tidemark: the condition is not met";

    /// Turns the failure of a statement that checks a `require` into the refusal with its word. Other failures stay as they are.
    ///
    /// `words` has an element for each statement of the request.
    pub fn explain(failure: Failure, words: &[Option<impl AsRef<str>>]) -> Failure {
        let is_refusal =
            failure.kind == FailureKind::Sql && failure.message.contains(Self::REFUSAL);
        let at = failure.text.filter(|_| is_refusal);
        match at.and_then(|at| words.get(at)?.as_ref()) {
            Some(word) => crate::failure_texts::call_refused(word.as_ref()),
            None => failure,
        }
    }

    /// Returns the failure of a query whose precondition does not hold.
    pub fn unmet() -> Failure {
        Failure::new(FailureKind::Gone, "The statement has changed")
            .caused_by(Cause::PreconditionUnmet)
    }

    /// Whether `failure` is [`Self::unmet`].
    pub fn is_unmet(failure: &Failure) -> bool {
        failure.cause == Some(Cause::PreconditionUnmet)
    }
}

/// The end user to whom a watch's processor time is charged, also if the watch has ended meanwhile.
pub trait Payer: Debug + Send + Sync {
    /// Charges CPU time to the user. Must not block.
    fn charge(&self, time: Duration);
}

/// A read query sent by HTTP GET.
#[derive(Clone, PartialEq, Debug)]
pub struct Read {
    /// The query runs on this database.
    pub database: DatabaseId,
    /// One statement that only reads.
    pub statement: Statement,
    /// A statement that must succeed before the query runs. Set only for an end user's query.
    pub precondition: Option<Arc<Precondition>>,
    /// The tables to which the caller is limited, if any.
    pub tables: Option<Arc<TableRights>>,
    /// The form of the values in the answer.
    pub form: ValueForm,
    /// The state must not be older than what the client's session has seen.
    pub read: ReadContract,
    /// How stale the result may be. [`Freshness::At`] is served only from the cache: see [`ReadOutcome::Past`].
    pub freshness: Freshness,
    /// What to do if this node cannot satisfy `read` and `freshness` in time.
    pub on_miss: OnMiss,
    /// For a long poll: wait while the result has this ETag. Shortly before the deadline, return the unchanged result.
    pub unless: Option<ETag>,
    /// The time that the request has left.
    pub deadline: Duration,
    /// Limits how long SQLite may work on the statement.
    pub run_max: Option<Duration>,
}

/// The outcome of a [`Read`], unless the node failed to serve it.
#[derive(Clone, PartialEq, Debug)]
pub enum ReadOutcome {
    /// This node has the answer.
    Answer(ReadAnswer),
    /// The query fails in this state, for example because a `require` refuses it. The tally is empty if the failure was cached.
    Failed(Failure, Tally),
    /// The gateway must forward the request to the leader.
    Forward(Why),
    /// The read asks for a past state that is not given as a bookmark, or whose result is not cached.
    Past,
}

/// The answer to a [`Read`].
#[derive(Clone, PartialEq, Debug)]
pub struct ReadAnswer {
    /// The rows and their ETag.
    pub body: Body,
    /// A state in which the query has this answer.
    pub bookmark: Bookmark,
    /// Whether the answer depends on more than the database, such as the time.
    pub is_volatile: bool,
    /// Whether the database must stay in a jurisdiction.
    pub has_jurisdiction: bool,
    /// What the request cost. If no SQL ran for it, only `rows_returned` is set.
    pub tally: Tally,
    /// How fresh the state was, and how long the node waited for it.
    pub delivered: Delivered,
}

/// The live queries of one socket. Dropping it ends them.
#[async_trait]
pub trait Subscription: Debug + Send {
    /// Begins a watch. It replaces one with the same id. A refusal may also come later, as [`Update::Refused`].
    fn watch(&mut self, watch: Watch) -> Result<(), Failure>;

    /// Ends a watch, if there is one with this id.
    fn unwatch(&mut self, id: u64);

    /// Requests results at this bookmark or newer. Older results may still arrive first, unless none were sent yet. When a socket
    /// switches to a new subscription, call this with its last bookmark.
    fn reach(&mut self, bookmark: Bookmark) -> Result<(), Failure>;

    /// Waits for the next message. It is cancel-safe. Nothing queues: a late call gets the newest answers.
    async fn next(&mut self) -> Update;
}

/// A query to watch.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    /// The client's number for the watch.
    pub id: u64,
    /// One statement that only reads.
    pub statement: Statement,
    /// A statement that must succeed before the query runs. Set only for an end user's query.
    pub precondition: Option<Arc<Precondition>>,
    /// The tables to which the caller is limited, if any.
    pub tables: Option<Arc<TableRights>>,
    /// The account that is charged for CPU time. Set only for an end user's watch.
    pub payer: Option<Arc<dyn Payer>>,
    /// The first answer is at this bookmark or later.
    pub after: Option<Bookmark>,
    /// The ETag of the result that the client already has.
    pub etag: Option<ETag>,
    /// Whether the client accepts patches.
    pub patch: bool,
    /// Runs the query at this interval, and not after each write.
    pub every: Option<Duration>,
    /// Limits how long SQLite may work on one run.
    pub run_max: Option<Duration>,
}

/// An event from a [`Subscription`].
#[derive(Clone, PartialEq, Debug)]
pub enum Update {
    /// New answers, the reply to `reach`, or a heartbeat.
    State(State),
    /// The node has lost contact with its leader, for the given reason. Sent at once, and then in place of heartbeats.
    Stale(String),
    /// The rows read on behalf of each watch, as (watch id, rows). They count against the token's limits.
    RowsRead(Vec<(u64, u64)>),
    /// One watch has ended. The others continue.
    Refused {
        /// The client's number for the watch.
        id: u64,
        /// The reason.
        failure: Failure,
    },
    /// The subscription has ended, because this node cannot serve it any more. The gateway must route it again.
    Forward(Why),
    /// The subscription has failed, and the gateway must report that to the client.
    Failed(Failure),
}

/// A serialized `state` message, with its metadata.
#[derive(Clone, PartialEq, Debug)]
pub struct State {
    /// The whole message, on one line.
    pub json: String,
    /// The bookmark in the message.
    pub bookmark: Bookmark,
    /// The id and the ETag of each answer in the message.
    pub etags: Vec<(u64, ETag)>,
    /// The id and the failure of each answer that reports a new error. The message may hide its text.
    pub errors: Vec<(u64, Failure)>,
    /// The number of rows in the message.
    pub rows: u64,
    /// The total size of the current results of all the socket's watches.
    pub held_bytes: usize,
}
