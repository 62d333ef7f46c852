//! Moves a database to another cell.

use std::time::Duration;

use reqwest::Method;
use tidemark_protocol::FailureKind;
use tidemark_protocol::placement::{CellId, Destination, MoveReport, MoveState, MoveStatus};
use tokio::time::{sleep, timeout};

use crate::client::Client;
use crate::error::Error;
use crate::transport::Effect;

/// The interval for polling a move doubles from `POLL_MIN` to `POLL_MAX`.
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(500);

/// The destination of a move. A string converts to a region.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum MoveTo {
    /// Any cell in this region, such as `weur`.
    Region(String),
    /// The cell of this number.
    Cell(CellId),
}

impl<R: Into<String>> From<R> for MoveTo {
    fn from(region: R) -> Self {
        Self::Region(region.into())
    }
}

impl Client {
    /// Begins to move a database, unless it is already at or moving to `to`. The cluster finishes the move without the client. The
    /// database stays in use, and keeps its name, UUID and bookmarks.
    ///
    /// ```no_run
    /// # async fn example(client: tidemark_client::Client) -> Result<(), tidemark_client::Error> {
    /// let begun = client.move_database("shop", "weur").await?;
    /// let limit = std::time::Duration::from_secs(600);
    /// client.wait_for_move("shop", begun, limit, |status| println!("{} bytes", status.copied_bytes)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn move_database(
        &self,
        name_or_uuid: &str,
        to: impl Into<MoveTo>,
    ) -> Result<MoveStatus, Error> {
        let mut destination = Destination::default();
        match to.into() {
            MoveTo::Region(region) => {
                let region = region
                    .parse()
                    .map_err(|error| Error::config(format!("{error}")))?;
                destination.region = Some(region);
            }
            MoveTo::Cell(cell) => destination.cell = Some(cell),
        }
        let path = self.database_path(name_or_uuid, Some("move"))?;
        self.post_for_result(path, &destination, self.deadline())
            .await
    }

    /// Reports where a database is, and how far its newest move has come.
    pub async fn move_status(&self, name_or_uuid: &str) -> Result<MoveStatus, Error> {
        Ok(self.last_move(name_or_uuid).await?.status)
    }

    /// Like [`Client::move_status`], with the time of that move.
    pub async fn last_move(&self, name_or_uuid: &str) -> Result<MoveReport, Error> {
        let path = self.database_path(name_or_uuid, Some("move"))?;
        self.call(&self.new_call(Method::GET, path, Effect::None))
            .await?
            .result()
    }

    /// Cancels a move. The state is [`MoveState::Refused`] if it was cancelled, or [`MoveState::Done`] if it was too late.
    pub async fn cancel_move(&self, name_or_uuid: &str) -> Result<MoveStatus, Error> {
        let path = self.database_path(name_or_uuid, Some("move"))?;
        self.call(&self.new_call(Method::DELETE, path, Effect::Possible))
            .await?
            .result()
    }

    /// Waits until a database is no longer moving, and reports to `progress` meanwhile. `known` is what
    /// [`Self::move_database`] or [`Self::move_status`] returned.
    ///
    /// If the move was refused or cancelled, this fails with the reason. After `limit` it fails with
    /// [`FailureKind::Deadline`], and the move continues.
    pub async fn wait_for_move(
        &self,
        name_or_uuid: &str,
        known: MoveStatus,
        limit: Duration,
        mut progress: impl FnMut(&MoveStatus),
    ) -> Result<MoveStatus, Error> {
        let mut obstacle = None;
        let polling = async {
            let (mut newest, mut pause) = (Ok::<_, Error>(known), POLL_MIN);
            loop {
                match newest {
                    Ok(status) => match status.state {
                        MoveState::None | MoveState::Done => return Ok(status),
                        MoveState::Refused => {
                            let text =
                                format!("database {name_or_uuid} stays in {}", status.region);
                            return Err(failure(FailureKind::BadRequest, text, status.reason));
                        }
                        MoveState::Queued | MoveState::Copying => {
                            progress(&status);
                            obstacle = status.reason;
                        }
                    },
                    // Keep polling: a move survives a cell's outage.
                    Err(error) if error.kind().is_some_and(FailureKind::retryable) => {
                        obstacle = Some(error.to_string());
                    }
                    Err(error) => return Err(error),
                }
                sleep(pause).await;
                pause = POLL_MAX.min(pause * 2);
                newest = self.move_status(name_or_uuid).await;
            }
        };
        timeout(limit, polling).await.unwrap_or_else(|_| {
            let text = format!(
                "the move of database {name_or_uuid} has not ended within {limit:?}, and continues"
            );
            Err(failure(FailureKind::Deadline, text, obstacle))
        })
    }
}

fn failure(kind: FailureKind, text: String, reason: Option<String>) -> Error {
    match reason {
        Some(reason) => Error::failed(kind, format!("{text}: {reason}")),
        None => Error::failed(kind, text),
    }
}
