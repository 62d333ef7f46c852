//! Counts the subscriptions of each token, and ends them when the token is no longer valid or their database is suspended.
//!
//! While any subscriptions exist, one background task checks each distinct token twice a second. It also ends all subscriptions when
//! the server stops. The tokens of apps' end users are too many for this task, so each of their sockets checks its own.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_apps::Permit;
use tidemark_gateway::access::Credential;
use tidemark_gateway::metrics::Route;
use tidemark_protocol::{DatabaseId, Failure};
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, sleep_until};

use crate::api::LiveGateway;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The longest throttling pause. Beyond it a subscriber gets a 429, since a longer pause looks like a dead connection.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The tokens that have subscriptions at this node.
#[derive(Default)]
pub(crate) struct Tokens(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// The key is the token's text. Clients without a token share the empty one.
    tokens: BTreeMap<Arc<str>, Arc<Token>>,
    last_number: u64,
    is_checker_running: bool,
}

struct Token {
    text: Arc<str>,
    credential: Mutex<Credential>,
    subscriptions: Mutex<BTreeMap<u64, Arc<Subscription>>>,
}

struct Subscription {
    /// The database's name or UUID.
    database: Box<str>,
    end_signal: Arc<Notify>,
    failure: OnceLock<Failure>,
}

/// Registers one socket, watch or stream under its token, until it is dropped.
pub(super) struct Registration {
    credential: Credential,
    count: Count,
}

enum Count {
    Token {
        token: Arc<Token>,
        subscription: Arc<Subscription>,
        number: u64,
    },
    User {
        _permit: Permit,
    },
}

impl Registration {
    /// Fails if the token is not valid, or over a limit. `end_signal` is notified when the subscription must end.
    pub(super) fn new(
        gateway: &Arc<LiveGateway>,
        mut credential: Credential,
        database: &str,
        end_signal: &Arc<Notify>,
    ) -> Result<Self, Failure> {
        check(gateway, &mut credential)?;
        gateway.guard.count_sent(&credential.who(), 0)?;
        let text = Arc::<str>::from(credential.token().unwrap_or_default());
        let mut table = gateway.subscribed.0.lock();
        if !std::mem::replace(&mut table.is_checker_running, true) {
            tokio::spawn(recheck_tokens(Arc::clone(gateway)));
        }
        table.last_number += 1;
        let number = table.last_number;
        let token = table.tokens.entry(Arc::clone(&text)).or_insert_with(|| {
            Arc::new(Token {
                text,
                credential: Mutex::new(credential.clone()),
                subscriptions: Mutex::default(),
            })
        });
        let mut subscriptions = token.subscriptions.lock();
        let max = gateway.admission.limits().token_subscriptions_max;
        if subscriptions.len() >= max && credential.owner().is_some() {
            let text = format!(
                "this token has {max} sockets, watches and streams at this node, which is its limit"
            );
            return Err(Failure::overloaded(text));
        }
        let subscription = Arc::new(Subscription {
            database: database.into(),
            end_signal: Arc::clone(end_signal),
            failure: OnceLock::new(),
        });
        subscriptions.insert(number, Arc::clone(&subscription));
        let token = Arc::clone(token);
        let count = Count::Token {
            token,
            subscription,
            number,
        };
        Ok(Self { credential, count })
    }

    pub(super) fn of_user(credential: Credential, permit: Permit) -> Self {
        let count = Count::User { _permit: permit };
        Self { credential, count }
    }

    /// Replaces the credential with a renewed one of the same user.
    pub(super) fn renew_user(&mut self, credential: &Credential) {
        self.credential.clone_from(credential);
    }

    pub(super) fn credential(&self) -> Credential {
        self.credential.clone()
    }

    /// Fails unless the token may have what this node's copy of the database has just given.
    pub(super) async fn check_after_read(
        &self,
        gateway: &LiveGateway,
        database: Option<DatabaseId>,
    ) -> Result<(), Failure> {
        let Some(database) = database else {
            return Ok(());
        };
        let caller = gateway.caller_of(Route::Live, &self.credential().for_name_lookup());
        caller.check_after_read(database).await
    }

