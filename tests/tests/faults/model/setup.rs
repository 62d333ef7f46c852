//! The settings that a node needs for the workload, whether it is there from the start or replaces another.

use std::sync::LazyLock;

use tidemark_model::NodeSettings;
use tidemark_tests::{Cells, Links, Node, Point};

use super::backups;
use crate::history::bucket::Bucket;

/// The region of each cell.
pub(super) const REGIONS: [&str; 2] = ["ENAM", "WEUR"];
/// So many voters can have the same place in a cell, one after another.
pub(super) const GENERATIONS: usize = 5;

/// The sabotage points that the user has asked for.
static BROKEN: LazyLock<String> =
    LazyLock::new(|| std::env::var("TIDEMARK_BREAK").unwrap_or_default());

pub(super) struct Setup {
    /// Each voter's cell, and its place among that cell's voters.
    pub(super) places: Vec<(usize, usize)>,
    /// The links between all voters, also those of different cells, by their indexes in `places`.
    pub(super) links: Links,
    pub(super) bucket: Option<Bucket>,
    pub(super) settings: NodeSettings,
}

impl Setup {
    /// Prepares a voter that has this index in `places`.
    pub(super) fn prepare_voter(&self, voter: &mut Node, index: usize) {
        self.prepare(voter, self.links.from(index));
        if let Some(bucket) = &self.bucket {
            backups::turn_on(voter, bucket);
        }
    }

    /// Prepares a node that reaches the voters with these indexes at these URLs.
    pub(super) fn prepare(&self, node: &mut Node, routes: impl Iterator<Item = (usize, String)>) {
        for (index, url) in routes {
            // A voter that replaces another has its address, so the same relays lead to it.
            let ids = (0..GENERATIONS).map(|generation| self.voter_id(index, generation));
            node.add_arguments(ids.map(|id| format!("--via={id}={url}")));
        }
        let settings = &self.settings;
        node.require_token(settings.token);
        node.add_arguments([
            format!("--token-key-file={}", settings.token_key_file.display()),
            format!("--apps-file={}", settings.apps_file.display()),
        ]);
        for name in BROKEN.split_terminator(',') {
            let actions = "return";
            node.set_point_at_start(&Point::Set { name, actions });
        }
    }

    /// Returns the id of the voter at this index, after it has been replaced `generation` times.
    pub(super) fn voter_id(&self, index: usize, generation: usize) -> String {
        let (cell, at) = self.places[index];
        Cells::voter_id(cell, at + 3 * generation)
    }
}
