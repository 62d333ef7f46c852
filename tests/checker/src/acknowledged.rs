//! How many rows had been acknowledged by each moment.

use super::seen::Seen;
use super::{History, Outcome};

/// Builds the timeline of the highest acknowledged row number.
pub(super) fn acknowledged(history: &History) -> Seen {
    Seen::of(history.writes.iter().filter_map(|write| match &write.fate {
        Outcome::Committed(ack) => ack.place.map(|place| (write.returned, place)),
        Outcome::Failed | Outcome::Unknown => None,
    }))
}
