//! Sends a request until its outcome is known.

use std::rc::Rc;
use std::time::Duration;

use serde_json::Value;
use tidemark_protocol::FailureKind;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::Client;
use crate::api::{Answer, ApiError, ApiRequest, is_disk_fault, is_disk_full};
use crate::credentials::OWNER;
use crate::database::Database;
use crate::entrance::Entrance;
use crate::{Violation, ensure};

/// A request that gets no outcome for this long is a violation. Faults end much sooner.
const PATIENCE: Duration = Duration::from_secs(120);
/// How many requests are kept for a late retry.
const DONE_MAX: usize = 20;
/// Some requests have this deadline, most often those to the victim of a fault, so that their answer may outlast a fault.
const LONG_DEADLINE: Duration = Duration::from_secs(15);

/// How a request has ended.
pub(super) struct Settled<T> {
    pub(super) result: Result<T, Refusal>,
    /// Whether an earlier try has ended without a known outcome. It may still be on its way.
    pub(super) was_in_doubt: bool,
}

/// A failure that no retry changes.
#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) kind: FailureKind,
    pub(super) text: String,
}

/// A request that has taken effect, and what a retry must repeat of its answer.
#[derive(Clone)]
pub(super) enum Done {
    /// An operation, with its result.
    Operation(ApiRequest, Value),
    /// A write, with the sequence number of the state that it has made.
    Write(ApiRequest, Entrance, Rc<Database>, u64),
}

