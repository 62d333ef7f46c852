//! Starts, reports on and cancels the move of a database. The cell that has the database answers.

use axum::extract::Request;
use axum::response::Response;
use serde_json::{Map, Value};
use tidemark_protocol::Failure;
use tidemark_protocol::placement::{Destination, MoveAction};

use super::once::{Operation, once};
use crate::database_call::DatabaseCall;
use crate::gateway::{Gateway, Shared};
use crate::http::envelope;
use crate::http::paths::{DatabasePath, invalid_property, malformed};
use crate::metrics::Route;
use crate::route::forwarder::Effect;
use crate::route::outcome::await_outcome;

/// A destination is short, and a tree of JSON takes many times its bytes.
const BODY_BYTES_MAX: usize = 4 << 10;

pub(crate) async fn start(gateway: Shared, path: DatabasePath, request: Request) -> Response {
    let action = |body: &[u8]| destination(body).map(MoveAction::Start);
    answer(&gateway, path, request, action).await
}

pub(crate) async fn status(gateway: Shared, path: DatabasePath, request: Request) -> Response {
    answer(&gateway, path, request, |_| Ok(MoveAction::Status)).await
}

pub(crate) async fn cancel(gateway: Shared, path: DatabasePath, request: Request) -> Response {
    answer(&gateway, path, request, |_| Ok(MoveAction::Cancel)).await
}

async fn answer(
    gateway: &Gateway,
    path: DatabasePath,
    request: Request,
    action: fn(&[u8]) -> Result<MoveAction, Failure>,
) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        let call = DatabaseCall::read(gateway, path, &head, body).await?;
        let action = action(call.body())?;
        let (call, action) = (&call, &action);
        let work = |request| async move {
            let (id, time) = (call.resolved()?, call.options.remaining()?);
            let status = gateway
                .node
                .move_database(id, action.clone(), request, time);
            Ok(envelope::success(&await_outcome(time, status).await?, None))
        };
        let asked = match action {
            MoveAction::Status => return call.at_leader(Effect::Reads, |_| work(None)).await,
            MoveAction::Start(_) => Operation::StartMove(&call.database),
            MoveAction::Cancel => Operation::CancelMove(&call.database),
        };
        let work = |request| once(&gateway.node, request, asked, work(request));
        call.at_leader(Effect::Writes, work).await
    };
    gateway.answer(Route::Edit, &head, work).await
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
