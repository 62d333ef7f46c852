//! The live queries (*watches*) of one connection, with failover between sources of results: this node, or a relay from the leader.
//!
//! On failover, all watches are sent to the new source at once, with their last ETags and the connection's last bookmark. So the
//! client gets no unchanged rows again and never sees an older state, and the first update covers every watch.
//!
//! Each watch has a token, which the node that runs it checks. A connection with no token of its own uses a watch's token to open the
//! source. An end user's watches share the connection's token, and have statement names in place of SQL.

use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::sync::Arc;

use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use tidemark_apps::Activity;
use tidemark_gateway::access::{Caller, Credential};
use tidemark_gateway::metrics::Route;
use tidemark_protocol::live::{ClientMessage, ETag, Subscription, Update, WatchMessage};
use tidemark_protocol::render::ValueForm;
use tidemark_protocol::{Bookmark, DatabaseId, Failure, FailureKind, Right};
use tokio::sync::Notify;

use crate::api::LiveGateway;
use crate::apps::subscription::NamedQueries;
use crate::watch::message::{Message, without_confirmations};
use crate::watch::search::{AnySource, OpenSource, Search, local_source_ended};
use crate::watch::tokens::{Registration, Throttle};

/// The maximum number of watches per connection. The source enforces it too, but a connection may have no source.
pub(super) const WATCHES_MAX: usize = 256;
/// The maximum total size of a connection's watch messages, including their tokens.
const WATCHES_BYTES_MAX: usize = 1 << 20;

type Source = AnySource<Box<dyn Subscription>>;

pub(super) struct Watches {
    pub(super) search: Search<ValueForm>,
    pub(super) form: ValueForm,
    source: Option<Source>,
    /// While relaying: a local subscription without queries. Its first update shows that this node has caught up.
    candidate: Option<Box<dyn Subscription>>,
    /// The connection's own token.
    own: Option<Registration>,
    /// The watch whose token is used to search for a source, if the connection has no token.
    token_watch: Option<u64>,
    /// The values are boxed, because a `BTreeMap` node allocates room for eleven of them.
    watches: BTreeMap<u64, Box<WatchEntry>>,
    /// The newest bookmark that the client has received or requested.
    floor: Option<Bookmark>,
    /// Watches that have failed, whose errors are yet to be sent to the client.
    ended: VecDeque<(u64, Failure)>,
    end_signal: Arc<Notify>,
    throttle: Throttle,
}

struct WatchEntry {
    /// The client's watch request. Its `etag` is updated with each result.
    message: WatchMessage,
    is_answered: bool,
    bytes: usize,
    registration: Registration,
}

impl OpenSource for ValueForm {
    type Local = Box<dyn Subscription>;
    const ROUTE: Route = Route::Live;
    const UPGRADES: bool = true;

    async fn open(
        &self,
        gateway: &LiveGateway,
        database: DatabaseId,
    ) -> Result<Option<Self::Local>, Failure> {
        Ok(gateway
            .queries
            .as_ref()
            .and_then(|it| it.subscribe(database, *self)))
    }

    fn path(&self) -> String {
        match self {
            Self::D1 => "live".to_owned(),
            Self::Exact => "live?values=exact".to_owned(),
        }
    }
}

impl Watches {
    pub(super) fn new(gateway: &Arc<LiveGateway>, database: String, form: ValueForm) -> Box<Self> {
        Box::new(Self {
            search: Search::new(gateway, database),
            form,
            source: None,
            candidate: None,
            own: None,
            token_watch: None,
            watches: BTreeMap::new(),
            floor: None,
            ended: VecDeque::new(),
            end_signal: Arc::default(),
            throttle: Throttle::default(),
        })
    }

    /// Sets the connection's own token. The connection ends when that token becomes invalid.
    pub(super) fn admit(&mut self, credential: Credential) -> Result<(), Failure> {
        self.own = Some(self.register(credential, Activity::Socket)?);
        Ok(())
    }

