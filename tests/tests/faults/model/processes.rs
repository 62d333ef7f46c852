//! Starts the nodes of a run, and notices if one of them fails by itself.

use tidemark_model::NodeSettings;
use tidemark_protocol::NodeId;
use tidemark_tests::{Authority, Cells, Clocks, Links, Node, Seed};

use super::faults::{Kind, State};
use super::setup::{REGIONS, Setup};
use super::shape::Shape;
use super::upgrade::Upgrade;
use crate::history::bucket::Bucket;
use crate::node_program;

/// The nodes, and the faults that they have now. A node's index is its place in [`Cells::nodes`].
pub(super) struct Processes {
    /// The voters that others have replaced.
    pub(super) replaced: Vec<Node>,
    pub(super) cells: Cells,
    pub(super) setup: Setup,
    /// The id of each voter.
    pub(super) ids: Vec<NodeId>,
    pub(super) states: Vec<State>,
    /// The faults since the last healing.
    pub(super) lasting: Vec<Kind>,
    pub(super) upgrade: Upgrade,
    pub(super) random: fastrand::Rng,
    /// The wrapper of the present program, which must outlive the nodes.
    _clocks: Clocks,
}

impl Processes {
    /// Starts all nodes, and waits until they are ready.
    pub(super) async fn start(shape: &Shape, seed: Seed) -> Self {
        let clocks = Clocks::new(node_program());
        let mut cells = Cells::start(&clocks.program(), &[]).await;
        for (region, voters) in REGIONS.iter().zip(&shape.voters) {
            cells.plan_cell(region, *voters, &[]);
        }
        let addresses = Vec::from_iter(cells.nodes().map(Node::address));
        let mut setup = Setup {
            places: shape.places(),
            links: Links::between(&addresses).await,
            bucket: None,
            settings: NodeSettings::write(cells.directory()).expect("write the settings"),
        };
        if shape.has_backups {
            let authority = Authority::found(cells.directory());
            setup.bucket = Some(Bucket::start(&authority, |_, _| None).await);
        }
        for (index, voter) in cells.nodes_mut().enumerate() {
            setup.prepare_voter(voter, index);
        }
        for (at, copies) in shape.replicas.iter().enumerate() {
            let urls = setup.links.of_replica(at, &addresses).await;
            let home = urls[..shape.voters[0]].join(",");
            let words = [
                "replica",
                "--region=OC",
                "--upstream",
                &home,
                "--copies",
                copies,
            ];
            let mut replica = cells.node(&format!("replica-{at}"), &words);
            setup.prepare(&mut replica, urls.into_iter().enumerate());
            cells.replicas.push(replica);
        }

        let upgrade = Upgrade::plan(&mut cells);
        for cell in 0..shape.voters.len() {
            cells.start_cell(cell).await;
        }
        cells.replicas.iter_mut().for_each(Node::start);
        for replica in &mut cells.replicas {
            replica.ready().await;
        }
        let mut ids = Vec::new();
        for voter in cells.voters.iter().flatten() {
            ids.push(id_of(voter).await);
        }
        Self {
            replaced: Vec::new(),
            states: cells.nodes().map(|_| State::Running).collect(),
            cells,
            setup,
            ids,
            lasting: Vec::new(),
            upgrade,
            random: seed.stream(1),
            _clocks: clocks,
        }
    }

    pub(super) fn node(&mut self, index: usize) -> &mut Node {
        self.cells.nodes_mut().nth(index).expect("a node's index")
    }

    /// Returns the cell in which a node votes. A replica has none.
    pub(super) fn cell_of(&self, index: usize) -> Option<usize> {
        self.setup.places.get(index).map(|(cell, _)| *cell)
    }

    /// Returns the indexes of a cell's voters.
    pub(super) fn voters_of(&self, cell: usize) -> Vec<usize> {
        let all = 0..self.setup.places.len();
        all.filter(|it| self.cell_of(*it) == Some(cell)).collect()
    }

    /// Returns the index of the voter that leads a cell now.
    pub(super) async fn leader(&self, cell: usize) -> Option<usize> {
        let at = self.cells.current_leader(cell).await?;
        Some(self.voters_of(cell)[at])
    }

    /// Returns the nodes as the workload knows them.
    pub(super) fn describe(&self) -> Vec<tidemark_model::Node> {
        let describe = |(index, node): (usize, &Node)| tidemark_model::Node {
            name: node.name().to_owned(),
            url: node.url(),
            voter: self.cell_of(index).map(|it| (self.ids[index], it as u64)),
        };
        self.cells.nodes().enumerate().map(describe).collect()
    }

    /// Fails if a node has exited although no fault has asked it to.
    pub(super) fn check_exits(&mut self) -> Result<(), String> {
        for (node, state) in self.cells.nodes_mut().zip(&self.states) {
            let is_asked = matches!(state, State::Stopping);
            if let Some(status) = node.ended().filter(|it| !(is_asked && it.success())) {
                return Err(format!("{} has ended with {status}", node.name()));
            }
        }
        Ok(())
    }

    /// Fails if any thread of any node has panicked.
    pub(super) fn check_logs(&self) -> Result<(), String> {
        for node in self.cells.nodes().chain(&self.replaced) {
            let log = node.log();
            let lines = log.lines().skip_while(|it| !it.contains("panicked"));
            let lines = Vec::from_iter(lines.take(5));
            if !lines.is_empty() {
                return Err(format!("{}: {}", node.name(), lines.join("\n")));
            }
        }
        Ok(())
    }
}

/// Asks a running node for its id.
pub(super) async fn id_of(node: &Node) -> NodeId {
    node.api().status().await.expect("the node's status").node
}
