//! A mock node that gives scripted answers and records its requests.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tidemark_protocol::dump::{DumpOptions, DumpOutput};
use tidemark_protocol::interactive::{self, StepResult};
use tidemark_protocol::node::{
    Answer, CreateDatabase, DatabaseInfo, DatabaseList, DatabaseStatus, DeletedDatabase,
    EditDatabase, ListDatabases, Moment, NodeStatus, OperationResult, Restored, Role, Verification,
};
use tidemark_protocol::render::{AnswerShape, Tally};
use tidemark_protocol::{
    Admin, Bookmark, BookmarkKey, Call, ClusterId, DatabaseId, Delivered, Epoch, Execute, Executed,
    Exported, Failure, FailureKind, Health, Lists, LocalId, Names, NodeId, Operation, Position,
    Region, RequestId, Rules, Seq, Sql, StateChecksum, Statement, Term, Why,
};
use tokio::sync::Semaphore;

/// What the node does with the next statements.
#[derive(Clone, Debug)]
pub enum Reply {
    Answer(Bytes),
    Repeat(Bytes),
    /// A success that reports this number of rows read.
    Read(u64),
    Fail(Failure),
    /// The database turns out to be deleted, and another one has its name.
    Replaced,
    Forward,
    Panic,
    Hang,
    /// Answers once the semaphore has a permit.
    Held(Arc<Semaphore>, Bytes),
}

#[derive(Debug, Default)]
pub struct Double {
    state: Mutex<State>,
    pub pulling: Pulling,
}

/// Holds the output of an embedded replica's pull, for the test to inspect.
#[derive(Default)]
pub struct Pulling(pub Mutex<Option<DumpOutput>>);

impl std::fmt::Debug for Pulling {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pulling")
    }
}

#[derive(Debug, Default)]
struct State {
    databases: Vec<DatabaseInfo>,
    replies: VecDeque<Reply>,
    /// The replies to files of SQL.
    scripts: VecDeque<Reply>,
    exports: VecDeque<Reply>,
    exported: Vec<DumpOptions>,
    forwards_all: bool,
    executed: Vec<Execute>,
    /// The results of the steps of interactive transactions.
    step_results: VecDeque<Result<StepResult, Failure>>,
    taken: Vec<interactive::Step>,
    abandoned: Vec<RequestId>,
    created: Vec<(CreateDatabase, Option<RequestId>)>,
    edited: Vec<(EditDatabase, Option<RequestId>)>,
    restored: Vec<(Moment, Call)>,
    branched: Vec<(DatabaseId, Option<Moment>)>,
    deleted: Vec<RequestId>,
    upstream: Option<String>,
    /// The URL that becomes `upstream` at the next lookup of a database name.
    elected: Option<String>,
    election_wait: Duration,
    not_ready: bool,
    panics_on_status: bool,
}

/// 2026-11-01T00:00:00Z, the time of the mock node's past state.
pub const THEN_MS: u64 = 1_793_491_200_000;

pub const KNOWN: &str = "0192f3a4-5b6c-7d8e-9fa0-b1c2d3e4f506";
pub const KNOWN_NAME: &str = "shop";

impl Double {
    /// A node that leads and has one database.
    pub fn leading() -> Self {
        let double = Self::default();
        double.with(|state| state.databases.push(info(KNOWN, KNOWN_NAME)));
        double
    }

    /// A node that has the same database and follows the node at `upstream`.
    pub fn following(upstream: impl Into<String>) -> Self {
        let double = Self::leading();
        double.with(|state| state.upstream = Some(upstream.into()));
        double
    }

    pub fn script(&self, replies: impl IntoIterator<Item = Reply>) {
        self.with(|state| state.replies.extend(replies));
    }

    /// Scripts the replies to files of SQL.
    pub fn script_files(&self, replies: impl IntoIterator<Item = Reply>) {
        self.with(|state| state.scripts.extend(replies));
    }

    /// Scripts the replies to exports. An answer's bytes are the exported text.
    pub fn script_exports(&self, replies: impl IntoIterator<Item = Reply>) {
        self.with(|state| state.exports.extend(replies));
    }

    pub fn exported(&self) -> Vec<DumpOptions> {
        self.with(|state| state.exported.clone())
    }

    /// Scripts the results of the steps of interactive transactions.
    pub fn script_steps(
        &self,
        step_results: impl IntoIterator<Item = Result<StepResult, Failure>>,
    ) {
        self.with(|state| state.step_results.extend(step_results));
    }

    /// Returns the transaction steps received, and the transactions that were abandoned.
    pub fn taken(&self) -> (Vec<interactive::Step>, Vec<RequestId>) {
        self.with(|state| (state.taken.clone(), state.abandoned.clone()))
    }

    /// Makes the node forward every request.
    pub fn forward_all(&self) {
        self.with(|state| state.forwards_all = true);
    }

