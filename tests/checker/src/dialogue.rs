//! A transaction that stays open, as clients of libSQL make it: one request after the other, each to any node.
//!
//! 1. It begins, and reads the newest rows.
//! 2. It reads them again: they must be the same.
//! 3. It writes a value that nobody wants, under a number that follows what it read.
//! 4. It puts the value right.
//! 5. It commits, or goes back, or is never heard of again.
//!
//! So a row of a transaction that was committed by halves, or seen before its end, has a value that nobody wrote; and one
//! that was not alone has another place than its own read allows.
//!
//! What fails is not tried again, but for the COMMIT: whoever asks once more, with the same baton, has to be told what became
//! of it.

use serde_json::{Value, json};
use tidemark_protocol::Position;

use crate::{Acknowledgement, Asked, Entry, Fate, Moment, Read, Recorder, Write};

/// What is added to a value to make one that nobody wants.
const WRONG: u64 = 1 << 40;
/// How often a COMMIT is sent at most.
const TRIES_MAX: u32 = 8;
/// Codes of a transaction that did not take place, or of a statement that was not done.
const REFUSALS: [&str; 6] = [
    "SQLITE_BUSY",
    "SQLITE_FULL",
    "SQLITE_INTERRUPT",
    "STREAM_EXPIRED",
    "TRANSACTION_CLOSED",
    "TRANSACTION_TIMEOUT",
];
const UNKNOWN: &str = "OUTCOME_UNKNOWN";

/// What a transaction is to be like.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Plan {
    /// Its first statement.
    pub begin: &'static str,
    /// Whether it writes.
    pub writes: bool,
    /// How it ends if nothing goes wrong.
    pub ending: Ending,
}

/// How a transaction ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// With COMMIT.
    Commit,
    /// With ROLLBACK.
    RollBack,
    /// Its client is never heard of again.
    Silence,
}

/// What came of a request.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// An answer with status 200.
    Answer {
        /// Its body.
        json: Value,
        /// The state that it names.
        position: Option<Position>,
        /// The id of the node that gave it.
        node: String,
    },
    /// Another one, or none.
    Refused {
        /// In a few words.
        reason: String,
        /// Whether something may have been done.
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

/// See the module.
#[derive(Debug)]
pub struct Dialogue {
    table: String,
    value: u64,
    plan: Plan,
    step: Step,
    baton: Value,
    begun: Moment,
    /// The newest rows, as it has read them.
    newest: Vec<Entry>,
    place: Option<u64>,
    /// How often COMMIT was sent.
    tries: u32,
    /// One of them may have taken effect.
    doubt: bool,
}

impl Plan {
    /// Any of them. Most commit.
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

impl Dialogue {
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

    /// The next request, a body for `/v3/pipeline`. `None`: it is over.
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

    /// Takes what came of the request, which was sent at `sent`. An error is what no fault explains.
    pub fn hear(&mut self, recorder: &Recorder, sent: Moment, reply: Reply) -> Result<(), String> {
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
            // There may be none any more.
            self.end(recorder, Fate::Failed);
            return Ok(());
        }
        if let Some(failed) = failed {
            let code = failed["error"]["code"].as_str().unwrap_or_default();
            let is_known = REFUSALS.contains(&code);
            if !is_known && code != UNKNOWN {
                return Err(format!("{:?} of a transaction: {failed}", self.step));
            }
            // Busy says nothing of an earlier try.
            let is_final = is_known && !code.starts_with("SQLITE_");
            if self.step == Step::Commit && is_final {
                recorder.refused(format!("transaction: {code}"));
                self.end(recorder, Fate::Failed);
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
                    asked: Asked::Everything,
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
                self.place = Some(whole(&results[0]["response"]["result"]["rows"][0][0])?);
                Step::Correct
            }
            Step::Correct => match self.plan.ending {
                Ending::Commit => Step::Commit,
                Ending::RollBack => Step::RollBack,
                Ending::Silence => {
                    self.end(recorder, Fate::Failed);
                    return Ok(());
                }
            },
            Step::Commit => {
                let told = Acknowledgement {
                    place: self.place,
                    position,
                    node,
                    repeated: self.tries > 0,
                };
                self.end(recorder, Fate::Committed(told));
                return Ok(());
            }
            Step::RollBack | Step::Over => Step::Over,
        };
        Ok(())
    }

    /// Its client has no more time: what is not committed by now is undone.
    pub fn hurry(&mut self, recorder: &Recorder) {
        match self.step {
            Step::Commit if self.doubt => self.end(recorder, Fate::Unknown),
            Step::Commit | Step::Again | Step::Write | Step::Correct => self.step = Step::RollBack,
            Step::Begin => self.end(recorder, Fate::Failed),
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
                        Fate::Unknown
                    } else {
                        Fate::Failed
                    };
                    self.end(recorder, fate);
                }
            }
            // Perhaps nothing has begun, and nobody minds.
            Step::Begin | Step::Again | Step::Write | Step::Correct => self.step = Step::RollBack,
            Step::RollBack | Step::Over => self.end(recorder, Fate::Failed),
        }
    }

    fn end(&mut self, recorder: &Recorder, fate: Fate) {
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

fn whole(cell: &Value) -> Result<u64, String> {
    let number = cell["value"].as_str().and_then(|text| text.parse().ok());
    number.ok_or_else(|| format!("no whole number: {cell}"))
}

fn rows(result: &Value) -> Result<Vec<Entry>, String> {
    let rows = result["response"]["result"]["rows"].as_array();
    let rows = rows.ok_or_else(|| format!("no rows: {result}"))?;
    let entry = |row: &Value| {
        Ok(Entry {
            place: whole(&row[0])?,
            value: whole(&row[1])?,
        })
    };
    rows.iter().map(entry).collect()
}
