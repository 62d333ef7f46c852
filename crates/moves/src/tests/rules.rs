//! Tests the rules of `docs/internals/moves.md` that this crate enforces. The voter enforces 1, 3, 5 and 7.

use tidemark_catalogue::moves::steps;

use super::*;

fn cancel() -> NextStep {
    NextStep::Cancel {
        reason: "no room".to_owned(),
    }
}

/// A cluster with a move that only the source cell has recorded.
async fn leaving() -> Cluster {
    let cluster = Cluster::passive(1);
    cluster.begin(1).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn rule_2_writers_wait_as_long_as_the_decision_is_in_doubt() {
    let cluster = leaving().await;
    // A definite failure of a retry does not resolve the first try's unknown outcome.
    cluster.cells[0]
        .faults
        .lock()
        .extend([Fault::Unnoticed].into_iter().chain([Fault::Refused; 1000]));
    let asked = tokio::time::timeout(A_WHILE, cluster.ask(NextStep::Finish)).await;
    assert!(asked.is_err(), "{asked:?}");
    // The target has disconnected, and writes must stay blocked.
    sleep(A_WHILE * 60).await;
    assert!(cluster.owner().is_some() && !cluster.insert(1));

    cluster.cells[0].elect();
    sleep(A_WHILE).await;
    let writer = cluster.cells[0]
        .writer
        .try_lock()
        .expect("the term has ended");
    assert!(*writer.lock(), "the hold has ended in doubt");
}

#[tokio::test(start_paused = true)]
async fn rule_4_given_is_said_only_after_the_source_has_read_it() {
    let cluster = leaving().await;
    let give = steps::give(&cluster.row(0).await, genesis_position(), 0);
    cluster.cells[0].execute(LocalId::CATALOGUE, &give, None);
    assert!(cluster.owner().is_some());
    assert!(matches!(
        cluster.ask(NextStep::More).await,
        MoveReply::Given(_)
    ));
    assert_eq!(cluster.owner(), None);
}

#[tokio::test(start_paused = true)]
async fn rule_6_a_deletion_just_before_the_decision_counts() {
    let cluster = leaving().await;
    let delete = statement("DELETE FROM databases", []);
    cluster.cells[0].execute(LocalId::CATALOGUE, &[delete], None);
    let reason = steps::DELETED.to_owned();
    assert_eq!(
        cluster.ask(NextStep::Finish).await,
        MoveReply::Refused { reason }
    );
    assert!(
        !*cluster.cells[0].writer.lock().await.lock(),
        "the outcome ends the doubt"
    );
}

#[tokio::test(start_paused = true)]
async fn rule_8_the_decision_is_written_once() {
    for (first, state) in [
        (NextStep::Finish, RowState::Given),
        (cancel(), RowState::Refused),
    ] {
        let cluster = leaving().await;
        let undecided = cluster.row(0).await;
        cluster.ask(first).await;
        let (decided, owner) = (cluster.row(0).await, cluster.owner());
        assert_eq!(decided.state, state);
        // Decisions that were queued behind the first one must have no effect.
        let give = steps::give(&undecided, genesis_position(), 0);
        for late in [moves::refuse(undecided.target, "late", 0), give] {
            cluster.cells[0].execute(LocalId::CATALOGUE, &late, None);
            cluster.cells[0].refresh();
            assert_eq!((&cluster.row(0).await, cluster.owner()), (&decided, owner));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn rule_9_refused_is_committed_before_it_is_said() {
    let cluster = leaving().await;
    cluster.cells[0].faults.lock().push_back(Fault::Lost);
    assert!(matches!(
        cluster.ask(cancel()).await,
        MoveReply::Failed { .. }
    ));
    assert!(matches!(
        cluster.ask(cancel()).await,
        MoveReply::Refused { .. }
    ));
    cluster.cells[0].elect();
    assert!(matches!(
        cluster.ask(NextStep::Finish).await,
        MoveReply::Refused { .. }
    ));
    assert!(cluster.insert(1));
}

/// A move that the source has decided, without the target receiving the decision. The target's copy has row 1 but not row 2.
async fn undelivered_decision() -> Cluster {
    let cluster = Cluster::start(2).await;
    assert!(cluster.insert(1));
    cluster.on(NextStep::Finish, Delivery::Lost);
    cluster.begin(1).await;
    assert!(cluster.insert(2));
    cluster.world.deliver(|_| Delivery::Frames(0));
    sleep(A_WHILE).await;
    assert_eq!(
        (cluster.row(0).await.state, cluster.owner()),
        (RowState::Given, None)
    );
    cluster
}

/// Lets days pass without a message, and elects another leader.
async fn long_silence(cluster: &Cluster, cell: usize) {
    cluster.world.deliver(|_| Delivery::Lost);
    tokio::time::advance(Duration::from_millis(2 * steps::KEPT_MS)).await;
    sleep(A_WHILE * 10).await;
    cluster.cells[cell].elect();
    sleep(A_WHILE).await;
}

#[tokio::test(start_paused = true)]
async fn rule_10_the_target_keeps_its_copy_unless_it_is_refused() {
    let cluster = undelivered_decision().await;
    long_silence(&cluster, 1).await;
    assert_eq!(cluster.row(1).await.state, RowState::Copying);
    assert_eq!(cluster.settle().await, Some(1));
}

#[tokio::test(start_paused = true)]
async fn rule_11_the_source_keeps_its_copy_until_done() {
    let cluster = undelivered_decision().await;
    long_silence(&cluster, 0).await;
    assert_eq!(cluster.cells[0].catalogue().unwrap().hidden().count(), 1);
    assert_eq!(cluster.settle().await, Some(1));
    cluster.check_numbers(2);
}

#[tokio::test(start_paused = true)]
async fn rule_12_requests_travel() {
    let cluster = Cluster::start(3).await;
    for (number, cell) in [(1, 1), (2, 2), (3, 0)] {
        assert!(cluster.insert(number));
        cluster.begin(cell).await;
        assert_eq!(cluster.settle().await, Some(cell as usize));
        cluster.check_numbers(number);
    }
}

#[tokio::test(start_paused = true)]
async fn rule_13_a_leader_that_finds_the_pages_has_their_requests() {
    let cluster = undelivered_decision().await;
    cluster.cells[1].faults.lock().push_back(Fault::Deposed);
    cluster.world.deliver(|_| Delivery::Whole);
    sleep(A_WHILE).await;
    assert!(cluster.cells[1].faults.lock().is_empty());
    cluster.check_numbers(2);
}

#[tokio::test(start_paused = true)]
async fn under_random_faults_there_is_one_owner_and_each_write_counts_once() {
    let (cluster, mut random) = (
        Arc::new(Cluster::start(3).await),
        fastrand::Rng::with_seed(7),
    );
    let mut link = random.fork();
    cluster.world.deliver(move |_| match link.u8(..12) {
        0 => Delivery::Lost,
        1 => Delivery::Frames(link.usize(..4)),
        2 => Delivery::Late(Duration::from_millis(link.u64(..2000))),
        _ => Delivery::Whole,
    });
    let mut last = 0;
    for _ in 0..1000 {
        let (at, client) = (random.usize(..3), Arc::clone(&cluster));
        let act = |action| drop(tokio::spawn(async move { client.act(at, action).await }));
        let faults = [
            Fault::Refused,
            Fault::Lost,
            Fault::Unnoticed,
            Fault::Deposed,
        ];
        match random.u8(..20) {
            0 => cluster.cells[at].elect(),
            1 => act(MoveAction::Cancel),
            2..5 => cluster.cells[at]
                .faults
                .lock()
                .extend(random.choice(faults)),
            5..8 => cluster.cells[at].refresh(),
            8..14 => act(to(random.u32(..3))),
            _ => last += u64::from(cluster.insert(last + 1)),
        }
        sleep(Duration::from_millis(random.u64(..20))).await;
    }
    let owner = cluster.settle().await.unwrap();
    cluster.check_numbers(last);
    let moves = cluster.cells[owner]
        .catalogue()
        .unwrap()
        .find("db1")
        .unwrap()
        .moves;
    assert!(moves >= 10 && last >= 100, "{moves} moves, {last} writes");
}
