//! A test client's interactive transaction over libSQL's protocol. Each request may go to any node.
//!
//! 1. Begin, and read the newest rows.
//! 2. Read them again: they must be the same.
//! 3. Insert a deliberately wrong value, in the row after those read.
//! 4. Update it to the correct value.
//! 5. Commit, roll back, or abandon the transaction.
//!
//! So a partial commit or a dirty read shows a value that no client wrote, and broken isolation shows as a wrong row number.
//!
//! Only COMMIT is retried. A retry with the same baton must return the outcome of the first attempt.

use serde_json::{Value, json};
use tidemark_protocol::Position;

use crate::{Acknowledgement, Entry, Freshness, Moment, Outcome, Read, Recorder, Write};

/// Added to a value to make the deliberately wrong intermediate value.
const WRONG: u64 = 1 << 40;
/// How often a COMMIT is sent at most.
const TRIES_MAX: u32 = 8;
/// Error codes that mean that the transaction or statement had no effect.
pub(crate) const REFUSALS: [&str; 6] = [
    "SQLITE_BUSY",
    "SQLITE_FULL",
    "SQLITE_INTERRUPT",
    "STREAM_EXPIRED",
    "TRANSACTION_CLOSED",
    "TRANSACTION_TIMEOUT",
];
pub(crate) const UNKNOWN: &str = "OUTCOME_UNKNOWN";

/// The planned behaviour of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The BEGIN statement.
    pub begin: &'static str,
    /// Whether the transaction writes.
    pub writes: bool,
    /// How the transaction ends if nothing goes wrong.
    pub ending: Ending,
}

/// How a transaction ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// With COMMIT.
    Commit,
    /// With ROLLBACK.
    RollBack,
    /// The client abandons the transaction.
    Silence,
}

/// The outcome of a request.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// An answer with status 200.
    Answer {
        /// Its body.
        json: Value,
        /// The position in the response's bookmark.
        position: Option<Position>,
        /// The id of the node that responded.
        node: String,
    },
    /// An error status, or no response.
    Refused {
        /// A short description of the error.
        reason: String,
        /// Whether the request may have taken effect.
        in_doubt: bool,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Begin,
    Again,
    Write,
    Correct,
    Commit,
    RollBack,
    Over,
}

/// The client-side state machine of one interactive transaction.
#[derive(Debug)]
pub struct TransactionDriver {
    table: String,
    value: u64,
    plan: Plan,
    step: Step,
    baton: Value,
    begun: Moment,
    /// The newest rows, as the transaction first read them.
    newest: Vec<Entry>,
    place: Option<u64>,
    /// How often COMMIT was sent.
    tries: u32,
    /// Whether an attempt to COMMIT may have taken effect.
    doubt: bool,
}

impl Plan {
    /// Chooses a random plan. Most plans commit.
    pub fn any(mut choose: impl FnMut(usize) -> usize) -> Self {
        let (begin, writes) = [
            ("BEGIN IMMEDIATE", true),
            ("BEGIN DEFERRED", true),
            ("BEGIN TRANSACTION READONLY", false),
        ][choose(3)];
        let ending = match choose(8) {
            0 => Ending::Silence,
            1 => Ending::RollBack,
            _ => Ending::Commit,
        };
        Self {
            begin,
            writes,
            ending,
        }
    }
}

impl TransactionDriver {
    /// A transaction that writes this value to this table.
    pub fn new(table: &str, value: u64, plan: Plan, recorder: &Recorder) -> Self {
        Self {
            table: table.to_owned(),
            value,
            plan,
            step: Step::Begin,
            baton: Value::Null,
            begun: recorder.now(),
            newest: Vec::new(),
            place: None,
            tries: 0,
            doubt: false,
        }
    }

    /// The next request, a body for `/v3/pipeline`. `None` once the transaction has ended.
    pub fn request(&self) -> Option<Value> {
        let Self { table, value, .. } = self;
        let read = format!("SELECT place, value FROM {table} ORDER BY place DESC LIMIT 8");
        let statements = match self.step {
            Step::Begin => vec![self.plan.begin.to_owned(), read],
            Step::Again => vec![read],
            Step::Write => {
                let wrong = value + WRONG;
                vec![format!(
                    "INSERT INTO {table} (value) VALUES ({wrong}) RETURNING place"
                )]
            }
            Step::Correct => {
                let place = self.place.unwrap_or_default();
                vec![format!(
                    "UPDATE {table} SET value = {value} WHERE place = {place}"
                )]
            }
            Step::Commit => vec!["COMMIT".to_owned()],
            Step::RollBack => vec!["ROLLBACK".to_owned()],
            Step::Over => return None,
        };
        let execute = |sql: String| json!({ "type": "execute", "stmt": { "sql": sql } });
        let requests: Vec<Value> = statements.into_iter().map(execute).collect();
        Some(json!({ "baton": self.baton, "requests": requests }))
    }

