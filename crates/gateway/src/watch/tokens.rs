//! Counts the subscriptions of each token, and ends them when the token is no longer valid.
//!
//! One task checks each token twice a second, however many subscribers share it. It runs only while there are any. It also
//! ends all subscriptions when the server stops.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_protocol::Failure;
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, sleep_until};

use crate::access::Credential;
use crate::gateway::Gateway;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A subscriber that is further over its rate gets 429, because a longer pause would look like a dead connection.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The tokens that have subscriptions at this node.
#[derive(Default)]
pub(crate) struct Tokens(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// The key is the token's text. Clients without a token share the empty one.
    tokens: BTreeMap<Arc<str>, Arc<Token>>,
    last_number: u64,
    is_checked: bool,
}

struct Token {
    text: Arc<str>,
    credential: Mutex<Credential>,
    alarms: Mutex<BTreeMap<u64, Arc<Notify>>>,
    failure: OnceLock<Failure>,
}

/// One socket, watch or stream of a token.
pub(super) struct Registration {
    token: Arc<Token>,
    number: u64,
    credential: Credential,
}

impl Registration {
    /// Fails if the token is not valid, or over a limit. `alarm` is notified when the subscription must end.
    pub(super) fn new(
        gateway: &Arc<Gateway>,
        mut credential: Credential,
        alarm: &Arc<Notify>,
    ) -> Result<Self, Failure> {
        check(gateway, &mut credential)?;
        gateway.guard.count_sent(&credential.who(), 0)?;
        let text = Arc::<str>::from(credential.token().unwrap_or_default());
        let mut table = gateway.subscribed.0.lock();
        if !std::mem::replace(&mut table.is_checked, true) {
            tokio::spawn(check_all(Arc::clone(gateway)));
        }
        table.last_number += 1;
        let number = table.last_number;
        let token = table.tokens.entry(Arc::clone(&text)).or_insert_with(|| {
            Arc::new(Token {
                text,
                credential: Mutex::new(credential.clone()),
                alarms: Mutex::default(),
                failure: OnceLock::new(),
            })
        });
        let mut alarms = token.alarms.lock();
        let max = gateway.admission.limits().token_subscriptions_max;
        if alarms.len() >= max && credential.owner().is_some() {
            let text = format!(
                "this token has {max} sockets, watches and streams at this node, which is its limit"
            );
            return Err(Failure::overloaded(text));
        }
        alarms.insert(number, Arc::clone(alarm));
        let token = Arc::clone(token);
        Ok(Self {
            token,
            number,
            credential,
        })
    }

    pub(super) fn credential(&self) -> Credential {
        self.credential.clone()
    }

    /// Fails once the subscription must end.
    pub(super) fn check(&self) -> Result<(), Failure> {
        self.token.failure.get().cloned().map_or(Ok(()), Err)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.token.alarms.lock().remove(&self.number);
    }
}

fn check(gateway: &Gateway, credential: &mut Credential) -> Result<(), Failure> {
    let checked = gateway.recheck(credential);
    checked.inspect_err(|failure| gateway.guard.audit.refuse(&credential.who(), None, failure))
}

async fn check_all(gateway: Arc<Gateway>) {
    let (table, closing) = (&gateway.subscribed.0, &gateway.sockets.closing);
    loop {
        let stops = closing
            .run_until_cancelled(sleep(CHECK_INTERVAL))
            .await
            .is_none();
        let tokens: Vec<_> = {
            let mut table = table.lock();
            table.tokens.retain(|_, it| !it.alarms.lock().is_empty());
            if table.tokens.is_empty() {
                table.is_checked = false;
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
            if let Err(failure) = checked {
                // Once it has left the table, no subscriber can join it and miss the alarm.
                table.lock().tokens.remove(&token.text);
                token.failure.get_or_init(|| failure);
                token.alarms.lock().values().for_each(|it| it.notify_one());
            }
            // After a change of keys, each check verifies a signature.
            consume_budget().await;
        }
    }
}

/// Slows a subscriber down to the rate of its token.
#[derive(Default)]
pub(super) struct Throttle(Option<Box<(Instant, Failure)>>);

impl Throttle {
    /// Counts rows that are about to be sent.
    pub(super) fn count(&mut self, gateway: &Gateway, of: &Registration, rows: u64) {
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

    /// Waits until the next message may leave. It is cancel-safe.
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
