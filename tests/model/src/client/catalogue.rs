//! Creates, changes, moves and deletes databases.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};
use tidemark_protocol::{FailureKind, PAGE_SIZE};
use tokio::time::{Instant, sleep};

use super::Client;
use super::past::bookmark_in;
use super::requests::Settled;
use super::writes::Way;
use crate::api::{Answer, ApiError, ApiRequest};
use crate::credentials::{OWNER, name, with_template};
use crate::database::{Database, State, Work};
use crate::entrance::{Entrance, items};
use crate::judge::Image;
use crate::random::Random;
use crate::settings::Settings;
use crate::sql::{Generator, first_migration};
use crate::{Violation, ensure};

/// How long the home may list a database that another cell has deleted.
const NOTICE_DELAY_MAX: Duration = Duration::from_secs(120);

/// A client with this many databases deletes one before it makes another.
const DATABASES_MAX: usize = 3;
const READS: [&str; 3] = ["session", "fresh", "global"];
/// The code of the warning that an undeleted database may lack its last writes.
const MAY_LACK_WRITES: u64 = 7911;

/// The names of one client, and what they stand for.
#[derive(Default)]
pub(super) struct Catalogue {
    living: RefCell<Vec<Rc<Database>>>,
    /// The databases that can be undeleted.
    deleted: RefCell<Vec<Rc<Database>>>,
    /// The names for which a refused request may still be on its way. The client uses them no more.
    uncertain: RefCell<Vec<String>>,
    first_uses: Cell<usize>,
}

impl Catalogue {
    pub(super) fn living(&self) -> Vec<Rc<Database>> {
        self.living.borrow().clone()
    }

    fn remove(&self, database: &Database) {
        database.is_gone.set(true);
        self.living
            .borrow_mut()
            .retain(|it| it.uuid != database.uuid);
    }
}

