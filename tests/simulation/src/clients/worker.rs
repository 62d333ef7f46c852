//! What all clients share: sending a request and recording its outcome.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidemark_checker::{
    Acknowledgement, Freshness, Outcome, Plan, Read, Reply, TransactionDriver, Write,
};
use tidemark_model::api::{Answer, Api, ApiError, ApiRequest};
use tidemark_protocol::{Bookmark, FailureKind, RequestId};
use tokio::time::sleep;

use super::{DATABASE, Workload};

pub(super) const INSERT: &str = "INSERT INTO entries (value) VALUES (?) RETURNING place";
/// The query of every read.
pub(super) const NEWEST: &str = "SELECT place, value FROM entries ORDER BY place DESC LIMIT 8";
/// The staleness bound of bounded reads.
const STALENESS_MAX: Duration = Duration::from_millis(500);
/// The size of each client's private range of values.
const VALUES_MAX: u64 = 1_000_000;
/// Chance that a write's answer is lost, so that many retries cross a move.
const ANSWER_LOST: f64 = 0.2;
/// Chance that a write with an unknown outcome is not retried.
const GIVE_UP: f64 = 0.25;

/// One client, of whatever kind.
pub(super) struct Worker {
    number: u32,
    pub(super) random: fastrand::Rng,
    table: Arc<Workload>,
    api: Api,
    hosts: Vec<String>,
    /// Values written so far.
    written: u64,
}

impl Worker {
    pub(super) fn new(number: u32, random: fastrand::Rng, table: Arc<Workload>, api: Api) -> Self {
        Self {
            number,
            random,
            hosts: table.layout.hosts(),
            table,
            api,
            written: 0,
        }
    }

    /// Sends all further requests to replicas.
    pub(super) fn use_only_replicas(&mut self) {
        self.hosts = self.table.layout.replicas().map(|(_, host)| host).collect();
    }

    pub(super) fn stopped(&self) -> bool {
        self.table.stop.load(Ordering::Relaxed)
    }

    pub(super) async fn rest(&mut self) {
        let rest: Duration = self.table.rest.mul_f64(2.0 * self.random.f64());
        sleep(rest).await;
    }

    fn any(&mut self) -> String {
        let at = self.random.usize(..self.hosts.len());
        self.hosts[at].clone()
    }

    /// Writes a new value, retrying until the outcome is known or the client gives up. Returns the bookmark if acknowledged.
    pub(super) async fn write(&mut self, session: Option<&str>) -> Option<Bookmark> {
        let value = self.next_value();
        let uuid = uuid::Builder::from_random_bytes(self.random.u128(..).to_be_bytes());
        let request = RequestId::new(uuid.into_uuid());
        let invoked = self.table.recorder.now();
        let mut doubt = false;
        let mut reached = None;
        let fate = loop {
            let host = self.any();
            let mut ask = ApiRequest::query(DATABASE, INSERT)
                .value(value)
                .named(request);
            if let Some(start) = session {
                ask = ask.bookmark(start);
            }
            let refusal = match self.api.ask(&host, ask).await {
                Ok(_) if self.table.layout.cells > 1 && self.random.f64() < ANSWER_LOST => {
                    ApiError::Silence
                }
                Ok(answer) => match acknowledgement(&answer) {
                    Ok(ack) => {
                        reached = answer.bookmark().ok();
                        break Outcome::Committed(ack);
                    }
                    Err(reason) => {
                        self.table.monitor.violate(&format!("{host}: {reason}"));
                        break Outcome::Unknown;
                    }
                },
                Err(refusal) => refusal,
            };
            doubt |= self.may_have_happened(&host, "write", &refusal);
            if self.stopped() || !doubt || self.random.f64() < GIVE_UP {
                break if doubt {
                    Outcome::Unknown
                } else {
                    Outcome::Failed
                };
            }
            self.rest().await;
        };
        self.table.recorder.wrote(Write {
            value,
            request: Some(request),
            session: session.map(|_| self.number),
            saw: None,
            invoked,
            returned: self.table.recorder.now(),
            fate,
        });
        reached
    }

