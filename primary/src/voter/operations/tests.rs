//! No answer leaves a leader whose cell was replaced, or whose term has ended, while the request was under way. No operation
//! runs again under its id.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use tidemark_catalogue::answers::already_answered;
use tidemark_catalogue::settings::{REPORTED, set_value};
use tidemark_host::TempDir;
use tidemark_protocol::attributes::{Attributes, DatabaseAccess};
use tidemark_protocol::difference::CompareQuery;
use tidemark_protocol::dump::{DumpOptions, DumpOutput};
use tidemark_protocol::embedded::PullTarget;
use tidemark_protocol::erasure::{Erasure, NamedDatabase};
use tidemark_protocol::interactive::{Action, Mode, Step};
use tidemark_protocol::node::{CreateDatabase, EditDatabase, HistoryQuery, RevokedToken};
use tidemark_protocol::revert::RevertRequest;
use tidemark_protocol::template::FromTemplate;
use tidemark_protocol::{
    CellId, FailureKind, Lists, LocalId, Moment, ReadContract, RequestId, Right, Rights, Sql, Term,
};

use super::*;
use crate::calls::{Operations, call};
use crate::leader::LeaderError;
use crate::testing::{
    DEADLINE, INSERT, TABLE, database, database_in, request, serving_after, start_ticking, write,
};

/// What an operation does, which decides what the tests expect of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Changes,
    Reads,
    /// It runs on the writer, but changes nothing.
    Tries,
    /// It fails, because a cluster of one cell cannot do it.
    Fails,
    /// It sends its output while it runs.
    Streams,
    /// It is no answer of the leader.
    AtAnyNode,
}

/// Lists a sample of each operation, with its name and its kind. It compiles only if the patterns cover all operations.
macro_rules! table {
    ($($pattern:pat => $kind:ident, $sample:expr;)*) => {{
        let name = |operation: &Operation| match operation {
            $($pattern => stringify!($pattern),)*
        };
        let rows = vec![$((stringify!($pattern), Kind::$kind, $sample),)*];
        for (wanted, _, sample) in &rows {
            assert_eq!(name(sample), *wanted);
        }
        rows
    }};
}

/// A cell of one voter, with all that the operations need in order to succeed.
struct Cell {
    primary: Arc<Primary>,
    orders: LocalId,
    /// The state of `orders` before its one row.
    past: Moment,
    /// The transaction that inserted that row.
    insert: String,
    /// The databases to delete, to undelete and to erase.
    others: [DatabaseId; 3],
    uploads: TempDir,
    _directory: TempDir,
}

impl Cell {
    async fn start() -> Self {
        let (directory, uploads) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let primary = start_ticking(directory.path()).await;
        let handle = database(&primary).await;
        let term = serving_after(&primary, Term(0)).await;
        let past = Moment::Short(write(&handle, TABLE, term).await.unwrap().into());
        let inserted = write(&handle, INSERT, term).await.unwrap();
        let mut others = Vec::new();
        for name in ["deleted", "undeleted", "erased"] {
            others.push(database_in(&primary, name, None).await.uuid());
        }
        primary.delete(others[1], None).await.unwrap();
        Self {
            primary,
            orders: handle.id(),
            past,
            insert: format!("{}.{}", inserted.epoch, inserted.seq),
            others: others.try_into().unwrap(),
            uploads,
            _directory: directory,
        }
    }

