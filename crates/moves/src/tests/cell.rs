//! Cells of one voter without a log or a network. Their catalogues and databases are real, and a commit takes no time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tidemark_catalogue::changes::CHANGES_SCHEMA;
use tidemark_catalogue::databases::PLACEMENT_SCHEMA;
use tidemark_catalogue::settings::{CELL, set_setting};
use tidemark_catalogue::{Catalogue, Tables, WriteOutcome, first_schema, moves, statement};
use tidemark_cells::{ReplacementCheck, Voter};
use tidemark_consensus::{RequestTable, TableSnapshot};
use tidemark_engine::{Control, Database, Opened, Options, Stamp};
use tidemark_host::{Deadline, DiskPath, Environment, SystemDisk, TcpConnector, TempDir, Threads};
use tidemark_protocol::env::{Clock, Random};
use tidemark_protocol::render::RowCollector;
use tidemark_protocol::{
    CellId, Failure, FailureKind, LocalId, NodeId, Position, Regions, RequestId, Seq, Statement,
    Term, Transaction, Value,
};
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::time::{Instant, sleep};

use crate::frame::Body;
use crate::link::Link;
use crate::moves::{not_leading, unavailable};
use crate::{HeldDatabase, Hold, MovableCopies, MoveRequest, Moves};

const CATALOGUE: LocalId = LocalId::CATALOGUE;

/// A fault to inject into a commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    None,
    Refused,
    /// Not committed, and the outcome is unknown to the leader.
    Lost,
    /// Committed, but the outcome is unknown to the leader, whose reads do not show the change.
    Unnoticed,
    /// Committed, and then the leader changes.
    Deposed,
}

/// How the test network delivers a request between cells.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Delivery {
    Whole,
    Lost,
    /// The source cell handles the request, but only this many frames of its response arrive.
    Frames(usize),
    /// The sender gives up, and the request still arrives after this delay.
    Late(Duration),
}

type Rule = Box<dyn FnMut(&MoveRequest) -> Delivery + Send>;

/// The network, the clock and the threads of all cells.
pub(super) struct World {
    cells: Mutex<BTreeMap<CellId, Weak<Moves>>>,
    rule: Mutex<Rule>,
    began: Instant,
    random: Mutex<fastrand::Rng>,
}

impl World {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            cells: Mutex::default(),
            rule: Mutex::new(Box::new(|_| Delivery::Whole)),
            began: Instant::now(),
            random: Mutex::new(fastrand::Rng::with_seed(1)),
        })
    }

    pub(super) fn deliver(&self, rule: impl FnMut(&MoveRequest) -> Delivery + Send + 'static) {
        *self.rule.lock() = Box::new(rule);
    }
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("World")
    }
}

impl Threads for World {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        job();
    }
}

impl Clock for World {
    fn unix_ms(&self) -> u64 {
        self.began.elapsed().as_millis().try_into().unwrap()
    }
}

impl Random for World {
    fn bytes16(&self) -> [u8; 16] {
        self.random.lock().u128(..).to_le_bytes()
    }
}

#[async_trait]
impl Link for World {
    async fn ask(&self, cell: CellId, question: Bytes) -> Result<Body, Failure> {
        sleep(Duration::from_millis(10)).await;
        let question = MoveRequest::decode(&question)?;
        let delivery = (self.rule.lock())(&question);
        let moves = self.cells.lock()[&cell].upgrade().unwrap();
        let answer = async move { moves.answer(question).await.unwrap() };
        match delivery {
            Delivery::Whole => return Ok(answer.await),
            Delivery::Frames(count) => {
                let all: Vec<_> = answer.await.collect().await;
                return Ok(futures_util::stream::iter(all).take(count).boxed());
            }
            Delivery::Lost => {}
            Delivery::Late(delay) => drop(tokio::spawn(async move {
                sleep(delay).await;
                answer.await.count().await
            })),
        }
        Err(unavailable("the link is cut"))
    }
}

#[derive(Debug)]
pub(super) struct Cell {
    databases: Mutex<BTreeMap<LocalId, (Opened, RequestTable)>>,
    catalogue: Mutex<Option<Arc<Catalogue>>>,
    position: watch::Sender<Option<Position>>,
    term: watch::Sender<Option<Term>>,
    check: ReplacementCheck,
    /// What happens to the next commits.
    pub(super) faults: Mutex<VecDeque<Fault>>,
    /// One write lock for all databases. Its flag is set while the outcome of a move's decision is unknown.
    pub(super) writer: Arc<tokio::sync::Mutex<Mutex<bool>>>,
    pub(super) has_older_writers: Mutex<bool>,
    directory: TempDir,
}

