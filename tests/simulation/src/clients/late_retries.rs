//! A client that takes a database through all operations, and sends each again later under its request id.
//!
//! No other client uses its names, and it finishes one operation before it begins the next. So it knows what its database
//! must hold. A retry must get the first answer, and must change nothing.

mod by_time;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use tidemark_model::api::{Answer, Api, ApiError, ApiRequest};
use tidemark_protocol::{FailureKind, RequestId};
use tokio::time::sleep;

use super::{POLL_INTERVAL, Workload};

/// How many recent operations are kept as candidates for a late retry.
const RECENT_MAX: usize = 30;
const TABLE: &str = "CREATE TABLE t(value INTEGER NOT NULL)";
const VALUES: &str = "SELECT rowid AS place, value FROM t ORDER BY rowid";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// A creation, a branch or an undeletion.
    Create,
    Edit,
    Delete,
    Move,
    Write,
    Restore,
}

/// An operation that has succeeded.
struct PastOperation {
    kind: Kind,
    request: ApiRequest,
    answer: Value,
    /// The database's UUID at the time of the operation.
    uuid: Option<String>,
}

/// The expected state of a database.
#[derive(Clone, Debug)]
struct Expected {
    uuid: String,
    values: Vec<u64>,
    is_replicated: bool,
    /// The bookmark and the values after each write since the database got its UUID.
    states: Vec<(String, Vec<u64>)>,
}

/// The reason why the client stops using a database name.
enum Stop {
    /// An operation was legitimately rejected, but an earlier attempt may still take effect.
    Uncertain,
    Violation(String),
}

struct Retrier<'a> {
    table: &'a Workload,
    api: &'a Api,
    random: &'a mut fastrand::Rng,
    name: String,
    living: Option<Expected>,
    /// The database of this name that was deleted last, unless it was undeleted.
    deleted: Option<Expected>,
    done: Vec<PastOperation>,
}

/// The workload of a client with a private database.
#[derive(Clone, Copy)]
pub(super) enum Work {
    LateRetries,
    TimeTravel,
}

impl Workload {
    pub(super) async fn work_alone(
        self: Arc<Self>,
        work: Work,
        api: Api,
        mut random: fastrand::Rng,
    ) {
        let (prefix, promise) = match work {
            Work::LateRetries => ("retried", "an operation is lost or counts twice"),
            Work::TimeTravel => ("timed", "a time does not name its state"),
        };
        for number in 0.. {
            let mut retrier = Retrier {
                table: &self,
                api: &api,
                random: &mut random,
                name: format!("{prefix}-{number}"),
                living: None,
                deleted: None,
                done: Vec::new(),
            };
            let ended = match work {
                Work::LateRetries => retrier.work().await,
                Work::TimeTravel => retrier.travel_in_time().await,
            };
            match ended {
                Ok(()) => return,
                Err(Stop::Uncertain) => {}
                Err(Stop::Violation(what)) => {
                    return self.monitor.violate(&format!("{promise}: {what}"));
                }
            }
        }
    }
}

