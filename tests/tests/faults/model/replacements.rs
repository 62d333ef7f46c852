//! Replaces a lost voter, or a lost cell, as an operator does.

use std::process::Command;
use std::time::Duration;

use tidemark_tests::{Cells, Node, program, wait};

use super::faults::State;
use super::processes::{Processes, id_of};
use super::setup::{GENERATIONS, REGIONS};

/// A voter whose disk hangs takes requests for this long, before it is frozen.
const HANGS_FOR: Duration = Duration::from_millis(150);

impl Processes {
    /// Whether the other nodes have a route for one more voter at this index.
    pub(super) fn has_spare_id(&self, index: usize) -> bool {
        self.next_id(index).is_some()
    }

    fn next_id(&self, index: usize) -> Option<String> {
        let ids = (0..GENERATIONS).map(|generation| self.setup.voter_id(index, generation));
        let present = self.ids[index].to_string();
        ids.skip_while(|id| *id != present).nth(1)
    }

    /// Lets a new voter join in place of a killed one, and at its address. Waits until the cell has three voters again.
    pub(super) async fn replace_voter(&mut self, index: usize) {
        let (cell, at) = self.setup.places[index];
        let (old, other) = (self.ids[index], &self.cells.voters[cell][(at + 1) % 3]);
        let mut voter = self.new_voter(index);
        voter.set_address(self.cells.voters[cell][at].address());
        voter.add_arguments([
            format!("--node-id={}", self.next_id(index).expect("a spare id")),
            format!("--join={}", other.url()),
            format!("--replace={old}"),
        ]);
        voter.start();
        voter.ready().await;
        let api = voter.api();
        wait::soon("the new voter has taken the old one's place", async || {
            let cell = api.status().await.ok()?.cell?;
            let is_settled = cell.members.iter().all(|it| it.voter && it.node != old);
            (is_settled && cell.members.len() == 3 && !cell.changing).then_some(())
        })
        .await;
        self.put_in_place(index, voter).await;
    }

    /// Recovers a cell whose voter is lost from a copy of that voter's directory, and lets it rejoin. The old voter stays frozen.
    ///
    /// The recovery chooses the new voter's id. So the other nodes have no route for it, and reach it without relays.
    pub(super) async fn replace_lost_cell(&mut self) {
        let is_lost = |it: &State| matches!(it, State::LostWithCell);
        let Some(index) = self.states.iter().position(is_lost) else {
            return;
        };
        tokio::time::sleep(HANGS_FOR).await;
        self.node(index).freeze();
        let disk = self.node(index).data();
        let copy = disk.with_file_name("copy");
        let mut cp = Command::new("cp");
        let copied = program::run(cp.arg("-R").args([&disk, &copy]), wait::SOON).await;
        assert!(
            copied.as_ref().is_ok_and(program::Ran::success),
            "{copied:?}"
        );
        let mut voter = self.new_voter(index);
        Cells::recover_on(&mut voter, &copy).await;
        self.put_in_place(index, voter).await;
        self.states[index] = State::Running;
    }

    /// Lets the voter of the cell that was last replaced run again, so that it can answer the requests that have waited.
    pub(super) fn wake_replaced_voter(&mut self) {
        self.replaced.last_mut().expect("a replaced voter").thaw();
    }

    fn new_voter(&self, index: usize) -> Node {
        let (cell, at) = self.setup.places[index];
        let name = format!("voter-{cell}-{at}-new-{}", self.replaced.len());
        let mut voter = (self.cells).node(&name, &["primary", "--region", REGIONS[cell]]);
        self.setup.prepare_voter(&mut voter, index);
        voter
    }

    async fn put_in_place(&mut self, index: usize, voter: Node) {
        self.ids[index] = id_of(&voter).await;
        let old = std::mem::replace(self.node(index), voter);
        self.replaced.push(old);
    }
}
