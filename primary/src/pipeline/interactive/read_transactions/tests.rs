//! Which read transactions end, and which get a reader. Time is virtual.

#![allow(clippy::unwrap_used)]

use std::sync::Weak;
use std::time::{Duration, Instant as RealTime};

use tidemark_engine::{Control, Opened, Options, Owner, Stamp};
use tidemark_host::TempDir;
use tidemark_protocol::FailureKind;
use tidemark_protocol::render::{
    AnswerBounds, AnswerShape, Renderer, RowShape, ServedBy, ValueForm,
};
use tidemark_protocol::{LocalId, Statement};
use tokio::time::advance;

use super::*;
use crate::pipeline::interactive::open_transactions::OpenTransactions;

struct World {
    reading: ReadTransactions,
    open: Arc<OpenTransactions>,
    database: Arc<Database>,
    owner: Owner,
    _directory: TempDir,
}

fn name(number: usize) -> RequestId {
    RequestId::from_bytes((number as u128).to_be_bytes())
}

fn statement(sql: &str) -> [Statement; 1] {
    [tidemark_catalogue::statement(sql, [])]
}

fn soon() -> Control {
    Control::until(RealTime::now() + Duration::from_secs(20))
}

fn sink() -> Renderer {
    let served_by = ServedBy {
        region: "ENAM".to_owned(),
        primary: true,
    };
    let shape = AnswerShape::from(RowShape::Arrays);
    Renderer::new(shape, ValueForm::Exact, AnswerBounds::default(), &served_by)
}

impl World {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let path = directory.path().join("database");
        let id = LocalId::CATALOGUE;
        let Opened { database, owner } = Database::open(&path, id, &Options::default()).unwrap();
        let mut world = Self {
            reading: ReadTransactions::default(),
            open: Arc::default(),
            database,
            owner,
            _directory: directory,
        };
        world.commit("CREATE TABLE t(a)");
        world
    }

    fn commit(&mut self, sql: &str) {
        let stamp = Stamp {
            request: None,
            proposed_at_ms: 1,
            after: Seq::ZERO,
        };
        let made = self
            .owner
            .execute(&statement(sql), &stamp, &soon(), &mut sink());
        let next = made.unwrap().unwrap().header().next;
        self.owner.apply_pending(next.seq).unwrap();
    }

    /// Begins a transaction that has read the newest state.
    async fn read(&self, number: usize, limit: Duration) -> Result<(), Failure> {
        let until = Deadline::after(limit);
        let placed = self
            .reading
            .pin_reader(&self.database, self.database.id().uuid_if_first(), until)
            .await?;
        let reader = Arc::new(Mutex::new(placed));
        let count = statement("SELECT count(*) FROM t");
        let read = reader.lock().pinned.read(&count, &soon(), &mut sink());
        read.unwrap();
        let begun = ReadState {
            mode: Mode::Deferred,
            after: Seq::ZERO,
            reader: Some(reader),
        };
        let listed = self.open.register(self.database.id(), Weak::new());
        self.reading.begin(name(number), begun, listed)
    }

    fn overdue(&self) -> Vec<RequestId> {
        let over = self.reading.end_overdue();
        over.into_iter().map(|(name, _)| name).collect()
    }
}

/// Idle clients must not keep others from reading, and must not be ended without need.
#[tokio::test(start_paused = true)]
async fn idle_transactions_lose_their_readers_if_another_waits() {
    let world = World::new();
    for number in 0..READERS_MAX {
        world.read(number, Duration::ZERO).await.unwrap();
    }
    advance(Duration::from_secs(20)).await;
    assert_eq!(world.overdue(), []);
    // One client sends another step.
    let Lookup::Here(work) = world.reading.take(name(7), 0) else {
        panic!("it is at rest")
    };
    work.put_back();
    assert!(matches!(world.reading.take(name(7), 0), Lookup::OutOfOrder));
    let refused = world.read(READERS_MAX, Duration::from_secs(1)).await;
    assert_eq!(refused.unwrap_err().kind, FailureKind::Overloaded);
    let more = world.read(READERS_MAX, Duration::from_secs(1));
    let judge = async {
        tokio::task::yield_now().await;
        world.overdue()
    };
    let (placed, ended) = tokio::join!(more, judge);
    placed.unwrap();
    assert_eq!(ended.len(), READERS_MAX - 1);
    assert!(!ended.contains(&name(7)));
    assert!(matches!(world.reading.take(name(1), 0), Lookup::NotHere));
    advance(Duration::from_secs(600)).await;
    assert_eq!(world.overdue().len(), 2);
    assert!(!world.open.has(world.database.id()));
}

/// The WAL must start over at some point, or it fills the disk.
#[tokio::test(start_paused = true)]
async fn only_a_transaction_on_an_old_snapshot_ends_for_a_checkpoint() {
    let mut world = World::new();
    world.read(1, Duration::ZERO).await.unwrap();
    world.commit("INSERT INTO t VALUES(1)");
    world.read(2, Duration::ZERO).await.unwrap();
    world.reading.note_checkpoint(world.database.position());
    assert_eq!(world.overdue(), []);
    for _ in 0..7 {
        advance(Duration::from_millis(4900)).await;
        for number in [1, 2] {
            let mut all = world.reading.all.lock();
            all.get_mut(&name(number)).unwrap().used = Instant::now();
        }
        if world.overdue() == [name(1)] {
            return;
        }
    }
    panic!("it goes on for ever");
}

/// The idle timeout is how long an abandoned transaction can block other clients.
#[test]
fn idle_time_is_five_seconds_and_halves_with_each_forgotten_transaction() {
    for (forgotten, idle_ms) in [(0, 5000), (1, 2500), (2, 1250), (20, 300)] {
        let is_over = |idle_ms, blocked| {
            let idle = Duration::from_millis(idle_ms);
            super::overdue(idle, idle, blocked, forgotten).is_some()
        };
        let writer = Some(Blocked::Writer);
        assert!(!is_over(idle_ms - 1, writer), "after {forgotten} others");
        assert!(is_over(idle_ms, writer), "after {forgotten} others");
        assert!(!is_over(idle_ms, None), "nobody waits");
    }
}
