//! What a seed decides before anything runs: how large the cluster is and how it is tuned.

use std::time::Duration;

use tidemark_protocol::{CellId, NodeId};

/// Ids of replicas start after those of voters.
const REPLICAS_FROM: u64 = 0x100;
/// Each cell has this many ids for its voters, and as many for its replicas.
const IDS_PER_CELL: u64 = 0x10;

/// Returns a voter's cell, or the cell that a replica has as its upstream.
pub(crate) fn cell_of(node: NodeId) -> CellId {
    CellId(u32::try_from(node.0 % REPLICAS_FROM / IDS_PER_CELL).expect("a handful"))
}

/// The topology of the simulated cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Layout {
    /// Cells, each in a region of its own.
    pub cells: u64,
    /// Voters per cell: 1, 3 or 5.
    pub voters: u64,
    /// Replicas, each in a region of its own. With several cells there are three: one with all copies of the home cell, one with
    /// copies on demand, and their child.
    pub replicas: u64,
    /// Whether the child replica holds all copies, so that only the first replica can feed it.
    pub child_holds_all: bool,
    /// The disk budget of replicas with copies on demand.
    pub copies_disk: Option<u64>,
}

/// The settings of the nodes. Small limits exercise rare code paths.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tuning {
    /// Log growth after which the database files are synced and the log is compacted.
    pub persist_every_bytes: u64,
    /// Log entries retained for lagging voters.
    pub log_entries_kept: u64,
    /// Log bytes retained for lagging voters.
    pub log_bytes_kept: u64,
    /// Bytes kept in memory for replicas that are a little behind.
    pub recent_bytes_max: usize,
    /// Time after which an idle database closes its files.
    pub idle_wait: Duration,
    /// The most idle databases that stay open.
    pub open_max: usize,
    /// Longest flush of a healthy disk.
    pub flush_max: Duration,
    /// Longest wait of a job for a thread.
    pub pause_max: Duration,
    /// The maximum latency between the voters of a cell.
    pub near_max: Duration,
    /// The maximum latency to replicas and other cells.
    pub far: Duration,
    /// A client's average pause between requests.
    pub rest: Duration,
    /// If it is set, SQLite's connections have only this much memory, and the handles of databases' files close after each use.
    pub scarce_connection_bytes: Option<usize>,
}

impl Layout {
    /// Draws a random layout of one cell, usually with three voters.
    pub fn drawn(random: &mut fastrand::Rng) -> Self {
        let voters = match random.u32(..20) {
            0..2 => 1,
            2..5 => 5,
            _ => 3,
        };
        Self {
            voters,
            cells: 1,
            replicas: random.u64(1..=2),
            child_holds_all: false,
            copies_disk: None,
        }
    }

    /// Draws a random layout of several cells, usually two of three voters each.
    pub fn drawn_with_cells(random: &mut fastrand::Rng) -> Self {
        let shapes = [(2, 3), (2, 3), (2, 3), (3, 3), (2, 1), (3, 1)];
        let (cells, voters) = shapes[random.usize(..shapes.len())];
        Self {
            cells,
            voters,
            replicas: 3,
            child_holds_all: random.bool(),
            copies_disk: random.bool().then(|| random.u64(200_000..1_000_000)),
        }
    }

    /// The voters of all cells, and their hosts.
    pub fn voters(self) -> impl Iterator<Item = (NodeId, String)> {
        let of_cell = move |cell| (1..=self.voters).map(move |at| cell * IDS_PER_CELL + at);
        let ids = (0..self.cells).flat_map(of_cell);
        ids.map(|id| (NodeId(id), format!("voter-{id:x}")))
    }

    /// The voter on which a cell is recovered, and its host.
    pub(crate) fn spare(cell: u64) -> (NodeId, String) {
        let id = (cell + 1) * IDS_PER_CELL - 1;
        (NodeId(id), format!("voter-{id:x}"))
    }

    /// The replicas and their hosts. The second one follows the last cell.
    pub fn replicas(self) -> impl Iterator<Item = (NodeId, String)> {
        (1..=self.replicas).map(move |at| {
            let cell = if at == 2 { self.cells - 1 } else { 0 };
            let id = REPLICAS_FROM + cell * IDS_PER_CELL + at;
            (NodeId(id), format!("replica-{at}"))
        })
    }

    /// Whether a node holds all databases of its cell.
    pub fn holds_all(self, host: &str) -> bool {
        match host {
            _ if self.cells == 1 => true,
            "replica-2" => false,
            "replica-3" => self.child_holds_all,
            _ => true,
        }
    }

    /// The hosts that feed a replica.
    pub fn parents(self, host: &str) -> &'static [&'static str] {
        match host {
            "replica-3" if self.child_holds_all => &["replica-1"],
            "replica-3" => &["replica-2", "replica-1"],
            _ => &[],
        }
    }

    /// The host names of all voters and replicas.
    pub fn hosts(self) -> Vec<String> {
        self.voters()
            .chain(self.replicas())
            .map(|(_, name)| name)
            .collect()
    }

    /// How many voters of a cell can fail while a majority remains.
    pub fn minority(self) -> usize {
        usize::try_from((self.voters - 1) / 2).expect("a handful")
    }
}

impl Tuning {
    /// Draws random settings.
    pub fn drawn(seed: u64, random: &mut fastrand::Rng) -> Self {
        let mut one_of = |choice: &[u64]| choice[random.usize(..choice.len())];
        Self {
            persist_every_bytes: one_of(&[64 << 10, 512 << 10, 256 << 20]),
            log_entries_kept: one_of(&[8, 200, 16 << 10]),
            log_bytes_kept: one_of(&[1 << 20, 1 << 30]),
            recent_bytes_max: usize::try_from(one_of(&[64 << 10, 64 << 20])).expect("fits"),
            idle_wait: Duration::from_secs(one_of(&[1, 30])),
            open_max: if seed % 8 >= 6 { 0 } else { usize::MAX },
            flush_max: Duration::from_micros(one_of(&[0, 2_000, 8_000])),
            pause_max: Duration::from_micros(one_of(&[0, 2_000, 10_000])),
            near_max: Duration::from_millis(one_of(&[5, 10, 40])),
            far: Duration::from_millis(one_of(&[10, 50, 150])),
            rest: Duration::from_millis(one_of(&[200, 400])),
            // With memory for only a few connections, one may close during a commit, and stay open after it.
            scarce_connection_bytes: match seed % 9 {
                0 => Some(0),
                3 => Some(100 << 10),
                6 => Some(250 << 10),
                _ => None,
            },
        }
    }
}