    /// Fails once the subscription must end.
    pub(super) fn check(&self) -> Result<(), Failure> {
        match &self.count {
            Count::Token { subscription, .. } => {
                subscription.failure.get().cloned().map_or(Ok(()), Err)
            }
            Count::User { .. } => Ok(()),
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        if let Count::Token { token, number, .. } = &self.count {
            token.subscriptions.lock().remove(number);
        }
    }
}

fn check(gateway: &LiveGateway, credential: &mut Credential) -> Result<(), Failure> {
    let checked = gateway.recheck(credential);
    checked.inspect_err(|failure| gateway.guard.audit.refuse(&credential.who(), None, failure))
}

/// Fails if a suspension or token rotation locks the token out. Without a local copy, the node that has one checks.
pub(super) fn check_restrictions(
    gateway: &LiveGateway,
    credential: &Credential,
    database: &str,
) -> Result<(), Failure> {
    let Some(database) = gateway.names.resolve(database) else {
        return Ok(());
    };
    let caller = gateway.caller_of(Route::Live, &credential.clone().for_name_lookup());
    caller.check_restrictions(database)
}

/// Ends all subscriptions of a token that has failed its check, or else those that a restriction forbids.
fn end_refused(gateway: &LiveGateway, token: &Token, checked: &Result<(), Failure>) {
    let credential = token.credential.lock();
    let mut by_database = BTreeMap::new();
    let subscriptions = token.subscriptions.lock();
    for subscription in subscriptions.values() {
        let database = &*subscription.database;
        let allowed = by_database.entry(database).or_insert_with(|| {
            checked
                .clone()
                .and_then(|()| check_restrictions(gateway, &credential, database))
        });
        if let Err(failure) = allowed {
            subscription.failure.get_or_init(|| failure.clone());
            subscription.end_signal.notify_one();
        }
    }
}

async fn recheck_tokens(gateway: Arc<LiveGateway>) {
    let (table, closing) = (&gateway.subscribed.0, &gateway.sockets.closing);
    loop {
        let stops = closing
            .run_until_cancelled(sleep(CHECK_INTERVAL))
            .await
            .is_none();
        let tokens: Vec<_> = {
            let mut table = table.lock();
            table
                .tokens
                .retain(|_, it| !it.subscriptions.lock().is_empty());
            if table.tokens.is_empty() {
                table.is_checker_running = false;
                return;
            }
            table.tokens.values().cloned().collect()
        };
        for token in tokens {
            let checked = match stops {
                true => Err(Failure::unavailable(
                    "this node is stopping: resume at another",
                )),
                false => check(&gateway, &mut token.credential.lock()),
            };
            if checked.is_err() {
                // Remove the token first, so that no new subscriber can join it and miss the notification.
                table.lock().tokens.remove(&token.text);
            }
            end_refused(&gateway, &token, &checked);
            // Yield to other tasks: after a change of keys, each check verifies a signature.
            consume_budget().await;
        }
    }
}

/// Slows a subscriber down to the rate of its token.
#[derive(Default)]
pub(super) struct Throttle(Option<Box<(Instant, Failure)>>);

impl Throttle {
    /// Counts rows that are about to be sent.
    pub(super) fn count(&mut self, gateway: &LiveGateway, of: &Registration, rows: u64) {
        if rows > 0
            && gateway.admission.limits().token_rows_max.is_some()
            && let Err(failure) = gateway.guard.count_sent(&of.credential.who(), rows)
        {
            let until = Instant::now() + failure.retry_after.unwrap_or_default();
            if self.0.as_ref().is_none_or(|pause| pause.0 < until) {
                self.0 = Some(Box::new((until, failure)));
            }
        }
    }

    /// Waits until the next message may be sent. It is cancel-safe.
    pub(super) async fn wait(&mut self) -> Result<(), Failure> {
        if let Some((until, failure)) = self.0.as_deref() {
            if *until > Instant::now() + PAUSE_MAX {
                return Err(failure.clone());
            }
            sleep_until(*until).await;
            self.0 = None;
        }
        Ok(())
    }
}
