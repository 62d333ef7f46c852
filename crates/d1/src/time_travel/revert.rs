//! The routes that revert transactions, and that preview a revert.

use axum::body::Body;
use tidemark_gateway::http::envelope;
use tidemark_host::budget::Work;
use tidemark_protocol::Operation;
use tidemark_protocol::d1::parsed;
use tidemark_protocol::revert::{RevertPreview, RevertRequest, Reverted};
use tidemark_router::forwarder::Effect;

use super::memory;
use crate::call::{Call, DatabaseCall, Reply};

pub(crate) async fn revert(call: Call<'_>, body: Body) -> Reply {
    let call = &DatabaseCall::read_open_ended(call, body).await?;
    let request: &RevertRequest = &parsed(call.body())?;
    call.at_leader(Effect::Writes, |options| async move {
        let revert = Operation::Revert(call.require_id(&options)?, request.clone());
        let reverted: Reverted = call.caller.change(revert, &options).await?;
        Ok(envelope::success(&reverted, None))
    })
    .await
}

pub(crate) async fn preview(call: Call<'_>, body: Body) -> Reply {
    let call = &DatabaseCall::read_open_ended(call, body).await?;
    let request: &RevertRequest = &parsed(call.body())?;
    call.at_leader(Effect::Reads, |options| async move {
        let database = call.require_id(&options)?;
        let preview = Operation::PreviewRevert(database, request.clone());
        let preview: RevertPreview = call.caller.ask(preview, &options).await?;
        memory::success(
            preview,
            memory::for_answer(call.gateway, database, Work::COMPARISON),
        )
    })
    .await
}
