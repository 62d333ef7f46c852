//! Starts, reports on and cancels the move of a database. The cell that has the database answers.

use axum::body::Body;
use serde_json::{Map, Value};
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_host::timestamp;
use tidemark_protocol::d1::{invalid_property, malformed};
use tidemark_protocol::placement::{Destination, MoveAction, MoveReport, MoveStatus};
use tidemark_protocol::{Failure, Operation};
use tidemark_router::forwarder::Effect;

use super::once::{RequestKind, once};
use crate::call::{Call, DatabaseCall, Reply};

/// The body limit is small: a destination is short, and parsed JSON takes many times the size of its text.
const BODY_BYTES_MAX: usize = 4 << 10;

pub(crate) async fn start(call: Call<'_>, body: Body) -> Reply {
    let action = |body: &[u8]| destination(body).map(MoveAction::Start);
    answer(call, body, action).await
}

pub(crate) async fn status(call: Call<'_>, body: Body) -> Reply {
    answer(call, body, |_| Ok(MoveAction::Status)).await
}

pub(crate) async fn cancel(call: Call<'_>, body: Body) -> Reply {
    answer(call, body, |_| Ok(MoveAction::Cancel)).await
}

async fn answer(
    call: Call<'_>,
    body: Body,
    action: fn(&[u8]) -> Result<MoveAction, Failure>,
) -> Reply {
    let caller = call.caller;
    let call = &DatabaseCall::read(call, body).await?;
    let action = &action(call.body())?;
    let work = |options| async move {
        let database = call.require_id(&options)?;
        let operation = Operation::Move(database, action.clone());
        let status: MoveStatus = caller.change(operation, &options).await?;
        let mut changed_at = None;
        if *action == MoveAction::Status {
            changed_at = caller.last_move_ms(database).await?.map(timestamp);
        }
        Ok(envelope::success(&MoveReport { status, changed_at }, None))
    };
    let asked = match action {
        MoveAction::Status => {
            let request = None;
            let work = |options| work(RequestOptions { request, ..options });
            return call.at_leader(Effect::Reads, work).await;
        }
        MoveAction::Start(_) => RequestKind::StartMove(&call.database),
        MoveAction::Cancel => RequestKind::CancelMove(&call.database),
    };
    let work = |options: RequestOptions| once(caller, options.request, asked, work(options));
    call.at_leader(Effect::Writes, work).await
}

fn destination(body: &[u8]) -> Result<Destination, Failure> {
    if body.len() > BODY_BYTES_MAX {
        return Err(malformed(&format!("it exceeds {BODY_BYTES_MAX} bytes")));
    }
    let fields = serde_json::from_slice::<Map<String, Value>>(body);
    let wanted = fields.and_then(|fields| serde_json::from_value(fields.into()));
    let wanted: Destination = wanted.map_err(|error| malformed(&error))?;
    if wanted == Destination::default() {
        let reason = "a move takes a region or a cell's number, neither given";
        return Err(invalid_property("to, cell", reason));
    }
    Ok(wanted)
}
