//! Transactions that take one request, alone or several at once.

use std::rc::Rc;

use futures_util::future::{try_join, try_join_all};
use serde_json::json;
use tidemark_protocol::{FailureKind, RequestId};
use tokio::time::sleep;

use super::Client;
use super::past::bookmark_in;
use super::requests::{Done, Settled};
use crate::action::Action;
use crate::api::{Answer, ApiError, ApiRequest};
use crate::credentials::{NAMES_WITH_APP, OWNER, name, user};
use crate::database::{Database, Outcome, State, Work};
use crate::entrance::{Entrance, KEYS_OFF, Reply, rows};
use crate::journal::InFlight;
use crate::judge::{Rows, SCHEMA, Session};
use crate::sql::{self, TOUCH, Topic, VACUUM};
use crate::{Violation, ensure};

/// Settings of a connection that change what a statement does. Only libSQL's protocol keeps them.
const SETTINGS: [&str; 3] = [
    "PRAGMA case_sensitive_like = ON",
    KEYS_OFF,
    "PRAGMA recursive_triggers = ON",
];
/// These undo the transaction that they end: the first when it is compiled, and the second when it runs.
const FAILURES: [&str; 2] = [
    "DELETE FROM missing",
    "SELECT abs(-9223372036854775807 - 1)",
];
/// Writes like [`TOUCH`], but its answer cannot be taken for that of any other transaction.
const FENCE: &str = "UPDATE counter SET n = n + 1 RETURNING n AS fence";

/// How a transaction is sent.
#[derive(Clone, Copy)]
pub(super) enum Way {
    By(Entrance),
    Import,
    /// A call and a restore each have only one route.
    Own,
}

/// Whether a request is the first under its id, and what the client does when a try is in doubt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    First,
    FirstAndGivesUp,
    Later,
}

impl<'a> Client<'a> {
    pub(super) async fn write(&self, database: &Rc<Database>) -> Result<(), Violation> {
        let entrance = self.choose_entrance();
        if self.focus.borrow().topics.contains(&Topic::Vacuum) && self.random.one_in(6) {
            let _in_flight = self.run.journal.begin(Topic::Vacuum);
            return self
                .write_alone(
                    database,
                    Way::By(entrance),
                    Work::Sql(None, vec![VACUUM.to_owned()]),
                )
                .await;
        }
        let (work, _in_flight) = self.choose_sql(database, entrance, None);
        self.write_alone(database, Way::By(entrance), work.clone())
            .await?;
        match work {
            Work::Sql(_, mut statements)
                if statements
                    .last()
                    .is_some_and(|it| FAILURES.contains(&it.as_str())) =>
            {
                statements.pop();
                self.maybe_try_again(database, statements).await
            }
            Work::Sql(..) | Work::Call(..) | Work::Restore(..) | Work::Revert(..) => Ok(()),
        }
    }

    /// Often sends the statements of a transaction that was undone once more, as programs do.
    pub(super) async fn maybe_try_again(
        &self,
        database: &Rc<Database>,
        mut statements: Vec<String>,
    ) -> Result<(), Violation> {
        if self.random.one_in(3) {
            return Ok(());
        }
        // A replica could answer statements that only read from an earlier state.
        statements.push(TOUCH.to_owned());
        let way = Way::By(self.choose_entrance());
        self.write_alone(database, way, Work::Sql(None, statements))
            .await
    }

    pub(super) async fn migrate(&self, database: &Rc<Database>) -> Result<(), Violation> {
        // These databases keep their common schema.
        if self.plan.topics == [Topic::Rows] {
            return self.write(database).await;
        }
        // If a migration fails or is lost, its author tries another.
        let session = self.run.judge.open(&database.newest().image);
        for _ in 0..2 {
            let line = self.sql.migration(&self.draft(database));
            let _in_flight = self.run.journal.begin(line.topic);
            let way = Way::By(self.choose_entrance());
            self.write_alone(database, way, Work::Sql(None, line.statements().collect()))
                .await?;
            if self.draft(database).run(SCHEMA) != session.run(SCHEMA) {
                break;
            }
        }
        Ok(())
    }

    pub(super) async fn import(&self, database: &Rc<Database>) -> Result<(), Violation> {
        let (work, _in_flight) = self.choose_sql(database, Entrance::D1, None);
        self.requests_before_fault.set(self.random.below(4));
        self.write_alone(database, Way::Import, work).await
    }

    pub(super) async fn release(&self, database: &Rc<Database>) -> Result<(), Violation> {
        let entrance = self.choose_entrance();
        self.write_alone(
            database,
            Way::By(entrance),
            Work::Sql(None, sql::release(&self.random)),
        )
        .await
    }

