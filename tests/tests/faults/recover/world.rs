//! A cluster that has run and was killed: the files of its nodes and backups at two moments, and the writes that each has.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tidemark_protocol::{DatabaseId, Position};
use tidemark_tests::{Api, Cell, Cells, Layout, Node, wait};

use super::{copied, copied_until, files, node};
use crate::node_program;

/// The databases that are written to. The last is made late, and the database `idle` stays empty.
pub(super) const DATABASES: [&str; 3] = ["one", "two", "late"];

/// An acknowledged write. It adds the row of its number in [`World::writes`].
#[derive(Debug)]
pub(super) struct Write {
    pub(super) database: &'static str,
    pub(super) sql: String,
    pub(super) request: String,
    pub(super) bookmark: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Voter,
    Replica,
    Copy,
}

/// The files of a node or a backup at one moment.
#[derive(Debug)]
pub(super) struct Snapshot {
    pub(super) files: BTreeMap<PathBuf, Vec<u8>>,
    /// The files contain at least this many of the first writes.
    pub(super) has: usize,
}

/// A node or a backup, with an earlier and a final snapshot of its files.
#[derive(Debug)]
pub(super) struct Survivor {
    pub(super) kind: Kind,
    pub(super) stale: Snapshot,
    pub(super) last: Snapshot,
}

#[derive(Debug, Default)]
pub(super) struct World {
    pub(super) writes: Vec<Write>,
    /// The UUID of each database.
    pub(super) uuids: BTreeMap<&'static str, String>,
    /// Three voters, two replicas, three backups.
    pub(super) survivors: Vec<Survivor>,
    /// The files of a second cell that survives. `two` moved out of it before the stale snapshot, and `gone` moved in after.
    pub(super) other_cell: Option<BTreeMap<PathBuf, Vec<u8>>>,
}

/// The value of the row of a write. Some take more than a page.
pub(super) fn value(number: usize) -> String {
    format!("<{number}>").repeat(1 + number % 4 * 500)
}

impl World {
    pub(super) async fn build(has_other_cell: bool) -> Self {
        let home = tempfile::tempdir().expect("a directory");
        let places = ["1", "2", "3"].map(|name| home.path().join(name));
        let layout = Layout {
            replicas: 2,
            ..Layout::default()
        };
        let mut cell = Cell::of(node_program(), layout).await;
        let mut world = Self::default();
        for database in ["one", "two", "idle"] {
            let uuid = cell.voters[cell.leader().await]
                .api()
                .create(database)
                .await;
            world.uuids.insert(database, uuid);
        }
        let first = cell.voters[0].url();
        let words = [
            "primary",
            "--region",
            "APAC",
            "--home",
            &first,
            "--cluster-secret",
            Cells::SECRET,
        ];
        let mut other = has_other_cell.then(|| node(home.path(), "other", &words));
        world.write(&cell, 4, 2).await;
        if let Some(other) = &mut other {
            super::start(other).await;
            let api = cell.voters[cell.leader().await].api();
            world.uuids.insert("gone", api.create("gone").await);
            api.query("gone", "CREATE TABLE t(n)").ok().await;
            move_to(&api, "two", 1).await;
            world.write(&cell, 2, 2).await;
            move_to(&api, "two", 0).await;
        }
        world.write(&cell, 4, 2).await;
        // A stop persists the manifests and the histories. The next start uploads them.
        cell.stop().await;
        for (voter, place) in cell.voters.iter_mut().zip(&places) {
            voter.add_arguments(["--backup".to_owned(), format!("file://{}", place.display())]);
        }
        start(&mut cell).await;
        for voter in &cell.voters {
            copied_until(voter, 0.0).await;
        }
        // A voter that lagged at the stop may have uploaded less.
        let mut has = [0; 8];
        world.write(&cell, 6, 2).await;
        has[..5].fill(world.settle(&cell, cell.nodes()).await);
        let stale = kill(&mut cell, &places, has);

        start(&mut cell).await;
        let uuid = cell.voters[cell.leader().await].api().create("late").await;
        world.uuids.insert("late", uuid);
        world.write(&cell, 9, 3).await;
        has[5..].fill(world.settle(&cell, cell.nodes()).await);
        futures_util::future::join_all(cell.voters.iter().map(copied)).await;
        if let Some(other) = &other {
            move_to(&other.api(), "gone", 1).await;
            other
                .api()
                .query("gone", "INSERT INTO t VALUES (1)")
                .ok()
                .await;
        }
        world.write(&cell, 3, 3).await;
        has[..5].fill(world.settle(&cell, cell.nodes()).await);
        let follower = (cell.leader().await + 1) % 3;
        cell.voters[follower].kill();
        cell.replicas[1].kill();
        world.write(&cell, 4, 3).await;
        has[3] = world.settle(&cell, &cell.replicas[..1]).await;
        cell.replicas[0].kill();
        // These writes are in two voters' logs, and perhaps nowhere else.
        world.write(&cell, 4, 3).await;
        for voter in (0..3).filter(|voter| *voter != follower) {
            has[voter] = world.writes.len();
        }
        let last = kill(&mut cell, &places, has);
        world.other_cell = other.map(|mut other| {
            other.kill();
            files(&other.data())
        });

        let kinds = [
            [Kind::Voter; 3].as_slice(),
            &[Kind::Replica; 2],
            &[Kind::Copy; 3],
        ]
        .concat();
        for ((kind, stale), last) in kinds.into_iter().zip(stale).zip(last) {
            world.survivors.push(Survivor { kind, stale, last });
        }
        world
    }

