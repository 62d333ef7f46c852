//! The WebSocket of an app's end user. It allows only live queries on the app's named statements.
//!
//! Each socket rechecks its own token: when the token expires, and before sending each message. If the signing key is withdrawn or
//! the database is suspended, no more data is sent, and the socket closes by the next heartbeat.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::Error as _;
use serde_json::value::RawValue;
use tidemark_apps::{App, Work};
use tidemark_gateway::access::Credential;
use tidemark_gateway::http::header::FORWARDED_BY;
use tidemark_gateway::http::paths::{NamePath, variables};
use tidemark_gateway::http::sockets::SUBSCRIBER_BYTES;
use tidemark_gateway::http::web_socket::Upgrade;
use tidemark_gateway::metrics::Route;
use tidemark_protocol::d1::malformed;
use tidemark_protocol::live::{ClientMessage, ETag, WatchMessage};
use tidemark_protocol::render::ValueForm;
use tidemark_protocol::{Bookmark, Failure, FailureKind};
use tokio_tungstenite::tungstenite::Message as Frame;

use super::Connection;
use crate::api::{LiveGateway, Shared};
use crate::apps::{UserRequest, failure, subscription};
use crate::watch::live::watches::Watches;
use crate::watch::message::Message;
use crate::watch::response::mark_long_lived;
use crate::watch::tokens::check_restrictions;

/// Estimated CPU time per message and per signature check. It counts against the user's limit, which stops floods.
const MESSAGE_TIME: Duration = Duration::from_micros(50);
const SIGNATURE_TIME: Duration = Duration::from_micros(200);
/// The token's expiry is rechecked at least this often, because the wall clock may have changed.
const TIMER_MAX: Duration = Duration::from_secs(3600);

/// Opens the socket. A browser sends its token in the first message, and another node in the header.
pub(crate) async fn open_user_socket(
    gateway: Shared,
    path: NamePath,
    request: Request,
) -> Response {
    let (mut head, _) = request.into_parts();
    let upgrade = Upgrade::of(&mut head)
        .await
        .map_err(|_| malformed(&"this path takes only a WebSocket"));
    let has_token =
        head.headers.contains_key(AUTHORIZATION) || head.headers.contains_key(FORWARDED_BY);
    let begin = async {
        let app = gateway.apps.find(&variables(path)?)?;
        let upgrade = upgrade?;
        if !has_token {
            gateway.wait_for_catalogue(&head).await?;
            let permit = gateway.sockets.take(SUBSCRIBER_BYTES)?;
            // The database name stays empty until the token arrives. No source is searched for before then.
            let watches = Watches::new(&gateway, String::new(), ValueForm::Exact);
            let greeting = claims_if_asked(&app, &head);
            let response =
                super::upgrade(upgrade, watches, Credential::none(), Some(app), greeting);
            gateway
                .metrics
                .begin(Route::Live)
                .answered(response.status().as_u16());
            return Ok(gateway.with_served_by(mark_long_lived(response, permit, None)));
        }
        let visit = UserRequest::begin(&gateway, &app.name, &head).await?;
        Ok(with_token(&gateway, &visit, &head, upgrade).await)
    };
    begin
        .await
        .unwrap_or_else(|it| failure::refuse(&gateway, Route::Live, &head, &it))
}

async fn with_token(
    gateway: &Arc<LiveGateway>,
    visit: &UserRequest,
    head: &Parts,
    upgrade: Upgrade,
) -> Response {
    let (caller, credential) = (&visit.caller(gateway, Route::Live, head), &visit.credential);
    let work = async {
        let permit = gateway.sockets.take(SUBSCRIBER_BYTES)?;
        let mut watches = Watches::new(gateway, visit.user.database.clone(), ValueForm::Exact);
        watches.admit(credential.clone())?;
        if head.headers.contains_key(FORWARDED_BY)
            && let Some(redirect) = watches.open(caller, credential, head).await?
        {
            return Ok(redirect);
        }
        let (database, app) = (watches.search.uuid, Arc::clone(&visit.user.app));
        let greeting = claims_if_asked(&app, head);
        Ok(mark_long_lived(
            super::upgrade(upgrade, watches, credential.clone(), Some(app), greeting),
            permit,
            database,
        ))
    };
    failure::answer(gateway, caller, head, work).await
}

/// Returns the message that lists the app's claims, only on request: other clients may not support its type.
fn claims_if_asked(app: &App, head: &Parts) -> Option<Bytes> {
    let is_asked = head.uri.query()?.split('&').any(|it| it == "claims=true");
    is_asked.then(|| format!(r#"{{"type":"claims","claims":{}}}"#, app.claims_json).into())
}

/// Reads a user's message. Only its `watch` differs from that of other clients.
pub(crate) fn parse(text: &str) -> serde_json::Result<ClientMessage> {
    #[derive(Deserialize)]
    struct Head {
        r#type: String,
    }
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Watch<'a> {
        #[serde(rename = "type")]
        _type: serde::de::IgnoredAny,
        id: u64,
        name: String,
        #[serde(borrow)]
        args: Option<&'a RawValue>,
        after: Option<Bookmark>,
        etag: Option<ETag>,
        #[serde(default)]
        patch: bool,
    }

    match serde_json::from_str::<Head>(text)?.r#type.as_str() {
        "watch" => {
            let Watch {
                id,
                name,
                args,
                after,
                etag,
                patch,
                ..
            } = serde_json::from_str(text)?;
            Ok(ClientMessage::Watch(WatchMessage {
                after,
                etag,
                patch,
                ..subscription::message(id, name, args)
            }))
        }
        "hello" | "token" | "unwatch" | "reach" => serde_json::from_str(text),
        _ => Err(serde_json::Error::custom(
            "the type is none of hello, token, watch, unwatch and reach",
        )),
    }
}