    /// Handles the reply to the request sent at `sent`. Fails on behaviour that no injected fault explains.
    pub fn on_reply(
        &mut self,
        recorder: &Recorder,
        sent: Moment,
        reply: Reply,
    ) -> Result<(), String> {
        let (json, position, node) = match reply {
            Reply::Answer {
                json,
                position,
                node,
            } => (json, position, node),
            Reply::Refused { reason, in_doubt } => {
                self.refused(recorder, &reason, in_doubt);
                return Ok(());
            }
        };
        let results = json["results"].as_array();
        let results = results.ok_or_else(|| format!("no results: {json}"))?;
        let failed = results.iter().find(|result| result["type"] == "error");
        if self.step == Step::RollBack {
            // Ignore an error from ROLLBACK: the transaction may have ended already.
            self.end(recorder, Outcome::Failed);
            return Ok(());
        }
        if let Some(failed) = failed {
            let code = failed["error"]["code"].as_str().unwrap_or_default();
            let is_known = REFUSALS.contains(&code);
            if !is_known && code != UNKNOWN {
                return Err(format!("{:?} of a transaction: {failed}", self.step));
            }
            // A SQLite error such as SQLITE_BUSY does not prove that an earlier COMMIT failed.
            let is_final = is_known && !code.starts_with("SQLITE_");
            if self.step == Step::Commit && is_final {
                recorder.refused(format!("transaction: {code}"));
                self.end(recorder, Outcome::Failed);
            } else {
                self.refused(recorder, code, code == UNKNOWN);
            }
            return Ok(());
        }
        self.baton = json["baton"].clone();
        self.step = match self.step {
            Step::Begin => {
                self.newest = rows(&results[1])?;
                let position = position.ok_or("an answer without a bookmark")?;
                recorder.read(Read {
                    session: None,
                    asked: Freshness::Everything,
                    invoked: sent,
                    returned: recorder.now(),
                    position,
                    newest: self.newest.clone(),
                    node,
                });
                Step::Again
            }
            Step::Again => {
                let (before, now) = (&self.newest, rows(&results[0])?);
                if *before != now {
                    return Err(format!("a transaction read {before:?}, and then {now:?}"));
                }
                match (self.plan.writes, self.plan.ending) {
                    (true, _) => Step::Write,
                    (false, Ending::Silence) => Step::Over,
                    (false, Ending::Commit | Ending::RollBack) => Step::Commit,
                }
            }
            Step::Write => {
                self.place = Some(integer(&results[0]["response"]["result"]["rows"][0][0])?);
                Step::Correct
            }
            Step::Correct => match self.plan.ending {
                Ending::Commit => Step::Commit,
                Ending::RollBack => Step::RollBack,
                Ending::Silence => {
                    self.end(recorder, Outcome::Failed);
                    return Ok(());
                }
            },
            Step::Commit => {
                let ack = Acknowledgement {
                    place: self.place,
                    position,
                    node,
                    repeated: self.tries > 0,
                };
                self.end(recorder, Outcome::Committed(ack));
                return Ok(());
            }
            Step::RollBack | Step::Over => Step::Over,
        };
        Ok(())
    }

    /// Ends the transaction early because the client is out of time. Uncommitted work is rolled back.
    pub fn abort(&mut self, recorder: &Recorder) {
        match self.step {
            Step::Commit if self.doubt => self.end(recorder, Outcome::Unknown),
            Step::Commit | Step::Again | Step::Write | Step::Correct => self.step = Step::RollBack,
            Step::Begin => self.end(recorder, Outcome::Failed),
            Step::RollBack | Step::Over => {}
        }
    }

    fn refused(&mut self, recorder: &Recorder, reason: &str, in_doubt: bool) {
        recorder.refused(format!("transaction: {reason}"));
        match self.step {
            Step::Commit => {
                self.tries += 1;
                self.doubt |= in_doubt;
                if self.tries == TRIES_MAX {
                    let fate = if self.doubt {
                        Outcome::Unknown
                    } else {
                        Outcome::Failed
                    };
                    self.end(recorder, fate);
                }
            }
            // A ROLLBACK is harmless even if the transaction never began.
            Step::Begin | Step::Again | Step::Write | Step::Correct => self.step = Step::RollBack,
            Step::RollBack | Step::Over => self.end(recorder, Outcome::Failed),
        }
    }

    fn end(&mut self, recorder: &Recorder, fate: Outcome) {
        self.step = Step::Over;
        if !self.plan.writes {
            return;
        }
        recorder.wrote(Write {
            value: self.value,
            request: None,
            session: None,
            saw: self
                .place
                .map(|_| self.newest.first().map_or(0, |row| row.place)),
            invoked: self.begun,
            returned: recorder.now(),
            fate,
        });
    }
}

fn integer(cell: &Value) -> Result<u64, String> {
    let number = cell["value"].as_str().and_then(|text| text.parse().ok());
    number.ok_or_else(|| format!("no whole number: {cell}"))
}

pub(crate) fn rows(result: &Value) -> Result<Vec<Entry>, String> {
    let rows = result["response"]["result"]["rows"].as_array();
    let rows = rows.ok_or_else(|| format!("no rows: {result}"))?;
    let entry = |row: &Value| {
        Ok(Entry {
            place: integer(&row[0])?,
            value: integer(&row[1])?,
        })
    };
    rows.iter().map(entry).collect()
}