    /// Makes `count` writes, to the first `databases` in turn.
    async fn write(&mut self, cell: &Cell, count: usize, databases: usize) {
        for &database in DATABASES[..databases].iter().cycle().take(count) {
            let number = self.writes.len();
            let sql = format!(
                "CREATE TABLE IF NOT EXISTS t(n, v); INSERT INTO t VALUES ({number}, '{}')",
                value(number)
            );
            let request = uuid::Uuid::new_v4().to_string();
            // The leader may change at any time. The request id makes the write count once.
            let bookmark = wait::soon("a write is acknowledged", async || {
                let write = cell.voters[cell.leader().await].api().query(database, &sql);
                let reply = write.header("tidemark-request-id", &request).send().await;
                Some(reply.ok().filter(|reply| reply.status == 200)?.bookmark())
            })
            .await;
            self.writes.push(Write {
                database,
                sql,
                request,
                bookmark,
            });
        }
    }

    /// Returns the positions of a node's databases. A replica may have a copy of `gone` from the other cell, which is left out.
    pub(super) async fn positions(&self, node: &Node) -> Option<Vec<Position>> {
        let mut databases = node.api().status().await.ok()?.databases;
        databases.retain(|it| {
            it.uuid != DatabaseId::REGISTRY && self.uuids.get("gone") != Some(&it.uuid.to_string())
        });
        databases.sort_by_key(|it| it.uuid);
        Some(databases.iter().map(|it| it.position).collect())
    }

    /// Waits until these nodes have applied all writes so far. Returns their number.
    async fn settle(&self, cell: &Cell, nodes: impl IntoIterator<Item = &Node>) -> usize {
        let commits = async |node: &Node| {
            Some(
                self.positions(node)
                    .await?
                    .iter()
                    .map(|at| at.seq.0)
                    .sum::<u64>(),
            )
        };
        let leader = &cell.voters[cell.leader().await];
        for node in nodes {
            wait::soon("a node has all writes", async || {
                (commits(leader).await? <= commits(node).await?).then_some(())
            })
            .await;
        }
        self.writes.len()
    }
}

async fn move_to(api: &Api, database: &str, cell: usize) {
    wait::soon("the move has ended", async || {
        let reply = Cells::begin_move(api, database, cell).await.ok()?;
        let unfinished = api.metric("tidemark_primary_moves_unfinished").await.ok()?;
        (reply.json["result"]["cell"] == cell && unfinished == Some(0.0)).then_some(())
    })
    .await;
}

async fn start(cell: &mut Cell) {
    cell.nodes_mut().for_each(Node::start);
    for node in cell.nodes_mut() {
        node.ready().await;
    }
}

/// Kills all nodes, and snapshots their files and the backups.
fn kill(cell: &mut Cell, places: &[PathBuf], has: [usize; 8]) -> Vec<Snapshot> {
    cell.nodes_mut().for_each(Node::kill);
    let folders = cell.nodes().map(Node::data).chain(places.iter().cloned());
    let snapshot = |folder: &Path, has| Snapshot {
        files: files(folder),
        has,
    };
    let folders = folders.zip(has);
    folders
        .map(|(folder, has)| snapshot(&folder, has))
        .collect()
}
