//! The states that one database has had, and how answers are judged by them.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;

use tidemark_checker::Mirror;
use tidemark_protocol::Bookmark;

use crate::credentials::USER;
use crate::entrance::Reply;
use crate::judge::{INTEGRITY_CHECK, Image, Judge, Rows, Session};
use crate::settings::Settings;
use crate::sql::VACUUM;
use crate::{Violation, ensure};

/// The judge's file and a node's may differ in size by this much, since search indexes depend on timing and chance.
const SIZE_DIFFERENCE_MAX: u64 = 64 << 10;

/// What the model knows of one database, from its creation to its deletion.
pub(crate) struct Database {
    pub(crate) name: String,
    pub(crate) uuid: String,
    pub(crate) settings: RefCell<Settings>,
    /// All states, the oldest first. Their sequence numbers skip those of writes that were never committed.
    pub(crate) states: RefCell<Vec<Rc<State>>>,
    /// The cell that has answered last.
    pub(crate) cell: Cell<u64>,
    /// Whether a move was ever asked for.
    pub(crate) may_have_moved: Cell<bool>,
    /// Whether `reads` has ever been `session`. A node that lags may still go by that. A change between the other two needs no wait.
    pub(crate) had_session_reads: Cell<bool>,
    /// Whether a deletion was asked for, or the client has given the database up.
    pub(crate) is_gone: Cell<bool>,
    /// The copy that a stream of changes has built.
    pub(crate) mirror: RefCell<Mirror>,
}

/// A committed state.
pub(crate) struct State {
    pub(crate) bookmark: Bookmark,
    pub(crate) image: Image,
    /// The true times at which its request was first sent and answered, in milliseconds since 1970.
    pub(crate) sent_ms: u64,
    pub(crate) answered_ms: u64,
}