    pub fn forget_databases(&self) {
        self.with(|state| state.databases.clear());
    }

    pub fn add_databases(&self, count: u64) {
        self.with(|state| {
            for n in 0..count {
                let uuid = format!("00000000-0000-7000-8000-{n:012x}");
                state.databases.push(info(&uuid, &format!("tenant-{n:04}")));
            }
        });
    }

    pub fn follow(&self, upstream: Option<String>) {
        self.with(|state| state.upstream = upstream);
    }

    pub fn follow_during_next_request(&self, upstream: String) {
        self.with(|state| state.elected = Some(upstream));
    }

    /// Sets how long the gateway should wait for an election.
    pub fn set_election_wait(&self, election_wait: Duration) {
        self.with(|state| state.election_wait = election_wait);
    }

    pub fn not_ready(&self) {
        self.with(|state| state.not_ready = true);
    }

    pub fn panic_on_status(&self) {
        self.with(|state| state.panics_on_status = true);
    }

    /// The requests that the node received, oldest first.
    pub fn executed(&self) -> Vec<Execute> {
        self.with(|state| state.executed.clone())
    }

    pub fn created(&self) -> Vec<(CreateDatabase, Option<RequestId>)> {
        self.with(|state| state.created.clone())
    }

    pub fn branched(&self) -> Vec<(DatabaseId, Option<Moment>)> {
        self.with(|state| state.branched.clone())
    }

    pub fn restored(&self) -> Vec<(Moment, Call)> {
        self.with(|state| state.restored.clone())
    }

    pub fn edited(&self) -> Vec<(EditDatabase, Option<RequestId>)> {
        self.with(|state| state.edited.clone())
    }

    fn with<T>(&self, action: impl FnOnce(&mut State) -> T) -> T {
        action(&mut self.state.lock().unwrap())
    }
}

pub fn bookmark() -> Bookmark {
    let key = BookmarkKey::new([7; 16]);
    let position = Position {
        epoch: Epoch(1),
        seq: Seq(41),
        checksum: StateChecksum(0xabc),
    };
    Bookmark::issue(&key, KNOWN.parse().unwrap(), position)
}

/// Returns an answer with these results of one statement.
pub fn answer(results: Bytes) -> Answer {
    Answer {
        connection: None,
        results,
        bookmark: bookmark(),
        repeated: false,
        tally: Tally {
            statements: 1,
            ..Tally::default()
        },
        delivered: Delivered::default(),
        lease: None,
    }
}

fn region() -> Region {
    "WEUR".parse().unwrap()
}

fn info(uuid: &str, name: &str) -> DatabaseInfo {
    DatabaseInfo {
        uuid: uuid.parse().unwrap(),
        name: name.to_owned(),
        created_at: "2026-11-23T10:11:12.131Z".to_owned(),
        primary_location_hint: Some("weur".to_owned()),
        jurisdiction: None,
        replicated: true,
        size_limit: None,
        restrictions: Default::default(),
        reads: None,
        file_size: 8192,
        used_size: None,
        default_size_limit: None,
        parent: None,
        num_tables: 2,
        primary_region: region(),
        first_region: region(),
        cell: None,
        may_lack_writes: false,
    }
}

fn unscripted<T>() -> Result<T, Failure> {
    Err(Failure::new(FailureKind::Unavailable, "not scripted"))
}

fn found<'s>(state: &'s State, name_or_id: &str) -> Option<&'s DatabaseInfo> {
    let id = name_or_id.parse::<DatabaseId>().ok();
    state
        .databases
        .iter()
        .find(|info| Some(info.uuid) == id || info.name == name_or_id)
}

#[async_trait]
impl Sql for Double {
    async fn execute(&self, request: Execute) -> Result<Executed, Failure> {
        let reply = self.with(|state| {
            if state.forwards_all {
                return Some(Reply::Forward);
            }
            let replies = match request.rules {
                Rules::Request => &mut state.replies,
                Rules::Script => &mut state.scripts,
            };
            let reply = replies.pop_front();
            state.executed.push(request);
            reply
        });
        let answer = |results, repeated| {
            Ok(Executed::Answer(Answer {
                repeated,
                ..answer(results)
            }))
        };
        match reply.unwrap_or(Reply::Answer(Bytes::from_static(b"[]"))) {
            Reply::Answer(results) => answer(results, false),
            Reply::Repeat(results) => answer(results, true),
            Reply::Fail(failure) => Err(failure),
            Reply::Replaced => self.with(|state| {
                let new = format!("00000000-0000-7000-8000-{:012x}", state.executed.len());
                let old = std::mem::replace(&mut state.databases[0], info(&new, KNOWN_NAME));
                Err(Failure::no_database(old.uuid))
            }),
            Reply::Read(rows_read) => {
                let mut answer = self::answer(Bytes::from_static(b"[]"));
                answer.tally.rows_read = rows_read;
                Ok(Executed::Answer(answer))
            }
            Reply::Forward => Ok(Executed::Forward(Why::Contract)),
            Reply::Panic => panic!("scripted"),
            Reply::Hang => std::future::pending().await,
            Reply::Held(until, results) => {
                until.acquire().await.unwrap().forget();
                answer(results, false)
            }
        }
    }

