//! What travels with a database, how a move ends, and what its status says.

use tidemark_catalogue::moves::steps::KEPT_MS;
use tidemark_catalogue::registry::GenerationRange;
use tidemark_engine::Owner;
use tidemark_protocol::catalogue::EpochEnd;
use tidemark_protocol::{
    Epoch, PageNo, Position, Seq, Term, TransactionBuilder, TransactionHeader,
};

use super::*;
use crate::MovableCopies;
use crate::source::LAST_ROUND_BYTES_MAX;
use crate::target::COMMIT_TIMEOUT;

/// Takes an empty database of cell 0 into the epoch 9, as a recovery does.
async fn enter_epoch(cluster: &Cluster, database: LocalId) -> Position {
    let (base, mut pages) = (genesis_position(), TransactionBuilder::new());
    pages.push(PageNo(1), Owner::EMPTY_PAGE);
    let next = Position {
        epoch: Epoch(9),
        seq: Seq(1),
        ..base
    };
    let header = TransactionHeader {
        database,
        base,
        next,
        request: None,
        proposed_at_ms: 0,
        pages_after: 1,
    };
    cluster.cells[0]
        .commit(Term(1), pages.finish(header, &[]).unwrap(), false)
        .await
        .unwrap();
    next
}

#[tokio::test(start_paused = true)]
async fn position_epoch_ends_generations_and_late_edits_travel() {
    let (cluster, database) = (Cluster::start(2).await, uuid(2));
    cluster.create(2);
    let (source, at) = (
        &cluster.cells[0],
        enter_epoch(&cluster, LocalId::first(database)).await,
    );
    cluster.on(NextStep::Finish, Delivery::Lost);
    cluster.moves[0]
        .act(database, to(1), Deadline::after(A_WHILE))
        .await
        .unwrap();
    let position = genesis_position();
    let (key, value) = EpochEnd {
        database: LocalId::first(database),
        position,
        next: at.epoch,
    }
    .setting();
    let range = GenerationRange {
        first: Some(70),
        newest: 80,
    };
    source.execute(LocalId::CATALOGUE, &range.record("db2", position), None);
    source.administer(&format!(
        "INSERT INTO settings VALUES ('{key}', '{value}'); UPDATE databases SET replicated = 0"
    ));
    cluster.settle().await;

    let catalogue = cluster.cells[1].catalogue().unwrap();
    let entry = catalogue.find("db2").unwrap();
    assert_eq!(
        (
            entry.uuid,
            entry.moves,
            entry.replicated,
            &*entry.created_at
        ),
        (database, 1, false, "today")
    );
    assert!(entry.id != LocalId::first(database) && entry.id.tag() == database.tag());
    assert_eq!(
        cluster.cells[1].open(entry.id).await.unwrap().position(),
        Some(at)
    );
    let lost = catalogue.check_kept(
        entry.id,
        Position {
            seq: Seq(5),
            ..position
        },
    );
    assert_eq!(lost.unwrap_err().kind, FailureKind::LostBookmark);
    assert_eq!(
        GenerationRange::of(&catalogue, "db2", Epoch::FIRST),
        Some(range)
    );
}

#[tokio::test(start_paused = true)]
async fn copy_of_another_epoch_is_refused() {
    let cluster = Cluster::passive(1);
    cluster.begin(1).await;
    let row = MoveRow {
        cell: CellId(0),
        ..cluster.row(0).await
    };
    let base = Position {
        epoch: Epoch(9),
        seq: Seq(1),
        ..genesis_position()
    };
    cluster.moves[0]
        .send_control(
            &row,
            RequestKind::Pages {
                base,
                wish: NextStep::Finish,
                corrects_results: true,
                catalogue: None,
            },
        )
        .await
        .unwrap();
    cluster.check_refused("was recovered").await;
}

#[tokio::test(start_paused = true)]
async fn starting_is_safe_to_repeat_and_a_cancel_needs_no_target() {
    let cluster = Cluster::start(3).await;
    assert_eq!(
        cluster.act(0, MoveAction::Cancel).await.unwrap().state,
        MoveState::None
    );
    assert_eq!(cluster.act(0, to(0)).await.unwrap().state, MoveState::Done);
    cluster.on(NextStep::Finish, Delivery::Lost);
    cluster.begin(1).await;
    let status = cluster.act(0, to(1)).await.unwrap();
    assert_eq!(
        (status.state, status.copied_bytes),
        (MoveState::Copying, status.total_bytes)
    );
    assert_eq!(status.reason.as_deref(), Some("the link is cut"));
    let other = cluster.act(0, to(2)).await.unwrap_err();
    assert!(other.message.contains("on its way to cell 1"), "{other}");

    cluster.world.deliver(|_| Delivery::Lost);
    assert_eq!(
        cluster.act(0, MoveAction::Cancel).await.unwrap().state,
        MoveState::Refused
    );
    cluster.check_refused("cancelled").await;
}

