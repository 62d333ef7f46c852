//! Live queries for an app's end users, who subscribe to statements by name. This module translates each name to its SQL.
//!
//! A migration can change a statement's SQL, which ends the node's watch of it. `NamedQueries` then looks the name up again and
//! restarts the watch, with the client's last ETag. No updates are sent until the new watch has a result. So the client sees no
//! error, and never gets a result of the old SQL as current.
//!
//! A [pause](super::pace) ends and restarts the node's watches in the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::http::HeaderMap;
use serde_json::value::RawValue;
use tidemark_apps::User;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_protocol::live::{
    Payer as _, Precondition, ServerMessage, State, Subscription, Update, Watch, WatchMessage,
};
use tidemark_protocol::{Bookmark, DatabaseId, Failure, ReadContract, Value, Why, failure_texts};

use super::definitions::{self, Lookup, Prepared, TRIES_MAX};
use super::failure::log_of_watch;
use super::pace::Pace;
use crate::api::LiveGateway;

const PAUSED: &str =
    "the live queries need more processor time than the app allows, so their answers come later";

/// A subscription whose watches have a name in place of SQL, and the JSON of their arguments as the only parameter.
#[derive(derive_more::Debug)]
#[debug("NamedQueries({inner:?})")]
pub(crate) struct NamedQueries {
    gateway: Arc<LiveGateway>,
    /// Not replaced on token renewal, since a renewed token has the same claims and account.
    user: Arc<User>,
    database: DatabaseId,
    inner: Box<dyn Subscription>,
    watches: BTreeMap<u64, Box<NamedWatch>>,
    /// The watches whose names must be looked up.
    unknown: BTreeSet<u64>,
    /// The newest bookmark that the client has asked for.
    floor: Option<Bookmark>,
    /// The bytes charged to the user's account for this socket's query results.
    held_bytes: usize,
    /// The bookmark of the last state that the client got.
    sent: Option<Bookmark>,
    pace: Pace,
}

struct NamedWatch {
    /// The client's watch. Its `etag` is updated with each result.
    watch: Watch,
    /// How many times the definition was found outdated since the last result.
    tries: usize,
    /// Whether the node's watch has had a result since it began.
    is_answered: bool,
    /// Whether the node's watch has an interval. It then runs only while the subscription is polled, and can outlast a pause.
    has_interval: bool,
}

/// Builds the watch message for a named statement, in the form that nodes and [`NamedQueries`] expect.
pub(crate) fn message(id: u64, name: String, arguments: Option<&RawValue>) -> WatchMessage {
    let params = vec![arguments.map_or("", RawValue::get).into()];
    WatchMessage {
        id,
        sql: name,
        params,
        ..WatchMessage::default()
    }
}

/// Estimates the CPU time to copy, encrypt and send a response.
pub(crate) fn time_to_send(bytes: usize) -> Duration {
    Duration::from_nanos(2 * bytes as u64)
}

impl NamedQueries {
    pub(crate) fn new(
        gateway: &Arc<LiveGateway>,
        user: &Arc<User>,
        database: DatabaseId,
        inner: Box<dyn Subscription>,
    ) -> Box<Self> {
        Box::new(Self {
            gateway: Arc::clone(gateway),
            user: Arc::clone(user),
            database,
            inner,
            watches: BTreeMap::new(),
            unknown: BTreeSet::new(),
            floor: None,
            held_bytes: 0,
            sent: None,
            pace: Pace::new(&user.account),
        })
    }

    /// Starts a watch on the node with this definition. Its first result is at `after` or later.
    fn begin(&mut self, id: u64, known: &Prepared, after: Option<Bookmark>) -> Result<(), Failure> {
        let named = self.watches.get_mut(&id).expect("the caller has found it");
        (named.is_answered, named.has_interval) = (false, known.definition.every.is_some());
        let named = &named.watch;
        let [Value::Text(arguments)] = &named.statement.params[..] else {
            return Err(Failure::bad_request(
                "A watch needs a name and its arguments",
            ));
        };
        let (statement, precondition) = known.bind_read(arguments.as_bytes(), &self.user.claims)?;
        self.inner.watch(Watch {
            statement,
            precondition,
            tables: None,
            payer: Some(self.pace.meter.clone()),
            after,
            every: known.definition.every,
            // Apply the user's time limit only to periodic queries. Others have a CPU limit, which a brief stall cannot trip.
            run_max: match known.definition.every {
                Some(_) => Some(definitions::sql_time(&self.gateway, &self.user)),
                None => named.run_max,
            },
            ..*named
        })
    }

    /// Looks up a watch's definition and starts it, or returns why it must be forwarded. Cancel-safe.
    async fn look_up(&mut self, id: u64) -> Result<Option<Why>, Failure> {
        let named = &self.watches[&id].watch;
        let mut options = RequestOptions::read(&HeaderMap::new())?;
        options.read = newer(named.after, self.floor)
            .map_or(ReadContract::FirstUnconstrained, ReadContract::Bookmark);
        let name = &named.statement.sql;
        match definitions::look_up(&self.gateway, &self.user, self.database, name, &options).await?
        {
            Lookup::Found(known, bookmark) => self.begin(id, &known, Some(bookmark)).map(|()| None),
            Lookup::Missing(refusal) => Err(refusal),
            Lookup::Forward(why) => Ok(Some(why)),
        }
    }

    /// Starts a watch with the cached definition, or leaves it to be looked up.
    fn begin_by_guess(&mut self, id: u64) {
        let named = &self.watches[&id].watch;
        let (definitions, after) = (&self.gateway.apps.definitions, named.after);
        let guess = definitions.guess(&self.user, &named.statement.sql);
        if guess.is_none_or(|known| self.begin(id, &known, after).is_err()) {
            self.unknown.insert(id);
        }
    }