    pub(super) async fn call(&self, database: &Rc<Database>) -> Result<(), Violation> {
        match self.has_app(database) {
            true if self.random.one_in(2) => self.read_by_app(database).await,
            true => {
                self.write_alone(
                    database,
                    Way::Own,
                    Work::Call("put", self.random.within(1..25)),
                )
                .await
            }
            false => self.write(database).await,
        }
    }

    pub(super) async fn restore(&self, database: &Rc<Database>) -> Result<(), Violation> {
        self.write_alone(
            database,
            Way::Own,
            Work::Restore(self.past_state(database), None),
        )
        .await
    }

    /// Restores on the condition that some state is the newest, which it often is not.
    pub(super) async fn restore_if(&self, database: &Rc<Database>) -> Result<(), Violation> {
        let seen = self
            .random
            .pick(&[database.newest(), self.past_state(database)]);
        let work = Work::Restore(self.past_state(database), Some(seen));
        self.write_alone(database, Way::Own, work).await
    }

    /// Sends several writes and reads at nearly the same time. Each write changes something, so that its bookmark gives its place.
    pub(super) async fn burst(&self, database: &Rc<Database>) -> Result<(), Violation> {
        let sent_ms = self.run.cluster.unix_ms();
        let write = async |_| {
            let entrance = self.choose_entrance();
            let (way, (work, _in_flight)) = match self.random.below(8) {
                0 if self.focus.borrow().actions.contains(&Action::Restore)
                    && !self.run.cluster.has_old_nodes() =>
                {
                    (
                        Way::Own,
                        (Work::Restore(self.past_state(database), None), Vec::new()),
                    )
                }
                1 if self.has_app(database) => (
                    Way::Own,
                    (Work::Call("put", self.random.within(1..25)), Vec::new()),
                ),
                _ => (
                    Way::By(entrance),
                    self.choose_sql(database, entrance, Some(TOUCH)),
                ),
            };
            sleep(self.random.millis(0..20)).await;
            self.commit(database, way, work).await
        };
        let read = async |_| {
            sleep(self.random.millis(0..60)).await;
            self.send_read(database).await
        };
        let writes = try_join_all((0..2 + self.random.below(3)).map(write));
        let (writes, reads) =
            try_join(writes, try_join_all((0..self.random.below(3)).map(read))).await?;
        database.advance(
            &self.run.judge,
            writes.into_iter().flatten().collect(),
            (sent_ms, self.run.cluster.unix_ms()),
        )?;
        let mut reads = reads.into_iter().flatten();
        reads.try_for_each(|(outcome, first)| database.judge_read(&self.run.judge, &outcome, first))
    }

    pub(super) async fn write_alone(
        &self,
        database: &Rc<Database>,
        way: Way,
        work: Work,
    ) -> Result<(), Violation> {
        let sent_ms = self.run.cluster.unix_ms();
        let outcomes = self.commit(database, way, work).await?;
        database.advance(
            &self.run.judge,
            outcomes,
            (sent_ms, self.run.cluster.unix_ms()),
        )
    }

    /// Chooses a few lines of SQL that fit the database's newest state, and puts `last` after them.
    fn choose_sql(
        &self,
        database: &Database,
        entrance: Entrance,
        last: Option<&str>,
    ) -> (Work, Vec<InFlight<'a>>) {
        let session = self.draft(database);
        // Queries beside a write run on the writer's connection, and so show what that has kept.
        let queries = || (0..self.random.pick(&[0, 1, 2])).map(|_| self.sql.query(&session));
        let mut lines = Vec::from_iter(queries());
        lines.extend((0..self.random.pick(&[1, 1, 1, 2, 3])).map(|_| self.sql.write(&session)));
        lines.extend(queries());
        let failure = self.random.one_in(8).then(|| self.random.pick(&FAILURES));
        let statements = lines
            .iter()
            .flat_map(sql::Line::statements)
            .chain(failure.into_iter().chain(last).map(str::to_owned));
        // A setting reads the newest state. So after a retry, the bookmark may be that of another write of the burst.
        let has_setting = entrance == Entrance::Hrana && last.is_none() && !self.random.one_in(4);
        let work = Work::Sql(
            has_setting.then(|| self.random.pick(&SETTINGS)),
            statements.collect(),
        );
        (
            work,
            lines
                .iter()
                .map(|it| self.run.journal.begin(it.topic))
                .collect(),
        )
    }

    /// Returns a transaction on the newest state, in which SQL is tried before it is sent.
    pub(super) fn draft(&self, database: &Database) -> Session {
        let session = self.run.judge.open(&database.newest().image);
        session
            .run("BEGIN")
            .expect("a new connection has no transaction");
        session
    }