    async fn step(&self, step: interactive::Step) -> Result<StepResult, Failure> {
        let step_results = self.with(|state| {
            state.taken.push(step);
            state.step_results.pop_front()
        });
        step_results.expect("as many steps as were scripted")
    }

    fn abandon(&self, _: DatabaseId, transaction: RequestId) {
        self.with(|state| state.abandoned.push(transaction));
    }
}

#[async_trait]
impl Lists for Double {
    async fn database(&self, name_or_id: &str) -> Result<Option<DatabaseInfo>, Failure> {
        Ok(self.with(|state| found(state, name_or_id).cloned()))
    }

    async fn databases(&self, list: ListDatabases) -> Result<DatabaseList, Failure> {
        let matching: Vec<_> = self.with(|state| {
            let wanted = list.name.unwrap_or_default();
            state
                .databases
                .iter()
                .filter(|info| {
                    info.name.contains(&wanted) && Some(&info.name) > list.after.as_ref()
                })
                .cloned()
                .collect()
        });
        let total = matching.len() as u64;
        let size = |n: u64| usize::try_from(n).unwrap_or(usize::MAX);
        let databases = matching
            .into_iter()
            .skip(size(list.offset))
            .take(size(list.limit))
            .collect();
        Ok(DatabaseList { databases, total })
    }

    async fn statuses(
        &self,
        after: Option<LocalId>,
        limit: usize,
    ) -> Vec<(LocalId, DatabaseStatus)> {
        let status = |info: &DatabaseInfo| DatabaseStatus {
            uuid: info.uuid,
            name: info.name.clone(),
            position: bookmark().claimed(),
            damaged: None,
        };
        let placed = |info: &DatabaseInfo| (LocalId::first(info.uuid), status(info));
        let mut later = self.with(|state| Vec::from_iter(state.databases.iter().map(placed)));
        later.retain(|(place, _)| Some(*place) > after);
        later.sort_unstable_by_key(|(place, _)| *place);
        later.truncate(limit);
        later
    }

    async fn deleted(&self, _: Call, _: Option<&str>) -> Result<Vec<DeletedDatabase>, Failure> {
        unscripted()
    }
}

impl Names for Double {
    fn resolve(&self, name_or_id: &str) -> Option<DatabaseId> {
        self.with(|state| {
            state.upstream = state.elected.take().or(state.upstream.take());
            found(state, name_or_id).map(|info| info.uuid)
        })
    }

    fn name(&self, database: DatabaseId) -> Option<String> {
        let id = database.to_string();
        self.with(|state| found(state, &id).map(|info| info.name.clone()))
    }
}

#[async_trait]
impl Health for Double {
    async fn summary(&self) -> NodeStatus {
        assert!(!self.with(|state| state.panics_on_status), "scripted");
        NodeStatus {
            node: NodeId(0xa1),
            role: Role::Primary,
            region: region(),
            leading: true,
            term: Term(3),
            primary_url: None,
            databases: Vec::new(),
            replicas: Vec::new(),
            cell: None,
        }
    }

    fn upstream(&self) -> Option<String> {
        self.with(|state| state.upstream.clone())
    }

    fn cluster(&self) -> Option<ClusterId> {
        Some(ClusterId(0xc1))
    }

    fn election_wait(&self) -> Duration {
        self.with(|state| state.election_wait)
    }

    fn ready(&self) -> Result<(), Failure> {
        if self.with(|state| state.not_ready) {
            return Err(Failure::new(FailureKind::Unavailable, "still recovering"));
        }
        Ok(())
    }
}

