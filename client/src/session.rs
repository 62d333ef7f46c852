//! Sessions: requests that each see at least what the earlier ones saw.

use std::sync::Arc;

use tidemark_protocol::{Bookmark, Statement};
use tokio::sync::watch;

use crate::connection::Connection;
use crate::error::Error;
use crate::query::{Batch, Query};
use crate::target::Target;
use crate::transaction::Transaction;
use crate::watch::{SharedSocket, Watch};

/// How fresh the first read of a session must be.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum SessionStart {
    /// Whatever the nearest node has: fastest, possibly old.
    #[default]
    Unconstrained,
    /// Everything committed so far: the first request goes to the primary.
    Primary,
    /// Not before this state: the bookmark of an earlier session, perhaps another process's.
    Bookmark(String),
}

/// A chain of requests to one database, each carrying the newest bookmark of those before it: it reads
/// its own writes and never goes back in time, at whatever node each request arrives.
///
/// Clones share the chain. Requests may run at the same time; their answers may arrive in any order.
///
/// ```no_run
/// # async fn example(database: tidemark_client::Database) -> Result<(), tidemark_client::Error> {
/// use tidemark_client::SessionStart;
///
/// let session = database.session(SessionStart::Unconstrained);
/// session.prepare("INSERT INTO visits (page) VALUES (?)").bind("/home").run().await?;
/// // Any replica answers this, and it counts the visit above.
/// let visits: Option<i64> = session.prepare("SELECT count(*) FROM visits").first().await?;
///
/// // The reader may go on in another process.
/// let cookie = session.bookmark();
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Session {
    target: Target,
    state: Arc<SessionState>,
}

impl Session {
    pub(crate) fn new(target: &Target, start: SessionStart) -> Self {
        let state = Arc::new(SessionState::new(start));
        Self {
            target: target.in_session(Arc::clone(&state)),
            state,
        }
    }

    /// A statement, to be given values and run.
    pub fn prepare(&self, sql: impl Into<String>) -> Query {
        Query::new(self.target.clone(), sql.into())
    }

    /// Statements to be run as one transaction: all or none.
    pub fn batch<S: Into<Statement>>(&self, statements: impl IntoIterator<Item = S>) -> Batch {
        Batch::new(&self.target, statements)
    }

    /// SQL text of any number of statements, run as one transaction.
    pub fn exec(&self, sql: impl Into<String>) -> Batch {
        Batch::of_text(&self.target, sql.into())
    }

    /// Begins a transaction that stays open, for a program that decides by what it reads what it writes. Other writers
    /// wait until it ends.
    pub async fn begin(&self) -> Result<Transaction, Error> {
        Transaction::begin(self.target.clone()).await
    }

    /// Does `work` within a transaction that stays open, and commits it if that succeeds.
    ///
    /// ```no_run
    /// # async fn example(session: tidemark_client::Session) -> Result<(), tidemark_client::Error> {
    /// let number: i64 = session
    ///     .transaction(async |transaction| {
    ///         let last = transaction.run(session.prepare("SELECT max(number) FROM invoices")).await?;
    ///         let next = last.typed::<Option<i64>>()?.rows[0].unwrap_or(0) + 1;
    ///         transaction.run(session.prepare("INSERT INTO invoices (number) VALUES (?)").bind(next)).await?;
    ///         Ok(next)
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn transaction<T>(
        &self,
        work: impl AsyncFnOnce(&mut Transaction) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut transaction = self.begin().await?;
        match work(&mut transaction).await {
            Ok(done) => transaction.commit().await.map(|()| done),
            Err(error) => {
                // Report the first error. If the rollback does not arrive, the node rolls back by itself.
                let _ = transaction.roll_back().await;
                Err(error)
            }
        }
    }

    /// Opens a connection whose statements are a part of this session. Nothing is sent.
    pub fn connect(&self) -> Connection {
        Connection::new(self.target.clone())
    }

    /// Makes a live query. Its answers include what this session has written and read. All watches of a session share one
    /// socket. As in a batch, only the statement of a [`Query`] counts, and not its options.
    pub fn watch(&self, query: impl Into<Statement>) -> Watch {
        Watch::new(self.clone(), query.into(), None)
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    pub(crate) fn state(&self) -> Arc<SessionState> {
        Arc::clone(&self.state)
    }

    /// The newest state this session has seen, as text: another session can start from it. `None` before the first answer of a
    /// session that did not start from a bookmark.
    pub fn bookmark(&self) -> Option<String> {
        self.state.newest()
    }
}

/// What the clones of a session share.
#[derive(Debug)]
pub(crate) struct SessionState {
    start: SessionStart,
    /// The greatest bookmark seen. Text order is age order.
    newest: watch::Sender<Option<String>>,
    pub(crate) socket: SharedSocket,
}

impl SessionState {
    fn new(start: SessionStart) -> Self {
        // A text that is no bookmark could be greater than every real one and would then hide them
        // all. It is sent once, so that the server judges it, and forgotten at the first answer.
        let newest = match &start {
            SessionStart::Bookmark(text) if text.parse::<Bookmark>().is_ok() => Some(text.clone()),
            SessionStart::Bookmark(_) | SessionStart::Unconstrained | SessionStart::Primary => None,
        };
        Self {
            start,
            newest: watch::Sender::new(newest),
            socket: SharedSocket::default(),
        }
    }

    /// The value of `x-d1-bookmark` for the next request.
    pub(crate) fn constraint(&self) -> String {
        self.newest().unwrap_or_else(|| match &self.start {
            SessionStart::Unconstrained => "first-unconstrained".to_owned(),
            SessionStart::Primary => "first-primary".to_owned(),
            SessionStart::Bookmark(text) => text.clone(),
        })
    }

    /// Takes note of an answer's bookmark. Answers may arrive out of order, so the greatest counts.
    pub(crate) fn observe(&self, bookmark: &str) {
        self.newest.send_if_modified(|newest| {
            let is_newer = newest.as_deref().is_none_or(|held| held < bookmark);
            if is_newer {
                *newest = Some(bookmark.to_owned());
            }
            is_newer
        });
    }

    pub(crate) fn bookmark(&self) -> Option<Bookmark> {
        self.newest.borrow().as_deref()?.parse().ok()
    }

    /// Returns a receiver that wakes when the bookmark moves.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.newest.subscribe()
    }

    /// Whether the session's start asks for something that no bookmark stands for yet.
    pub(crate) fn needs_first_request(&self) -> bool {
        self.start != SessionStart::Unconstrained && self.bookmark().is_none()
    }

    fn newest(&self) -> Option<String> {
        self.newest.borrow().clone()
    }
}
