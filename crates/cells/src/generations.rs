//! Carries the generations of embedded replicas from one cell to another. They belong to a name, and must only rise.

use serde::{Deserialize, Serialize};
use tidemark_protocol::catalogue::EMBEDDED;
use tidemark_protocol::embedded::Generations;
use tidemark_protocol::{Catalogue, Epoch, LocalId, Position, Statement};

use crate::statements::set_setting;

/// The generations that were issued for a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GenerationRange {
    /// This is `None` if the cell was restored since. It may have lost newer ones, so a new range must begin.
    pub first: Option<u32>,
    pub newest: u32,
}

impl GenerationRange {
    /// The suffix of the setting that says where a range begins. The value has the form of [`Generations`], with the first
    /// number twice and the catalogue's position. Its epoch shows whether the cell was restored since.
    pub const BEGINNING: &str = "/first";

    /// Reads the range of a name from a catalogue that is in `epoch`.
    pub fn of(catalogue: &Catalogue, name: &str, epoch: Epoch) -> Option<Self> {
        let known = catalogue.generations(name)?;
        let first = match catalogue.generations(&format!("{name}{}", Self::BEGINNING)) {
            Some(beginning) => (beginning.since.epoch == epoch).then_some(beginning.full),
            None => {
                // An earlier version wrote the record, and counted from 1. A database that is younger than the restore is in
                // the first epoch; the epoch of the cell is the time of that restore.
                let entry = catalogue.get(known.database);
                let created = entry.and_then(|it| it.created_at.parse::<jiff::Timestamp>().ok());
                let is_younger = created.is_some_and(|at| at.as_second() >= i64::from(epoch.0));
                (known.since.epoch == epoch || is_younger).then_some(1)
            }
        };
        let newest = known.newest;
        Some(Self { first, newest })
    }

    /// Returns the statements that continue the range in a catalogue at `position`. Each client then copies all pages once.
    pub fn record(self, name: &str, position: Position) -> [Statement; 2] {
        let epoch = self.first.map_or(Epoch(u32::MAX), |_| position.epoch);
        let at = |number| Generations {
            database: LocalId::CATALOGUE,
            full: number,
            newest: number,
            since: Position { epoch, ..position },
        };
        let beginning = format!("{name}{}", Self::BEGINNING);
        [
            set_setting(EMBEDDED, name, at(self.newest)),
            set_setting(EMBEDDED, beginning, at(self.first.unwrap_or(self.newest))),
        ]
    }
}
