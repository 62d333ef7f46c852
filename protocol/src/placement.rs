//! The cells of a cluster, the choice among them, and the requests that move a database.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::error::Failure;
use crate::id::{NodeId, Region};
use crate::regions::Regions;

/// The number of a cell. Numbers are never reused.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Debug,
    Serialize,
    Deserialize,
    derive_more::Display,
)]
#[serde(transparent)]
pub struct CellId(pub u32);

impl CellId {
    /// The first cell of a cluster. It keeps the registry of names and the cluster settings.
    pub const HOME: Self = Self(0);
}

impl FromStr for CellId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

/// Whether a cell accepts new databases.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CellState {
    /// The cell accepts new and moved databases.
    Open,
    /// The cell serves its existing databases, and accepts no more.
    Draining,
    /// The cell has left the cluster. Nothing is sent to it.
    Removed,
}

/// A member of a cell, as the other cells know it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CellVoter {
    /// The node's id, unique in the cluster.
    pub node: NodeId,
    /// The node's base URL.
    pub url: String,
    /// The region in which the node stores its data.
    pub region: Region,
}

/// One cell in the cluster settings.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CellEntry {
    /// The cell's number.
    pub id: CellId,
    /// The region in which the cell accepts writes.
    pub region: Region,
    /// Whether the cell accepts new databases.
    pub state: CellState,
    /// The members that the cell last reported to the home cell.
    pub voters: Vec<CellVoter>,
    /// Whether one of the voters makes backups. Versions before 0.3.0 omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<bool>,
}

impl CellEntry {
    /// Whether all voters lie in the jurisdiction.
    pub fn allows(&self, jurisdiction: Option<&str>, regions: &Regions) -> bool {
        let mut voters = self.voters.iter();
        voters.all(|voter| regions.allow(jurisdiction, &voter.region))
    }
}

/// The cells of a cluster that has, or had, more than one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cells {
    /// The cell whose catalogue has this list: a voter's own, or a replica's upstream.
    pub own: CellId,
    /// All cells, the removed ones too.
    pub all: BTreeMap<CellId, CellEntry>,
}

/// The requested placement of a database.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Destination {
    /// Place the database in any cell of this region.
    #[serde(rename = "to", default, skip_serializing_if = "Option::is_none")]
    pub region: Option<Region>,
    /// Place the database in exactly this cell. It overrides `region`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell: Option<CellId>,
}

impl Cells {
    /// The cells that were not removed.
    pub fn living(&self) -> impl Iterator<Item = &CellEntry> {
        let all = self.all.values();
        all.filter(|cell| cell.state != CellState::Removed)
    }

    /// Whether this cell is known to have no backup, although another cell has one.
    pub fn lacks_backup(&self, cell: CellId) -> bool {
        self.all
            .get(&cell)
            .is_some_and(|it| it.backup == Some(false))
            && self.living().any(|it| it.backup == Some(true))
    }

    /// The cell that has this voter, or had it when the cell was removed.
    pub fn with_voter(&self, node: NodeId) -> Option<CellId> {
        let has = |cell: &&CellEntry| cell.voters.iter().any(|voter| voter.node == node);
        self.all.values().find(has).map(|cell| cell.id)
    }

    /// Chooses a cell for a database, among those that accept databases and satisfy its jurisdiction. The name's hash breaks ties.
    ///
    /// If `fallback` is set and the requested region has no such cell, tries `fallback`, then the region of the lowest-numbered cell.
    pub fn choose(
        &self,
        name: &str,
        jurisdiction: Option<&str>,
        wanted: &Destination,
        fallback: Option<&Region>,
        regions: &Regions,
    ) -> Result<&CellEntry, Failure> {
        let fits =
            |cell: &&CellEntry| cell.state == CellState::Open && cell.allows(jurisdiction, regions);
        let candidates: Vec<_> = self.all.values().filter(fits).collect();
        let in_region = |region: &Region| {
            let mut there = candidates.clone();
            there.retain(|cell| cell.region == *region);
            let index = (crc32fast::hash(name.as_bytes()) as usize).checked_rem(there.len())?;
            Some(there[index])
        };
        let chosen = match wanted.cell {
            Some(id) => candidates.iter().copied().find(|cell| cell.id == id),
            None => {
                let lowest = fallback.and(candidates.first()).map(|cell| &cell.region);
                let order = [wanted.region.as_ref(), fallback, lowest];
                order.into_iter().flatten().find_map(in_region)
            }
        };
        chosen.ok_or_else(|| no_cell(name, jurisdiction, wanted, &candidates))
    }
}

