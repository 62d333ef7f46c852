//! Keeps database names unique across cells: a cell must claim a name at the home cell before it uses the name.
//!
//! 1. The cell adds the new database to its catalogue as unfinished (invisible to clients), and copies in any content.
//! 2. The cell's leader claims the name.
//! 3. If the claim is granted, the leader makes the database visible, under the client's request id. This is the commit point.
//!
//! After a failure, this leader or the next deletes the unfinished row. [`crate::outbox`] reports either outcome to the home cell, so
//! no claim stays pending, even if its response was lost.
//!
//! A second claim of the name waits for that outcome. If it has the same request id, it is a retry and gets the first database.
//!
//! The home cell may not have received a recent deletion yet. So a name counts as taken only if a lookup still finds its database.

use fail::fail_point;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tidemark_catalogue::answers::{self, AnswerRow};
use tidemark_catalogue::registry::{Claim, GenerationRange, NameState, Row};
use tidemark_host::{Backoff, Deadline};
use tidemark_protocol::node::{DatabaseInfo, Outcome};
use tidemark_protocol::placement::{CellId, CellState};
use tidemark_protocol::{
    CatalogueEntry, Epoch, Failure, FailureKind, LocalId, RequestId, Statement, Term,
};
use tokio::sync::RwLockReadGuard;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::failures::{not_serving, refused, unavailable};
use crate::home_requests::HomeRequest;
use crate::waits::{HOME_TIMEOUT, PAUSE_MAX, PAUSE_MIN};

/// The outcome of [`Cluster::claim`].
#[derive(Debug)]
pub enum Claimed {
    /// The name is granted. These statements must run in the transaction that names the database.
    Granted(Vec<Statement>),
    /// An earlier try of the request created this database.
    Before(Box<DatabaseInfo>),
}

/// The home's answer to a claim.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Verdict {
    /// The registry row that holds the name. If the claim is granted, this is the claim's own row.
    holder: Option<Row>,
    generations: Option<GenerationRange>,
    /// The request that deleted the last database of this name. Only cells up to 0.5.0 note and use it.
    deleted_by: Option<RequestId>,
    /// The stored answers for earlier databases of this name, if the claim is granted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    answers: Vec<AnswerRow>,
}

