//! How many rows had been acknowledged by each moment.

use super::seen::Seen;
use super::{Fate, History};

/// Builds the timeline of the highest acknowledged row number.
pub(super) fn acknowledged(history: &History) -> Seen {
    Seen::of(history.writes.iter().filter_map(|write| match &write.fate {
        Fate::Committed(told) => told.place.map(|place| (write.returned, place)),
        Fate::Failed | Fate::Unknown => None,
    }))
}