impl Retrier<'_> {
    async fn work(&mut self) -> Result<(), Stop> {
        while !self.table.stop.load(Ordering::Relaxed) {
            match self.living.take() {
                Some(living) => self.change(living).await?,
                None => self.bring_back().await?,
            }
            self.retry_late().await?;
            self.check(&self.name.clone(), self.living.clone().as_ref())
                .await?;
            sleep(Duration::from_millis(self.random.u64(..600))).await;
        }
        Ok(())
    }

    /// Undeletes the database, or creates a new one of its name.
    async fn bring_back(&mut self) -> Result<(), Stop> {
        let name = self.name.clone();
        let deleted = self.deleted.take().filter(|_| self.random.bool());
        let request = match &deleted {
            Some(deleted) => ApiRequest::undelete(self.name_or_uuid(deleted)),
            None => ApiRequest::create(&name)
                .in_cell(self.any_cell())
                .global_if(self.table.reads),
        };
        let created = self.perform(Kind::Create, request, None).await?;
        let mut living = Expected {
            uuid: uuid_in(&created),
            values: Vec::new(),
            is_replicated: true,
            states: Vec::new(),
        };
        if let Some(deleted) = deleted {
            living.values = deleted.values;
        } else {
            let table = ApiRequest::query(&name, TABLE);
            self.perform(Kind::Write, table, Some(&living)).await?;
        }
        self.living = Some(living);
        Ok(())
    }

    async fn change(&mut self, mut living: Expected) -> Result<(), Stop> {
        let database = self.name_or_uuid(&living).to_owned();
        let has_cells = self.table.layout.cells > 1;
        match self.random.u32(..14) {
            0 | 1 => {
                let delete = ApiRequest::delete(&database);
                self.perform(Kind::Delete, delete, Some(&living)).await?;
                self.deleted = Some(living);
                return Ok(());
            }
            2 | 3 => {
                self.table.monitor.expect_new_copies(&living.uuid);
                // Turn replication back on afterwards, because replicas must have all databases when the run ends.
                for is_replicated in [false, true] {
                    living.is_replicated = is_replicated;
                    let edit = ApiRequest::edit(&database, is_replicated);
                    self.perform(Kind::Edit, edit, Some(&living)).await?;
                    self.retry_late().await?;
                    self.check(&self.name.clone(), Some(&living)).await?;
                }
            }
            4 => self.branch(&database, &living).await?,
            5 if !living.states.is_empty() => {
                let (bookmark, values) =
                    living.states[self.random.usize(..living.states.len())].clone();
                let restore = ApiRequest::restore(&database, &bookmark);
                self.perform(Kind::Restore, restore, Some(&living)).await?;
                living.values = values;
            }
            6..=8 if has_cells => {
                let start = ApiRequest::move_to(&database, self.any_cell());
                match self.perform(Kind::Move, start, Some(&living)).await {
                    // Another move is running. The client expects no particular cell, so it can go on.
                    Ok(_) | Err(Stop::Uncertain) => {}
                    Err(violation) => return Err(violation),
                }
            }
            9 if has_cells => {
                let cancel = ApiRequest::delete(&format!("{database}/move"));
                self.perform(Kind::Move, cancel, Some(&living)).await?;
            }
            _ => {
                let value = self.random.u32(..).into();
                let insert = ApiRequest::query(&database, "INSERT INTO t VALUES (?)").value(value);
                let written = self.perform(Kind::Write, insert, Some(&living)).await?;
                living.values.push(value);
                let bookmark = written.as_str().unwrap_or_default().to_owned();
                living.states.push((bookmark, living.values.clone()));
            }
        }
        self.living = Some(living);
        Ok(())
    }

    /// Makes a branch, checks it, and deletes it. All branches have the same name.
    async fn branch(&mut self, database: &str, parent: &Expected) -> Result<(), Stop> {
        let name = format!("{}-branch", self.name);
        let branch = ApiRequest::branch(database, &name);
        let created = self.perform(Kind::Create, branch, Some(parent)).await?;
        let branch = Expected {
            uuid: uuid_in(&created),
            ..parent.clone()
        };
        self.retry_late().await?;
        self.check(&name, Some(&branch)).await?;
        self.perform(Kind::Delete, ApiRequest::delete(&name), Some(&branch))
            .await?;
        self.retry_late().await?;
        self.check(&name, None).await
    }

    /// Sends an operation under a new id until its outcome is known. Returns the part of its answer that a retry must repeat.
    async fn perform(
        &mut self,
        kind: Kind,
        request: ApiRequest,
        database: Option<&Expected>,
    ) -> Result<Value, Stop> {
        let id = uuid::Builder::from_u128(self.random.u128(1..)).into_uuid();
        let request = request.named(RequestId::new(id));
        let answer = match self.settle(&request).await? {
            Ok(answer) => stable_part(kind, &answer),
            Err((failure, text)) if may_refuse(kind, failure, &text) => {
                self.table
                    .monitor
                    .note(&format!("{request} is refused: {text}"));
                return Err(Stop::Uncertain);
            }
            Err((failure, text)) => return Err(refused(&request, failure, &text)),
        };
        self.table.monitor.note(&format!("{request} is done"));
        if self.done.len() == RECENT_MAX {
            self.done.remove(0);
        }
        self.done.push(PastOperation {
            kind,
            request,
            answer: answer.clone(),
            uuid: database.map(|it| it.uuid.clone()),
        });
        Ok(answer)
    }

    /// Sends an earlier operation again.
    async fn retry_late(&mut self) -> Result<(), Stop> {
        if self.done.is_empty() {
            return Ok(());
        }
        let at = self.random.usize(..self.done.len());
        let again = self.settle(&self.done[at].request.clone()).await?;
        let PastOperation {
            kind,
            request,
            answer,
            uuid,
        } = &self.done[at];
        // The answers to writes are deleted with their database.
        let is_forgotten = matches!(kind, Kind::Write | Kind::Restore)
            && self.living.as_ref().map(|it| &it.uuid) != uuid.as_ref();
        match again {
            Ok(again) if stable_part(*kind, &again) == *answer => {
                self.table.monitor.note(&format!("{request} is repeated"));
                Ok(())
            }
            Ok(again) => Err(Stop::Violation(format!(
                "{request} first got {answer}, and then {}",
                again.json
            ))),
            Err(_) if is_forgotten => Ok(()),
            Err((failure, text)) if *kind == Kind::Restore && may_refuse(*kind, failure, &text) => {
                Ok(())
            }
            Err((failure, text)) => Err(refused(request, failure, &text)),
        }
    }

    /// Compares a database with its expected state. `None` means that it must not exist.
    async fn check(&mut self, name: &str, expected: Option<&Expected>) -> Result<(), Stop> {
        let read = match self.table.reads {
            true => ApiRequest::query(name, VALUES),
            false => ApiRequest::query(name, VALUES).linearizable(),
        };
        let (rows, expected) = match (self.settle(&read).await?, expected) {
            (Err((FailureKind::NoDatabase, _)), None) => return Ok(()),
            (Err((failure, text)), _) => return Err(refused(&read, failure, &text)),
            (Ok(_), None) => {
                return Err(Stop::Violation(format!("{name} was deleted, and exists")));
            }
            (Ok(answer), Some(expected)) => (answer.rows().map_err(Stop::Violation)?, expected),
        };
        // Use an empty edit, which only the leader serves. Any node may serve a GET from a stale catalogue.
        let describe = ApiRequest::patch(name, json!({}));
        let info = self.settle(&describe).await?;
        let info = info.map_err(|(failure, text)| refused(&describe, failure, &text))?;
        let (values, info) = (
            Vec::from_iter(rows.iter().map(|it| it.value)),
            &info.json["result"],
        );
        let is_replicated = info["read_replication"]["mode"] == "auto";
        if (&values, &uuid_in(info), is_replicated)
            == (&expected.values, &expected.uuid, expected.is_replicated)
        {
            return Ok(());
        }
        Err(Stop::Violation(format!(
            "{name} is {info} with {values:?}, expected {expected:?}"
        )))
    }

    /// Retries at random nodes until the request succeeds or fails with a non-retryable error.
    async fn settle(
        &mut self,
        request: &ApiRequest,
    ) -> Result<Result<Answer, (FailureKind, String)>, Stop> {
        loop {
            let host = self.any_host();
            match self.api.ask(&host, request.clone()).await {
                Ok(answer) => return Ok(Ok(answer)),
                Err(ApiError::Failed(kind, text)) if !kind.retryable() => {
                    return Ok(Err((kind, text)));
                }
                Err(ApiError::Strange(text)) => {
                    return Err(Stop::Violation(format!("{request}: {text}")));
                }
                Err(ApiError::Failed(..) | ApiError::Nobody | ApiError::Silence) => {
                    sleep(POLL_INTERVAL).await
                }
            }
        }
    }

    fn name_or_uuid<'e>(&'e mut self, database: &'e Expected) -> &'e str {
        match self.random.u32(..3) {
            0 => &database.uuid,
            _ => &self.name,
        }
    }

    fn any_host(&mut self) -> String {
        let hosts = self.table.layout.hosts();
        self.random.choice(hosts).expect("there are nodes")
    }

    fn any_cell(&mut self) -> u64 {
        self.random.u64(..self.table.layout.cells)
    }
}