impl Client<'_> {
    pub(super) async fn create(&self) -> Result<(), Violation> {
        let name = self.free_name(None).await?;
        let (reads, mut settings) = (json!(self.random.pick(&READS)), Settings::default());
        settings.apply(&json!({ "reads": reads }));
        let request = ApiRequest::create(&name)
            .in_cell(self.any_cell())
            .field("reads", reads);
        let Some(database) = self.add(&name, request, settings, Image::default()).await? else {
            return Ok(());
        };
        let (random, session) = (Random::new(self.schema_seed), self.draft(&database));
        let mut statements = first_migration(&random);
        session.run_script(&statements.join(";"))?;
        let generator = Generator::new(random.seed(), &self.plan.topics);
        for _ in 0..random.below(6) {
            statements.extend(generator.write(&session).statements());
        }
        // A line that fails must not take the tables with it that all steps need.
        let more = statements.split_off(first_migration(&random).len());
        for statements in [statements, more].into_iter().filter(|it| !it.is_empty()) {
            self.write_alone(
                &database,
                Way::By(Entrance::D1),
                Work::Sql(None, statements),
            )
            .await?;
        }
        Ok(())
    }

    pub(super) async fn copy(&self, template: &Database) -> Result<(), Violation> {
        if template.is_suspended() {
            return Ok(());
        }
        let name = self.free_name(Some(template)).await?;
        let body =
            json!({ "name": name, "template": self.address(template), "cell": self.any_cell() });
        let settings = template.settings.borrow().inherited();
        let request = ApiRequest::post("/tidemark/v1/databases".to_owned(), body);
        self.add(&name, request, settings, self.content_of_copy(template))
            .await
            .map(drop)
    }

    pub(super) async fn create_by_first_use(&self, template: &Database) -> Result<(), Violation> {
        if template.is_suspended() {
            return Ok(());
        }
        self.free_name(Some(template)).await?;
        // First use does not create a deleted database again, so each has a new name.
        let number = self
            .catalogue
            .first_uses
            .replace(self.catalogue.first_uses.get() + 1);
        let name = name(self.number, 1000 + number);
        let request = ApiRequest::new(
            Method::PUT,
            format!("/tidemark/v1/databases/{name}"),
            Value::Null,
        );
        self.note(&format!(
            "{name} is first used, with the template {}",
            template.name
        ));
        let request = request.token(&with_template(&name, &template.name));
        let (sent_ms, settings) = (
            self.run.cluster.unix_ms(),
            template.settings.borrow().inherited(),
        );
        let settled = self
            .settle(None, async |url| self.send(url, &request).await)
            .await?;
        // A template is read from the history, as for any copy.
        if let Err(refusal) = settled.result {
            if settled.was_in_doubt {
                self.give_up(&name);
            }
            return self.check_gap(refusal);
        }
        let description = self
            .demand(&ApiRequest::look_at(&name).linearizable())
            .await?;
        self.take_in(
            &description,
            settings,
            self.content_of_copy(template),
            sent_ms,
        )
        .await
        .map(drop)
    }

    /// A copy has none of its template's samples of `ANALYZE`, which changes the costs of its plans.
    fn content_of_copy(&self, template: &Database) -> Image {
        let session = self.run.judge.open(&template.newest().image);
        if !session
            .names("SELECT name FROM sqlite_schema WHERE name = 'sqlite_stat4'")
            .is_empty()
        {
            let deleted = session.run_script("DELETE FROM sqlite_stat4");
            deleted.expect("delete the samples");
        }
        session.image()
    }

    pub(super) async fn branch(&self, parent: &Database) -> Result<(), Violation> {
        let name = self.free_name(Some(parent)).await?;
        let request = ApiRequest::branch(self.address(parent), &name);
        let (state, request) = match self.random.one_in(2).then(|| self.past_state(parent)) {
            Some(past) => (
                Rc::clone(&past),
                request.field("bookmark", json!(past.bookmark.to_string())),
            ),
            None => (parent.newest(), request),
        };
        let settings = parent.settings.borrow().inherited();
        self.add(&name, request, settings, state.image.clone())
            .await
            .map(drop)
    }

    /// Undeletes a database. If there is none, deletes `living` first.
    pub(super) async fn undelete(&self, living: &Rc<Database>) -> Result<(), Violation> {
        if self.catalogue.deleted.borrow().is_empty() {
            self.requests_before_fault.set(1);
            self.delete(living).await?;
        }
        let name = self.free_name(None).await?;
        let Some(deleted) = self.catalogue.deleted.borrow_mut().pop() else {
            return Ok(());
        };
        let request = ApiRequest::undelete(&deleted.uuid).field("new_name", json!(name));
        let settings = deleted.settings.borrow().clone();
        self.add(&name, request, settings, deleted.newest().image.clone())
            .await
            .map(drop)
    }

    /// Sends a request that makes a database, which must then have these settings and this content.
    async fn add(
        &self,
        name: &str,
        request: ApiRequest,
        settings: Settings,
        image: Image,
    ) -> Result<Option<Rc<Database>>, Violation> {
        let sent_ms = self.run.cluster.unix_ms();
        let Settled {
            result,
            was_in_doubt,
        } = self.operate(request).await?;
        let answer = match result {
            Ok(answer)
                if items(&answer.json["messages"]).all(|it| it["code"] != MAY_LACK_WRITES) =>
            {
                answer
            }
            refused => {
                if was_in_doubt || refused.is_ok() {
                    self.give_up(name);
                }
                return refused
                    .map_or_else(|refusal| self.check_gap(refusal), |_| Ok(()))
                    .map(|()| None);
            }
        };
        ensure!(
            answer.json["result"]["name"] == name,
            "{name} is described as {}",
            answer.json
        );
        self.take_in(&answer.json["result"], settings, image, sent_ms)
            .await
            .map(Some)
    }

    async fn take_in(
        &self,
        description: &Value,
        settings: Settings,
        image: Image,
        sent_ms: u64,
    ) -> Result<Rc<Database>, Violation> {
        settings.check(description)?;
        let [name, uuid] =
            ["name", "uuid"].map(|field| description[field].as_str().unwrap_or_default());
        let newest = self
            .demand(&ApiRequest::look_at(&format!(
                "{uuid}/time_travel/bookmark"
            )))
            .await?;
        let first = State {
            bookmark: bookmark_in(&newest["bookmark"])?,
            image,
            sent_ms,
            answered_ms: self.run.cluster.unix_ms(),
        };
        let database = Rc::new(Database::new(
            name,
            uuid,
            settings,
            description["cell"].as_u64().unwrap_or_default(),
            first,
        ));
        let origin = self.current_name();
        self.current.replace(Some(Rc::clone(&database)));
        self.note(&format!(
            "{name} is made as {uuid}, after a step on {origin}"
        ));
        self.catalogue
            .living
            .borrow_mut()
            .push(Rc::clone(&database));
        self.run.databases.borrow_mut().push(Rc::clone(&database));
        Ok(database)
    }

    pub(super) async fn edit(&self, database: &Database) -> Result<(), Violation> {
        let random = &self.random;
        // A limit just above the present size refuses the next migration or two.
        let limit =
            database.newest().image.used_bytes() + random.pick(&[0, 1, 3, 20]) * PAGE_SIZE as u64;
        let mut body = json!({});
        for _ in 0..=random.below(4) {
            let (name, value) = match random.below(9) {
                0 => (
                    "read_replication",
                    json!({ "mode": random.pick(&["auto", "auto", "disabled"]) }),
                ),
                1 | 2 => ("size_limit", json!(random.pick(&[Some(limit), None]))),
                3 => (
                    "access",
                    json!(random.pick(&["full", "full", "read", "none"])),
                ),
                4 => ("delete_protection", json!(random.one_in(3))),
                5 => ("drop_protection", json!(random.one_in(2))),
                6 => ("rotate_tokens", json!(true)),
                7 if body.get("access").is_some() => ("unless_access", json!("none")),
                // Reads without a bookmark are judged only until the first `session`, so that is rare.
                _ if random.one_in(4) => ("reads", json!(random.pick(&READS))),
                _ => ("reads", json!(random.pick(&["global", "global", "fresh"]))),
            };
            body[name] = value;
        }
        // A fault meets the edit itself, or the write that a suspension must refuse.
        self.requests_before_fault.set(random.pick(&[0, 0, 2]));
        self.change(database, &body).await?;
        self.describe(database).await?;
        if database.is_suspended() {
            self.has_suspended.set(true);
            let write = ApiRequest::query(&database.uuid, "DELETE FROM counter WHERE false")
                .token(&self.tenant);
            let result = self
                .settle(None, async |url| self.send(url, &write).await)
                .await?
                .result;
            ensure!(
                result.is_err_and(|it| it.kind == FailureKind::Forbidden),
                "a suspended database takes a write"
            );
        }
        Ok(())
    }

    async fn change(&self, database: &Database, body: &Value) -> Result<(), Violation> {
        if body["reads"] == "session" {
            database.had_session_reads.set(true);
        }
        if body["read_replication"]["mode"] == "disabled" {
            self.run.cluster.expect_new_copies(&database.uuid);
        }
        let answer = self
            .operate(ApiRequest::patch(self.address(database), body.clone()))
            .await?
            .result?;
        let mut settings = database.settings.borrow_mut();
        settings.apply(body);
        settings.check(&answer.json["result"])
    }

    pub(super) async fn describe(&self, database: &Database) -> Result<(), Violation> {
        let description = self
            .demand(&ApiRequest::look_at(self.address(database)).linearizable())
            .await?;
        ensure!(
            description["uuid"] == *database.uuid,
            "{} is described as {description}",
            database.name
        );
        database.settings.borrow().check(&description)
    }

    pub(super) async fn list(&self) -> Result<(), Violation> {
        let pattern = format!("c{}_*", self.number);
        let request =
            ApiRequest::read("/tidemark/v1/databases".to_owned()).parameter("pattern", &pattern);
        let is_certain = |it: &&Value| {
            !self
                .catalogue
                .uncertain
                .borrow()
                .iter()
                .any(|name| it["name"] == **name)
                && it["is_being_created"] != true
        };
        let mut living = self.catalogue.living();
        // Another cell answers a deletion even if it cannot reach the home, and tells it later.
        let is_deleted_elsewhere =
            |it: &Value| it["cell"] != 0 && living.iter().all(|known| it["uuid"] != *known.uuid);
        let mut listed = self.demand(&request).await?;
        let late = Instant::now() + NOTICE_DELAY_MAX;
        while Instant::now() < late && items(&listed).filter(is_certain).any(is_deleted_elsewhere) {
            sleep(Duration::from_secs(1)).await;
            listed = self.demand(&request).await?;
        }
        let found = Vec::from_iter(
            items(&listed)
                .filter(is_certain)
                .map(|it| json!([it["name"], it["uuid"]])),
        );
        living.sort_by(|a, b| a.name.cmp(&b.name));
        let expected = Vec::from_iter(living.iter().map(|it| json!([it.name, it.uuid])));
        ensure!(
            found == expected,
            "the list is {listed}, expected {}",
            json!(expected)
        );
        Ok(())
    }

    pub(super) async fn delete(&self, database: &Rc<Database>) -> Result<(), Violation> {
        let request = ApiRequest::delete(self.address(database));
        if self.remove(database, request).await?.is_some() {
            self.catalogue
                .deleted
                .borrow_mut()
                .push(Rc::clone(database));
        }
        Ok(())
    }

    pub(super) async fn erase(&self, database: &Database) -> Result<(), Violation> {
        let path = format!("/tidemark/v1/erasures/{}", database.uuid);
        self.requests_before_fault.set(self.random.below(2));
        let before = self.demand(&ApiRequest::read(path.clone())).await?;
        ensure!(
            before["is_erased"] == false,
            "a living database is reported as {before}"
        );
        let Some(mut answer) = self
            .remove(
                database,
                ApiRequest::post(path.clone(), json!({ "branches": "keep" })),
            )
            .await?
        else {
            return Ok(());
        };
        // Its deleted branches are erased with it.
        let erasure = answer.json["result"].take();
        self.catalogue
            .deleted
            .borrow_mut()
            .retain(|it| items(&erasure["erased"]).all(|erased| erased["uuid"] != *it.uuid));
        self.demand(&ApiRequest::post(
            "/tidemark/v1/remains".to_owned(),
            erasure,
        ))
        .await?;
        let after = self.demand(&ApiRequest::read(path)).await?;
        ensure!(
            after["is_erased"] == true,
            "an erased database is reported as {after}"
        );
        let undeleted = self
            .ask(&ApiRequest::undelete(&database.uuid))
            .await?
            .result;
        ensure!(undeleted.is_err(), "an erased database is undeleted");
        Ok(())
    }

    /// Sends a request that removes a database, unless that is protected. Returns the answer if it has.
    async fn remove(
        &self,
        database: &Database,
        request: ApiRequest,
    ) -> Result<Option<Answer>, Violation> {
        if database.setting("delete_protection") == true {
            let Settled {
                result,
                was_in_doubt,
            } = self.ask(&request).await?;
            ensure!(
                result.is_err_and(|it| it.text.contains("protect")),
                "delete protection does not refuse the request"
            );
            if was_in_doubt {
                self.catalogue.remove(database);
                self.give_up(&database.name);
                return Ok(None);
            }
            self.change(database, &json!({ "delete_protection": false }))
                .await?;
        }
        self.catalogue.remove(database);
        let answer = self
            .ask(&request.named(self.random.request_id()))
            .await?
            .result?;
        let read = self
            .ask(&ApiRequest::query(&database.uuid, "SELECT 1"))
            .await?
            .result;
        ensure!(
            read.is_err_and(|it| it.kind == FailureKind::NoDatabase),
            "a deleted database still answers"
        );
        Ok(Some(answer))
    }

    /// Begins a move, which runs beside the client's next steps.
    pub(super) async fn begin_move(&self, database: &Database) -> Result<(), Violation> {
        let cell = self.any_cell();
        database
            .may_have_moved
            .set(database.may_have_moved.get() || cell != database.cell.get());
        self.steer_move(ApiRequest::move_to(self.address(database), cell))
            .await
    }

    pub(super) async fn cancel_move(&self, database: &Database) -> Result<(), Violation> {
        self.requests_before_fault.set(self.random.below(2));
        self.begin_move(database).await?;
        sleep(self.random.millis(0..200)).await;
        self.steer_move(ApiRequest::delete(&format!("{}/move", database.uuid)))
            .await
    }

    async fn steer_move(&self, request: ApiRequest) -> Result<(), Violation> {
        match self
            .ask(&request.named(self.random.request_id()))
            .await?
            .result
        {
            // Another move is running, a move is too far to be cancelled, or there is only one cell.
            Err(refusal) if refusal.kind == FailureKind::BadRequest => Ok(()),
            result => Ok(result.map(drop)?),
        }
    }

    /// Waits until the database is not being moved, and learns its cell.
    pub(super) async fn await_move(&self, database: &Database) -> Result<(), Violation> {
        let request = ApiRequest::look_at(&format!("{}/move", database.uuid)).token(OWNER);
        let attempt = async |url: &str| {
            let status = self.send(url, &request).await?.json["result"].take();
            match status["state"] == "queued" || status["state"] == "copying" {
                true => Err(ApiError::Failed(
                    FailureKind::Unavailable,
                    format!("the move does not end: {status}"),
                )),
                false => Ok(status["cell"].as_u64().unwrap_or_default()),
            }
        };
        if database.may_have_moved.get() {
            database.cell.set(self.settle(None, attempt).await?.result?);
        }
        Ok(())
    }

    /// Returns a name for a new database. A client that has enough databases first deletes one other than `kept`.
    async fn free_name(&self, kept: Option<&Database>) -> Result<String, Violation> {
        let mut living = self.catalogue.living();
        if living.len() >= DATABASES_MAX {
            living.retain(|it| kept.is_none_or(|kept| kept.uuid != it.uuid));
            self.requests_before_fault
                .set(self.requests_before_fault.get() + 2);
            let surplus = self.random.pick(&living);
            let current = self.current.replace(Some(Rc::clone(&surplus)));
            self.delete(&surplus).await?;
            self.current.replace(current);
        }
        let (living, uncertain) = (self.catalogue.living(), self.catalogue.uncertain.borrow());
        let mut names = (0..).map(|number| name(self.number, number));
        Ok(names
            .find(|name| !uncertain.contains(name) && living.iter().all(|it| it.name != *name))
            .expect("there are enough numbers"))
    }

    fn give_up(&self, name: &str) {
        self.note(&format!("  the name {name} is given up"));
        self.run.journal.count("names that were given up");
        self.catalogue.uncertain.borrow_mut().push(name.to_owned());
    }

    fn any_cell(&self) -> u64 {
        let cells = self
            .run
            .cluster
            .nodes()
            .iter()
            .filter_map(crate::Node::cell)
            .max();
        self.random.within(0..cells.unwrap_or_default() + 1)
    }
}