impl Cluster {
    /// Returns a guard if the cluster has one cell. While it is held, databases may be created without claiming their names.
    pub async fn alone(&self) -> Option<RwLockReadGuard<'_, ()>> {
        let guard = self.naming_lock.read().await;
        (!self.uses_registry()).then_some(guard)
    }

    /// Checks, without a write, that the name could be claimed, so that a creation fails before it copies any content. If this is a
    /// retry of a request that already succeeded, returns the database that it created.
    pub fn check_name<'a>(
        &'a self,
        term: Term,
        name: &'a str,
        request: Option<RequestId>,
    ) -> BoxFuture<'a, Result<Option<DatabaseInfo>, Failure>> {
        Box::pin(async move {
            let deadline = Deadline::after(HOME_TIMEOUT);
            let asked = async {
                self.flush_outbox(deadline).await?;
                let name = name.to_owned();
                self.call_home(term, HomeRequest::Rival { name, request }, deadline)
                    .await
            };
            let rival: Option<Row> = asked.await.map_err(|it| not_granted(name, &it))?;
            if let Some(rival) = rival.filter(|rival| rival.state != NameState::Claimed)
                && let Some(created) = self.resolve_conflict(term, &rival, request).await?
            {
                return Ok(Some(created));
            }
            self.check_open(self.own()).map(|()| None)
        })
    }

    /// Claims the final name of an unfinished database.
    pub fn claim<'a>(
        &'a self,
        term: Term,
        database: LocalId,
        created_at: &'a str,
        request: Option<RequestId>,
    ) -> BoxFuture<'a, Result<Claimed, Failure>> {
        Box::pin(async move {
            if sabotage_skips_claim() {
                return Ok(Claimed::Granted(Vec::new()));
            }
            let claim = self.claim_of(database, created_at, request)?;
            let (name, deadline) = (&claim.entry.name, Deadline::after(HOME_TIMEOUT));
            let failed = |failure| not_granted(name, &failure);
            let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
            let mut has_flushed = false;
            loop {
                fail_point!("cells::before_claim");
                let asked =
                    self.call_home(term, HomeRequest::Claim(claim.clone().into()), deadline);
                let verdict: Verdict = asked.await.map_err(failed)?;
                match verdict.holder {
                    Some(ref holder) if holder.entry.uuid == claim.entry.uuid => {
                        fail_point!("cells::after_claim");
                        let earlier = verdict.answers.iter().find(|row| row.is_of(request));
                        if let Some(created) = earlier.and_then(|row| created_database(row, name)) {
                            return Ok(Claimed::Before(Box::new(created)));
                        }
                        let inherited = self.inherit(&claim.entry, &verdict);
                        return inherited.map(Claimed::Granted).map_err(failed);
                    }
                    // The name's holder is in this cell, so the home cell may be out of date. Wait for the outbox, and retry.
                    Some(ref holder) if holder.cell == self.own() && !has_flushed => {
                        self.flush_outbox(deadline).await.map_err(failed)?;
                        has_flushed = true;
                        continue;
                    }
                    Some(ref holder) if holder.state != NameState::Claimed => {
                        if let Some(created) = self.resolve_conflict(term, holder, request).await? {
                            return Ok(Claimed::Before(Box::new(created)));
                        }
                    }
                    Some(_) | None => {}
                }
                if deadline.remaining() < 2 * PAUSE_MAX {
                    return Err(claim_timed_out(name, verdict.holder.as_ref(), request));
                }
                sleep(backoff.pause()).await;
            }
        })
    }

    fn claim_of(
        &self,
        database: LocalId,
        created_at: &str,
        request: Option<RequestId>,
    ) -> Result<Claim, Failure> {
        let catalogue = self.catalogue()?;
        let unfinished = catalogue.get(database).ok_or_else(not_serving)?;
        Ok(Claim {
            entry: CatalogueEntry {
                name: unfinished.final_name().to_owned(),
                created_at: created_at.to_owned(),
                ..unfinished.clone()
            },
            change: catalogue.changes().unwrap_or(0),
            request,
        })
    }

    /// Takes over the stored answers and generations of the previous database of this name, perhaps from another cell.
    fn inherit(
        &self,
        entry: &CatalogueEntry,
        verdict: &Verdict,
    ) -> Result<Vec<Statement>, Failure> {
        let own = self.catalogue()?.generations(&entry.name);
        let is_newer = |range: &GenerationRange| own.is_none_or(|own| own.newest < range.newest);
        let mut statements = answers::adopt(&verdict.answers, self.clock.expiry_ms());
        if let Some(range) = verdict.generations.filter(is_newer) {
            statements.extend(range.record(&entry.name, self.position()?));
        }
        Ok(statements)
    }

    /// Handles a name conflict with `rival`. Returns the database if an earlier try of the request created it, and `None` if `rival`
    /// is deleted. Fails otherwise.
    async fn resolve_conflict(
        &self,
        term: Term,
        rival: &Row,
        request: Option<RequestId>,
    ) -> Result<Option<DatabaseInfo>, Failure> {
        let name = &rival.entry.name;
        let Some(request) = request else {
            return self.require_deleted(rival).await.map(|()| None);
        };
        let question = HomeRequest::FirstAnswer(request);
        let asked = self.call_home(term, question, Deadline::after(HOME_TIMEOUT));
        let row: Option<AnswerRow> = asked.await.map_err(|it| not_granted(name, &it))?;
        if row.as_ref().is_some_and(|row| !row.is_of(Some(request))) {
            return Err(answers::already_answered());
        }
        match row.and_then(|row| created_database(&row, name)) {
            Some(created) => Ok(Some(created)),
            None if rival.created_by == Some(request) => self.describe(rival.clone()).map(Some),
            None => self.require_deleted(rival).await.map(|()| None),
        }
    }

    /// Fails unless a lookup in the cells confirms that the database of this registry row is deleted.
    async fn require_deleted(&self, Row { cell, entry, .. }: &Row) -> Result<(), Failure> {
        let (name, uuid) = (&entry.name, entry.uuid.to_string());
        match self
            .directory
            .find(&uuid, Deadline::after(HOME_TIMEOUT))
            .await
        {
            Ok(None) => Ok(()),
            Ok(Some(_)) => Err(name_exists(name)),
            Err(failure) => {
                let text = format!(
                    "database '{name}' was not created: cell {cell} has one of that name, unless it has deleted it \
                     meanwhile. Try again when that cell answers: {failure}"
                );
                Err(unavailable(text).retry_after(2 * PAUSE_MAX))
            }
        }
    }

    /// Decides on a claim, at the home.
    pub(crate) async fn decide_claim(
        &self,
        term: Term,
        sender: (CellId, Epoch),
        claim: &Claim,
    ) -> Result<Verdict, Failure> {
        let (registry, name) = (self.registry(), &claim.entry.name);
        let open = self.check_open(sender.0);
        if open.is_ok() {
            fail_point!("cells::before_grant");
            registry.claim(term, sender, claim).await?;
            fail_point!("cells::after_grant");
        }
        let holder = registry.find_conflict(name, claim.request).await?;
        if holder.is_none() {
            open?;
        }
        // Only the home's catalogue has the generations of databases deleted while the cluster had one cell.
        let own = GenerationRange::of(&*self.catalogue()?, name, self.position()?.epoch);
        let ranges = own.into_iter().chain(registry.generations(name).await?);
        let predecessor = registry.predecessor(name).await?;
        let elsewhere = predecessor.filter(|row| row.cell != sender.0);
        let mut answers = Vec::new();
        if holder
            .as_ref()
            .is_some_and(|it| it.entry.uuid == claim.entry.uuid)
        {
            for database in [LocalId::CATALOGUE, LocalId::REGISTRY] {
                let rows =
                    answers::of_name(&*self.voter, database, name, answers::MESSAGE_BYTES_MAX);
                answers.extend(rows.await?);
            }
        }
        Ok(Verdict {
            holder,
            answers,
            generations: ranges.max_by_key(|range| range.newest),
            deleted_by: elsewhere.and_then(|row| row.deleted_by),
        })
    }

    fn check_open(&self, cell: CellId) -> Result<(), Failure> {
        let text = match self.cells()?.all.get(&cell).map(|entry| entry.state) {
            Some(CellState::Open) => return Ok(()),
            Some(CellState::Draining) => format!(
                "cell {cell} is being drained, and takes no new database: `tidemark cells drain {cell} --undo` opens it"
            ),
            Some(CellState::Removed) | None => format!("cell {cell} is not part of the cluster"),
        };
        Err(refused(text))
    }
}