    /// Sends a transaction under a new id until its outcome is known. Returns what has run under that id.
    ///
    /// The cluster remembers no id of a request that has failed or changed nothing. So if an earlier try is still on its way, it may
    /// run later, in another state. To rule that out, the client uses the id up with a transaction that always writes.
    /// It often does so as soon as a try is in doubt, like a client that gives up.
    /// Sometimes it also tries an id that is known to be used, which must be refused.
    async fn commit(
        &self,
        database: &Rc<Database>,
        way: Way,
        work: Work,
    ) -> Result<Vec<Outcome>, Violation> {
        let (id, before) = (self.random.request_id(), database.newest().seq());
        let turn = if self.random.one_in(2) {
            Turn::FirstAndGivesUp
        } else {
            Turn::First
        };
        let may_reuse = !self.run.cluster.has_old_nodes() && self.random.one_in(6);
        let (outcome, was_in_doubt) = self.send_write(database, way, &work, id, turn).await?;
        let has_written = |it: &Outcome| {
            it.may_write
                && it
                    .reply
                    .bookmark
                    .is_some_and(|it| it.claimed().seq.0 > before)
        };
        let is_used = outcome.as_ref().is_some_and(has_written);
        if (is_used && !may_reuse) || (!is_used && !was_in_doubt) {
            return Ok(Vec::from_iter(outcome));
        }
        // In libSQL's protocol, the id of a write depends on its place in the request.
        let (other_way, fence) = match (&work, way) {
            (Work::Sql(setting, statements), Way::By(Entrance::Hrana)) => {
                let fence = std::iter::repeat_n("SELECT 1", statements.len() - 1).chain([FENCE]);
                (way, Work::Sql(*setting, fence.map(str::to_owned).collect()))
            }
            (Work::Call(..), _) => (way, Work::Call("fence", 0)),
            _ => (
                Way::By(Entrance::D1),
                Work::Sql(None, vec![FENCE.to_owned()]),
            ),
        };
        let (fence, _) = self
            .send_write(database, other_way, &fence, id, Turn::Later)
            .await?;
        if is_used {
            let result = fence.map(|it| it.reply.result);
            ensure!(
                matches!(&result, Some(Err(text)) if text.contains("a new id")),
                "another write under a used id gets {result:?}"
            );
            return Ok(Vec::from_iter(outcome));
        }
        let is_fence =
            |results: &Vec<Rows>| results.last().is_some_and(|it| it.columns == ["fence"]);
        match fence.filter(|it| it.reply.result.as_ref().is_ok_and(is_fence)) {
            Some(fence) => Ok(outcome.into_iter().chain([fence]).collect()),
            // The earlier try has come first, and its answer is remembered.
            None => Ok(Vec::from_iter(
                self.send_write(database, way, &work, id, Turn::Later)
                    .await?
                    .0,
            )),
        }
    }