impl Client<'_> {
    /// Repeats `attempt` with the URLs of random nodes, or of the node `only`, until it succeeds or is refused.
    pub(super) async fn settle<T>(
        &self,
        only: Option<usize>,
        attempt: impl AsyncFn(&str) -> Result<T, ApiError>,
    ) -> Result<Settled<T>, Violation> {
        let (late, mut was_in_doubt) = (Instant::now() + PATIENCE, false);
        loop {
            let node = self.choose_node(only).await;
            let error = match attempt(&node.url).await {
                Ok(answer) => {
                    return Ok(Settled {
                        result: Ok(answer),
                        was_in_doubt,
                    });
                }
                Err(ApiError::Strange(text)) => {
                    return Err(format!("{} answers: {text}", node.name));
                }
                Err(ApiError::Failed(kind, text))
                    if !kind.retryable() && !self.is_outdated(&text) =>
                {
                    let result = Err(Refusal { kind, text });
                    return Ok(Settled {
                        result,
                        was_in_doubt,
                    });
                }
                Err(error) => error,
            };
            tracing::debug!(target: "model", "{} at {}: {error:?}", self.current_name(), node.name);
            if error.is_in_doubt() {
                was_in_doubt = true;
                self.note(&format!("  the outcome at {} is unknown", node.name));
            }
            ensure!(
                Instant::now() < late,
                "no outcome within {PATIENCE:?}; {} answers: {error:?}",
                node.name
            );
            sleep(self.random.millis(20..300)).await;
        }
    }

    /// Whether a refusal comes from a node that has not yet learned that a suspension has ended, or that the name is now
    /// that of another database.
    pub(super) fn is_outdated(&self, text: &str) -> bool {
        let is_over = |it: &Rc<Database>| !it.is_suspended();
        self.may_be_suspended(text) && self.current.borrow().as_ref().is_some_and(is_over)
    }

    /// Whether a refusal names a suspension, and this client has ever suspended a database.
    fn may_be_suspended(&self, text: &str) -> bool {
        text.contains("is suspended") && self.has_suspended.get()
    }

    /// Returns the node for the next request. A fault that waits for this request begins now.
    pub(super) async fn choose_node(&self, only: Option<usize>) -> crate::Node {
        let passed = self.requests_before_fault.get();
        self.requests_before_fault.set(passed.saturating_sub(1));
        let trigger = self.trigger.borrow_mut().take_if(|_| passed == 0);
        let mut aimed = None;
        if let Some(trigger) = trigger {
            let cell = self.current.borrow().as_ref().map_or(0, |it| it.cell.get());
            let (go, told) = oneshot::channel();
            // The fault may have stopped waiting. `go` is dropped then.
            drop(trigger.send((cell, go)));
            aimed = told.await.ok().flatten();
        }
        self.any_node(only.or(aimed))
    }

    /// Returns the node `only`, or else any node, and often the client's own or the one that has had the last fault.
    pub(super) fn any_node(&self, only: Option<usize>) -> crate::Node {
        let mut nodes = self.run.cluster.nodes();
        let victim = self.run.victim.get().filter(|_| self.random.one_in(6));
        let home = self.random.one_in(2).then_some(self.home);
        nodes.swap_remove(
            only.or(victim)
                .or(home)
                .unwrap_or_else(|| self.random.below(nodes.len())),
        )
    }

    /// Sends one try.
    pub(super) async fn send(&self, url: &str, request: &ApiRequest) -> Result<Answer, ApiError> {
        let victim = self
            .run
            .victim
            .get()
            .map(|it| self.run.cluster.nodes().swap_remove(it));
        let quarters = if victim.is_some_and(|it| it.url == url) {
            3
        } else {
            1
        };
        let request = match self.random.below(4) < quarters {
            true => request.clone().within(LONG_DEADLINE),
            false => request.clone(),
        };
        let has_old_nodes = self.run.cluster.has_old_nodes();
        let mut answer = self.run.api.ask(url, request).await;
        // Release 0.4.0 does not tell a binding that an answer is repeated.
        if let Ok(answer) = &mut answer
            && has_old_nodes
            && answer.body == "[]"
        {
            answer.mark_repeated();
        }
        // libSQL's protocol and jobs have their errors in a successful answer.
        let text = match &answer {
            Ok(answer) if !answer.json.is_null() => String::from_utf8_lossy(&answer.body),
            Err(ApiError::Failed(_, text)) => text.into(),
            Ok(_) | Err(ApiError::Nobody | ApiError::Silence | ApiError::Strange(_)) => "".into(),
        };
        if self.run.cluster.has_sound_disks() && (is_disk_fault(&text) || is_disk_full(&text)) {
            return Err(ApiError::Strange(format!(
                "no disk has had a fault: {text}"
            )));
        }
        answer
    }

    /// Settles a request of the owner.
    pub(super) async fn ask(&self, request: &ApiRequest) -> Result<Settled<Answer>, Violation> {
        self.ask_at(None, request).await
    }

    pub(super) async fn ask_at(
        &self,
        only: Option<usize>,
        request: &ApiRequest,
    ) -> Result<Settled<Answer>, Violation> {
        self.note(&request.summary());
        let request = request.clone().token(OWNER);
        self.settle(only, async |url| self.send(url, &request).await)
            .await
    }

    /// Settles a request of the owner that must succeed, and returns its result.
    pub(super) async fn demand(&self, request: &ApiRequest) -> Result<Value, Violation> {
        Ok(self.ask(request).await?.result?.json["result"].take())
    }

    /// Settles an operation of the owner under a new id.
    pub(super) async fn operate(&self, request: ApiRequest) -> Result<Settled<Answer>, Violation> {
        let request = request.named(self.random.request_id());
        let settled = self.ask(&request).await?;
        if let Ok(answer) = &settled.result {
            self.remember(Done::Operation(
                request.token(OWNER),
                answer.json["result"].clone(),
            ));
        }
        Ok(settled)
    }

    pub(super) fn remember(&self, request: Done) {
        let mut done = self.done.borrow_mut();
        done.push(request);
        if done.len() > DONE_MAX {
            done.remove(0);
        }
    }

    /// Sends an earlier request again. If it took effect again, later steps would notice.
    pub(super) async fn retry_late(&self) -> Result<(), Violation> {
        let done = self.random.pick_recent(&self.done.borrow());
        let (Done::Operation(request, _) | Done::Write(request, ..)) = &done;
        self.note(&format!("again: {}", request.summary()));
        match &done {
            Done::Operation(_, first) => {
                let attempt = async |url: &str| self.send(url, request).await;
                let again = self.settle(None, attempt).await?.result?.json["result"].take();
                ensure!(
                    again == *first,
                    "a retry gets {again}, and the first try got {first}"
                );
            }
            Done::Write(_, entrance, database, first) => {
                let attempt = async |url: &str| entrance.reply(&self.send(url, request).await?);
                let attempt = async |url: &str| match attempt(url).await {
                    Err(ApiError::Failed(_, text)) if self.may_be_suspended(&text) => Ok(None),
                    other => other.map(Some),
                };
                let again = self.settle(None, attempt).await?.result;
                // A deletion takes the answers to the database's writes with it.
                if database.is_gone.get() {
                    return Ok(());
                }
                let Some(again) = again? else { return Ok(()) };
                ensure!(
                    again
                        .bookmark
                        .is_some_and(|it| it.claimed().seq.0 == *first),
                    "a retry on {} gets {again:?}, and the first try made state {first}",
                    database.name
                );
            }
        }
        Ok(())
    }
}

impl Refusal {
    /// Whether the history lacks a state. After a fault, a leader's history may have a gap.
    pub(super) fn is_gap(&self) -> bool {
        self.kind == FailureKind::Gone
            || (self.kind == FailureKind::BadRequest && self.text.contains("history"))
    }
}

impl From<Refusal> for Violation {
    fn from(Refusal { kind, text }: Refusal) -> Self {
        format!("the request is refused as {}: {text}", kind.name())
    }
}
