//! Where a request about imports or exports is answered: where the database's newest state is.
//!
//! Any read at the primary says so, and has the bookmark of that state; a node that cannot do it passes the
//! request on, or looks for the one that can. Only an export can ask for less: see [`open_export`].

use axum::response::Response;
use tidemark_protocol::render::RowShape;
use tidemark_protocol::{Bookmark, DatabaseId, Failure, Freshness, OnMiss, ReadContract};

use crate::ask::Ask;
use crate::call::Call;
use crate::forward::Effect;
use crate::query::{Job, Ran, any_read};

/// Where a request is answered.
pub(super) enum Opened {
    /// Here, and this is the state that was asked for.
    Here(DatabaseId, Bookmark),
    /// There, in these words.
    Elsewhere(Response),
}

/// Finds the node that answers a request.
pub(super) async fn open(call: &Call<'_>, effect: Effect) -> Result<Opened, Failure> {
    open_by(ReadContract::Primary, call, effect).await
}

/// Like [`open`], but keeps the export here for a client that takes any state: `first-unconstrained`, and stale on a miss.
pub(super) async fn open_export(call: &Call<'_>, effect: Effect) -> Result<Opened, Failure> {
    let Ask {
        read,
        freshness,
        on_miss,
        ..
    } = call.ask;
    let takes_any = (
        ReadContract::FirstUnconstrained,
        Freshness::Any,
        OnMiss::Stale,
    );
    if (read, freshness, on_miss) == takes_any {
        return open_by(read, call, effect).await;
    }
    open(call, effect).await
}

async fn open_by(read: ReadContract, call: &Call<'_>, effect: Effect) -> Result<Opened, Failure> {
    let ask = Ask { read, ..call.ask };
    let job = Job {
        head: call.head,
        body: call.body(),
        ask: &ask,
        database: &call.database,
        effect,
        shape: RowShape::Arrays.into(),
        parse: any_read,
    };
    match job.run(call.gateway).await? {
        Ran::Elsewhere(response) => Ok(Opened::Elsewhere(response)),
        Ran::Here(answer) => Ok(Opened::Here(call.resolved()?, answer.bookmark)),
        Ran::Misshaped(failure, _) => Err(failure),
    }
}
