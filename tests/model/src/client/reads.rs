//! Reads of the present state, with each promise of freshness.

use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tidemark_protocol::{FailureKind, headers};

use super::Client;
use super::requests::Refusal;
use crate::api::ApiRequest;
use crate::credentials::{OWNER, for_table, user};
use crate::database::{Database, Outcome, Work};
use crate::entrance::{Entrance, Reply, rows};
use crate::{Violation, ensure};

const STALENESS_MS: u64 = 300;

impl Client<'_> {
    pub(super) async fn read(&self, database: &Rc<Database>) -> Result<(), Violation> {
        match self.send_read(database).await? {
            Some((outcome, first)) => database.judge_read(&self.run.judge, &outcome, first),
            None => Ok(()),
        }
    }

    /// Sends some queries. Returns the outcome and the oldest state that they may have seen, unless the node has rightly refused.
    pub(super) async fn send_read(
        &self,
        database: &Database,
    ) -> Result<Option<(Outcome, u64)>, Violation> {
        let (entrance, newest) = (self.choose_entrance(), database.newest());
        let session = self.run.judge.open(&newest.image);
        let lines =
            Vec::from_iter((0..self.random.pick(&[1, 4, 6])).map(|_| self.sql.query(&session)));
        let _in_flight = (
            self.run.journal.begin(entrance),
            Vec::from_iter(lines.iter().map(|it| self.run.journal.begin(it.topic))),
        );
        let sql = Vec::from_iter(lines.iter().flat_map(|it| it.statements()));
        // A node that lags may know the name as that of a deleted database.
        let request = entrance.request(&database.uuid, None, &sql);
        let is_fresh = entrance == Entrance::D1
            || (entrance == Entrance::Hrana && !database.had_session_reads.get());
        let past = self.past_state(database);
        let (promise, first, request) = match self.random.below(9) {
            0 => (
                "any state",
                0,
                entrance.in_session(request, "first-unconstrained"),
            ),
            1 => (
                "first-primary",
                newest.seq(),
                entrance.in_session(request, "first-primary"),
            ),
            2 => ("linearizable", newest.seq(), request.linearizable()),
            3 => (
                "an old bookmark",
                past.seq(),
                entrance.in_session(request, &past.bookmark.to_string()),
            ),
            4 | 5 => (
                "no bookmark",
                if is_fresh { newest.seq() } else { 0 },
                request,
            ),
            6 => {
                // A node's clock may run a tenth fast or slow.
                let due_ms = self.run.cluster.unix_ms() - STALENESS_MS * 12 / 10;
                let due = database
                    .states_from(0)
                    .into_iter()
                    .rfind(|it| it.answered_ms < due_ms);
                let request = entrance.in_session(request, "first-unconstrained");
                (
                    "bounded staleness",
                    due.map_or(0, |it| it.seq()),
                    request.no_staler_than(Duration::from_millis(STALENESS_MS)),
                )
            }
            _ => (
                "the newest bookmark",
                newest.seq(),
                entrance.in_session(request, &newest.bookmark.to_string()),
            ),
        };
        let work = Work::Sql(None, sql);
        self.note(&format!(
            "{} by {entrance:?} with {promise}: {work}",
            database.name
        ));
        let request = request.token(self.token_for(database));
        let attempt = async |url: &str| entrance.reply(&self.send(url, &request).await?);
        let reply = match self.settle(None, attempt).await?.result {
            Err(refusal) if refusal.kind == FailureKind::NoDatabase && first == 0 => {
                return Ok(None);
            }
            result => sql_reply(result)?,
        };
        Ok(Some((
            Outcome {
                work,
                reply,
                may_write: false,
            },
            first,
        )))
    }

    /// Reads a table with a token for it, and then with one for another table, which must not get the cached result.
    async fn read_by_table_tokens(&self, database: &Database) -> Result<(), Violation> {
        const SQL: &str = "SELECT n FROM counter";
        let request = |table| {
            let request = ApiRequest::get(&database.uuid, "query").parameter("sql", SQL);
            (request.parameter("values", "exact")).token(&for_table(table))
        };
        let work = Work::Sql(None, vec![SQL.to_owned()]);
        self.read_rows(database, work, request("counter")).await?;
        let closed = request("other").parameter("after", &database.newest().bookmark.to_string());
        let attempt = async |url: &str| self.send(url, &closed).await.map(drop);
        let result = self.settle(None, attempt).await?.result;
        ensure!(
            result.is_err_and(|it| it.kind == FailureKind::Forbidden),
            "a token for another table is not refused"
        );
        Ok(())
    }

    /// Binds an integer of 16 to 19 digits in D1's form. It must mean the same as in the SQL.
    async fn read_large_integer(&self, database: &Database) -> Result<(), Violation> {
        let start = self.random.pick(&[10_i64.pow(15), 1 << 53, i64::MAX - 100]);
        let integer = (start + self.random.pick(&[0, 1, 7, 99])) * self.random.pick(&[1, -1]);
        let sql =
            |value: &str| format!("SELECT {value} AS id, {value} || '' AS digits FROM counter");
        let request = ApiRequest::get(&database.uuid, "query")
            .parameter("sql", &sql("?1"))
            .parameter("params", &format!("[{integer}]"))
            .token(self.token_for(database));
        let work = Work::Sql(None, vec![sql(&integer.to_string())]);
        self.read_rows(database, work, request).await
    }

    pub(super) async fn read_by_get(&self, database: &Database) -> Result<(), Violation> {
        if !database.is_suspended() && !self.run.cluster.has_old_nodes() && self.random.one_in(4) {
            return self.read_by_table_tokens(database).await;
        }
        if !self.run.cluster.has_old_nodes() && self.random.one_in(4) {
            return self.read_large_integer(database).await;
        }
        let Some(sql) = self.watchable_query(database) else {
            return Ok(());
        };
        let request = ApiRequest::get(&database.uuid, "query")
            .parameter("sql", &sql)
            .parameter("values", "exact");
        let request = request.token(self.token_for(database));
        self.read_rows(database, Work::Sql(None, vec![sql]), request)
            .await
    }

    /// Chooses a query whose answer depends on nothing but the database's rows.
    pub(super) fn watchable_query(&self, database: &Database) -> Option<String> {
        let session = self.run.judge.open(&database.newest().image);
        let sql = String::from_iter(self.sql.query(&session).statements());
        let is_plain =
            sql.starts_with("SELECT") && !sql.contains("pragma_") && !sql.contains("vector_top_k");
        is_plain.then_some(sql)
    }

    pub(super) async fn read_by_app(&self, database: &Database) -> Result<(), Violation> {
        let argument = self.random.within(1..25);
        let request = ApiRequest::read(format!("/tidemark/v1/apps/{}/call/get", database.name))
            .parameter("args", &json!({ "n": argument }).to_string())
            .token(&user());
        self.read_rows(database, Work::Call("get", argument), request)
            .await
    }

    /// Sends a GET that answers with the rows of the newest state.
    async fn read_rows(
        &self,
        database: &Database,
        work: Work,
        request: ApiRequest,
    ) -> Result<(), Violation> {
        let newest = database.newest();
        self.note(&format!("{} by GET: {work}", database.name));
        let request = request.parameter("after", &newest.bookmark.to_string());
        let attempt = async |url: &str| {
            let answer = self.send(url, &request).await?;
            Reply::new(&answer, rows(&answer.json).map(|it| vec![it]))
        };
        let reply = sql_reply(self.settle(None, attempt).await?.result)?;
        database.judge_read(
            &self.run.judge,
            &Outcome {
                work,
                reply,
                may_write: false,
            },
            newest.seq(),
        )
    }

    /// Compares all that a client can see of the newest state, at any node or at the node `only`. A voter of the database's cell
    /// must then answer from its own copy.
    pub(super) async fn inspect(
        &self,
        database: &Database,
        only: Option<usize>,
    ) -> Result<(), Violation> {
        let newest = database.newest();
        let queries = self.run.judge.open(&newest.image).inspect();
        let sql = Vec::from_iter(queries.into_iter().map(|(sql, _)| sql));
        let node = only.map(|it| self.run.cluster.nodes().swap_remove(it));
        self.note(&format!(
            "{} is inspected at {}",
            database.name,
            node.as_ref().map_or("any node", |it| &it.name)
        ));
        let mut request = Entrance::D1.request(&database.uuid, None, &sql);
        request = request.bookmark(&newest.bookmark.to_string()).token(OWNER);
        if node.is_some_and(|it| it.cell() == Some(database.cell.get())) {
            request = request.header(headers::ON_MISS, "error");
        }
        let attempt = async |url: &str| Entrance::D1.reply(&self.send(url, &request).await?);
        let reply = sql_reply(self.settle(only, attempt).await?.result)?;
        let outcome = Outcome {
            work: Work::Sql(None, sql),
            reply,
            may_write: false,
        };
        database.judge_read(&self.run.judge, &outcome, newest.seq())
    }

    pub(super) async fn inspect_everywhere(
        &self,
        database: &Rc<Database>,
    ) -> Result<(), Violation> {
        self.await_move(database).await?;
        for node in 0..self.run.cluster.nodes().len() {
            self.inspect(database, Some(node)).await?;
            self.verify(database, Some(node)).await?;
            self.check_integrity(database, Some(node)).await?;
        }
        Ok(())
    }
}

/// Takes an error of SQLite for a reply, and any other refusal for a violation.
pub(super) fn sql_reply(result: Result<Reply, Refusal>) -> Result<Reply, Violation> {
    match result {
        Err(Refusal {
            kind: FailureKind::Sql,
            text,
        }) => Ok(Reply::failed(text)),
        other => Ok(other?),
    }
}
