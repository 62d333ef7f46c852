//! Streams of changes and live queries, which listen while the client takes its steps.

use std::rc::Rc;
use std::time::Duration;

use serde_json::Value;
use tidemark_protocol::{Bookmark, FailureKind};
use tokio::time::{Instant, sleep, timeout_at};

use super::Client;
use super::past::bookmark_in;
use crate::action::Action;
use crate::api::{ApiError, ApiRequest, is_disk_fault};
use crate::credentials::OWNER;
use crate::database::{Database, State, compare};
use crate::entrance::{items, rows};
use crate::{Violation, ensure};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A stream may show a write whose client is still waiting, for at most this long.
const SETTLE_MAX: Duration = Duration::from_secs(180);

impl Client<'_> {
    /// Listens until the faults are over. A violation comes with the name of its database.
    pub(crate) async fn listen(&self) -> Result<(), (String, Violation)> {
        let listen = async |action: Action| {
            while !self.run.is_over.get() && self.plan.actions.contains(&action) {
                sleep(self.random.millis(50..500)).await;
                let Some(database) = self.current.borrow().clone() else {
                    continue;
                };
                let _in_flight = self.run.journal.begin(action);
                let listened = match action == Action::Follow {
                    true => self.follow(&database).await,
                    false => self.watch(&database).await,
                };
                listened.map_err(|violation| (database.name.clone(), violation))?;
            }
            Ok(())
        };
        tokio::try_join!(listen(Action::Follow), listen(Action::Watch)).map(drop)
    }

    /// Continues the database's mirror for a while, and compares it with the judge after each transaction.
    async fn follow(&self, database: &Database) -> Result<(), Violation> {
        let cursor = database.mirror.borrow().cursor();
        let since = cursor.map_or("snapshot".to_owned(), |it| it.to_string());
        let request = ApiRequest::get(&database.uuid, "changes").parameter("since", &since);
        // A replica of 0.4.0 may begin the stream of a new copy with an empty snapshot.
        let may_begin_empty = self.run.cluster.has_old_nodes();
        let take = async |_: &Value, text: &[u8]| {
            let applied = database.mirror.borrow_mut().apply_json(text);
            applied.map_err(|mismatch| {
                format!(
                    "the stream of changes of {} is wrong: {mismatch}",
                    database.name
                )
            })?;
            let bookmark = database.mirror.borrow().bookmark();
            match bookmark.filter(|it| !may_begin_empty || it.claimed().seq.0 > 0) {
                Some(bookmark) => self
                    .await_state(database, bookmark)
                    .await?
                    .map_or(Ok(()), |it| self.compare_mirror(database, &it)),
                None => Ok(()),
            }
        };
        let ended = self.receive(database, request, take).await?;
        if let Some(FailureKind::Gone | FailureKind::LostCursor) = ended {
            let seen = database.mirror.take().cursor().map(|it| it.bookmark);
            return check_loss(database, ended, seen);
        }
        Ok(())
    }

    fn compare_mirror(&self, database: &Database, state: &State) -> Result<(), Violation> {
        let (mirror, session) = (database.mirror.borrow(), self.run.judge.open(&state.image));
        let tables = session
            .names("SELECT name FROM sqlite_schema WHERE name GLOB 't?' OR name = 'counter'");
        // A stream has no rows of an R*Tree, or of a search index without content.
        let rowless = session.names("SELECT name FROM sqlite_schema WHERE sql LIKE '%USING rtree%' OR sql LIKE '%fts5%content =%'");
        let mirrored = mirror
            .tables()
            .filter(|table| !rowless.iter().any(|it| it == table));
        for table in tables.iter().map(String::as_str).chain(mirrored) {
            let compared = match mirror.tables().any(|it| it == table) {
                true => session
                    .run(&mirror.select(table))
                    .and_then(|it| mirror.compare(table, &it.rows).map_err(|it| it.to_string())),
                false => Err(format!("the table {table} is missing")),
            };
            compared.map_err(|wrong| {
                format!(
                    "the stream of changes of {} is wrong in state {}: {wrong}",
                    database.name,
                    state.seq()
                )
            })?;
        }
        self.run
            .journal
            .count("states of streams of changes compared");
        Ok(())
    }

    /// Watches a query for a while. At each bookmark, the last answer must be the judge's.
    async fn watch(&self, database: &Database) -> Result<(), Violation> {
        let Some(sql) = self.watchable_query(database) else {
            return Ok(());
        };
        let request = ApiRequest::get(&database.uuid, "live")
            .parameter("sql", &sql)
            .parameter("values", "exact");
        let (mut last, mut seen) = (None, None);
        let take = async |message: &Value, _: &[u8]| {
            for answer in items(&message["answers"]) {
                last = Some(match answer.get("error") {
                    Some(error) => Err(error.to_string()),
                    None => Ok(rows(answer).map_err(|error| format!("{error:?}"))?),
                });
            }
            let (Some(found), Ok(bookmark)) = (&last, bookmark_in(&message["bookmark"])) else {
                return Ok(());
            };
            seen = Some(bookmark);
            let Some(state) = self.await_state(database, bookmark).await? else {
                return Ok(());
            };
            self.run.journal.count("states of live queries compared");
            let compared = compare(
                &sql,
                found.clone(),
                self.run.judge.open(&state.image).run(&sql),
            );
            compared.map_err(|wrong| {
                format!(
                    "a live query of {} is wrong in state {}: {wrong}",
                    database.name,
                    state.seq()
                )
            })
        };
        let ended = self.receive(database, request, take).await?;
        check_loss(database, ended, seen)
    }

    /// Passes the messages of a stream to `take` for some seconds. Returns the kind of the error that has ended it, if any.
    async fn receive(
        &self,
        database: &Database,
        request: ApiRequest,
        mut take: impl AsyncFnMut(&Value, &[u8]) -> Result<(), Violation>,
    ) -> Result<Option<FailureKind>, Violation> {
        let (node, end) = (
            self.any_node(None),
            Instant::now() + self.random.millis(500..8000),
        );
        let summary = request.summary();
        let error = match timeout_at(end, self.run.api.open(&node.url, request.token(OWNER))).await
        {
            Err(_) => return Ok(None),
            Ok(Err(error)) => error,
            Ok(Ok(mut messages)) => loop {
                match timeout_at(end, messages.next_with_text()).await {
                    Err(_) => return Ok(None),
                    Ok(Err(error)) => break error,
                    Ok(Ok((message, text))) => take(&message, &text).await.map_err(|wrong| {
                        format!(
                            "{wrong}; {summary} at {} sent {:.300}",
                            node.name,
                            message.to_string()
                        )
                    })?,
                }
            },
        };
        match error {
            ApiError::Nobody | ApiError::Silence => Ok(None),
            ApiError::Failed(kind, text) => {
                // A node that lags may not know the database yet, or may lack a table of the query.
                let usual = [
                    FailureKind::Gone,
                    FailureKind::LostCursor,
                    FailureKind::LostBookmark,
                    FailureKind::NoDatabase,
                    FailureKind::Sql,
                ];
                let is_explained = kind.retryable()
                    || usual.contains(&kind)
                    || is_disk_fault(&text)
                    || database.is_gone.get();
                ensure!(
                    is_explained,
                    "{summary} of {} at {} ends with {text}",
                    database.name,
                    node.name
                );
                Ok(Some(kind))
            }
            ApiError::Strange(text) => Err(format!("{summary} at {} gets {text}", node.name)),
        }
    }

    /// Waits until the client knows the state of a bookmark. Returns nothing if the client has given the database up first, or
    /// if a recovery has lost the state.
    async fn await_state(
        &self,
        database: &Database,
        bookmark: Bookmark,
    ) -> Result<Option<Rc<State>>, Violation> {
        let late = Instant::now() + SETTLE_MAX;
        while database.newest().seq() < bookmark.claimed().seq.0 && Instant::now() < late {
            if database.is_gone.get() {
                return Ok(None);
            }
            sleep(POLL_INTERVAL).await;
        }
        // A voter whose cell was replaced may stream a write that it has not acknowledged, and that the new cell lacks.
        let next = database
            .states_from(bookmark.claimed().seq.0)
            .into_iter()
            .next();
        if next.is_some_and(|it| it.bookmark.claimed().epoch > bookmark.claimed().epoch) {
            return Ok(None);
        }
        database
            .state_at(bookmark)
            .map(Some)
            .map_err(|wrong| format!("a stream of {} is wrong: {wrong}", database.name))
    }
}

/// Fails if a stream has ended because its last state is lost, although that state was acknowledged.
fn check_loss(
    database: &Database,
    ended: Option<FailureKind>,
    seen: Option<Bookmark>,
) -> Result<(), Violation> {
    let is_lost = matches!(
        ended,
        Some(FailureKind::LostCursor | FailureKind::LostBookmark)
    );
    let is_kept = database
        .states_from(0)
        .iter()
        .any(|it| Some(it.bookmark) == seen);
    ensure!(
        !is_lost || !is_kept || database.is_gone.get(),
        "a stream calls {seen:?} lost, which was acknowledged"
    );
    Ok(())
}
