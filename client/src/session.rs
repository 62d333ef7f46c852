//! Sessions, which give read-your-writes and monotonic reads across nodes.

use std::sync::Arc;

use tidemark_protocol::Statement;

use crate::error::Error;
use crate::query::{Batch, Query};
use crate::session_state::{SessionStart, SessionState};
use crate::target::Target;
use crate::transaction::Transaction;
use crate::watch::{SharedSocket, Watch};

/// A sequence of requests to one database with read-your-writes and monotonic reads, on any node. Each request carries the newest
/// bookmark (database version) that the session has seen.
///
/// Clones share the bookmark. Requests may run at the same time; their answers may arrive in any order.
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
    pub(crate) target: Target,
    state: Arc<SessionState>,
    socket: Arc<SharedSocket>,
}

impl Session {
    pub(crate) fn new(target: &Target, start: SessionStart) -> Self {
        let state = Arc::new(SessionState::new(start));
        let target = target.in_session(Arc::clone(&state));
        Self {
            socket: Arc::new(SharedSocket::new(target.clone(), Arc::clone(&state))),
            target,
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

    /// Begins an interactive transaction, for writes that depend on earlier reads. Other writers wait until it ends.
    pub async fn begin(&self) -> Result<Transaction, Error> {
        Transaction::begin(self.target.clone()).await
    }

    /// Runs `work` in an interactive transaction, and commits if `work` succeeds.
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

    /// Creates a live query, whose results are at least as new as this session's reads and writes. All live queries of a session
    /// share one WebSocket. The options of a [`Query`] are ignored.
    pub fn watch(&self, query: impl Into<Statement>) -> Watch {
        Watch::new(Arc::clone(&self.socket), query.into(), None)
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
