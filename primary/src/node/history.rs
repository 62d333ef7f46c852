//! Past states of databases, on the node that leads: naming them, and going back to them.

use std::sync::Arc;
use std::time::Duration;

use tidemark_archive::{ArchiveError, History, State};
use tidemark_history::{Archive, Gap, HistoryError, PastState};
use tidemark_host::timestamp;
use tidemark_protocol::node::{Past, Restore, Restored};
use tidemark_protocol::{
    Bookmark, BookmarkKey, Catalogue, DatabaseId, Failure, FailureKind, Position, Seq,
};
use tokio::time::{Instant, timeout_at};

use super::unfilled::is_unfilled;
use crate::cell::Primary;
use crate::failures::{deadline, no_database, not_leading, shut_down};
use crate::pipeline::Line;

/// How long to stay away while an image cannot be begun.
const BUSY_WAIT: Duration = Duration::from_secs(1);

/// What the failures of a database's history name its states by.
struct Names<'c> {
    key: &'c BookmarkKey,
    database: DatabaseId,
    /// This voter may still get from the others what it lacks.
    is_fetching: bool,
}

impl Names<'_> {
    /// Why the state at a position cannot be had.
    fn of_position(&self, position: Position, error: HistoryError) -> Failure {
        let what = format!("the state of bookmark {}", self.bookmark(position));
        self.failure(&what, error)
    }

    fn bookmark(&self, position: Position) -> Bookmark {
        Bookmark::issue(self.key, self.database, position)
    }

    /// Says that `what` was not kept, and what was.
    fn not_kept(&self, what: &str, kept: &Gap) -> Failure {
        if self.is_fetching {
            return still_fetching(&format!("{what} of database {}", self.database));
        }
        let Gap { before, after } = kept;
        let before = before.map(|before| format!("up to bookmark {}", self.bookmark(before)));
        let after = after.map(|after| format!("from bookmark {} on", self.bookmark(after)));
        let kept = match (before, after) {
            (Some(before), Some(after)) => {
                format!(
                    "; there is a gap in its history, which is kept {before}, and again {after}"
                )
            }
            (Some(one), None) | (None, Some(one)) => format!("; its history is kept {one}"),
            (None, None) => String::new(),
        };
        let text = format!(
            "{what} of database {} is not in its history{kept}",
            self.database
        );
        Failure::new(FailureKind::BadRequest, text)
    }

    fn failure(&self, what: &str, error: HistoryError) -> Failure {
        match error {
            HistoryError::Archive(ArchiveError::Gap { before, after, .. }) => {
                self.not_kept(what, &Gap { before, after })
            }
            HistoryError::Archive(ArchiveError::Unknown { .. }) => {
                self.not_kept(what, &Gap::default())
            }
            HistoryError::Stopped => shut_down(),
            error @ (HistoryError::Archive(_)
            | HistoryError::Engine(_)
            | HistoryError::Open(_)
            | HistoryError::Rebuild(_)
            | HistoryError::Busy
            | HistoryError::Large(_)) => {
                tracing::error!(database = %self.database, %error, "history cannot be read");
                let text = format!("{what} cannot be read from the history: {error}");
                Failure::new(FailureKind::Internal, text)
            }
        }
    }
}

/// Says that this voter lacks `what` for the moment.
pub(super) fn still_fetching(what: &str) -> Failure {
    let text = format!(
        "{what} is not in the leader's history yet: the leader is fetching it from the other voters. Try again"
    );
    Failure::new(FailureKind::Unavailable, text).retry_after(BUSY_WAIT)
}