    fn register(
        &self,
        credential: Credential,
        activity: Activity,
    ) -> Result<Registration, Failure> {
        match credential.user().map(|user| user.account.enter(activity)) {
            Some(permit) => Ok(Registration::of_user(credential, permit?)),
            None => Registration::new(
                &self.search.gateway,
                credential,
                &self.search.database(),
                &self.end_signal,
            ),
        }
    }

    /// Replaces the connection's token, also in the watches that use it. An end user's new token must have the same claims.
    pub(super) fn renew_own(&mut self, credential: &Credential) -> Result<(), Failure> {
        let Some(old) = self.own.as_ref().map(Registration::credential) else {
            return self.admit(credential.clone());
        };
        if credential.user().is_some() {
            let of_watches = self.watches.values_mut().map(|it| &mut it.registration);
            of_watches
                .chain(&mut self.own)
                .for_each(|it| it.renew_user(credential));
        } else {
            self.admit(credential.clone())?;
            for id in self.ids() {
                if self.watches[&id].message.token.as_deref() == old.token()
                    && let Err(failure) = self.replace_token(id, credential.clone())
                {
                    self.end(id, failure);
                }
            }
        }
        self.relay_token(None, credential);
        Ok(())
    }

    /// Replaces the token of one watch, if there is one with this id. A failure ends the watch.
    pub(super) fn renew(&mut self, id: u64, credential: &Credential) -> Result<(), Failure> {
        if self.watches.contains_key(&id) {
            self.replace_token(id, credential.clone())
                .inspect_err(|_| self.unwatch(id))?;
            self.relay_token(Some(id), credential);
        }
        Ok(())
    }

    /// Replaces a watch's token, and checks it as for a new watch. The result is cached, so nothing runs or is sent.
    fn replace_token(&mut self, id: u64, credential: Credential) -> Result<(), Failure> {
        let token = credential.token().map(str::to_owned);
        let registration = self.register(credential, Activity::Watch)?;
        let watched = self.watches.get_mut(&id).expect("the caller has found it");
        (watched.message.token, watched.registration) = (token, registration);
        self.run_here(id)
    }

    fn relay_token(&mut self, id: Option<u64>, credential: &Credential) {
        if let (Some(AnySource::Relayed(relay)), Some(token)) =
            (&mut self.source, credential.token())
        {
            relay.send(&[ClientMessage::Token {
                id,
                token: token.to_owned(),
            }]);
        }
    }

    /// Whether the connection or any of its watches has a valid token.
    pub(super) fn is_admitted(&self) -> bool {
        self.own.is_some() || !self.watches.is_empty()
    }

    /// Finds the first source during the client's request. May return a response that redirects a relaying node.
    pub(super) async fn open(
        &mut self,
        caller: &Caller<'_>,
        credential: &Credential,
        head: &Parts,
    ) -> Result<Option<Response>, Failure> {
        match self
            .search
            .first(caller, &self.form, credential, head)
            .await?
        {
            Ok(source) => self.attach(source).map(|()| None),
            Err(redirect) => Ok(Some(redirect)),
        }
    }

    /// Begins a watch whose id is free. A refusal may also come later, as a message.
    pub(super) fn watch(
        &mut self,
        mut message: WatchMessage,
        credential: Credential,
    ) -> Result<(), Failure> {
        let is_of_user = credential.user().is_some();
        let has_user = self
            .own
            .as_ref()
            .is_some_and(|own| own.credential().user().is_some());
        assert_eq!(is_of_user, has_user, "a name would run as SQL");
        message.token = credential
            .token()
            .filter(|_| !is_of_user)
            .map(str::to_owned);
        let registration = self.register(credential, Activity::Watch)?;
        // Leave the ETag out of the size, so that the leader computes the same size for a relayed watch.
        let sized = (
            &message.sql,
            &message.params,
            &message.every,
            &message.token,
        );
        let bytes = serde_json::to_vec(&sized).map_or(0, |json| json.len());
        if self.watches.len() >= WATCHES_MAX
            || bytes + self.watches.values().map(|it| it.bytes).sum::<usize>() > WATCHES_BYTES_MAX
        {
            let text = format!(
                "a socket may have {WATCHES_MAX} watches, with {WATCHES_BYTES_MAX} bytes of SQL, parameters and tokens: open another"
            );
            return Err(Failure::too_large(text));
        }
        let id = message.id;
        if let Some(AnySource::Relayed(relay)) = &mut self.source {
            relay.send(&[ClientMessage::Watch(message.clone())]);
        }
        self.watches.insert(
            id,
            Box::new(WatchEntry {
                message,
                is_answered: false,
                bytes,
                registration,
            }),
        );
        self.run_here(id).inspect_err(|_| self.unwatch(id))
    }