    #[rustfmt::skip]
    fn operations(&self) -> Vec<(&'static str, Kind, Operation)> {
        use Operation::*;
        let (id, past) = (self.orders.uuid_if_first(), self.past);
        let [deleted, undeleted, erased] = self.others;
        let create = CreateDatabase {
            name: "created".to_owned(),
            primary_location_hint: None,
            jurisdiction: None,
            replicated: true,
            size_limit: None,
            attributes: Attributes::default(),
        };
        let file = self.uploads.path().join("import.sql");
        file.write(INSERT).unwrap();
        let output = || -> DumpOutput { Box::new(|_| true) };
        let history = HistoryQuery { until: None, schema_only: false, limit: 10 };
        let compare = CompareQuery { from: Some(past), ..CompareQuery::default() };
        let revert = RevertRequest { transaction: self.insert.clone(), ..RevertRequest::default() };
        table! {
            Create(..) => Changes, Create(create);
            CreateFrom(..) => Changes, CreateFrom(FromTemplate::on_first_use("orders", "copy", 0).unwrap());
            Delete(..) => Changes, Delete(deleted);
            Edit(..) => Changes, Edit(id, edit());
            Move(_, MoveAction::Status) => Fails, Move(id, MoveAction::Status);
            Move(..) => Fails, Move(id, MoveAction::Cancel);
            Verify(..) => AtAnyNode, Verify(id);
            CheckIntegrity(..) => AtAnyNode, CheckIntegrity(id);
            Replicas(..) => Reads, Replicas(id);
            SuggestIndexes(..) => Reads, SuggestIndexes(id, "SELECT * FROM t WHERE n = 1".to_owned());
            Import(..) => Changes, Import(id, Arc::new(file.open().unwrap()), None);
            Export(..) => AtAnyNode, Export(id, DumpOptions::default(), output());
            ExportPast(..) => Streams, ExportPast(id, past, DumpOptions::default(), output());
            // The first pull records its generations in the catalogue.
            Pull(..) => Changes, Pull(id, PullTarget::Generation, output());
            BookmarkAt(..) => Reads, BookmarkAt(id, past);
            History(..) => Reads, History(id, history);
            Preview(..) => Reads, Preview(id, past);
            Compare(..) => Reads, Compare(id, id, compare);
            PreviewRevert(..) => Tries, PreviewRevert(id, revert.clone());
            Revert(..) => Changes, Revert(id, revert);
            Restore(..) => Changes, Restore(id, past, None);
            Undelete(..) => Changes, Undelete(undeleted, None);
            Branch(..) => Changes, Branch(id, None, "branch".to_owned());
            Match(..) => Reads, Match("o*".parse().unwrap(), String::new());
            Revoke(..) => Changes, Revoke(RevokedToken { id: "stolen".to_owned(), expires: None });
            FindErasure(..) => Reads, FindErasure("erased".to_owned());
            ListReplicas => Reads, ListReplicas;
            ForgetReplica(..) => Changes, ForgetReplica("00000000000000aa".to_owned());
            Erase(..) => Changes, Erase(erased, None);
            RemoveRemains(..) => AtAnyNode, RemoveRemains(Erasure::of(NamedDatabase::new(erased, "erased")));
        }
    }

    fn leader(&self) -> Leader<'_> {
        self.primary.resources.leader().unwrap()
    }

    /// Returns the leader of a request that arrived before the present term.
    fn former_leader(&self) -> Leader<'_> {
        let mut leader = self.leader();
        leader.term = Term(leader.term.0 - 1);
        leader
    }

    /// Runs each operation that needs the leader, up to the point where its answer would leave.
    async fn run_operations<'c>(
        &'c self,
        leader: Leader<'c>,
    ) -> Vec<(&'static str, Kind, Pending<OperationResult>)> {
        let mut ran = Vec::new();
        for (number, (name, kind, operation)) in (1..).zip(self.operations()) {
            match self.primary.dispatch(call_with_id(number), operation) {
                Work::AtAnyNode(_) => assert_eq!(kind, Kind::AtAnyNode, "{name}"),
                Work::AtLeader(work) => ran.push((name, kind, work(leader).await)),
            }
        }
        ran
    }

    async fn run_query(&self, leader: Leader<'_>, sql: &str) -> Pending<()> {
        let ran = leader.execute(request(self.orders, sql), Deadline::after(DEADLINE));
        Box::pin(ran).await.map(drop)
    }

    async fn run_step(&self, leader: Leader<'_>, number: u32, action: Action) -> Pending<()> {
        let step = Step {
            call: call(DEADLINE),
            database: self.orders.uuid_if_first(),
            transaction: RequestId::from_bytes([200; 16]),
            number,
            action,
            read: ReadContract::Primary,
        };
        let ran = leader.step(step, Deadline::after(DEADLINE));
        Box::pin(ran).await.map(drop)
    }

    /// Lets the voter learn that its cell was recovered on other nodes.
    async fn replace(&self) {
        let later_epoch = set_value(format!("{REPORTED}{}", CellId::HOME), 9_u32.into());
        let leader = self.leader();
        leader
            .write_catalogue(vec![later_epoch], None)
            .await
            .unwrap();
        leader.cluster.read_replaced().await.unwrap();
    }
}

