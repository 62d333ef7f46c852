//! The route `live`: a WebSocket, or server-sent events for one query.

mod socket;
mod watches;
mod wire;

use std::sync::Arc;

use axum::extract::Request;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::response::Response;
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use tidemark_gateway::access::{Caller, Credential};
use tidemark_gateway::http::cors;
use tidemark_gateway::http::header::FORWARDED_BY;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::{NamePath, check_database, parse_query, variables};
use tidemark_gateway::http::sockets::SUBSCRIBER_BYTES;
use tidemark_gateway::http::web_socket::Upgrade;
use tidemark_gateway::metrics::Route;
use tidemark_protocol::d1::invalid_property;
use tidemark_protocol::integers;
use tidemark_protocol::live::{ETag, WatchMessage};
use tidemark_protocol::render::ValueForm;
use tidemark_protocol::{Bookmark, Failure, FailureKind, ReadContract};

pub(crate) use self::socket::user::open_user_socket;
pub(super) use self::socket::user::parse as parse_user_message;
use self::watches::Watches;
use super::message::Message;
use super::response::{
    Framing, last_event_id, make_retryable, mark_long_lived, refusal, stream_response,
};
use crate::api::{LiveGateway, Shared};

/// The watch id in the messages of a single-query stream.
const SINGLE_WATCH_ID: u64 = 1;

pub(crate) async fn live(gateway: Shared, path: NamePath, request: Request) -> Response {
    let (mut head, _) = request.into_parts();
    let upgrade = Upgrade::of(&mut head).await.ok();
    let mut credential = gateway.credential(&head);
    // Accept the upgrade without a token: a browser sends it in a message, and cannot see why an upgrade failed.
    let awaits_token = upgrade.is_some()
        && !head.headers.contains_key(AUTHORIZATION)
        && !head.headers.contains_key(FORWARDED_BY)
        && gateway
            .recheck(&mut credential)
            .is_err_and(|it| it.kind == FailureKind::Unauthenticated);
    let caller = &gateway.caller_of(Route::Live, &credential.clone().for_name_lookup());
    let work = begin(&gateway, caller, path, upgrade, &head, &credential);
    if awaits_token {
        let counted = gateway.metrics.begin(Route::Live);
        let work = Box::pin(async {
            gateway.wait_for_catalogue(&head).await?;
            work.await
        });
        let response = work.await.unwrap_or_else(|it| refusal(&it));
        counted.answered(response.status().as_u16());
        return gateway.with_served_by(response);
    }

    let mut response = gateway.answer_as(refusal, caller, &head, work).await;
    make_retryable(&head.headers, &mut response);
    if credential.query().is_some() {
        cors::allow_any(&mut response);
    }
    response
}

async fn begin(
    gateway: &Arc<LiveGateway>,
    caller: &Caller<'_>,
    path: NamePath,
    upgrade: Option<Upgrade>,
    head: &Parts,
    credential: &Credential,
) -> Result<Response, Failure> {
    let name = variables(path)?;
    check_database(&name)?;
    let options = RequestOptions::read(&head.headers)?;
    let (watch, form) = parameters(head)?;
    if watch.is_some() == upgrade.is_some() {
        return Err(invalid_property(
            "sql",
            "either pass a query, or open a WebSocket and send it there",
        ));
    }
    let permit = gateway.sockets.take(SUBSCRIBER_BYTES)?;
    let mut watches = Watches::new(gateway, name, form.unwrap_or(options.form));
    if let Some(mut watch) = watch {
        if let ReadContract::Bookmark(session) = options.read {
            watch.after.get_or_insert(session);
        }
        // Check the query and the token early, so that a refusal need not wait until a source node is found.
        let mut statement = watch
            .parse(watches.form, &gateway.admission.limits().query)?
            .statement;
        let for_query = credential.clone().for_query(&mut statement);
        gateway.caller_of(Route::Live, &for_query).check_token()?;
        watches.watch(watch, credential.clone())?;
    }
    if options.forwarded {
        watches.admit(credential.clone())?;
    }
    if (options.forwarded || upgrade.is_none())
        && let Some(redirect) = watches.open(caller, credential, head).await?
    {
        return Ok(redirect);
    }
    let database = watches.search.uuid;
    let response = match upgrade {
        Some(upgrade) => socket::upgrade(upgrade, watches, credential.clone(), None, None),
        None => stream_one_query(watches, head, &options).await?,
    };
    Ok(mark_long_lived(response, permit, database))
}

/// Waits for the first message, so that a query which is refused gets an HTTP status.
async fn stream_one_query(
    watches: Box<Watches>,
    head: &Parts,
    options: &RequestOptions,
) -> Result<Response, Failure> {
    let backlog = watches.search.gateway.backlog.clone();
    let step = |mut watches: Box<Watches>| async {
        let message = match watches.next().await {
            Ok(Message::Error(_, failure)) | Err(failure) => failure.into(),
            Ok(message) => message,
        };
        Some((message, watches))
    };
    let mut messages = stream::unfold(watches, step).boxed();
    let first = options
        .deadline
        .timeout(messages.next())
        .await
        .unwrap_or(None);
    if let Some(Message::Error(_, failure)) = first {
        return Err(failure);
    }
    let framing = Framing::accepted(&head.headers).unwrap_or(Framing::Events);
    Ok(stream_response(
        backlog,
        stream::iter(first).chain(messages).boxed(),
        framing,
        false,
    ))
}

/// Parses the query and the value encoding from the URL.
pub(super) fn parameters(
    head: &Parts,
) -> Result<(Option<WatchMessage>, Option<ValueForm>), Failure> {
    #[derive(Deserialize)]
    struct Parameters {
        sql: Option<String>,
        params: Option<String>,
        values: Option<String>,
        after: Option<Bookmark>,
        etag: Option<ETag>,
        #[serde(default)]
        patch: bool,
        every: Option<String>,
    }

    let query = head.uri.query().unwrap_or_default();
    let url: Parameters = parse_query(query)?;
    let params = integers::from_slice(url.params.as_deref().unwrap_or("[]").as_bytes());
    let params = params.map_err(|error| invalid_property("params", error))?;
    let resumed = last_event_id(&head.headers)?;
    let watch = url.sql.map(|sql| WatchMessage {
        id: SINGLE_WATCH_ID,
        sql,
        params,
        after: resumed.map(|it| it.bookmark).or(url.after),
        // Ignore the URL's ETag on resume: the client may have received newer rows since.
        etag: url.etag.filter(|_| resumed.is_none()),
        patch: url.patch,
        every: url.every,
        token: None,
    });
    Ok((watch, url.values.as_deref().map(value_form).transpose()?))
}

fn value_form(text: &str) -> Result<ValueForm, Failure> {
    match text {
        "d1" => Ok(ValueForm::D1),
        "exact" => Ok(ValueForm::Exact),
        _ => Err(invalid_property("values", "expected 'exact' or 'd1'")),
    }
}
