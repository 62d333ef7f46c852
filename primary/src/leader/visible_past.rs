//! Finds past states, and keeps those from before a token was made away from it.
//!
//! A token sees the state that was the newest at [`Call::since_ms`], and all later ones. Where the history cannot tell, it is refused.

use std::sync::Arc;

use tidemark_catalogue::Catalogue;
use tidemark_engine::genesis_position;
use tidemark_host::{Deadline, timestamp};
use tidemark_moves::past::{FoundState, Search};
use tidemark_protocol::node::{HistoryList, HistoryQuery};
use tidemark_protocol::{Call, DatabaseId, Failure, FailureKind, Moment};

use super::Leader;
use crate::failures::within;
use crate::pipeline::DatabaseHandle;
use crate::stall_timeout::step_deadline;

impl Leader<'_> {
    /// Opens a database and finds a past state that the caller may see, or without a moment the
    /// present one.
    pub(super) async fn find_past(
        &self,
        uuid: DatabaseId,
        moment: impl Into<Option<Moment>>,
        call: Call,
    ) -> Result<(Arc<Catalogue>, Arc<DatabaseHandle>, FoundState), Failure> {
        let deadline = step_deadline(Deadline::of(&call));
        let found = async {
            let (catalogue, handle) = self.open(uuid, deadline).await?;
            let search = &mut Search::new(&*self.history, deadline);
            let Some(at) = moment.into() else {
                let found = self.history.present(&catalogue, &handle, search).await?;
                return Ok((catalogue, handle, found));
            };
            let found = self.history.find(&catalogue, &handle, at, search).await?;
            if call.since_ms > 0 {
                Box::pin(self.check_visible(&catalogue, &handle, &found, at, call)).await?;
            }
            Ok((catalogue, handle, found))
        };
        within(deadline, found).await?
    }

    /// Fails unless the caller may see `found`, which is the state at the moment `at`.
    async fn check_visible(
        &self,
        catalogue: &Catalogue,
        handle: &Arc<DatabaseHandle>,
        found: &FoundState,
        at: Moment,
        call: Call,
    ) -> Result<(), Failure> {
        let deadline = step_deadline(Deadline::of(&call));
        let known = [Some(genesis_position()), handle.database().position()];
        if is_visible(&found.stay.created_at, call)
            || (found.stay.uuid == handle.uuid() && known.contains(&Some(found.position)))
        {
            return Ok(());
        }
        let archive = self.history.archive();
        let horizon_ms = archive.map_err(|_| too_early(call))?.horizon_ms();
        let since = Moment::Time(call.since_ms.max(horizon_ms));
        let search = &mut Search::new(&*self.history, deadline);
        let may_see = match self.history.find(catalogue, handle, since, search).await {
            Ok(first) => {
                first.stay.uuid == found.stay.uuid && found.position.reached(&first.position)
            }
            Err(failure) if failure.kind != FailureKind::BadRequest => return Err(failure),
            // A gap or a wrong clock hides the token's first state, so go by the transaction that has led to this one.
            Err(_) => {
                let query = HistoryQuery {
                    until: Some(at),
                    schema_only: false,
                    limit: 1,
                };
                let list = self.history.list(catalogue, handle, query, deadline);
                let entries = list.await?.entries;
                entries.iter().any(|it| is_visible(&it.time, call))
            }
        };
        match may_see {
            true => Ok(()),
            false if call.since_ms < horizon_ms => {
                let text = "that state is no longer in the history";
                Err(Failure::new(FailureKind::Gone, text))
            }
            false => Err(too_early(call)),
        }
    }

    /// Lists the transactions that the caller may see. It fails instead of presenting a whole history as empty.
    pub(crate) async fn list_history(
        &self,
        uuid: DatabaseId,
        query: HistoryQuery,
        call: Call,
    ) -> Result<HistoryList, Failure> {
        if query.until.is_some() && call.since_ms > 0 {
            self.find_past(uuid, query.until, call).await?;
        }
        let deadline = Deadline::of(&call);
        let (catalogue, handle) = self.open(uuid, deadline).await?;
        let list = self.history.list(&catalogue, &handle, query, deadline);
        let mut list = list.await?;
        let was_empty = list.entries.is_empty();
        list.entries.retain(|it| is_visible(&it.time, call));
        match list.entries.is_empty() && !was_empty && query.until.is_none() {
            true => Err(too_early(call)),
            false => Ok(list),
        }
    }
}

/// Whether the caller may see what happened at this time, which is in ISO 8601.
pub(super) fn is_visible(time: &str, call: Call) -> bool {
    let time_ms = || time.parse::<Moment>().ok()?.time_ms(0);
    call.since_ms == 0 || time_ms().is_some_and(|it| it > call.since_ms)
}

pub(super) fn too_early(call: Call) -> Failure {
    let text = format!(
        "The token opens no state from before it was made, at {}: use an older token, or one that was made with --history",
        timestamp(call.since_ms)
    );
    Failure::new(FailureKind::Forbidden, text)
}