fn edit() -> EditDatabase {
    EditDatabase {
        delete_protection: Some(true),
        ..EditDatabase::default()
    }
}

fn call_with_id(id: u8) -> Call {
    Deadline::after(3 * DEADLINE).call(Rights::ALL, Some(RequestId::from_bytes([id; 16])))
}

async fn release<T>(leader: Leader<'_>, pending: Pending<T>) -> Result<(), LeaderError> {
    leader.release(pending, &call(DEADLINE)).await.map(drop)
}

/// Returns the kind of the failure that the replacement of the cell has caused.
async fn withheld<T>(leader: Leader<'_>, pending: Pending<T>, name: &str) -> FailureKind {
    let failure = Failure::from(release(leader, pending).await.expect_err(name));
    let names_cause = failure.message.contains("was recovered on other nodes");
    assert!(names_cause, "{name}: {failure}");
    failure.kind
}

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_is_answered_by_a_leader_that_still_decides() {
    let cell = Cell::start().await;
    for (number, (name, kind, operation)) in (1..).zip(cell.operations()) {
        let result = cell.primary.perform(call_with_id(number), operation).await;
        let wanted = (kind == Kind::Fails).then_some(FailureKind::BadRequest);
        let failure = result.err();
        assert_eq!(
            failure.as_ref().map(|it| it.kind),
            wanted,
            "{name}: {failure:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_operation_is_answered_in_a_replaced_cell() {
    let cell = Cell::start().await;
    let leader = cell.leader();
    let ran = cell.run_operations(leader).await;
    cell.replace().await;
    for (name, kind, pending) in ran {
        let wanted = match kind == Kind::Fails {
            true => FailureKind::Unavailable,
            false => FailureKind::Unknown,
        };
        assert_eq!(withheld(leader, pending, name).await, wanted, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_operation_is_answered_in_a_lost_term() {
    let cell = Cell::start().await;
    let leader = cell.former_leader();
    for (name, kind, pending) in cell.run_operations(leader).await {
        let released = release(leader, pending).await;
        match kind {
            Kind::Reads | Kind::Fails => {
                assert_eq!(released, Err(LeaderError::NotLeading), "{name}")
            }
            Kind::Changes | Kind::Tries => {
                let failure = Failure::from(released.expect_err(name));
                assert!(failure.kind.retryable(), "{name}: {failure}");
            }
            Kind::Streams => assert_eq!(released, Ok(()), "{name}"),
            Kind::AtAnyNode => panic!("{name} ran at the leader"),
        }
    }

    // A stream cannot be taken back, so it must not begin at a voter that only believes that it leads.
    cell.primary.tracker.serving.send_replace(Some(leader.term));
    let operations = cell.operations().into_iter();
    for (name, _, operation) in operations.filter(|(_, kind, _)| *kind == Kind::Streams) {
        let call = call(Duration::from_secs(1));
        assert!(
            cell.primary.perform(call, operation).await.is_err(),
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_query_step_or_stored_answer_leaves_a_replaced_cell() {
    let cell = Cell::start().await;
    let (leader, primary, edited) = (cell.leader(), &cell.primary, call_with_id(1));
    let operation = Operation::Edit(cell.orders.uuid_if_first(), edit());
    primary.perform(edited, operation).await.unwrap();
    let first_answer = async || primary.first_answer(edited.request.unwrap()).await;
    assert!(first_answer().await.unwrap().is_some());
    let begin = Action::Begin { mode: Mode::Write };
    let succeeded = [
        ("a read", cell.run_query(leader, "SELECT * FROM t").await),
        ("a write", cell.run_query(leader, INSERT).await),
        ("BEGIN", cell.run_step(leader, 0, begin).await),
        ("COMMIT", cell.run_step(leader, 1, Action::Commit).await),
    ];
    let failed = cell.run_query(leader, TABLE).await;

    cell.replace().await;
    for (name, pending) in succeeded {
        assert_eq!(withheld(leader, pending, name).await, FailureKind::Unknown);
    }
    let kind = withheld(leader, failed, "an error of SQL").await;
    assert_eq!(kind, FailureKind::Unavailable);
    let replayed = first_answer().await.err().map(|it| it.kind);
    assert_eq!(replayed, Some(FailureKind::Unknown));
}

/// The gateway passes such a retry on if it has looked for the stored answer while the voter was still applying its log.
#[tokio::test(flavor = "multi_thread")]
async fn retry_of_a_restore_that_changed_nothing_undoes_no_later_write() {
    let cell = Cell::start().await;
    let (primary, term) = (&cell.primary, cell.leader().term);
    let handle = primary.databases.handle(cell.orders).await.unwrap();
    let newest = Moment::Short(write(&handle, INSERT, term).await.unwrap().into());
    let restore = || Operation::Restore(cell.orders.uuid_if_first(), newest, None);
    primary.perform(call_with_id(1), restore()).await.unwrap();
    let written = write(&handle, INSERT, term).await.unwrap();

    let retried = primary.perform(call_with_id(1), restore()).await;
    assert_eq!(retried.err(), Some(already_answered()));
    assert_eq!(handle.database().position(), Some(written));
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_of_an_edit_describes_no_second_rotation() {
    let cell = Cell::start().await;
    let (id, first) = (cell.orders.uuid_if_first(), call_with_id(1));
    let rotate = || EditDatabase {
        rotates_tokens: true,
        ..EditDatabase::default()
    };
    let perform = || cell.primary.perform(first, Operation::Edit(id, rotate()));
    perform().await.unwrap();
    assert_eq!(perform().await.err(), Some(already_answered()));
    // This try has looked for the stored answer before the first one had committed.
    let overtaken = cell.leader().edit(id, rotate(), first.request).await;
    assert_eq!(overtaken.err(), Some(already_answered()));
}

/// The gateway gives a request these rights if the voter has become the leader while the request waited.
#[tokio::test(flavor = "multi_thread")]
async fn write_with_rights_from_before_a_suspension_is_refused() {
    let cell = Cell::start().await;
    let (leader, id) = (cell.leader(), cell.orders.uuid_if_first());
    let run = async |sql, rights| {
        let mut request = request(cell.orders, sql);
        request.call.rights = rights;
        cell.primary.execute(request).await.err().map(|it| it.kind)
    };
    let (tenant, refused) = (Rights::from(Right::Write), Some(FailureKind::Forbidden));
    for (access, read) in [
        (DatabaseAccess::Read, None),
        (DatabaseAccess::None, refused),
    ] {
        let suspend = EditDatabase {
            access: Some(access),
            ..EditDatabase::default()
        };
        leader.edit(id, suspend, None).await.unwrap();
        assert_eq!(run(INSERT, tenant).await, refused);
        assert_eq!(run("SELECT * FROM t", tenant).await, read);
        assert_eq!(run(INSERT, Rights::ALL).await, None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn former_leader_reports_neither_a_missing_database_nor_an_ended_transaction() {
    let cell = Cell::start().await;
    let leader = cell.former_leader();
    let deleted = request(LocalId::first(cell.others[1]), "SELECT 1");
    let missing = Box::pin(leader.execute(deleted, Deadline::after(DEADLINE))).await;
    assert_eq!(release(leader, missing).await, Err(LeaderError::NotLeading));
    let ended = cell.run_step(leader, 1, Action::Commit).await;
    assert_eq!(release(leader, ended).await, Err(LeaderError::NotLeading));
}