fn no_cell(
    name: &str,
    jurisdiction: Option<&str>,
    wanted: &Destination,
    candidates: &[&CellEntry],
) -> Failure {
    let subject = match (wanted.cell, &wanted.region) {
        (Some(cell), _) => format!("cell {cell} cannot"),
        (None, Some(region)) => format!("no cell in {region} can"),
        (None, None) => "no cell can".to_owned(),
    };
    let within = jurisdiction.map_or_else(String::new, |it| format!(" in jurisdiction '{it}'"));
    let describe = |cell: &&CellEntry| format!("{} ({})", cell.id, cell.region);
    let mut open: Vec<_> = candidates.iter().map(describe).collect();
    if open.is_empty() {
        open.push("none".to_owned());
    }
    let open = open.join(", ");
    let text = format!("{subject} take database '{name}'. Open cells{within}: {open}");
    Failure::bad_request(text)
}

/// A client's request about moving a database. Each is idempotent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MoveAction {
    /// Starts a move, unless the database is already at the destination or moving there.
    Start(Destination),
    /// Reports on the newest move.
    Status,
    /// Cancels a move that is not yet decided.
    Cancel,
}

/// How far a move has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveState {
    /// No move is on record.
    None,
    /// The target is busy with other moves.
    Queued,
    /// The target copies the pages. The source still serves.
    Copying,
    /// The target serves the database.
    Done,
    /// The move was cancelled or refused, and the database stays at the source.
    Refused,
}

/// The newest move of a database.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MoveStatus {
    /// The move's progress.
    pub state: MoveState,
    /// The cell that has the database now.
    pub cell: CellId,
    /// The region of `cell`.
    pub region: Region,
    /// The target of the move.
    pub to_cell: Option<CellId>,
    /// The region of the target.
    pub to_region: Option<Region>,
    /// The bytes that the target has received.
    pub copied_bytes: u64,
    /// The size of the database.
    pub total_bytes: u64,
    /// The reason why the move was refused, or why it makes no progress.
    pub reason: Option<String>,
}

/// A [`MoveStatus`] with its time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MoveReport {
    /// The newest move.
    #[serde(flatten)]
    pub status: MoveStatus,
    /// The time when the move began, ended or failed, in ISO 8601. A move that failed is on record for eight days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_at: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cell 3 writes in Europe, but has a voter in America. Cell 4 is draining.
    fn choose(
        name: &str,
        jurisdiction: Option<&str>,
        wanted: &str,
        fallback: Option<&str>,
    ) -> Result<u32, String> {
        let places = ["ENAM", "WEUR", "WEUR", "EEUR ENAM", "APAC"];
        let all = (0..).zip(places).map(|(number, places)| {
            let voter = |region: &str| CellVoter {
                node: NodeId(1),
                url: String::new(),
                region: region.parse().expect("a region"),
            };
            let voters: Vec<_> = places.split(' ').map(voter).collect();
            let entry = CellEntry {
                id: CellId(number),
                region: voters[0].region.clone(),
                state: [CellState::Open, CellState::Draining][usize::from(number == 4)],
                voters,
                backup: None,
            };
            (entry.id, entry)
        });
        let cells = Cells {
            own: CellId::HOME,
            all: all.collect(),
        };
        let wanted = Destination {
            region: wanted.parse().ok(),
            cell: wanted.parse().ok(),
        };
        let (fallback, regions) = (
            fallback.map(|it| it.parse().expect("a region")),
            Regions::default(),
        );
        let chosen = cells.choose(name, jurisdiction, &wanted, fallback.as_ref(), &regions);
        chosen.map(|cell| cell.id.0).map_err(|it| it.message)
    }

    #[test]
    fn a_hint_comes_before_the_own_region_and_that_before_the_lowest_cell() {
        assert_eq!(choose("a", None, "eeur", Some("enam")), Ok(3));
        assert_eq!(choose("a", None, "apac", Some("eeur")), Ok(3));
        assert_eq!(choose("a", None, "", Some("oc")), Ok(0));
        assert_eq!(choose("a", None, "2", Some("enam")), Ok(2));
    }

    #[test]
    fn names_spread_over_the_cells_whose_voters_all_lie_in_the_jurisdiction() {
        let cell =
            |n: u32| choose(&n.to_string(), Some("eu"), "eeur", Some("enam")).expect("a cell fits");
        let chosen: std::collections::BTreeSet<_> = (0..20).map(cell).collect();
        assert_eq!(chosen, [1, 2].into());
    }

    #[test]
    fn a_refusal_names_the_cells_that_would_do() {
        assert_eq!(
            choose("a", Some("eu"), "enam", None).expect_err("no cell fits"),
            "no cell in ENAM can take database 'a'. Open cells in jurisdiction 'eu': 1 (WEUR), 2 (WEUR)"
        );
        let draining = choose("a", None, "4", Some("enam")).expect_err("no cell fits");
        assert!(draining.starts_with("cell 4 cannot take"), "{draining}");
    }
}