impl Connection {
    /// Like [`Self::receive`], but it may wait for the issuer's keys.
    pub(super) async fn receive_from_user(
        &mut self,
        app: &Arc<App>,
        frame: Frame,
    ) -> Result<Vec<Message>, Failure> {
        let mut replies = Vec::new();
        self.charge(MESSAGE_TIME + subscription::time_to_send(4 * frame.len()))?;
        for message in self.decode(frame, parse, &mut replies)? {
            self.charge(MESSAGE_TIME)?;
            let is_first = !std::mem::replace(&mut self.has_begun, true);
            match message {
                ClientMessage::Hello { .. } if !is_first => {
                    return Err(malformed(&"hello must be the first message"));
                }
                ClientMessage::Hello {
                    token: Some(token), ..
                }
                | ClientMessage::Token { id: None, token } => {
                    self.take_token(app, Some(&token)).await?;
                }
                ClientMessage::Hello { token: None, .. } if self.credential.user().is_none() => {
                    self.take_token(app, None).await?;
                }
                _ if self.credential.user().is_none() => return Err(failure::no_token()),
                ClientMessage::Hello { token: None, .. } => {}
                ClientMessage::Reach { bookmark } => self.watches.reach(bookmark)?,
                ClientMessage::Unwatch { id } => self.unwatch(id),
                ClientMessage::Watch(watch) => {
                    let id = watch.id;
                    self.unwatch(id);
                    let begun = self.watches.watch(watch, self.credential.clone());
                    replies.extend(begun.err().map(|failure| Message::Error(Some(id), failure)));
                }
                ClientMessage::Token { id: Some(_), .. } | ClientMessage::Changes { .. } => {
                    return Err(malformed(&"a user's socket does not take this message"));
                }
            }
        }
        match self.credential.user() {
            None if !replies.is_empty() => Err(failure::no_token()),
            Some(_) | None => Ok(replies),
        }
    }

    /// Admits the socket's user, or renews the token. Without a token the user is a visitor.
    async fn take_token(&mut self, app: &Arc<App>, token: Option<&str>) -> Result<(), Failure> {
        let gateway = Arc::clone(&self.watches.search.gateway);
        self.charge(SIGNATURE_TIME)?;
        let user = match token {
            Some(token) => {
                app.verify(token, gateway.environment.clock.unix_ms())
                    .await?
            }
            None => app.visitor().ok_or_else(failure::no_token)?,
        };
        let is_same = self.credential.user().map(|old| old.claims == user.claims);
        let database = user.database.clone();
        let credential = Credential::of_user(token, user);
        match is_same {
            Some(true) => self.watches.renew_own(&credential)?,
            Some(false) => {
                return Err(Failure::new(
                    FailureKind::Unauthenticated,
                    "The token has another user or other claims: open a new socket",
                ));
            }
            None => {
                self.watches = Watches::new(&gateway, database, ValueForm::Exact);
                self.watches.admit(credential.clone())?;
            }
        }
        self.credential = credential;
        Ok(())
    }

    fn charge(&self, time: Duration) -> Result<(), Failure> {
        let Some(user) = self.credential.user() else {
            return Ok(());
        };
        user.account.charge_for(Work::Messages, time);
        user.account.check_time(Work::Messages)
    }

    /// Returns the time until an end user's token must be checked, if nothing is sent before.
    pub(super) fn time_left_of_user(&self) -> Option<Duration> {
        let (user, gateway) = (self.credential.user()?, &self.watches.search.gateway);
        Some(
            user.time_left(gateway.environment.clock.unix_ms())
                .min(TIMER_MAX),
        )
    }

    /// Fails if the socket belongs to an end user who may no longer read.
    pub(super) fn check_user(&self) -> Result<(), Failure> {
        let (Some(user), gateway) = (self.credential.user(), &self.watches.search.gateway) else {
            return Ok(());
        };
        user.check(gateway.environment.clock.unix_ms())?;
        check_restrictions(gateway, &self.credential, &user.database)
    }

    /// Redacts a message if the client is an end user.
    pub(super) fn for_client(&self, message: Message) -> Message {
        match message {
            Message::Error(id, failure) => Message::Error(id, self.failure_for_client(failure)),
            Message::Stale(_) if self.app.is_some() => {
                Message::Stale("this node may lack the newest changes".to_owned())
            }
            Message::Data { .. } | Message::Stale(_) | Message::End(_) | Message::Pong(_) => {
                message
            }
        }
    }

    pub(super) fn failure_for_client(&self, failure: Failure) -> Failure {
        match self.app {
            Some(_) => failure::redact(&self.watches.search.gateway, failure),
            None => failure,
        }
    }
}