    fn pause_if_in_debt(&mut self) {
        if self.pace.pause_if_in_debt() {
            for (id, _) in self.watches.iter().filter(|(_, it)| !it.has_interval) {
                self.inner.unwatch(*id);
                self.unknown.insert(*id);
            }
        }
    }

    /// Restarts the watches when the pause has ended, or returns a notice for the client before that. Cancel-safe.
    async fn resume(&mut self) -> Option<Update> {
        self.pace.rest().await;
        if self.pace.is_paused() {
            return Some(self.notice_of_pause());
        }
        for id in std::mem::take(&mut self.unknown) {
            self.begin_by_guess(id);
        }
        // Ask for a state even if no answer has changed, since it takes back the notice.
        self.inner.reach(self.sent?).err().map(Update::Failed)
    }

    /// Repeats the last state as stale, if there is one: a `stale` message would send the client to another node.
    fn notice_of_pause(&self) -> Update {
        let Some(bookmark) = self.sent else {
            return Update::Stale(PAUSED.to_owned());
        };
        let message = ServerMessage::State {
            bookmark,
            answers: Vec::new(),
            stale: Some(PAUSED.to_owned()),
        };
        Update::State(State {
            json: serde_json::to_string(&message).expect("messages are plain data"),
            bookmark,
            etags: Vec::new(),
            errors: Vec::new(),
            rows: 0,
            held_bytes: self.held_bytes,
        })
    }

    fn log(&self, id: u64, failure: &Failure) {
        if let Some(named) = self.watches.get(&id) {
            log_of_watch(
                &self.gateway,
                &self.user,
                &named.watch.statement.sql,
                failure,
            );
        }
    }

    fn refuse(&mut self, id: u64, failure: Failure) -> Update {
        self.log(id, &failure);
        self.unwatch(id);
        let failure = match failure_texts::why_needs_interval(&failure) {
            Some(why) => Failure::bad_request(format!(
                "{why}; its definition needs an interval, such as `-- every: 5s`"
            )),
            None => failure,
        };
        Update::Refused { id, failure }
    }
}

#[async_trait]
impl Subscription for NamedQueries {
    fn watch(&mut self, watch: Watch) -> Result<(), Failure> {
        let id = watch.id;
        self.unwatch(id);
        match self.pace.is_deep_in_debt() {
            true => self.pause_if_in_debt(),
            // The other watches must resume too, because the bookmark of a state covers all of them.
            false => self.pace.cut_pause_short(),
        }
        let named = NamedWatch {
            watch,
            tries: 0,
            is_answered: false,
            has_interval: false,
        };
        self.watches.insert(id, Box::new(named));
        match self.pace.is_paused() {
            true => _ = self.unknown.insert(id),
            false => self.begin_by_guess(id),
        }
        Ok(())
    }

    fn unwatch(&mut self, id: u64) {
        self.watches.remove(&id);
        self.unknown.remove(&id);
        self.inner.unwatch(id);
    }

    fn reach(&mut self, bookmark: Bookmark) -> Result<(), Failure> {
        self.inner.reach(bookmark)?;
        self.floor = newer(self.floor, Some(bookmark));
        Ok(())
    }

    async fn next(&mut self) -> Update {
        loop {
            if self.pace.is_paused()
                && let Some(update) = Box::pin(self.resume()).await
            {
                return update;
            }
            if let Some(&id) = self.unknown.first() {
                match Box::pin(self.look_up(id)).await {
                    Ok(None) => _ = self.unknown.remove(&id),
                    Ok(Some(why)) => return Update::Forward(why),
                    Err(failure) => return self.refuse(id, failure),
                }
                continue;
            }
            let awaits_answer = || self.watches.values().any(|it| !it.is_answered);
            let update = tokio::select! {
                biased;
                () = self.pace.overspent(awaits_answer) => {
                    self.pause_if_in_debt();
                    continue;
                }
                update = self.inner.next() => update,
            };
            match update {
                Update::Refused { id, failure } if Precondition::is_unmet(&failure) => {
                    let named = self
                        .watches
                        .get_mut(&id)
                        .expect("the node has only these watches");
                    named.tries += 1;
                    if named.tries >= TRIES_MAX {
                        return self.refuse(id, definitions::unstable_error());
                    }
                    self.unknown.insert(id);
                }
                Update::Refused { id, failure } => return self.refuse(id, failure),
                Update::State(state) => {
                    if let Err(failure) = self.user.account.hold(self.held_bytes, state.held_bytes)
                    {
                        return Update::Failed(failure);
                    }
                    (self.held_bytes, self.sent) = (state.held_bytes, Some(state.bookmark));
                    for (id, failure) in &state.errors {
                        self.log(*id, failure);
                    }
                    for (id, etag) in &state.etags {
                        if let Some(named) = self.watches.get_mut(id) {
                            (named.watch.etag, named.tries) = (Some(*etag), 0);
                            named.is_answered = true;
                        }
                    }
                    if !state.etags.is_empty() {
                        self.pace.meter.charge(time_to_send(state.json.len()));
                    }
                    return Update::State(state);
                }
                update @ (Update::Stale(_)
                | Update::RowsRead(_)
                | Update::Forward(_)
                | Update::Failed(_)) => return update,
            }
        }
    }
}

impl Drop for NamedQueries {
    fn drop(&mut self) {
        let _ = self.user.account.hold(self.held_bytes, 0);
    }
}

fn newer(one: Option<Bookmark>, other: Option<Bookmark>) -> Option<Bookmark> {
    match (one, other) {
        (Some(one), Some(other)) if other.claimed().reached(&one.claimed()) => Some(other),
        _ => one.or(other),
    }
}