    /// Reads once at a random node, and returns the bookmark. `asked` is the freshness that `start` requests.
    pub(super) async fn read(
        &mut self,
        start: Option<&str>,
        asked: Freshness,
        in_session: bool,
    ) -> Option<Bookmark> {
        let host = self.any();
        let mut invoked = self.table.recorder.now();
        let ask = ApiRequest::query(DATABASE, NEWEST);
        let ask = match start {
            Some("linearizable") => ask.linearizable(),
            Some("bounded") => {
                // Check it like a plain read that was sent `STALENESS_MAX` earlier.
                invoked = invoked.saturating_sub(STALENESS_MAX);
                ask.no_staler_than(STALENESS_MAX)
            }
            Some(start) => ask.bookmark(start),
            None => ask,
        };
        let answer = match self.api.ask(&host, ask).await {
            Ok(answer) => answer,
            Err(refusal) => {
                self.may_have_happened(&host, "read", &refusal);
                return None;
            }
        };
        let noted = (|| {
            let bookmark = answer.bookmark()?;
            self.table.recorder.read(Read {
                session: in_session.then_some(self.number),
                asked,
                invoked,
                returned: self.table.recorder.now(),
                position: bookmark.claimed(),
                newest: answer.rows()?,
                node: answer.node()?,
            });
            Ok(bookmark)
        })();
        noted
            .map_err(|reason: String| self.table.monitor.violate(&format!("{host}: {reason}")))
            .ok()
    }

    /// Runs an interactive transaction, sending each request to a random node.
    pub(super) async fn transact(&mut self) {
        let value = self.next_value();
        let plan = Plan::any(|bound| self.random.usize(..bound));
        let table = Arc::clone(&self.table);
        let recorder = &table.recorder;
        let mut driver = TransactionDriver::new("entries", value, plan, recorder);
        while let Some(request) = driver.request() {
            let host = self.any();
            let sent = recorder.now();
            let answer = self
                .api
                .ask(&host, ApiRequest::pipeline(DATABASE, request))
                .await;
            let is_refused = answer.is_err();
            let reply = match answer {
                Ok(answer) => Reply::Answer {
                    position: answer.bookmark().ok().map(|bookmark| bookmark.claimed()),
                    node: answer.node().unwrap_or_default(),
                    json: answer.json,
                },
                Err(ApiError::Failed(_, text)) if text.contains("already been used") => {
                    Reply::Refused {
                        reason: "used".to_owned(),
                        in_doubt: true,
                    }
                }
                Err(refusal) => Reply::Refused {
                    in_doubt: self.may_have_happened(&host, "transaction", &refusal),
                    reason: "as above".to_owned(),
                },
            };
            if let Err(reason) = driver.on_reply(recorder, sent, reply) {
                table.monitor.violate(&format!("{host}: {reason}"));
                return;
            }
            if self.stopped() {
                driver.abort(recorder);
            } else if is_refused {
                self.rest().await;
            }
        }
    }

    fn next_value(&mut self) -> u64 {
        let value = u64::from(self.number) * VALUES_MAX + self.written;
        self.written += 1;
        value
    }

    /// Records a failure, and returns whether the request may have taken effect. A failure that no fault explains is a violation.
    fn may_have_happened(&self, host: &str, what: &str, refusal: &ApiError) -> bool {
        let (kind, may_have_happened) = match refusal {
            ApiError::Nobody => ("nobody", false),
            ApiError::Silence => ("silence", true),
            ApiError::Failed(kind, message) => {
                if !kind.retryable() {
                    let name = kind.name();
                    self.table
                        .monitor
                        .violate(&format!("{host}, a {what}: {name}: {message}"));
                }
                (kind.name(), *kind == FailureKind::Unknown)
            }
            ApiError::Strange(text) => {
                self.table
                    .monitor
                    .violate(&format!("{host}, a {what}: {text}"));
                ("strange", true)
            }
        };
        self.table.recorder.refused(format!("{what}: {kind}"));
        may_have_happened
    }
}

pub(super) fn acknowledgement(answer: &Answer) -> Result<Acknowledgement, String> {
    let repeated = answer.is_repeated();
    let place = answer.json["result"][0]["results"][0]["place"].as_u64();
    if place.is_none() && !repeated {
        return Err(format!("an insert returned {}", answer.json));
    }
    Ok(Acknowledgement {
        place,
        position: answer.bookmark().ok().map(|bookmark| bookmark.claimed()),
        node: answer.node()?,
        repeated,
    })
}
