//! libSQL's embedded replicas sync by generation number, which must never decrease for a database name. This table keeps the issued
//! numbers, so that another cell that gets the name continues from them.

use serde::{Deserialize, Serialize};
use tidemark_protocol::embedded::Generations;
use tidemark_protocol::{Epoch, Failure, LocalId, Position, Statement};

use super::Registry;
use crate::in_memory::Catalogue;
use crate::settings::{EMBEDDED, set_setting};
use crate::sql::text;

pub(super) const SCHEMA: &str = "\
CREATE TABLE IF NOT EXISTS generations(
  name TEXT PRIMARY KEY NOT NULL,
  first INTEGER,
  newest INTEGER NOT NULL
) STRICT, WITHOUT ROWID;";

pub(super) const UPSERT_GENERATIONS: &str = "\
INSERT INTO generations
SELECT value ->> '$.entry.name', value ->> '$.generations.first', value ->> '$.generations.newest'
FROM json_each(?) WHERE value ->> 'generations' IS NOT NULL
ON CONFLICT(name) DO UPDATE SET first = excluded.first, newest = excluded.newest WHERE excluded.newest >= newest";

/// The generations that were issued for a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GenerationRange {
    /// `None` if the cell was restored since. The cell may have lost newer generations, so a new range must begin.
    pub first: Option<u32>,
    pub newest: u32,
}

impl GenerationRange {
    /// The key suffix of the setting that stores a range's first generation. The value is a [`Generations`] with that number in both
    /// fields, and the catalogue's position when it was written. A different epoch there means that the cell was restored since.
    pub const FIRST_KEY_SUFFIX: &str = "/first";

    /// Reads the range of a name from a catalogue that is in `epoch`.
    pub fn of(catalogue: &Catalogue, name: &str, epoch: Epoch) -> Option<Self> {
        let known = catalogue.generations(name)?;
        let first = match catalogue.generations(&format!("{name}{}", Self::FIRST_KEY_SUFFIX)) {
            Some(beginning) => (beginning.since.epoch == epoch).then_some(beginning.full),
            None => {
                // Earlier releases stored no first generation, and counted from 1. That holds unless the cell was restored since. The
                // cell's epoch is the time of its last restore, so a database created after that time is unaffected.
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
        let beginning = format!("{name}{}", Self::FIRST_KEY_SUFFIX);
        [
            set_setting(EMBEDDED, name, at(self.newest)),
            set_setting(EMBEDDED, beginning, at(self.first.unwrap_or(self.newest))),
        ]
    }
}

impl Registry<'_> {
    pub async fn generations(self, name: &str) -> Result<Option<GenerationRange>, Failure> {
        let sql =
            "SELECT json_object('first', first, 'newest', newest) FROM generations WHERE name = ?";
        self.one(sql, [text(name)]).await
    }
}