/// Returns the part of an answer that every try must get.
fn stable_part(kind: Kind, answer: &Answer) -> Value {
    let result = &answer.json["result"];
    match kind {
        Kind::Create | Kind::Edit | Kind::Delete => result.clone(),
        // Compare only the cells: the stored response may show an earlier stage of the move.
        Kind::Move => json!([result["cell"], result["to_cell"]]),
        Kind::Write => json!(answer.bookmark().ok()),
        Kind::Restore => json!([result["bookmark"], result["previous_bookmark"]]),
    }
}

/// Whether a fault or an operator explains the refusal: a leader's history may have gaps, and a cell may be closed.
fn may_refuse(kind: Kind, failure: FailureKind, text: &str) -> bool {
    let is_of_a_retry = text.contains("request id") || text.contains("request-id");
    let is_usual = matches!(failure, FailureKind::BadRequest | FailureKind::Gone) && !is_of_a_retry;
    matches!(kind, Kind::Create | Kind::Move | Kind::Restore) && is_usual
}

fn refused(request: &ApiRequest, failure: FailureKind, text: &str) -> Stop {
    Stop::Violation(format!("{request} got {}: {text}", failure.name()))
}

fn uuid_in(info: &Value) -> String {
    info["uuid"].as_str().unwrap_or_default().to_owned()
}
