//! Reads, lists and compares past states.

use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::Value;
use tidemark_protocol::{Bookmark, FailureKind};

use super::Client;
use super::reads::sql_reply;
use super::requests::Refusal;
use crate::api::ApiRequest;
use crate::credentials::{OWNER, of_a_latecomer};
use crate::database::{Database, Outcome, State, Work};
use crate::entrance::{Entrance, items};
use crate::judge::Session;
use crate::{Violation, ensure};

/// Voters compare their clocks only to within a round trip.
const CLOCK_ERROR_MS: u64 = 1100;

impl Client<'_> {
    pub(super) async fn read_past(&self, database: &Database) -> Result<(), Violation> {
        let past = self.past_state(database);
        let session = self.run.judge.open(&past.image);
        let sql = match self.random.one_in(3) {
            true => Vec::from_iter(session.inspect().into_iter().map(|(sql, _)| sql)),
            false => self.sql.query(&session).statements().collect(),
        };
        let request = Entrance::D1
            .request(&database.uuid, None, &sql)
            .at(&past.bookmark.to_string())
            .token(OWNER);
        if past.seq() % 3 == 1 && past.seq() < database.newest().seq() {
            let late = Entrance::D1.request(&database.uuid, None, &sql);
            let late = late.at(&past.bookmark.to_string()).token(&of_a_latecomer());
            let attempt = async |url: &str| self.send(url, &late).await;
            let result = self.settle(None, attempt).await?.result;
            ensure!(
                result.is_err_and(|it| it.kind != FailureKind::Sql),
                "a token reads state {}, which is older than it",
                past.seq()
            );
        }
        if past.seq() % 3 == 2 {
            let traces = ["SELECT term FROM f_idx".to_owned()];
            let late = Entrance::D1.request(&database.uuid, None, &traces);
            let late = late.token(&of_a_latecomer());
            let attempt = async |url: &str| self.send(url, &late).await;
            let result = self.settle(None, attempt).await?.result;
            ensure!(
                result.is_err(),
                "a new token reads the keys of a search index"
            );
        }
        let work = Work::Sql(None, sql);
        self.note(&format!(
            "{} in state {}: {work}",
            database.name,
            past.seq()
        ));
        let attempt = async |url: &str| Entrance::D1.reply(&self.send(url, &request).await?);
        let mut reply = match self.settle(None, attempt).await?.result {
            Err(refusal) if refusal.kind != FailureKind::Sql => return self.check_gap(refusal),
            result => sql_reply(result)?,
        };
        // The answer must be that of exactly this state.
        reply.bookmark = Some(past.bookmark);
        database.judge_read(
            &self.run.judge,
            &Outcome {
                work,
                reply,
                may_write: false,
            },
            past.seq(),
        )
    }

    /// Asks which state was the newest at some time.
    pub(super) async fn bookmark_at(&self, database: &Database) -> Result<(), Violation> {
        let request = ApiRequest::look_at(&format!("{}/time_travel/bookmark", database.uuid));
        let (since_ms, now_ms) = (
            database.states_from(1)[0].answered_ms + CLOCK_ERROR_MS,
            self.run.cluster.unix_ms(),
        );
        if since_ms >= now_ms || !self.run.cluster.keeps_time() {
            let found = state_in(database, &self.demand(&request).await?["bookmark"])?;
            ensure!(
                found.seq() == database.newest().seq(),
                "the newest state is said to be {}",
                found.seq()
            );
            return Ok(());
        }
        let time_ms = self.random.within(since_ms..now_ms);
        let answer = self
            .ask(&request.parameter("timestamp", &time_ms.to_string()))
            .await?
            .result;
        let found = match answer {
            _ if !self.run.cluster.keeps_time() => return Ok(()),
            Err(refusal) => return self.check_gap(refusal),
            Ok(answer) => state_in(database, &answer.json["result"]["bookmark"])?,
        };
        let next = database.states_from(found.seq() + 1).into_iter().next();
        let fits = found.sent_ms <= time_ms + CLOCK_ERROR_MS
            && next.is_none_or(|it| it.answered_ms + CLOCK_ERROR_MS >= time_ms);
        ensure!(
            fits,
            "state {} was not the newest {} ms before the request",
            found.seq(),
            now_ms - time_ms
        );
        Ok(())
    }

    /// Lists the last transactions. Each must be one that was committed, in its place, and only a gap may hide one.
    pub(super) async fn history(&self, database: &Database) -> Result<(), Violation> {
        let route = self.random.pick(&["history", "search"]);
        let request = ApiRequest::look_at(&format!("{}/time_travel/{route}", database.uuid))
            .parameter("limit", "10");
        let result = match self.ask(&request).await?.result {
            Ok(mut answer) => answer.json["result"].take(),
            Err(refusal) => return self.check_gap(refusal),
        };
        let seq_of = |bookmark: &Value| bookmark_in(bookmark).map(|it| it.claimed().seq.0);
        // A search names its gaps, and the plain list does not. There is none before the first fault.
        let may_lack = |from: u64, to: u64| {
            let covers = |gap: &Value| {
                seq_of(&gap["from"]).is_ok_and(|it| it <= from)
                    && seq_of(&gap["to"]).is_ok_and(|it| it >= to)
            };
            self.run.journal.has_had_fault()
                && result
                    .get("gaps")
                    .is_none_or(|gaps| items(gaps).any(covers))
        };
        let entries = items(result.get("transactions").unwrap_or(&result));
        let mut entries = entries
            .filter(|it| it["before_undelete"] != true)
            .peekable();
        let mut expected = database.newest().seq();
        ensure!(
            entries.peek().is_some()
                || database.states_from(0).len() == 1
                || self.run.journal.has_had_fault(),
            "the history is empty: {result}"
        );
        for entry in entries {
            let seq = state_in(database, &entry["bookmark"])?.seq();
            let previous = seq_of(&entry["previous_bookmark"])?;
            let next = database
                .states_from(previous + 1)
                .first()
                .map(|it| it.seq());
            ensure!(
                next == Some(seq) && seq <= expected,
                "the history is out of order: {result}"
            );
            ensure!(
                seq == expected || may_lack(seq, expected),
                "the history lacks state {expected}: {result}"
            );
            expected = previous;
        }
        Ok(())
    }

    pub(super) async fn preview(&self, database: &Database) -> Result<(), Violation> {
        let past = self.past_state(database);
        let request = ApiRequest::look_at(&format!("{}/time_travel/preview", database.uuid))
            .parameter("bookmark", &past.bookmark.to_string());
        let fields = ["rows_only_then", "rows_changed", "rows_only_now"];
        self.check_counts(&request, [&past, &database.newest()], fields)
            .await
    }

    pub(super) async fn compare_states(&self, database: &Database) -> Result<(), Violation> {
        let [from, to] = [(); 2].map(|()| self.past_state(database));
        let request = ApiRequest::look_at(&format!("{}/time_travel/compare", database.uuid))
            .parameter("from", &from.bookmark.to_string())
            .parameter("to", &to.bookmark.to_string());
        self.check_counts(&request, [&from, &to], ["deleted", "updated", "inserted"])
            .await
    }

    /// Checks the numbers of rows that only the first state has, that differ, and that only the second has. They are in `fields`.
    async fn check_counts(
        &self,
        request: &ApiRequest,
        states: [&State; 2],
        fields: [&str; 3],
    ) -> Result<(), Violation> {
        let result = match self.ask(request).await?.result {
            Ok(mut answer) => answer.json["result"].take(),
            Err(refusal) => return self.check_gap(refusal),
        };
        let sessions = states.map(|it| self.run.judge.open(&it.image));
        for table in ["t0", "t1", "t2"] {
            // The manual has rules of its own for tables without a key, and for those whose definition has changed.
            let definition = format!(
                "SELECT sql FROM sqlite_schema WHERE name = '{table}' AND sql LIKE '%PRIMARY KEY%'"
            );
            let [old, new] = sessions.each_ref().map(|it| it.names(&definition));
            if old.is_empty() || old != new {
                continue;
            }
            let [old, new] = sessions.each_ref().map(|it| rows_by_key(it, table));
            let only = |a: &BTreeMap<_, _>, b: &BTreeMap<_, _>| {
                a.keys().filter(|key| !b.contains_key(*key)).count()
            };
            let changed = old
                .iter()
                .filter(|(key, row)| new.get(*key).is_some_and(|it| it != *row))
                .count();
            let expected = [only(&old, &new), changed, only(&new, &old)].map(|it| it as u64);
            let reported = items(&result["differences"]).find(|it| it["name"] == table);
            let found = fields.map(|field| {
                reported
                    .and_then(|it| it[field].as_u64())
                    .unwrap_or_default()
            });
            ensure!(
                found == expected,
                "{table} has {fields:?} of {expected:?}, but the answer is {result}"
            );
        }
        Ok(())
    }

    /// Fails unless a gap in the history explains a refusal. There is none before the first fault.
    pub(super) fn check_gap(&self, refusal: Refusal) -> Result<(), Violation> {
        if !refusal.is_gap() || !self.run.journal.has_had_fault() {
            return Err(refusal.into());
        }
        self.note(&format!("  is refused: {}", refusal.text));
        self.run
            .journal
            .count("requests that met a gap in the history");
        Ok(())
    }
}

pub(super) fn bookmark_in(text: &Value) -> Result<Bookmark, Violation> {
    let bookmark = text.as_str().and_then(|it| it.parse().ok());
    bookmark.ok_or_else(|| format!("{text} is no bookmark"))
}

fn rows_by_key(session: &Session, table: &str) -> BTreeMap<String, Vec<tidemark_protocol::Value>> {
    let found = session
        .run(&format!("SELECT id, * FROM {table}"))
        .expect("the table exists");
    found
        .rows
        .into_iter()
        .map(|row| (format!("{:?}", row[0]), row))
        .collect()
}

fn state_in(database: &Database, bookmark: &Value) -> Result<Rc<State>, Violation> {
    database.state_at(bookmark_in(bookmark)?)
}