fn control() -> Control {
    Control::until(std::time::Instant::now() + Duration::from_secs(60))
}

impl Cell {
    /// Cell 0 is in WEUR, 1 in ENAM and 2 in EEUR.
    pub(super) fn new(own: u32, world: &Arc<World>) -> (Arc<Self>, Arc<Moves>) {
        let cell = Arc::new(Self {
            databases: Mutex::default(),
            catalogue: Mutex::default(),
            position: watch::Sender::default(),
            term: watch::Sender::new(Some(Term(1))),
            check: ReplacementCheck::default(),
            faults: Mutex::default(),
            writer: Arc::default(),
            has_older_writers: Mutex::default(),
            directory: TempDir::new().unwrap(),
        });
        let settings = format!(
            "INSERT INTO settings VALUES ('bookmark_key', zeroblob(16)), ('primary_region', 'WEUR'), ('cell', {own})"
        );
        let first = first_schema();
        let schema = [
            first.as_str(),
            CHANGES_SCHEMA,
            PLACEMENT_SCHEMA,
            moves::SCHEMA,
            &settings,
        ];
        let mut statements = schema.map(|sql| statement(sql, [])).to_vec();
        for (id, region) in ["WEUR", "ENAM", "EEUR"].into_iter().enumerate() {
            let voters = [serde_json::json!({ "node": NodeId(1), "url": "", "region": region })];
            let entry = serde_json::json!({ "id": id, "region": region, "state": "open", "voters": voters });
            statements.push(set_setting(CELL, id, entry));
        }
        cell.execute(CATALOGUE, &statements, None);
        cell.refresh();
        let environment = Environment {
            consensus_runtime: tidemark_host::ConsensusRuntime::default(),
            budget: Arc::default(),
            threads: world.clone(),
            clock: world.clone(),
            random: world.clone(),
            connector: Arc::new(TcpConnector),
            disk: Arc::new(SystemDisk),
        };
        let (regions, mut registry) = (Regions::default(), Registry::default());
        let moves = Moves::with_link(
            world.clone(),
            cell.clone(),
            cell.clone(),
            environment,
            regions,
            &mut registry,
        );
        world
            .cells
            .lock()
            .insert(CellId(own), Arc::downgrade(&moves));
        (cell, moves)
    }

    pub(super) fn with<T>(
        &self,
        id: LocalId,
        job: impl FnOnce(&mut Opened, &mut RequestTable) -> T,
    ) -> T {
        let open = || Database::open(&self.directory(id), id, &Options::default()).unwrap();
        let mut databases = self.databases.lock();
        let (opened, requests) = databases
            .entry(id)
            .or_insert_with(|| (open(), RequestTable::default()));
        job(opened, requests)
    }

    /// Commits statements, once for each request.
    pub(super) fn execute(
        &self,
        id: LocalId,
        statements: &[Statement],
        request: Option<RequestId>,
    ) -> WriteOutcome {
        self.with(id, |Opened { owner, .. }, requests| {
            let repeated = request.is_some_and(|request| requests.get(&request).unwrap().is_some());
            let stamp = Stamp {
                request,
                proposed_at_ms: 0,
                after: Seq::ZERO,
            };
            let run =
                || owner.execute(statements, &stamp, &control(), &mut RowCollector::default());
            let record = (!repeated).then(run).and_then(Result::unwrap);
            if let Some(record) = &record {
                owner.apply_pending(record.header().next.seq).unwrap();
                requests.note(record);
            }
            WriteOutcome {
                wrote: repeated || record.is_some(),
                repeated,
            }
        })
    }

    pub(super) fn query(&self, id: LocalId, query: Statement) -> Vec<Vec<Value>> {
        let mut sink = RowCollector::default();
        self.with(id, |opened, _| {
            opened.database.read(&[query], &control(), &mut sink)
        })
        .unwrap();
        sink.rows
    }

    /// Changes the catalogue, and reads it.
    pub(super) fn administer(&self, sql: &str) {
        self.execute(CATALOGUE, &[statement(sql, [])], None);
        self.refresh();
    }

    pub(super) fn refresh(&self) {
        let read = self.with(CATALOGUE, |opened, _| {
            tidemark_replication::read_whole_catalogue(&opened.database)
        });
        let (at, catalogue) = read.unwrap();
        self.databases
            .lock()
            .retain(|id, _| *id == CATALOGUE || catalogue.get(*id).is_some());
        *self.catalogue.lock() = Some(Arc::new(catalogue));
        self.position
            .send_if_modified(|known| known.replace(at) != Some(at));
    }