#[async_trait]
impl Admin for Double {
    #[allow(clippy::wildcard_enum_match_arm)]
    async fn perform(&self, call: Call, operation: Operation) -> Result<OperationResult, Failure> {
        Ok(match operation {
            Operation::Export(_, options, output) => self.export(options, output).await?.into(),
            Operation::Import(database, file, _) => self.import(call, database, file).await?.into(),
            Operation::Create(create) => self.create(create, call.request)?.into(),
            Operation::Delete(database) => {
                self.delete(database, call.request)?;
                let lacks_last_state = false;
                tidemark_protocol::node::Deleted { lacks_last_state }.into()
            }
            Operation::Edit(database, edit) => self.edit(database, edit, call.request)?.into(),
            Operation::CheckIntegrity(_) => tidemark_protocol::node::Integrity::Sound.into(),
            Operation::Verify(_) => {
                let position = bookmark().claimed();
                OperationResult::Verification(Verification {
                    position,
                    computed: position.checksum,
                    pages: 2,
                    intact: true,
                })
            }
            // A pull fails with a deadline error, and stores its output for the test.
            Operation::Pull(_, _, output) => {
                *self.pulling.0.lock().unwrap() = Some(output);
                return Err(Failure::new(FailureKind::Deadline, "the copy is late"));
            }
            Operation::BookmarkAt(_, moment) => {
                assert_eq!(moment, Moment::Time(THEN_MS));
                bookmark().into()
            }
            Operation::Restore(_, to, _) => {
                self.with(|state| state.restored.push((to, call)));
                OperationResult::Restored(Restored {
                    past: bookmark(),
                    bookmark: bookmark(),
                    previous: bookmark(),
                })
            }
            Operation::Branch(source, at, name) => {
                self.with(|state| state.branched.push((source, at)));
                info("bbbbbbbb-0000-7000-8000-000000000001", &name).into()
            }
            _ => return unscripted(),
        })
    }
}

impl Double {
    async fn export(
        &self,
        options: DumpOptions,
        mut output: DumpOutput,
    ) -> Result<Exported, Failure> {
        let reply = self.with(|state| {
            state.exported.push(options);
            state.exports.pop_front()
        });
        let mut write = |text: &Bytes| {
            let wanted = text
                .chunks(7)
                .all(|piece| output(Bytes::copy_from_slice(piece)));
            match wanted {
                true => Ok(Exported {
                    bookmark: bookmark(),
                }),
                false => Err(Failure::new(FailureKind::Deadline, "nobody wants it")),
            }
        };
        match reply.expect("as many exports as were scripted") {
            Reply::Answer(text) | Reply::Repeat(text) => write(&text),
            Reply::Held(until, text) => {
                until.acquire().await.unwrap().forget();
                write(&text)
            }
            Reply::Fail(failure) => Err(failure),
            Reply::Panic | Reply::Forward | Reply::Read(_) | Reply::Replaced => panic!("scripted"),
            Reply::Hang => std::future::pending().await,
        }
    }

    async fn import(
        &self,
        call: Call,
        database: DatabaseId,
        file: std::sync::Arc<dyn tidemark_protocol::env::StoredFile>,
    ) -> Result<Answer, Failure> {
        let mut sql = vec![0; file.size().unwrap().try_into().unwrap()];
        file.fill_at(&mut sql, 0).unwrap();
        let statement = Statement {
            sql: String::from_utf8(sql).unwrap(),
            params: Vec::new(),
        };
        let execute = Execute {
            shape: AnswerShape::default(),
            rules: Rules::Script,
            ..Execute::new(call, database, vec![statement])
        };
        match self.execute(execute).await? {
            Executed::Answer(answer) => Ok(answer),
            Executed::Forward(_) => {
                let text = "another node leads by now";
                Err(Failure::new(FailureKind::Unavailable, text))
            }
        }
    }

    fn create(
        &self,
        create: CreateDatabase,
        request: Option<RequestId>,
    ) -> Result<DatabaseInfo, Failure> {
        self.with(|state| {
            if found(state, &create.name).is_some() {
                let text = format!("Database with name '{}' already exists", create.name);
                return Err(Failure::new(FailureKind::DatabaseExists, text));
            }
            let made = DatabaseInfo {
                primary_location_hint: create.primary_location_hint.clone(),
                jurisdiction: create.jurisdiction.clone(),
                replicated: create.replicated,
                size_limit: create.size_limit,
                restrictions: Default::default(),
                reads: None,
                ..info("aaaaaaaa-0000-7000-8000-000000000001", &create.name)
            };
            state.created.push((create, request));
            state.databases.push(made.clone());
            Ok(made)
        })
    }

    fn delete(&self, database: DatabaseId, request: Option<RequestId>) -> Result<(), Failure> {
        self.with(|state| {
            if request.is_some_and(|request| state.deleted.contains(&request)) {
                return Ok(());
            }
            let before = state.databases.len();
            state.databases.retain(|info| info.uuid != database);
            if state.databases.len() == before {
                let text = format!("The database {database} could not be found");
                return Err(Failure::new(FailureKind::NoDatabase, text));
            }
            state.deleted.extend(request);
            Ok(())
        })
    }

    fn edit(
        &self,
        database: DatabaseId,
        edit: EditDatabase,
        request: Option<RequestId>,
    ) -> Result<DatabaseInfo, Failure> {
        self.with(|state| {
            state.edited.push((edit, request));
            let mut infos = state.databases.iter_mut();
            let info = infos.find(|info| info.uuid == database).unwrap();
            info.replicated = edit.replicated.unwrap_or(info.replicated);
            Ok(info.clone())
        })
    }
}
