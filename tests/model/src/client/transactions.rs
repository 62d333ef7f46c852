//! Interactive transactions, each of whose requests may go to another node.

use std::rc::Rc;

use serde_json::{Value, json};
use tidemark_protocol::FailureKind;

use super::Client;
use super::reads::sql_reply;
use crate::Violation;
use crate::action::Action;
use crate::api::{ApiError, ApiRequest};
use crate::database::{Database, Outcome, Work, compare};
use crate::entrance::{Reply, execute, hrana_results};
use crate::judge::{Rows, Session};
use crate::sql::{Line, TOUCH};

const SAVEPOINT: &str = "SAVEPOINT s";
const ROLLBACK_TO: &str = "ROLLBACK TO s";
const RELEASE: &str = "RELEASE s";

/// A stream of libSQL's protocol.
struct Stream<'a> {
    database: &'a Database,
    baton: Value,
}

impl Client<'_> {
    /// Runs a transaction that writes, and ends it as `ending` says.
    ///
    /// The judge never rolls back. After a return to a savepoint it begins again, with only the statements that still count.
    pub(super) async fn transact(
        &self,
        database: &Rc<Database>,
        ending: Action,
    ) -> Result<(), Violation> {
        let mut stream = Stream {
            database,
            baton: Value::Null,
        };
        let (mut begin, mut kept) = (
            Some(self.random.pick(&["BEGIN", "BEGIN IMMEDIATE"])),
            Vec::new(),
        );
        if ending == Action::WriteLate {
            if !self.write_late(database, &mut stream).await? {
                return self.roll_back(stream).await;
            }
            begin = None;
            kept.push(TOUCH.to_owned());
        }
        let (statements, lines) = self.choose_transaction(database);
        let _in_flight = Vec::from_iter(lines.iter().map(|it| self.run.journal.begin(it.topic)));
        // A fault most often meets the request that ends the transaction.
        let last = statements.len() + 1;
        self.requests_before_fault
            .set(self.random.pick(&[last, self.random.below(last)]));
        let sent_ms = self.run.cluster.unix_ms();
        let (mut judge, mut savepoint) = (self.draft(database), 0);
        kept.iter().try_for_each(|sql| judge.run(sql).map(drop))?;
        let mut has_returned = false;
        for sql in begin.map(str::to_owned).into_iter().chain(statements) {
            let Some(found) = self.step(&mut stream, &sql).await? else {
                return self.roll_back(stream).await;
            };
            let expected = match sql.as_str() {
                SAVEPOINT => {
                    savepoint = kept.len();
                    Ok(Rows::default())
                }
                ROLLBACK_TO => {
                    kept.truncate(savepoint);
                    (judge, has_returned) = (self.draft(database), true);
                    kept.iter()
                        .try_for_each(|sql| judge.run(sql).map(drop))
                        .map(|()| Rows::default())
                }
                _ if Some(&*sql) == begin || sql == RELEASE => Ok(Rows::default()),
                _ => judge.run(&sql).inspect(|_| kept.push(sql.clone())),
            };
            let is_protected = database.setting("drop_protection") == true
                && kept.iter().any(|it| it.starts_with("DROP TABLE"));
            if is_protected
                && found
                    .as_ref()
                    .is_err_and(|text| text.contains("drop protection"))
            {
                return self.roll_back(stream).await;
            }
            // As in SQLite, the statistics of an undone ANALYZE last until the transaction ends.
            if !(has_returned && sql.starts_with("EXPLAIN")) {
                compare(&sql, found, expected)?;
            }
        }
        if ending == Action::Abandon {
            self.note("  the client never comes back");
            return Ok(());
        }
        if ending == Action::RollBack {
            self.roll_back(stream).await?;
            return self.maybe_try_again(database, kept).await;
        }
        self.note("  COMMIT");
        let request = self.request(&stream, "COMMIT");
        let attempt = async |url: &str| {
            let answer = self.send(url, &request).await?;
            // The client may have to roll back after an error.
            Ok((
                Reply::new(&answer, hrana_results(&answer.json["results"][0]))?,
                answer.json["baton"].clone(),
            ))
        };
        let mut reply = match self.settle(None, attempt).await?.result {
            Err(refusal) if refusal.kind == FailureKind::Gone || refusal.text.contains("baton") => {
                self.note(&format!("  is lost: {}", refusal.text));
                return Ok(());
            }
            result => sql_reply(result.map(|(reply, baton)| {
                stream.baton = baton;
                reply
            }))?,
        };
        self.note(&format!(
            "  gives {:?}",
            reply
                .result
                .as_ref()
                .map(|_| reply.bookmark.map(|it| it.claimed().seq.0))
        ));
        match &mut reply.result {
            Ok(results) => results.clear(),
            Err(_) => self.roll_back(stream).await?,
        }
        let outcome = Outcome {
            work: Work::Sql(None, kept),
            reply,
            may_write: true,
        };
        database.advance(
            &self.run.judge,
            vec![outcome],
            (sent_ms, self.run.cluster.unix_ms()),
        )
    }

    /// Begins a transaction that reads, lets others commit, and then runs [`TOUCH`]. Returns whether it goes on.
    ///
    /// It may go on only if all that it has read is the same in the newest state. It must if nothing was committed.
    async fn write_late(
        &self,
        database: &Rc<Database>,
        stream: &mut Stream<'_>,
    ) -> Result<bool, Violation> {
        let first = database.newest();
        let judge = self.run.judge.open(&first.image);
        self.requests_before_fault.set(self.random.below(12));
        // The first query takes the snapshot.
        let mut statements = ["BEGIN", "SELECT count(*) FROM sqlite_schema"]
            .map(str::to_owned)
            .to_vec();
        for _ in 0..1 + self.random.below(3) {
            statements.extend(self.sql.query(&judge).statements());
        }
        let mut answers = Vec::new();
        for sql in statements {
            let Some(found) = self.step(stream, &sql).await? else {
                return Ok(false);
            };
            compare(&sql, found.clone(), judge.run(&sql))?;
            answers.push((sql, found));
        }
        for _ in 0..self.random.below(3) {
            match self.random.one_in(8) && !self.run.cluster.has_old_nodes() {
                true => self.restore(database).await?,
                false => self.write(database).await?,
            }
        }
        let Some(touched) = self.step(stream, TOUCH).await? else {
            return Ok(false);
        };
        let has_committed = database.newest().seq() != first.seq();
        if has_committed
            && touched
                .as_ref()
                .is_err_and(|it| it.contains("SQLITE_BUSY_SNAPSHOT"))
        {
            return Ok(false);
        }
        let judge = self.draft(database);
        for (sql, found) in answers.into_iter().skip(1) {
            let compared = compare(&sql, found, judge.run(&sql));
            compared
                .map_err(|wrong| format!("a transaction writes upon an outdated read: {wrong}"))?;
        }
        let is_done = touched.is_ok();
        compare(TOUCH, touched, judge.run(TOUCH)).map(|()| is_done)
    }

    /// Reads in a transaction, writes outside of it, and reads again. The transaction must still see its first state.
    pub(super) async fn hold_snapshot(&self, database: &Rc<Database>) -> Result<(), Violation> {
        let judge = self.run.judge.open(&database.newest().image);
        let mut stream = Stream {
            database,
            baton: Value::Null,
        };
        self.requests_before_fault.set(self.random.below(5));
        let queries = (0..3).flat_map(|_| Vec::from_iter(self.sql.query(&judge).statements()));
        let first = ["BEGIN", "SELECT n FROM counter"].map(str::to_owned);
        for (at, sql) in first.into_iter().chain(Vec::from_iter(queries)).enumerate() {
            if at >= 2 {
                self.write(database).await?;
            }
            match self.step(&mut stream, &sql).await? {
                Some(found) => compare(&sql, found, judge.run(&sql))?,
                None => break,
            }
        }
        self.roll_back(stream).await
    }

    /// Returns the statements between BEGIN and the end, and the lines from which they come.
    fn choose_transaction(&self, database: &Database) -> (Vec<String>, Vec<Line>) {
        let (mut statements, mut lines) = (Vec::new(), Vec::new());
        let mut add = |session: &Session, count: usize, statements: &mut Vec<String>| {
            for _ in 0..count {
                let line = if self.random.one_in(3) {
                    self.sql.query(session)
                } else {
                    self.sql.write(session)
                };
                statements.extend(line.statements());
                lines.push(line);
            }
        };
        let mut session = self.draft(database);
        add(&session, self.random.below(3), &mut statements);
        if self.random.one_in(2) {
            let before = statements.clone();
            statements.push(SAVEPOINT.to_owned());
            add(&session, 1 + self.random.below(3), &mut statements);
            let end = self.random.pick(&[ROLLBACK_TO, ROLLBACK_TO, RELEASE]);
            statements.push(end.to_owned());
            if end == ROLLBACK_TO {
                session = self.draft(database);
                before.iter().for_each(|sql| drop(session.run(sql)));
            }
        }
        add(&session, 1 + self.random.below(2), &mut statements);
        (statements, lines)
    }

    /// Sends one statement once. Returns its rows or its error, or nothing if a fault has ended the transaction or may have.
    async fn step(
        &self,
        stream: &mut Stream<'_>,
        sql: &str,
    ) -> Result<Option<Result<Rows, String>>, Violation> {
        let node = self.choose_node(None).await;
        self.note(&format!(
            "{} in a transaction at {}: {sql}",
            stream.database.name, node.name
        ));
        let answer = self.send(&node.url, &self.request(stream, sql)).await;
        let result = answer.and_then(|answer| {
            stream.baton = answer.json["baton"].clone();
            hrana_results(&answer.json["results"][0])
        });
        match result {
            Ok(mut results) => Ok(results.pop().map(Ok)),
            Err(ApiError::Failed(FailureKind::Sql, text)) => Ok(Some(Err(text))),
            Err(ApiError::Failed(kind, text))
                if !kind.retryable() && kind != FailureKind::Gone && !self.is_outdated(&text) =>
            {
                Err(format!("{sql} is refused: {text}"))
            }
            Err(ApiError::Strange(text)) => Err(format!("{sql} gets: {text}")),
            Err(error @ (ApiError::Failed(..) | ApiError::Nobody | ApiError::Silence)) => {
                self.note(&format!("  is lost: {error:?}"));
                Ok(None)
            }
        }
    }

    /// Sends ROLLBACK once. Whatever becomes of that, nothing is committed without a COMMIT.
    async fn roll_back(&self, stream: Stream<'_>) -> Result<(), Violation> {
        let node = self.choose_node(None).await;
        self.note("  ROLLBACK");
        match self
            .send(&node.url, &self.request(&stream, "ROLLBACK"))
            .await
        {
            Err(ApiError::Strange(text)) => Err(format!("ROLLBACK gets: {text}")),
            Ok(_) | Err(ApiError::Failed(..) | ApiError::Nobody | ApiError::Silence) => Ok(()),
        }
    }

    fn request(&self, stream: &Stream<'_>, sql: &str) -> ApiRequest {
        let body = json!({ "baton": stream.baton, "requests": [execute(sql)] });
        ApiRequest::pipeline(&stream.database.uuid, body).token(self.token_for(stream.database))
    }
}