    pub(super) fn elect(&self) {
        self.refresh();
        self.term
            .send_modify(|term| *term = term.map(|term| Term(term.0 + 1)));
    }

    fn propose<T>(&self, term: Term, commit: impl FnOnce() -> T) -> Result<T, Failure> {
        if *self.term.borrow() != Some(term) {
            return Err(not_leading());
        }
        let fault = self.faults.lock().pop_front().unwrap_or(Fault::None);
        match fault {
            Fault::None => return Ok(commit()),
            Fault::Refused => return Err(unavailable("the log refused it")),
            Fault::Lost => {}
            Fault::Unnoticed | Fault::Deposed => drop(commit()),
        }
        if fault == Fault::Deposed {
            self.elect();
        }
        Err(Failure::new(FailureKind::Unknown, "the outcome is unknown"))
    }
}

#[async_trait]
impl Tables for Cell {
    fn catalogue(&self) -> Option<Arc<Catalogue>> {
        self.catalogue.lock().clone()
    }

    async fn read(&self, database: LocalId, query: Statement) -> Result<Vec<Vec<Value>>, Failure> {
        Ok(self.query(database, query))
    }

    async fn write(
        &self,
        term: Term,
        database: LocalId,
        statements: Vec<Statement>,
        request: Option<RequestId>,
    ) -> Result<WriteOutcome, Failure> {
        let written = self.propose(term, || self.execute(database, &statements, request))?;
        self.refresh();
        Ok(written)
    }
}

#[async_trait]
impl Voter for Cell {
    fn term(&self) -> watch::Receiver<Option<Term>> {
        self.term.subscribe()
    }

    fn other_leader(&self) -> Option<(NodeId, String)> {
        None
    }

    async fn confirm(&self, term: Term, _: Deadline) -> bool {
        *self.term.borrow() == Some(term)
    }

    fn replacement_check(&self) -> &ReplacementCheck {
        &self.check
    }

    async fn write_for_check(&self, term: Term, statements: Vec<Statement>) -> Result<(), Failure> {
        let written = self.write(term, LocalId::CATALOGUE, statements, None);
        written.await.map(drop)
    }

    fn catalogue_position(&self) -> watch::Receiver<Option<Position>> {
        self.position.subscribe()
    }
}

impl Hold for OwnedMutexGuard<Mutex<bool>> {
    /// Writes in these tests ignore the flag, so the write lock alone must block them.
    fn set_in_doubt(&self, is_in_doubt: bool) {
        *self.lock() = is_in_doubt;
    }
}

#[async_trait]
impl MovableCopies for Cell {
    async fn open(&self, id: LocalId) -> Result<Arc<Database>, Failure> {
        self.catalogue()
            .unwrap()
            .get(id)
            .ok_or_else(|| unavailable("it is not listed"))?;
        Ok(self.with(id, |opened, _| Arc::clone(&opened.database)))
    }

    fn has_older_writers(&self) -> bool {
        *self.has_older_writers.lock()
    }

    fn directory(&self, id: LocalId) -> DiskPath {
        self.directory.path().join(id.to_string())
    }

    async fn requests(&self, id: LocalId) -> Result<TableSnapshot, Failure> {
        self.open(id).await?;
        Ok(self.with(id, |_, requests| requests.snapshot()))
    }

    async fn hold(&self, _: Term, id: LocalId) -> Result<HeldDatabase, Failure> {
        let position = self.open(id).await?.position().unwrap();
        let hashes = self.with(id, |opened, _| opened.owner.page_hashes());
        let hold = Box::new(Arc::clone(&self.writer).lock_owned().await);
        Ok(HeldDatabase {
            hold,
            position,
            hashes,
        })
    }

    async fn commit(&self, term: Term, record: Transaction, _is_last: bool) -> Result<(), Failure> {
        self.propose(term, || {
            self.with(record.header().database, |opened, requests| {
                requests.note(&record);
                opened.owner.apply(&[record]).unwrap();
            });
        })
    }

    /// Always fails, as if each cell had a member outside all jurisdictions that is unknown to the other cells.
    async fn write_within(&self, _: Term, name: &str, _: Vec<Statement>) -> Result<(), Failure> {
        Err(Failure::new(
            FailureKind::BadRequest,
            format!("a member is outside '{name}'"),
        ))
    }

    async fn record_removal(&self, _: LocalId) -> Result<Vec<Statement>, Failure> {
        Ok(Vec::new())
    }
}
