//! Moves between [cells in memory](cell), on a clock that jumps to the next timer.

#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

mod cell;
mod format;
mod outcomes;
mod rules;

use std::sync::Arc;
use std::time::Duration;

use tidemark_catalogue::moves::{self, MoveRow, RowState};
use tidemark_catalogue::{Tables, integer, statement, text};
use tidemark_engine::genesis_position;
use tidemark_host::Deadline;
use tidemark_protocol::placement::{Destination, MoveAction, MoveState, MoveStatus};
use tidemark_protocol::{CellId, DatabaseId, Failure, FailureKind, LocalId, RequestId, Value};
use tokio::time::sleep;

use self::cell::{Cell, Delivery, Fault, World};
use crate::message::{MoveReply, NextStep, RequestKind};
use crate::{MoveRequest, Moves};

/// Long enough for a move to finish or get stuck.
const A_WHILE: Duration = Duration::from_secs(5);

/// The UUID of the database `db<number>`. Each cluster begins with `db1` in cell 0.
fn uuid(number: u8) -> DatabaseId {
    DatabaseId::from_bytes([number; 16])
}

fn to(cell: u32) -> MoveAction {
    let cell = Some(CellId(cell));
    MoveAction::Start(Destination { region: None, cell })
}

fn wish_of(question: &MoveRequest) -> Option<&NextStep> {
    let RequestKind::Pages { wish, .. } = &question.ask else {
        return None;
    };
    Some(wish)
}

struct Cluster {
    world: Arc<World>,
    cells: Vec<Arc<Cell>>,
    moves: Vec<Arc<Moves>>,
}

impl Cluster {
    /// A cluster whose leaders answer move requests, but send none.
    fn passive(cells: u32) -> Self {
        let world = World::new();
        let (cells, moves) = (0..cells).map(|own| Cell::new(own, &world)).unzip();
        let cluster = Self {
            world,
            cells,
            moves,
        };
        cluster.create(1);
        cluster.run_sql("CREATE TABLE t(n)");
        cluster
    }

    async fn start(cells: u32) -> Self {
        let cluster = Self::passive(cells);
        for moves in &cluster.moves {
            tokio::spawn(Arc::clone(moves).run());
        }
        sleep(A_WHILE).await;
        cluster
    }

    fn create(&self, number: u8) {
        let id = uuid(number);
        self.cells[0].administer(&format!(
            "INSERT INTO databases(uuid, name, created_at, replicated) VALUES ('{id}', 'db{number}', 'today', 1)"
        ));
    }

    fn run_sql(&self, sql: &str) {
        let (cell, local) = self.owner().unwrap();
        self.cells[cell].execute(local, &[statement(sql, [])], None);
    }

    /// Returns the cell that serves `db1`, and its local id there. Panics if two do.
    fn owner(&self) -> Option<(usize, LocalId)> {
        let owns = |(at, cell): (_, &Arc<Cell>)| Some((at, cell.catalogue()?.resolve("db1")?));
        let mut owners = self.cells.iter().enumerate().filter_map(owns);
        let owner = owners.next();
        assert_eq!(owners.next(), None, "beside {owner:?}");
        owner
    }

    /// Inserts a number, which is also the id of its request. Returns whether that was acknowledged.
    fn insert(&self, number: u64) -> bool {
        let is_free = |(cell, _): &(usize, _)| self.cells[*cell].writer.try_lock().is_ok();
        let insert = [statement("INSERT INTO t VALUES (?)", [integer(number)])];
        let request = Some(RequestId::from_bytes(u128::from(number).to_le_bytes()));
        let owner = self.owner().filter(is_free);
        owner.is_some_and(|(cell, local)| self.cells[cell].execute(local, &insert, request).wrote)
    }

    async fn act(&self, cell: usize, action: MoveAction) -> Result<MoveStatus, Failure> {
        self.moves[cell]
            .act(uuid(1), action, Deadline::after(A_WHILE))
            .await
    }

    /// Starts a move, and waits until it has finished or is stuck.
    async fn begin(&self, target: u32) {
        self.act(self.owner().unwrap().0, to(target)).await.unwrap();
        sleep(A_WHILE).await;
    }

    /// Returns a cell's newest row about `db1`.
    async fn row(&self, cell: usize) -> MoveRow {
        let row = moves::newest(&*self.cells[cell], "name = ?1", text("db1"));
        row.await.unwrap().unwrap()
    }

    /// Sends cell 0 a move request, as from a target cell with an empty copy.
    async fn ask(&self, wish: NextStep) -> MoveReply {
        let row = MoveRow {
            cell: CellId(0),
            ..self.row(0).await
        };
        let ask = RequestKind::Pages {
            base: genesis_position(),
            wish,
            corrects_results: true,
            catalogue: None,
        };
        self.moves[0].send_control(&row, ask).await.unwrap()
    }

    /// Applies `delivery` to the move requests of this kind. All others are delivered normally.
    fn on(&self, wish: NextStep, delivery: Delivery) {
        self.world
            .deliver(move |question| match wish_of(question) == Some(&wish) {
                true => delivery,
                false => Delivery::Whole,
            });
    }

    /// Ends all faults, and checks that the moves end and leave nothing. Returns the owner.
    async fn settle(&self) -> Option<usize> {
        self.world.deliver(|_| Delivery::Whole);
        for cell in &self.cells {
            cell.faults.lock().clear();
            cell.refresh();
        }
        sleep(A_WHILE * 2).await;
        for (cell, moves) in self.cells.iter().zip(&self.moves) {
            let progress = format!("{:?}", *moves.progress.borrow());
            assert_eq!(moves::unfinished(&**cell).await.unwrap(), [], "{progress}");
            assert_eq!(cell.catalogue().unwrap().hidden().count(), 0);
            assert_eq!(progress, "{}");
        }
        self.owner().map(|(cell, _)| cell)
    }

    /// Checks that the owner has the numbers up to `last` once each, even after all their requests are repeated.
    fn check_numbers(&self, last: u64) {
        let (cell, local) = self.owner().unwrap();
        let expected: Vec<Vec<Value>> = (1..=last).map(|n| vec![integer(n)]).collect();
        let rows = || self.cells[cell].query(local, statement("SELECT n FROM t", []));
        assert_eq!(rows(), expected);
        assert!((1..=last).all(|number| self.insert(number)));
        assert_eq!(rows(), expected, "after the retries");
    }

    async fn check_refused(&self, reason: &str) {
        assert_eq!(self.settle().await, Some(0));
        let status = self.act(0, MoveAction::Status).await.unwrap();
        assert_eq!(status.state, MoveState::Refused);
        assert!(
            status.reason.as_ref().unwrap().contains(reason),
            "{status:?}"
        );
    }
}