/// One transaction.
#[derive(Clone)]
pub(crate) enum Work {
    /// Statements, after a PRAGMA that sets the connection up.
    Sql(Option<&'static str>, Vec<String>),
    /// A named statement, with its argument.
    Call(&'static str, u64),
    /// A restore to the first state. If there is a second, that must still be the newest.
    Restore(Rc<State>, Option<Rc<State>>),
    /// A revert of the transaction that has made this state, and statements that have the same effect.
    Revert(Rc<State>, Vec<String>),
}

/// A transaction whose outcome is known.
pub(crate) struct Outcome {
    pub(crate) work: Work,
    pub(crate) reply: Reply,
    /// Whether the transaction may have made the state that its bookmark names.
    pub(crate) may_write: bool,
}

impl Database {
    pub(crate) fn new(name: &str, uuid: &str, settings: Settings, cell: u64, first: State) -> Self {
        Self {
            name: name.to_owned(),
            uuid: uuid.to_owned(),
            had_session_reads: Cell::new(*settings.get("reads") == "session"),
            settings: RefCell::new(settings),
            states: RefCell::new(vec![Rc::new(first)]),
            cell: Cell::new(cell),
            may_have_moved: Cell::default(),
            is_gone: Cell::default(),
            mirror: RefCell::default(),
        }
    }

    pub(crate) fn setting(&self, name: &str) -> serde_json::Value {
        self.settings.borrow().get(name).clone()
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.setting("access") != "full"
    }

    pub(crate) fn newest(&self) -> Rc<State> {
        Rc::clone(self.states.borrow().last().expect("a database has a state"))
    }

    /// Returns the states from the sequence number `first` on.
    pub(crate) fn states_from(&self, first: u64) -> Vec<Rc<State>> {
        let states = self.states.borrow();
        states
            .iter()
            .filter(|it| it.seq() >= first)
            .cloned()
            .collect()
    }

    /// Returns the state that a node's bookmark names. Fails if the database has never had it.
    pub(crate) fn state_at(&self, bookmark: Bookmark) -> Result<Rc<State>, Violation> {
        let (position, newest) = (bookmark.claimed(), self.newest().bookmark.claimed());
        let known = self.states_from(position.seq.0).into_iter().next();
        let known = known.filter(|it| it.seq() == position.seq.0);
        let known = known.ok_or_else(|| {
            format!("no committed request has made {position}; the last has made {newest}")
        })?;
        let expected = known.bookmark.claimed();
        ensure!(
            position.checksum == expected.checksum,
            "{position} was {expected} before"
        );
        Ok(known)
    }

    /// Takes the outcomes of requests that ran at the same time, and replays the committed ones in the order of their bookmarks.
    pub(crate) fn advance(
        &self,
        judge: &Judge,
        mut outcomes: Vec<Outcome>,
        (sent_ms, answered_ms): (u64, u64),
    ) -> Result<(), Violation> {
        let (first, mut others) = (self.newest().seq(), Vec::new());
        outcomes.sort_by_key(|it| it.reply.bookmark.map(|it| it.claimed().seq));
        for outcome in outcomes {
            let before = self.newest();
            let made = outcome
                .reply
                .bookmark
                .filter(|it| it.claimed().seq.0 > before.seq());
            let Some(bookmark) = made.filter(|_| outcome.may_write) else {
                others.push(outcome);
                continue;
            };
            let image = self.judge_in(judge, &outcome, &before)?;
            self.states.borrow_mut().push(Rc::new(State {
                bookmark,
                image,
                sent_ms,
                answered_ms,
            }));
        }
        others
            .iter()
            .try_for_each(|it| self.judge_read(judge, it, first))
    }

    /// Judges a request that has made no state, and must have seen the state `first` or a later one.
    pub(crate) fn judge_read(
        &self,
        judge: &Judge,
        outcome: &Outcome,
        first: u64,
    ) -> Result<(), Violation> {
        let Some(bookmark) = outcome.reply.bookmark else {
            // An error names no state, so any of them may explain it.
            let states = self.states_from(first);
            let mut verdicts = states
                .iter()
                .rev()
                .map(|it| self.judge_in(judge, outcome, it).map(drop));
            let in_newest = verdicts.next().expect("a database has a state");
            return in_newest.or_else(|wrong| verdicts.find(Result::is_ok).unwrap_or(Err(wrong)));
        };
        let Outcome { work, reply, .. } = outcome;
        let state = self
            .state_at(bookmark)
            .map_err(|wrong| format!("{work} gives {:?}, but {wrong}", reply.result))?;
        ensure!(
            state.seq() >= first,
            "{work} is stale: it saw state {}, but {first} had been acknowledged",
            state.seq()
        );
        let image = self.judge_in(judge, outcome, &state)?;
        let compared = judge.compare(&state.image, &image);
        compared.map_err(|difference| {
            format!("{work} was acknowledged, but made no state: {difference}")
        })
    }

    /// Runs a transaction on a state, and compares the answers. Returns the image that it leaves.
    fn judge_in(
        &self,
        judge: &Judge,
        outcome: &Outcome,
        state: &State,
    ) -> Result<Image, Violation> {
        let Outcome { work, reply, .. } = outcome;
        let session = judge.open(&state.image);
        let (statements, expected, image) = match work {
            Work::Restore(past, seen) => {
                let is_due = seen.as_ref().is_none_or(|it| it.seq() == state.seq());
                ensure!(
                    reply.result.is_ok() == is_due,
                    "{work} in state {} gives {:?}",
                    state.seq(),
                    reply.result
                );
                let previous = reply.previous.map(|it| self.state_at(it)).transpose()?;
                ensure!(
                    previous.is_none_or(|it| it.seq() == state.seq()),
                    "{work} has replaced state {}, but names {:?}",
                    state.seq(),
                    reply.previous
                );
                return Ok(if is_due { past } else { state }.image.clone());
            }
            Work::Sql(setting, statements) => {
                session.run_script(setting.unwrap_or_default())?;
                (
                    statements.clone(),
                    transact(&session, statements),
                    session.image(),
                )
            }
            Work::Revert(_, same) => (same.clone(), transact(&session, same), session.image()),
            Work::Call(name, argument) => {
                let statements = definition(&session, name, *argument);
                let expected = transact(&session, &statements);
                // A user does not get SQLite's message.
                (
                    statements,
                    expected.map_err(|_| String::new()),
                    session.image(),
                )
            }
        };
        let verdict = match (&reply.result, expected) {
            (Err(text), _) if self.may_refuse(work, text, &image) => Ok(()),
            (Ok(found), Ok(expected))
                if matches!(work, Work::Sql(..)) && ![0, expected.len()].contains(&found.len()) =>
            {
                Err(format!(
                    "the results are {found:?}, and the judge's {expected:?}"
                ))
            }
            (Ok(found), Ok(expected)) => {
                let mut results = statements
                    .iter()
                    .zip(expected)
                    .rev()
                    .zip(found.iter().rev());
                results.try_for_each(|((sql, expected), found)| {
                    compare(sql, Ok(found.clone()), Ok(expected))
                })
            }
            (found, expected) => compare("it", found.clone().map(last), expected.map(last)),
        };
        verdict.map_err(|wrong| format!("{work} in state {}: {wrong}", state.seq()))?;
        if reply.result.is_ok() {
            self.check_size(&image)?;
            // A setting of one client must not damage the database for the others.
            if matches!(work, Work::Sql(Some(_), _)) {
                let checked = judge.open(&image).run(INTEGRITY_CHECK);
                checked
                    .and_then(|rows| compare(INTEGRITY_CHECK, Ok(rows.clone()), Ok(rows)))
                    .map_err(|wrong| format!("after {work}, {wrong}"))?;
            }
        }
        Ok(image)
    }

    /// Whether a rule of Tidemark explains a refusal. `image` is what the transaction would have left.
    pub(crate) fn may_refuse(&self, work: &Work, text: &str, image: &Image) -> bool {
        let limit = self.setting("size_limit").as_u64();
        let is_near_limit =
            limit.is_some_and(|limit| image.used_bytes() + SIZE_DIFFERENCE_MAX > limit);
        let sql = work.to_string();
        (is_near_limit && (text.contains("size limit") || text.contains(r#""kind":"full""#)))
            || (self.setting("drop_protection") == true
                && sql.contains("DROP TABLE")
                && text.contains("drop protection"))
            || (sql.contains("case_sensitive_like") && text.contains("would damage"))
    }

    /// Fails if a transaction has grown the database far beyond its size limit. The owner, who writes during a suspension, may do so.
    fn check_size(&self, after: &Image) -> Result<(), Violation> {
        let limit = self
            .setting("size_limit")
            .as_u64()
            .filter(|_| !self.is_suspended());
        // A database that has been above its limit may grow back to that size.
        let allowed = limit.map_or(u64::MAX, |limit| {
            let states = self.states.borrow();
            let sizes = states.iter().map(|it| it.image.used_bytes());
            sizes.fold(limit, u64::max) + SIZE_DIFFERENCE_MAX
        });
        let bytes = after.used_bytes();
        ensure!(
            bytes <= allowed,
            "a write has grown the database to {bytes} bytes, but the limit is {limit:?}"
        );
        Ok(())
    }
}

impl State {
    pub(crate) fn seq(&self) -> u64 {
        self.bookmark.claimed().seq.0
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sql(setting, statements) => {
                let all = setting
                    .iter()
                    .copied()
                    .chain(statements.iter().map(String::as_str));
                write!(f, "`{}`", Vec::from_iter(all).join("; ").replace('\n', " "))
            }
            Self::Call(name, argument) => write!(f, "the call {name}({argument})"),
            Self::Revert(made, _) => write!(f, "the revert of transaction {}", made.seq()),
            Self::Restore(past, None) => write!(f, "the restore to state {}", past.seq()),
            Self::Restore(past, Some(seen)) => write!(
                f,
                "the restore to state {} if {} is the newest",
                past.seq(),
                seen.seq()
            ),
        }
    }
}

/// Fails unless a node has answered a statement as the judge has. A node's error contains libSQL's message.
pub(crate) fn compare(
    sql: &str,
    found: Result<Rows, String>,
    expected: Result<Rows, String>,
) -> Result<(), Violation> {
    // The order in which rows are changed depends on the plan.
    let in_order = |rows: Rows| {
        if sql.contains("RETURNING") {
            rows.sorted()
        } else {
            rows
        }
    };
    let (found, expected) = (found.map(in_order), expected.map(in_order));
    let is_same = match (&found, &expected) {
        (Err(text), Err(message)) => text.replace("\\\"", "\"").contains(message),
        (found, expected) => found == expected,
    };
    ensure!(is_same, "{sql} gives {found:?}, and the judge {expected:?}");
    // The judge has the same libSQL, so it would share a corruption that libSQL itself causes.
    if let (INTEGRITY_CHECK, Ok(found)) = (sql, found) {
        ensure!(
            found.rows == [["ok".into()]],
            "the database is corrupt: {found:?}"
        );
    }
    Ok(())
}

fn last(mut results: Vec<Rows>) -> Rows {
    results.pop().unwrap_or_default()
}

/// Runs statements as one transaction.
fn transact(session: &Session, statements: &[String]) -> Result<Vec<Rows>, String> {
    if statements == [VACUUM] {
        // libSQL's VACUUM doubles the rows of the table that lists the vector indexes, and a node's does not.
        let list = "libsql_vector_meta_shadow";
        let has_vectors = session
            .run(&format!("CREATE TEMP TABLE kept AS SELECT * FROM {list}"))
            .is_ok();
        let rows = session.run(VACUUM)?;
        if has_vectors {
            session.run_script(&format!(
                "DELETE FROM {list}; INSERT INTO {list} SELECT * FROM kept"
            ))?;
        }
        return Ok(vec![rows]);
    }
    session.run("BEGIN")?;
    let results: Result<_, _> = statements.iter().map(|sql| session.run(sql)).collect();
    let committed = results.and_then(|results| session.run("COMMIT").map(|_| results));
    // The error may have ended the transaction already.
    committed.inspect_err(|_| drop(session.run("ROLLBACK")))
}

/// Returns the statements that a name has in the session's state, with their arguments filled in.
fn definition(session: &Session, name: &str, argument: u64) -> Vec<String> {
    let sources = session.names(&format!(
        "SELECT source FROM tidemark_statements WHERE name = '{name}'"
    ));
    let fill = |sql: &str| {
        sql.replace(":n", &argument.to_string())
            .replace("$sub", &format!("'{USER}'"))
    };
    sources.concat().lines().skip(1).map(fill).collect()
}