    /// Settles one request. Returns its outcome, unless the history has a gap or the client gives up, and whether a try was in doubt.
    async fn send_write(
        &self,
        database: &Rc<Database>,
        way: Way,
        work: &Work,
        id: RequestId,
        turn: Turn,
    ) -> Result<(Option<Outcome>, bool), Violation> {
        let rebuilder = self.rebuilder.borrow().clone();
        let token = rebuilder.as_deref().unwrap_or(self.token_for(database));
        let address = self.address(database);
        let (label, request) = match (work, way) {
            (Work::Sql(setting, sql), Way::By(entrance)) => (
                format!("{entrance:?}"),
                entrance
                    .request(address, setting.filter(|_| rebuilder.is_none()), sql)
                    .token(token),
            ),
            (Work::Sql(..), Way::Import | Way::Own) => (
                "an import".to_owned(),
                ApiRequest::post_to(address, "import", json!({})).token(token),
            ),
            (Work::Call(name, n), _) => {
                let arguments = if *name == "fence" {
                    json!({})
                } else {
                    json!({ "n": n })
                };
                let path = format!("/tidemark/v1/apps/{}/call/{name}", database.name);
                (
                    "an app".to_owned(),
                    ApiRequest::post(path, arguments).token(&user()),
                )
            }
            (Work::Restore(past, Some(seen)), _) => {
                let [past, seen] = [past, seen].map(|it| it.bookmark.to_string());
                (
                    "the owner".to_owned(),
                    ApiRequest::restore_if(address, &past, &seen).token(OWNER),
                )
            }
            (Work::Revert(made, _), _) => (
                "the owner".to_owned(),
                ApiRequest::revert(address, "revert", made.bookmark).token(OWNER),
            ),
            (Work::Restore(past, None), _) => (
                "the owner".to_owned(),
                ApiRequest::restore(address, &past.bookmark.to_string()).token(OWNER),
            ),
        };
        self.note(&format!("{} by {label}: {work}", database.name));
        let request = request.named(id);
        let _in_flight = if let Way::By(entrance) = way {
            Some(self.run.journal.begin(entrance))
        } else {
            None
        };
        let attempt = async |url: &str| {
            if let (Way::Import, Work::Sql(_, statements)) = (way, work) {
                return Ok((self.try_import(url, &request, id, statements).await?, true));
            }
            let answer = self.send(url, &request).await?;
            self.learn_cell(database, &answer);
            match (work, way) {
                (Work::Restore(..), _) => restored(&answer),
                (Work::Revert(..), _) => {
                    let made = bookmark_in(&answer.json["result"]["bookmark"]);
                    Ok((Reply::without_rows(made.map_err(ApiError::Strange)?), true))
                }
                (_, Way::By(entrance)) => Ok((entrance.reply(&answer)?, true)),
                (_, Way::Import | Way::Own) => Ok((
                    Reply::new(&answer, rows(&answer.json).map(|it| vec![it]))?,
                    true,
                )),
            }
        };
        let attempt = async |url: &str| match attempt(url).await {
            Err(error) if turn == Turn::FirstAndGivesUp && error.is_in_doubt() => Ok(None),
            other => other.map(Some),
        };
        let Settled {
            result,
            was_in_doubt,
        } = self.settle(None, attempt).await?;
        let (mut reply, may_write) = match result {
            Ok(Some(answered)) => answered,
            Ok(None) => {
                self.note("  the outcome is unknown, and the client gives up");
                return Ok((None, true));
            }
            Err(refusal)
                if refusal.kind == FailureKind::BadRequest
                    && refusal.text.contains("if_bookmark is not the newest") =>
            {
                (Reply::failed(refusal.text), false)
            }
            Err(refusal) if matches!(work, Work::Restore(..) | Work::Revert(..)) => {
                self.check_gap(refusal)?;
                return Ok((None, was_in_doubt));
            }
            Err(refusal)
                if [FailureKind::Sql, FailureKind::TooLarge].contains(&refusal.kind)
                    || refusal.text.contains("request") =>
            {
                (Reply::failed(refusal.text), false)
            }
            Err(refusal) => return Err(refusal.into()),
        };
        // A retry gets empty results if the first answer was not kept.
        if let (true, Ok(results)) = (was_in_doubt || turn == Turn::Later, &mut reply.result)
            && results.iter().all(|it| *it == Rows::default())
        {
            results.clear();
        }
        let seq = reply.bookmark.map_or(0, |it| it.claimed().seq.0);
        match &reply.result {
            Err(text) => self.note(&format!("  fails: {text:.200}")),
            Ok(_) => self.note(&format!("  gives state {seq}")),
        }
        if let (Way::By(entrance), Work::Sql(None, _)) = (way, work)
            && seq > database.newest().seq()
        {
            self.remember(Done::Write(request, entrance, Rc::clone(database), seq));
        }
        Ok((
            Some(Outcome {
                work: work.clone(),
                reply,
                may_write,
            }),
            was_in_doubt,
        ))
    }

    /// Returns a state that has the first migration, and usually a recent one.
    pub(super) fn past_state(&self, database: &Database) -> Rc<State> {
        self.random.pick_recent(&database.states_from(1))
    }

    pub(super) fn address<'d>(&self, database: &'d Database) -> &'d str {
        self.random
            .pick(&[&database.name, &database.name, &database.uuid])
    }

    pub(super) fn token_for(&self, database: &Database) -> &str {
        if database.is_suspended() {
            OWNER
        } else {
            &self.tenant
        }
    }

    pub(super) fn has_app(&self, database: &Database) -> bool {
        !database.is_suspended()
            && (0..NAMES_WITH_APP).any(|number| name(self.number, number) == database.name)
    }

    fn learn_cell(&self, database: &Database, answer: &Answer) {
        let (served_by, nodes) = (answer.node().ok(), self.run.cluster.nodes());
        let mut voters = nodes.iter().filter_map(|it| it.voter);
        if let Some((_, cell)) = voters.find(|(id, _)| Some(id.to_string()) == served_by) {
            database.cell.set(cell);
        }
    }
}

/// Reads the answer to a restore, and whether it has made a state.
fn restored(answer: &Answer) -> Result<(Reply, bool), ApiError> {
    let result = &answer.json["result"];
    let bookmark = |field| bookmark_in(&result[field]).map_err(ApiError::Strange);
    let (bookmark, previous) = (bookmark("bookmark")?, bookmark("previous_bookmark")?);
    let reply = Reply {
        previous: Some(previous),
        ..Reply::without_rows(bookmark)
    };
    Ok((reply, bookmark != previous))
}