#[tokio::test(start_paused = true)]
async fn both_cells_check_the_jurisdiction() {
    let cluster = Cluster::start(3).await;
    cluster.cells[0].administer("UPDATE databases SET jurisdiction = 'eu'");
    assert_eq!(
        cluster.act(0, to(1)).await.unwrap_err().kind,
        FailureKind::BadRequest
    );
    assert_eq!(
        cluster.act(0, to(2)).await.unwrap().state,
        MoveState::Refused
    );
    cluster.check_refused("a member is outside 'eu'").await;
    assert_eq!(cluster.moves[0].metrics.sent_bytes.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn two_moves_copy_at_a_time_and_a_queued_one_can_be_cancelled() {
    let cluster = Cluster::start(2).await;
    let import = cluster.cells[0].writer.lock().await;
    for number in [2, 3] {
        cluster.create(number);
        cluster.moves[0]
            .act(uuid(number), to(1), Deadline::after(A_WHILE))
            .await
            .unwrap();
    }
    cluster.begin(1).await;
    assert_eq!(
        cluster.act(0, MoveAction::Status).await.unwrap().state,
        MoveState::Queued
    );
    cluster.act(0, MoveAction::Cancel).await.unwrap();
    sleep(A_WHILE).await;
    assert_eq!(cluster.row(1).await.state, RowState::Dropped);
    drop(import);
    cluster.check_refused("cancelled").await;
    assert_eq!(cluster.cells[1].catalogue().unwrap().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn large_rest_is_copied_while_writes_run_and_resumes_after_each_break() {
    let cluster = Cluster::start(2).await;
    cluster.on(NextStep::Finish, Delivery::Lost);
    cluster.begin(1).await;
    cluster.run_sql("CREATE TABLE large(b)");
    for _ in 0..9 {
        cluster.run_sql(&format!(
            "INSERT INTO large VALUES (zeroblob({}))",
            LAST_ROUND_BYTES_MAX / 8
        ));
    }
    cluster.world.deliver(|_| Delivery::Whole);
    assert_eq!(cluster.ask(NextStep::Finish).await, MoveReply::Undecided);
    assert!(cluster.insert(1));
    // No answer carries all pages.
    let (wishes, asked) = std::sync::mpsc::channel();
    cluster.world.deliver(move |question| {
        wishes.send(wish_of(question).cloned()).unwrap();
        Delivery::Frames(25)
    });
    sleep(A_WHILE).await;
    let first = Vec::from_iter(asked.try_iter().flatten().take(2));
    assert_eq!(
        first,
        [NextStep::Finish, NextStep::More],
        "writers do not wait for the pages of the broken answer"
    );
    assert_eq!(cluster.owner().unwrap().0, 1);
    cluster.check_numbers(1);
}

#[tokio::test(start_paused = true)]
async fn target_cancels_if_it_has_no_room_for_the_pages() {
    let cluster = Cluster::start(2).await;
    for _ in 0..5 {
        cluster.run_sql("INSERT INTO t VALUES (zeroblob(1000000))");
    }
    cluster.on(NextStep::More, Delivery::Lost);
    cluster.begin(1).await;
    // The folder in which the target would create its temporary file.
    let folder = cluster.cells[1].directory(cluster.row(1).await.target);
    let (aside, target) = (
        folder.with_extension("aside"),
        Arc::clone(&cluster.moves[1]),
    );
    std::fs::rename(&folder, &aside).unwrap();
    cluster.world.deliver(|_| Delivery::Whole);
    let has_failed = |it: &crate::moves::Progress| {
        it.problem
            .as_ref()
            .is_some_and(|it| it.contains("cannot keep"))
    };
    let mut progress = target.progress.subscribe();
    let failed = progress.wait_for(|all| all.values().any(has_failed));
    drop(tokio::time::timeout(A_WHILE, failed).await.unwrap());
    std::fs::rename(&aside, &folder).unwrap();
    cluster.check_refused("cannot keep the pages").await;
}

#[tokio::test(start_paused = true)]
async fn each_cell_points_to_the_other_and_the_target_waits_once_it_is_given() {
    let cluster = Cluster::start(2).await;
    let locate = async |cell: usize, name: &str| {
        let found = cluster.moves[cell]
            .locate(name, Deadline::after(A_WHILE))
            .await;
        found.map(|it| it.map(|cell| cell.0)).map_err(|it| it.kind)
    };
    assert_eq!(locate(1, "db1").await, Ok(None));
    cluster.on(NextStep::Finish, Delivery::Lost);
    cluster.begin(1).await;
    assert_eq!(
        [locate(0, "db1").await, locate(1, "db1").await],
        [Ok(Some(0)); 2]
    );
    cluster.on(NextStep::Finish, Delivery::Frames(1));
    sleep(A_WHILE).await;
    assert_eq!(locate(0, &uuid(1).to_string()).await, Ok(Some(1)));
    assert_eq!(locate(1, "db1").await, Err(FailureKind::Unavailable));
    assert_eq!(
        tokio::join!(locate(1, "db1"), cluster.settle()),
        (Ok(Some(1)), Some(1))
    );
    cluster.cells[1].administer("DELETE FROM databases");
    assert_eq!(locate(1, "db1").await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn move_back_does_not_wait_for_done_and_rows_expire_with_the_history() {
    let cluster = Cluster::start(2).await;
    cluster.world.deliver(
        |question| match matches!(question.ask, RequestKind::Done { .. }) {
            true => Delivery::Lost,
            false => Delivery::Whole,
        },
    );
    for cell in [1, 0, 1] {
        cluster.begin(cell).await;
        assert_eq!(cluster.owner().unwrap().0, cell as usize);
    }
    cluster.settle().await;
    cluster.cells[0].administer(&format!(
        "CREATE TABLE deletions AS SELECT '{}' AS uuid",
        uuid(1)
    ));
    let numbers = |cell: usize| {
        let rows = cluster.cells[cell].query(
            LocalId::CATALOGUE,
            statement("SELECT number FROM moves", []),
        );
        rows.concat()
    };
    sleep(Duration::from_millis(KEPT_MS / 2)).await;
    assert_eq!(numbers(0), [1, 2, 3].map(integer));
    sleep(Duration::from_millis(KEPT_MS)).await;
    assert_eq!([numbers(0), numbers(1)], [[integer(1)], [integer(3)]]);
}

#[tokio::test(start_paused = true)]
async fn writers_do_not_wait_for_many_requests() {
    let cluster = Cluster::passive(1);
    cluster.begin(1).await;
    cluster.cells[0].with(LocalId::first(uuid(1)), |opened, requests| {
        let mut pages = TransactionBuilder::new();
        pages.push(PageNo(1), Owner::EMPTY_PAGE);
        let header = TransactionHeader {
            database: LocalId::first(uuid(1)),
            base: genesis_position(),
            next: opened.database.position().unwrap(),
            request: Some(RequestId::from_bytes([9; 16])),
            proposed_at_ms: 0,
            pages_after: 1,
        };
        requests.note(
            &pages
                .finish_with(header, &vec![0; LAST_ROUND_BYTES_MAX])
                .unwrap(),
        );
    });
    assert_eq!(cluster.ask(NextStep::Finish).await, MoveReply::Undecided);
    assert!(cluster.insert(1));
}

#[tokio::test(start_paused = true)]
async fn pages_travel_once_while_the_log_refuses_them_and_then_the_move_ends() {
    let cluster = Cluster::start(2).await;
    cluster.cells[1]
        .faults
        .lock()
        .extend([Fault::None].into_iter().chain([Fault::Refused; 1000]));
    cluster.begin(1).await;
    let status = cluster.act(0, MoveAction::Status).await.unwrap();
    assert!(status.reason.unwrap().contains("the log refused it"));
    sleep(COMMIT_TIMEOUT).await;
    assert!(cluster.moves[0].metrics.sent_bytes.get() < 2 * status.total_bytes);
    cluster.check_refused("does not take the pages").await;
}

#[tokio::test(start_paused = true)]
async fn corrected_results_in_an_index_keep_a_database_from_an_older_cell() {
    let cluster = Cluster::start(3).await;
    *cluster.cells[2].has_older_writers.lock() = true;
    cluster.begin(2).await;
    assert_eq!(cluster.owner().unwrap().0, 2);
    cluster.begin(0).await;
    // The older cell could restore the state that has the index.
    cluster.run_sql("CREATE INDEX by_day ON t(date(n))");
    cluster.run_sql("DROP INDEX by_day");
    cluster.begin(1).await;
    cluster.begin(2).await;
    assert_eq!(cluster.owner().unwrap().0, 1);
    let reason = cluster.row(1).await.reason.unwrap();
    assert!(reason.contains("before 0.4.0"), "{reason}");
}
