//! The routes that create a database from a template.

use axum::body::Body;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::templates::{ensure_at_leader, place};
use tidemark_protocol::Operation;
use tidemark_protocol::d1::CreateBody;
use tidemark_protocol::template::{FromTemplate, no_template};
use tidemark_router::forwarder::Effect;

use crate::call::{Call, Reply};
use crate::databases::{check_own_cell, info_response};
use crate::once::{RequestKind, add_digest, once};

/// Creates a database from the template that the body names.
pub(crate) async fn create(call: Call<'_>, body: Body) -> Reply {
    let (gateway, caller, head) = (call.gateway, call.caller, call.head);
    let mut options = RequestOptions::read_open_ended(&head.headers)?;
    let body = gateway.read_body(head, body, &options).await?;
    add_digest(&mut options, "create", &body.bytes);
    let asked = CreateBody::parse(&body.bytes)?;
    let wanted = asked.cell;
    let (plain, from) = (&asked.clone().validate()?, &FromTemplate::new(asked)?);
    let cell = place(gateway, caller, head, from, wanted, &options).await?;
    let work = |options: RequestOptions| async move {
        if let Err(misplaced) = check_own_cell(gateway, plain, wanted) {
            // If the template is missing, the request has come to the home only in case it is a retry.
            let (directory, template) = (&gateway.directory, &from.template);
            let is_missing = directory.has_cells()
                && directory.find(template, options.deadline).await?.is_none();
            return Err(match is_missing {
                true => no_template(template),
                false => misplaced,
            });
        }
        let create = Operation::CreateFrom(from.clone());
        caller.change(create, &options).await.map(info_response)
    };
    let asked = RequestKind::Create(&from.name);
    let work = |options: RequestOptions| once(caller, options.request, asked, work(options));
    let route = gateway.route_to(caller, cell);
    route
        .at_leader(head, &body.bytes, Effect::Writes, &options, work)
        .await
}

/// Creates a database from the template of the request's token, unless it exists.
pub(crate) async fn ensure(call: Call<'_>, _: Body) -> Reply {
    let head = call.head;
    let options = RequestOptions::read_open_ended(&head.headers)?;
    ensure_at_leader(call.gateway, call.caller, head, call.name()?, &options).await
}