impl Primary {
    fn names<'c>(&self, catalogue: &'c Catalogue, database: DatabaseId) -> Names<'c> {
        Names {
            key: catalogue.bookmark_key(),
            database,
            is_fetching: self.is_fetching_history(),
        }
    }

    /// Whether this voter has missed history, and has not yet asked each of the others for it.
    pub(super) fn is_fetching_history(&self) -> bool {
        self.has_peers() && self.archive.as_ref().is_some_and(|it| it.is_fetching())
    }

    pub(super) async fn find_bookmark(
        &self,
        database: DatabaseId,
        time_ms: u64,
        limit: Duration,
    ) -> Result<Bookmark, Failure> {
        let expires = Instant::now() + limit;
        let found = async {
            self.leading_soon().await?;
            let catalogue = self.catalogue().ok_or_else(not_leading)?;
            let line = self.listed_line(&catalogue, database, expires).await?;
            let (kept_as, position) = self.position_at(&catalogue, &line, time_ms).await?;
            Ok(Bookmark::issue(catalogue.bookmark_key(), kept_as, position))
        };
        let found = timeout_at(expires, found).await;
        found.unwrap_or_else(|_| Err(deadline(limit)))
    }

    pub(super) async fn restore_database(&self, restore: Restore) -> Result<Restored, Failure> {
        let Restore {
            database,
            to,
            request,
            deadline: limit,
        } = restore;
        let expires = Instant::now() + limit;
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        let prepared = async {
            let term = self.leading_soon().await?;
            let line = self.listed_line(&catalogue, database, expires).await?;
            let (kept_as, position) = self.past_position(&catalogue, &line, to).await?;
            line.caught_up().await;
            let state = if line.database().position() == Some(position) {
                None
            } else {
                Some(self.past_state(&catalogue, kept_as, position).await?)
            };
            Ok::<_, Failure>((term, line, (kept_as, position), state))
        };
        let prepared = timeout_at(expires, prepared).await;
        let (term, line, (kept_as, position), state) = prepared.map_err(|_| deadline(limit))??;
        let key = *catalogue.bookmark_key();
        let name = move |position| Bookmark::issue(&key, database, position);
        let past = Bookmark::issue(&key, kept_as, position);
        let Some(state) = state else {
            return Ok(Restored {
                past,
                bookmark: name(position),
                previous: name(position),
            });
        };
        let previous = move |position| name(position).text().to_vec();
        let written = line
            .restore(state, previous, request, term, (limit, expires))
            .await?;
        let previous = std::str::from_utf8(&written.rendered.results);
        let previous = previous.ok().and_then(|text| text.parse().ok());
        let previous = previous.ok_or_else(|| {
            let text = "the request id was that of another request, which took effect";
            Failure::new(FailureKind::BadRequest, text)
        })?;
        tracing::info!(%database, to = %position, now = %written.position, "database restored");
        Ok(Restored {
            past,
            bookmark: name(written.position),
            previous,
        })
    }

    pub(super) fn history(&self) -> Result<&Arc<Archive>, Failure> {
        self.archive.as_ref().ok_or_else(|| {
            let text = "no past states are kept: this cell runs with history = 0s";
            Failure::new(FailureKind::BadRequest, text)
        })
    }

    /// The UUID under which that state is kept, a former one if the database was undeleted since, and its position there.
    pub(super) async fn past_position(
        &self,
        catalogue: &Catalogue,
        line: &Line,
        past: Past,
    ) -> Result<(DatabaseId, Position), Failure> {
        match past {
            Past::Time(time_ms) => self.position_at(catalogue, line, time_ms).await,
            Past::Bookmark(bookmark) => {
                let of = |uuid| {
                    bookmark
                        .verify(catalogue.bookmark_key(), uuid)
                        .map(|position| (uuid, position))
                };
                of(line.id()).or_else(|error| {
                    let found = catalogue
                        .former(line.id())
                        .find_map(|former| of(former.uuid).ok());
                    found.ok_or_else(|| Failure::new(FailureKind::BadBookmark, error.to_string()))
                })
            }
        }
    }

    /// The line of a database that the catalogue lists. That of a branch once it has its content, which is awaited until
    /// `expires`.
    pub(super) async fn listed_line(
        &self,
        catalogue: &Catalogue,
        database: DatabaseId,
        expires: Instant,
    ) -> Result<Arc<Line>, Failure> {
        if catalogue.get(database).is_none() {
            return Err(no_database(&database.to_string()));
        }
        let line = self.line(database).await?;
        if is_unfilled(catalogue, &line) {
            self.filled(&line, expires).await?;
        }
        Ok(line)
    }

    /// Sees to it that the present state of a database can be had as a past one.
    pub(super) async fn keep_present(
        &self,
        catalogue: &Catalogue,
        database: DatabaseId,
        present: Position,
    ) -> Result<(), Failure> {
        let archive = self.history()?;
        let kept = archive.ensure_recorded(self, database, present);
        match kept.await {
            Err(error @ HistoryError::Busy) => {
                Err(Failure::new(FailureKind::Unavailable, error.to_string())
                    .retry_after(BUSY_WAIT))
            }
            kept => {
                let names = self.names(catalogue, database);
                kept.map_err(|error| names.of_position(present, error))
            }
        }
    }

    /// How many pages a past state has. Fails if it is not in the history.
    pub(super) async fn past_page_count(
        &self,
        catalogue: &Catalogue,
        database: DatabaseId,
        position: Position,
    ) -> Result<u32, Failure> {
        let names = self.names(catalogue, database);
        let count = move |history: &History| history.page_count(position);
        let count = self.history()?.read(database, count).await;
        count.map_err(|error| names.of_position(position, error))
    }

    /// The past state, proved by its checksum. Its file has no name any more.
    pub(super) async fn past_state(
        &self,
        catalogue: &Catalogue,
        database: DatabaseId,
        position: Position,
    ) -> Result<State, Failure> {
        let names = self.names(catalogue, database);
        let built = self.history()?.build_state(database, position).await;
        built.map_err(|error| names.of_position(position, error))
    }

    /// The past state, to be read.
    pub(super) async fn past_copy(
        &self,
        catalogue: &Catalogue,
        database: DatabaseId,
        position: Position,
    ) -> Result<Arc<PastState>, Failure> {
        let options = self.config.engine.clone();
        let names = self.names(catalogue, database);
        let copy = self
            .history()?
            .past_state(database, position, options)
            .await;
        copy.map_err(|error| names.of_position(position, error))
    }

    /// The newest state at this time.
    async fn position_at(
        &self,
        catalogue: &Catalogue,
        line: &Line,
        time_ms: u64,
    ) -> Result<(DatabaseId, Position), Failure> {
        let archive = self.history()?;
        let what = format!("the state at {}", timestamp(time_ms));
        let database = uuid_at(catalogue, line.id(), time_ms).map_err(|created| {
            let text = format!(
                "{what} does not exist: database {} was made at {created}",
                line.id()
            );
            Failure::new(FailureKind::BadRequest, text)
        })?;
        let names = self.names(catalogue, database);
        let since_ms = archive.since_ms();
        line.caught_up().await;
        let present = (database == line.id()).then_some(present(line)?);
        match archive
            .position_at(database, time_ms, since_ms, present)
            .await
        {
            Ok(Ok(position)) => match catalogue.origin(database) {
                // A branch had its first state from the moment it was made, though the transaction came later.
                Some(origin) if position.seq == Seq::ZERO => Ok((database, origin.first())),
                Some(_) | None => Ok((database, position)),
            },
            Ok(Err(kept)) => Err(names.not_kept(&what, &kept)),
            Err(error) => Err(names.failure(&what, error)),
        }
    }
}

/// The UUID that a database had at this time. Fails with the time at which it was first made, if that was later.
fn uuid_at(
    catalogue: &Catalogue,
    database: DatabaseId,
    time_ms: u64,
) -> Result<DatabaseId, jiff::Timestamp> {
    let own = catalogue
        .get(database)
        .map(|entry| (database, &entry.created_at));
    let former = catalogue
        .former(database)
        .map(|former| (former.uuid, &former.created_at));
    let mut found = Ok(database);
    for (uuid, created) in own.into_iter().chain(former) {
        match created.parse::<jiff::Timestamp>() {
            Ok(created) if i128::from(time_ms) < i128::from(created.as_millisecond()) => {
                found = Err(created)
            }
            _ => return Ok(uuid),
        }
    }
    found
}

/// The newest state that readers see.
pub(super) fn present(line: &Line) -> Result<Position, Failure> {
    line.database().position().ok_or_else(|| {
        let text = format!("the copy of database {} on this node is damaged", line.id());
        Failure::new(FailureKind::Damaged, text)
    })
}