/// D1's failure for a name that another database has.
pub fn name_exists(name: &str) -> Failure {
    let text = format!("Database with name '{name}' already exists");
    Failure::new(FailureKind::DatabaseExists, text)
}

/// Returns the row's answer, if its request created a database of this name.
fn created_database(row: &AnswerRow, name: &str) -> Option<DatabaseInfo> {
    let Outcome::Created(created) = row.first_answer().ok()?.outcome else {
        return None;
    };
    (created.name == name).then_some(created)
}

/// The failure for a claim that failed. Even if the claim's outcome is unknown, the database is never created.
fn not_granted(name: &str, failure: &Failure) -> Failure {
    let text = format!(
        "database '{name}' was not created, because the home cell did not grant its name: {failure}"
    );
    unavailable(text).retry_after(2 * PAUSE_MAX)
}

fn claim_timed_out(name: &str, holder: Option<&Row>, request: Option<RequestId>) -> Failure {
    let Some(Row {
        cell,
        created_by,
        state,
        ..
    }) = holder
    else {
        return not_serving();
    };
    let kind = match request.is_some() && *created_by == request {
        true => FailureKind::Unknown,
        false => FailureKind::Unavailable,
    };
    let text = match *state == NameState::Claimed {
        true => format!(
            "cell {cell} began to create a database '{name}', and has not reported the outcome: try again when that cell is back"
        ),
        false => format!(
            "database '{name}' was not created, because the home cell has yet to hear that the last one of that name is \
             deleted: try again"
        ),
    };
    Failure::new(kind, text).retry_after(2 * PAUSE_MAX)
}

/// A deliberate bug, which the tests must find: a cell creates a database without claiming its name at the home cell.
fn sabotage_skips_claim() -> bool {
    fail_point!("sabotage::name", |_| true);
    false
}
