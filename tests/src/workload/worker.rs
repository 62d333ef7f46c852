//! What all clients of a workload share: sending a write or a read, and recording its outcome.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tidemark_client::{Answers, Client, Error, FailureKind, RequestId, SessionStart, Value};
use tidemark_protocol::Bookmark;

use super::table::Table;
use super::{ClientState, DATABASE};
use crate::history::{Acknowledgement, Entry, Freshness, Outcome, Read, Recorder, Write};

/// The size of each client's private range of values.
const VALUES_MAX: u64 = 1_000_000;
/// Chance that a write with an unknown outcome is not retried.
const GIVE_UP: f64 = 0.25;

/// One client, of whatever kind.
pub(super) struct Worker {
    pub(super) number: u32,
    pub(super) table: Arc<Table>,
    pub(super) carried: ClientState,
    pub(super) random: fastrand::Rng,
    /// One client per node, which uses only that node or tries it first. Each request picks one at random.
    pub(super) choice: Arc<[Client]>,
    pub(super) recorder: Arc<Recorder>,
    pub(super) stop: Arc<AtomicBool>,
    pub(super) rest: Duration,
}

impl Worker {
    pub(super) fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Pauses for a random time, so that the workload does not saturate the machine.
    pub(super) async fn rest(&mut self) {
        let rest = self.rest.mul_f64(2.0 * self.random.f64());
        tokio::time::sleep(rest).await;
    }

    fn any(&mut self) -> Client {
        let client = self.random.choice(self.choice.iter());
        client.expect("there are nodes").clone()
    }

    /// The client's next value.
    pub(super) fn value(&mut self) -> u64 {
        let n = self.carried.written;
        self.carried.written += 1;
        assert!(n < VALUES_MAX, "client {} wrote {n} values", self.number);
        u64::from(self.number) * VALUES_MAX + n
    }

    /// Writes a value, retrying until the outcome is known or the worker gives up. Uses `own`, or else a random client for each
    /// attempt, in a session if one is given. Returns the bookmark if the write was acknowledged.
    pub(super) async fn write(
        &mut self,
        own: Option<&Client>,
        session: Option<&SessionStart>,
        value: u64,
    ) -> Option<Bookmark> {
        let uuid = uuid::Builder::from_random_bytes(self.random.u128(..).to_be_bytes());
        let request = RequestId::new(uuid.into_uuid());
        let invoked = self.recorder.now();
        let number = i64::try_from(value).expect("values are small");
        let mut doubt = false;
        let mut reached = None;
        let fate = loop {
            let client = own.cloned().unwrap_or_else(|| self.any());
            let database = client.database(DATABASE);
            let insert = database.prepare(&*self.table.insert).bind(number);
            let batch = match session {
                Some(start) => database.session(start.clone()).batch([insert]),
                None => database.batch([insert]),
            };
            let error = match batch.request_id(request).await {
                Ok(answers) => {
                    reached = answers.bookmark.is_some().then(|| bookmark(&answers));
                    break Outcome::Committed(acknowledgement(&answers, reached));
                }
                Err(error) => error,
            };
            self.refused("write", &error);
            doubt |= error.may_have_happened();
            // Do not retry once the workload is stopping.
            if self.stopped() || !doubt || self.random.f64() < GIVE_UP {
                break if doubt {
                    Outcome::Unknown
                } else {
                    Outcome::Failed
                };
            }
            self.rest().await;
        };
        self.recorder.wrote(Write {
            value,
            request: Some(request),
            session: session.map(|_| self.number),
            saw: None,
            invoked,
            returned: self.recorder.now(),
            fate,
        });
        reached
    }

    /// Reads once at a random node, and returns the bookmark and the id of the node that answered. `asked` is the freshness that
    /// `start` requests.
    pub(super) async fn read(
        &mut self,
        start: Option<SessionStart>,
        asked: Freshness,
        in_session: bool,
    ) -> Option<(Bookmark, String)> {
        let database = self.any().database(DATABASE);
        let invoked = self.recorder.now();
        let batch = match start {
            Some(start) => {
                let session = database.session(start);
                session.batch([session.prepare(&*self.table.newest)])
            }
            None => database.batch([database.prepare(&*self.table.newest)]),
        };
        match batch.await {
            Ok(answers) => {
                let bookmark = bookmark(&answers);
                self.recorder.read(Read {
                    session: in_session.then_some(self.number),
                    asked,
                    invoked,
                    returned: self.recorder.now(),
                    position: bookmark.claimed(),
                    newest: rows(&answers),
                    node: node(&answers),
                });
                Some((bookmark, node(&answers)))
            }
            Err(error) => {
                self.refused("read", &error);
                None
            }
        }
    }

    /// Records a failure. Panics if no fault explains it.
    fn refused(&self, what: &str, error: &Error) {
        let kind = error.kind();
        assert!(
            kind.is_some_and(FailureKind::retryable),
            "client {}, a {what}: {error}",
            self.number
        );
        let kind = kind.map_or("", FailureKind::name);
        self.recorder.refused(format!("{what}: {kind}"));
    }
}

fn acknowledgement(answers: &Answers, reached: Option<Bookmark>) -> Acknowledgement {
    let place = answers
        .results
        .first()
        .map(|result| match &result.rows[..] {
            [row] => match row[..] {
                [Value::Integer(place)] => u64::try_from(place).expect("places count from 1"),
                _ => panic!("an insert returned {row:?}"),
            },
            rows => panic!("an insert returned {rows:?}"),
        });
    Acknowledgement {
        place,
        position: reached.as_ref().map(Bookmark::claimed),
        node: node(answers),
        repeated: answers.repeated,
    }
}

fn bookmark(answers: &Answers) -> Bookmark {
    let text = answers.bookmark.as_deref();
    let text = text.expect("an answer carries a bookmark");
    text.parse().expect("a node's bookmark is well-formed")
}

fn rows(answers: &Answers) -> Vec<Entry> {
    let whole = |number: i64| u64::try_from(number).expect("none is negative");
    let entry = |row: &Vec<Value>| match row[..] {
        [Value::Integer(place), Value::Integer(value)] => Entry {
            place: whole(place),
            value: whole(value),
        },
        _ => panic!("a read returned {row:?}"),
    };
    answers.results[0].rows.iter().map(entry).collect()
}

fn node(answers: &Answers) -> String {
    let served_by = answers.served_by.as_ref();
    served_by.expect("an answer says who gave it").node.clone()
}