    pub(super) fn unwatch(&mut self, id: u64) {
        self.ended.retain(|(ended, _)| *ended != id);
        if self.watches.remove(&id).is_none() {
            return;
        }
        match &mut self.source {
            Some(AnySource::Here(subscription)) => subscription.unwatch(id),
            Some(AnySource::Relayed(relay)) => relay.send(&[ClientMessage::Unwatch { id }]),
            None => {}
        }
        if self
            .token_watch
            .take_if(|token_watch| *token_watch == id)
            .is_some()
        {
            self.search.cancel();
        }
        if !self.is_admitted() {
            (self.source, self.candidate) = (None, None);
        }
    }

    pub(super) fn reach(&mut self, bookmark: Bookmark) -> Result<(), Failure> {
        self.raise_floor(bookmark);
        match &mut self.source {
            Some(AnySource::Here(subscription)) => subscription.reach(bookmark)?,
            Some(AnySource::Relayed(relay)) => relay.send(&[ClientMessage::Reach { bookmark }]),
            None => {}
        }
        Ok(())
    }

    /// Waits for the next message. A failure ends the connection. It is cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Message, Failure> {
        let end_signal = Arc::clone(&self.end_signal);
        loop {
            if let Some((id, failure)) = self.ended.pop_front() {
                return Ok(Message::Error(Some(id), failure));
            }
            let message = tokio::select! {
                biased;
                () = end_signal.notified() => self.check_tokens().map(|()| None)?,
                message = self.step() => message?,
            };
            let Some(mut message) = message else { continue };
            match &mut message {
                Message::Data {
                    json,
                    cursor,
                    etags,
                } => {
                    if !Box::pin(self.may_send(etags)).await? {
                        continue;
                    }
                    self.search.note_message();
                    self.raise_floor(cursor.bookmark);
                    self.record_etags(json, etags);
                }
                // Skip a duplicate error: the leader and this node may both notice that a token has become invalid.
                Message::Error(Some(id), _) if !self.watches.contains_key(id) => continue,
                Message::Error(Some(id), _) => self.unwatch(*id),
                Message::Stale(_)
                | Message::End(_)
                | Message::Pong(_)
                | Message::Error(None, _) => {}
            }
            return Ok(message);
        }
    }

    /// Whether the tokens of these watches may have the results that the source has just given. If not, or if this is cancelled,
    /// the source is dropped. The next one gives the results again.
    async fn may_send(&mut self, results: &[(u64, ETag)]) -> Result<bool, Failure> {
        let Some(source) = self.source.take_if(|it| matches!(it, AnySource::Here(_))) else {
            return Ok(true);
        };
        let (gateway, database) = (Arc::clone(&self.search.gateway), self.search.uuid);
        if let Some(own) = &self.own {
            own.check_after_read(&gateway, database).await?;
        }
        for (id, _) in results {
            if let Some(WatchEntry { registration, .. }) = self.watches.get(id).map(|it| &**it)
                && let Err(failure) = registration.check_after_read(&gateway, database).await
            {
                if failure.kind == FailureKind::Unavailable {
                    return Err(failure);
                }
                self.end(*id, failure);
                return Ok(false);
            }
        }
        self.source = Some(source);
        Ok(true)
    }

    /// Records the ETags in a `state` update. Removes the "unchanged" entries that a new source sends after a failover.
    fn record_etags(&mut self, json: &mut Bytes, etags: &[(u64, ETag)]) {
        let mut known = Vec::new();
        for (id, etag) in etags {
            if let Some(watched) = self.watches.get_mut(id) {
                if watched.is_answered && watched.message.etag == Some(*etag) {
                    known.push(*id);
                }
                (watched.message.etag, watched.is_answered) = (Some(*etag), true);
            }
        }
        if !known.is_empty()
            && let Ok(rest) = without_confirmations(json, &known)
        {
            *json = rest;
        }
    }

    fn check_tokens(&mut self) -> Result<(), Failure> {
        self.own.as_ref().map_or(Ok(()), Registration::check)?;
        for id in self.ids() {
            match self.watches[&id].registration.check() {
                // The node is stopping.
                Err(failure) if failure.kind == FailureKind::Unavailable => return Err(failure),
                Err(failure) => self.end(id, failure),
                Ok(()) => {}
            }
        }
        Ok(())
    }

    /// Waits for one event of the source, or of the search for one.
    async fn step(&mut self) -> Result<Option<Message>, Failure> {
        self.throttle.wait().await?;
        self.probe_local();
        let received = match (&mut self.source, &mut self.candidate) {
            (None, _) => return Box::pin(self.find_source()).await,
            (Some(AnySource::Here(subscription)), _) => {
                let update = subscription.next().await;
                self.message_of(update)
            }
            (Some(AnySource::Relayed(relay)), None) => relay.next().await,
            (Some(AnySource::Relayed(relay)), Some(candidate)) => tokio::select! {
                biased;
                update = candidate.next() => {
                    // Subscribe again: the relay may have advanced, and only a new subscription accepts a minimum bookmark.
                    let caught_up = matches!(update, Update::State(_));
                    let fresh = caught_up.then(|| self.subscribe_here()).flatten();
                    self.candidate = None;
                    if let Some(subscription) = fresh {
                        self.attach(AnySource::Here(subscription))?;
                    }
                    Ok(None)
                }
                received = relay.next() => received,
            },
        };
        received.or_else(|failure| self.on_source_lost(failure).map(|()| None))
    }

    fn message_of(&mut self, update: Update) -> Result<Option<Message>, Failure> {
        let message = match update {
            Update::RowsRead(shares) => {
                for (id, rows) in shares {
                    self.search.count_usage(rows, 0);
                    if let Some(watched) = self.watches.get(&id) {
                        self.throttle
                            .count(&self.search.gateway, &watched.registration, rows);
                    }
                }
                return Ok(None);
            }
            Update::State(state) => {
                self.search.count_usage(0, state.json.len());
                // The results may belong to several tokens, so split the rows evenly among the watches.
                for watched in state
                    .etags
                    .iter()
                    .filter_map(|(id, _)| self.watches.get(id))
                {
                    let rows = state.rows.div_ceil(state.etags.len() as u64);
                    self.throttle
                        .count(&self.search.gateway, &watched.registration, rows);
                }
                Ok(Message::Data {
                    json: state.json.into(),
                    cursor: state.bookmark.into(),
                    etags: state.etags,
                })
            }
            Update::Stale(reason) => Ok(Message::Stale(reason)),
            Update::Refused { id, failure } => Ok(Message::Error(Some(id), failure)),
            Update::Forward(_) => Err(local_source_ended()),
            Update::Failed(failure) => Err(failure),
        };
        message.map(Some)
    }

    /// While relaying, periodically opens an empty local subscription to test whether this node has caught up.
    fn probe_local(&mut self) {
        if let (Some(AnySource::Relayed(_)), None, Some(floor)) =
            (&self.source, &self.candidate, self.floor)
            && self.search.should_try_local(false).is_some()
            && let Some(mut candidate) = self.subscribe_here()
            && candidate.reach(floor).is_ok()
        {
            self.candidate = Some(candidate);
        }
    }

    fn subscribe_here(&self) -> Option<Box<dyn Subscription>> {
        let queries = self.search.gateway.queries.as_ref()?;
        queries.subscribe(self.search.uuid?, self.form)
    }

    async fn find_source(&mut self) -> Result<Option<Message>, Failure> {
        if self.search.serves_relay {
            return Err(local_source_ended());
        }
        let (token_watch, registration) = match (&self.own, self.watches.first_key_value()) {
            (Some(own), _) => (None, own),
            (None, Some((id, watched))) => (Some(*id), &watched.registration),
            (None, None) => return pending().await,
        };
        let spec = || {
            self.token_watch = token_watch;
            (self.form, registration.credential().for_name_lookup())
        };
        match (self.search.next(spec).await, self.token_watch) {
            (Ok(Ok(source)), _) => self.attach(source)?,
            (Ok(Err(reason)), _) => return Ok(Some(Message::Stale(reason))),
            (Err(failure), Some(id)) if matches!(failure.kind.status(), 401 | 403) => {
                let was_answered = self.watches[&id].is_answered;
                let failure = if was_answered {
                    self.search.explain(failure)
                } else {
                    failure
                };
                self.end(id, failure);
            }
            (Err(failure), _) => return Err(self.search.explain(failure)),
        }
        Ok(None)
    }

    /// Hands all watches to a new source.
    fn attach(&mut self, mut source: Source) -> Result<(), Failure> {
        if let Some(user) = self
            .own
            .as_ref()
            .and_then(|own| own.credential().user().cloned())
            && let AnySource::Here(inner) = source
        {
            let database = self.search.uuid.expect("a source names its database");
            source = AnySource::Here(NamedQueries::new(
                &self.search.gateway,
                &user,
                database,
                inner,
            ));
        }
        match &mut source {
            AnySource::Here(subscription) => self
                .floor
                .map_or(Ok(()), |floor| subscription.reach(floor))?,
            AnySource::Relayed(relay) => {
                let reach = self.floor.map(|bookmark| ClientMessage::Reach { bookmark });
                let watches = self
                    .watches
                    .values()
                    .map(|it| ClientMessage::Watch(it.message.clone()));
                relay.send(&Vec::from_iter(reach.into_iter().chain(watches)));
            }
        }
        (self.source, self.token_watch) = (Some(source), None);
        for id in self.ids() {
            if let Err(failure) = self.run_here(id) {
                self.end(id, failure);
            }
        }
        Ok(())
    }

    /// If this node serves the connection itself, checks the watch's permission and starts it.
    fn run_here(&mut self, id: u64) -> Result<(), Failure> {
        let (Some(AnySource::Here(subscription)), Some(database)) =
            (&mut self.source, self.search.uuid)
        else {
            return Ok(());
        };
        let (gateway, watched) = (&self.search.gateway, &self.watches[&id]);
        let limits = gateway.admission.limits();
        let mut watch = watched.message.parse(self.form, &limits.query)?;
        watch.run_max = limits.sql_time_max;
        let credential = watched
            .registration
            .credential()
            .for_query(&mut watch.statement);
        let caller = gateway.caller_of(Route::Live, &credential);
        watch.tables = caller.tables(database);
        match caller
            .check_token()
            .and_then(|()| caller.check(database, Right::Read))
        {
            Ok(()) => subscription.watch(watch),
            // The database has just left this node, so a grant by name cannot be checked. Search for a new source.
            Err(_) if gateway.names.name(database).is_none() => {
                self.source = None;
                Ok(())
            }
            Err(failure) => Err(failure),
        }
    }

    fn on_source_lost(&mut self, failure: Failure) -> Result<(), Failure> {
        self.candidate = None;
        let was_here = matches!(self.source.take(), Some(AnySource::Here(_)));
        self.search.on_source_lost(failure, was_here)
    }

    fn end(&mut self, id: u64, failure: Failure) {
        self.unwatch(id);
        self.ended.push_back((id, failure));
    }

    fn raise_floor(&mut self, to: Bookmark) {
        if self
            .floor
            .is_none_or(|floor| !floor.claimed().reached(&to.claimed()))
        {
            self.floor = Some(to);
        }
    }

    fn ids(&self) -> Vec<u64> {
        self.watches.keys().copied().collect()
    }
}
