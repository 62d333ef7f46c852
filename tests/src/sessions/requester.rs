//! A task that sends requests of a session one at a time. A session has several.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::endpoint::Endpoint;
use super::token::Token;
use crate::api::Api;
use crate::history::{Acknowledgement, Entry, Outcome, Read, Recorder, Write};

const INSERT: &str = "INSERT INTO entries (value) VALUES (?) RETURNING place";
/// The query of every read.
const NEWEST: &str = "SELECT place, value FROM entries ORDER BY place DESC LIMIT 8";
/// The size of each requester's private range of values.
const VALUES_MAX: u64 = 1_000_000;
/// Reads per write, on average.
const READS: u32 = 3;
/// One in this many REST reads has a short deadline, and fails instead of being forwarded.
const FAIL_FAST_ONE_IN: u32 = 8;
const FAIL_FAST: [(&str, &str); 2] = [
    ("tidemark-deadline", "200ms"),
    ("tidemark-on-miss", "error"),
];
/// The deadline of all other requests: several round trips on the slowest link.
const DEADLINE: [(&str, &str); 1] = [("tidemark-deadline", "2s")];

/// A client that does one thing at a time, in a session that may have others.
pub(super) struct Requester {
    pub(super) session: u32,
    /// Unique among the requesters of all sessions.
    pub(super) number: u32,
    pub(super) endpoints: &'static [Endpoint],
    pub(super) token: Arc<Token>,
    pub(super) nodes: Arc<[Api]>,
    pub(super) recorder: Arc<Recorder>,
    pub(super) stop: Arc<AtomicBool>,
    pub(super) rest: Duration,
    pub(super) random: fastrand::Rng,
}

impl Requester {
    /// Runs until the clients are stopped.
    pub(super) async fn run(mut self) {
        let mut written = 0;
        while !self.stop.load(Ordering::Relaxed) {
            let endpoint = *self
                .random
                .choice(self.endpoints)
                .expect("an endpoint at least");
            let node = self.random.choice(self.nodes.iter());
            let node = node.expect("there are nodes").clone();
            if self.random.u32(..=READS) == 0 {
                assert!(
                    written < VALUES_MAX,
                    "requester {} wrote too much",
                    self.number
                );
                let value = u64::from(self.number) * VALUES_MAX + written;
                written += 1;
                self.write(endpoint, &node, value).await;
            } else {
                self.read(endpoint, &node).await;
            }
            let rest = self.rest.mul_f64(2.0 * self.random.f64());
            tokio::time::sleep(rest).await;
        }
    }

    // A request's token must include every response recorded before its start. So record the start time before reading the token, and
    // the end time after updating it.

    async fn write(&mut self, endpoint: Endpoint, node: &Api, value: u64) {
        let invoked = self.recorder.now();
        let (token, _) = self.token.now();
        let answer = endpoint
            .ask(node, (INSERT, &[value]), &["place"], (&token, &DEADLINE))
            .await;
        let fate = match answer {
            Ok(answer) => {
                self.token.observe(&answer.bookmark);
                let [row] = &answer.rows[..] else {
                    panic!("an insert returned {:?}", answer.rows)
                };
                Outcome::Committed(Acknowledgement {
                    place: row.first().copied(),
                    position: Some(answer.bookmark.claimed()),
                    node: answer.node,
                    repeated: false,
                })
            }
            Err(refused) => {
                self.recorder.refused(format!("write, {}", refused.reason));
                if refused.in_doubt {
                    Outcome::Unknown
                } else {
                    Outcome::Failed
                }
            }
        };
        self.recorder.wrote(Write {
            value,
            request: None,
            session: Some(self.session),
            saw: None,
            invoked,
            returned: self.recorder.now(),
            fate,
        });
    }

    async fn read(&mut self, endpoint: Endpoint, node: &Api) {
        let impatient = endpoint == Endpoint::Rest && self.random.u32(..FAIL_FAST_ONE_IN) == 0;
        let more: &[(&str, &str)] = if impatient { &FAIL_FAST } else { &DEADLINE };
        let invoked = self.recorder.now();
        let (token, asked) = self.token.now();
        let answer = endpoint
            .ask(node, (NEWEST, &[]), &["place", "value"], (&token, more))
            .await;
        match answer {
            Ok(answer) => {
                self.token.observe(&answer.bookmark);
                let entry = |row: &Vec<u64>| Entry {
                    place: row[0],
                    value: row[1],
                };
                self.recorder.read(Read {
                    session: Some(self.session),
                    asked,
                    invoked,
                    returned: self.recorder.now(),
                    position: answer.bookmark.claimed(),
                    newest: answer.rows.iter().map(entry).collect(),
                    node: answer.node,
                });
            }
            Err(refused) => {
                self.recorder.refused(format!("read, {}", refused.reason));
            }
        }
    }
}
